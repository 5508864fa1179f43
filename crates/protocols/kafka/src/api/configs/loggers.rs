//! The log levels of this node, as `kafka-configs --entity-type broker-loggers` shows and changes them (KIP-412).

use std::collections::BTreeMap;

use tracing::level_filters::LevelFilter;

use super::{is_asked, operation, source};
use crate::api::aliases::names_this_node;
use crate::broker::Broker;
use crate::error_codes::{Fault, invalid_request};
use crate::host::ROOT_LOGGER;
use crate::wire::{AlterableConfig, DescribeConfigsResource, DescribedConfig, ErrorCode};

fn check_node(broker: &Broker, id: &str) -> Result<(), Fault> {
    let me = broker.settings.node_id.to_string();
    match names_this_node(broker, id) {
        true => Ok(()),
        false => {
            Err(invalid_request(format!("this is broker {me}, not {id:?}; send the request there")))
        }
    }
}

pub(super) fn describe(
    broker: &Broker,
    resource: &DescribeConfigsResource,
) -> Result<Vec<DescribedConfig>, Fault> {
    check_node(broker, &resource.resource_name)?;
    let levels = broker.settings.loggers.iter().flat_map(|it| it.levels());
    let asked = levels.filter(|(name, _)| is_asked(resource, name));
    let configs = asked.map(|(name, level)| DescribedConfig {
        name: name.to_owned(),
        value: Some(level.to_string().to_uppercase()),
        config_source: source::LOGGER,
        ..DescribedConfig::default()
    });
    Ok(configs.collect())
}

/// Changes all levels or none.
pub(super) fn change(
    broker: &Broker,
    id: &str,
    validate_only: bool,
    configs: &[AlterableConfig],
) -> Result<(), Fault> {
    check_node(broker, id)?;
    let refuse = |code, why: &str| Err((code, format!("no log level was changed: {why}")));
    let Some(loggers) = &broker.settings.loggers else {
        return refuse(ErrorCode::InvalidRequest, "the program that embeds this node owns the log");
    };
    let known = loggers.levels();
    let mut changes = BTreeMap::new();
    for AlterableConfig { name, config_operation, value } in configs {
        let Some((&logger, _)) = known.get_key_value(name.as_str()) else {
            return refuse(
                ErrorCode::InvalidConfig,
                &format!("there is no logger {name:?}; --describe lists them"),
            );
        };
        let level = match (*config_operation, value.as_deref().unwrap_or_default()) {
            (operation::DELETE, _) if logger != ROOT_LOGGER => None,
            (operation::SET, "FATAL") => Some(LevelFilter::ERROR),
            (operation::SET, level @ ("OFF" | "ERROR" | "WARN" | "INFO" | "DEBUG" | "TRACE")) => {
                level.parse().ok()
            }
            (operation::SET, other) => {
                let why =
                    format!("{other:?} is not one of OFF, ERROR, WARN, INFO, DEBUG and TRACE");
                return refuse(ErrorCode::InvalidConfig, &why);
            }
            _ => {
                return refuse(
                    ErrorCode::InvalidRequest,
                    &format!("{name} needs one level; set it"),
                );
            }
        };
        changes.insert(logger, level);
    }
    if !validate_only {
        changes.into_iter().for_each(|(logger, level)| loggers.set(logger, level));
    }
    Ok(())
}
