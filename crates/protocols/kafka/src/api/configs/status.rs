//! The status of a topic, and the server's build: read-only settings that DescribeConfigs shows only when they are asked for by
//! name, so that tools which copy settings never see them.

use thetis_catalog::{STATUS, Status, Topic};
use thetis_stream::Stream;

use super::is_named;
use crate::api::topics::source;
use crate::broker::Broker;
use crate::error_codes::{Fault, storage_fault};
use crate::wire::{DescribeConfigsResource, DescribedConfig};

/// The name of a setting that only a `dev` build has, by which `thetis load` knows that its figures mean little.
pub const DEV_BUILD: &str = "thetis.dev.build";

pub(super) fn dev_build_if_asked(resource: &DescribeConfigsResource) -> Option<DescribedConfig> {
    let is_asked = is_named(resource, DEV_BUILD);
    (thetis_types::IS_DEV_BUILD && is_asked).then(|| read_only(DEV_BUILD, "true".to_owned()))
}

/// Blocks.
pub(super) fn if_asked(
    broker: &Broker,
    topic: &Topic,
    resource: &DescribeConfigsResource,
) -> Result<Option<DescribedConfig>, Fault> {
    if !is_named(resource, STATUS) {
        return Ok(None);
    }
    let stable_end = |stream: &Stream| broker.committed.known_stable_end(stream).ok();
    let status = broker.catalog.status(topic).and_then(|status| {
        // The rest is worth telling also while some records cannot be read.
        let held = broker.catalog.trimmer.with_outlook(|it| it.held(topic, &stable_end))?;
        Ok(Status { held: held.unwrap_or_default(), ..status })
    });
    let status = status.map_err(storage_fault)?;
    let json = serde_json::to_string(&status).expect("text and numbers are always JSON");
    Ok(Some(read_only(STATUS, json)))
}

pub(super) fn read_only(name: &str, value: String) -> DescribedConfig {
    DescribedConfig {
        name: name.to_owned(),
        value: Some(value),
        read_only: true,
        config_source: source::DEFAULT,
        config_type: super::wire_type(thetis_catalog::config::ConfigType::String),
        ..DescribedConfig::default()
    }
}
