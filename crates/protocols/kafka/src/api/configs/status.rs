//! The status of a topic, for `thetis topic describe`: a read-only setting that DescribeConfigs shows only when it is asked for by
//! name, so that tools which copy settings never see it.

use thetis_catalog::{STATUS, Status, Topic};
use thetis_stream::Stream;

use crate::api::topics::source;
use crate::broker::Broker;
use crate::configs::Fault;
use crate::wire::{DescribeConfigsResource, DescribedConfig, ErrorCode};

/// Blocks.
pub(super) fn if_asked(
    broker: &Broker,
    topic: &Topic,
    resource: &DescribeConfigsResource,
) -> Result<Option<DescribedConfig>, Fault> {
    if !resource.configuration_keys.iter().flatten().any(|key| key == STATUS) {
        return Ok(None);
    }
    let stable_end = |stream: &Stream| broker.committed.known_stable_end(stream).ok();
    let status = broker.catalog.status(topic).and_then(|status| {
        // The rest is worth telling also while some records cannot be read.
        let held = broker.catalog.with_outlook(|it| it.held(topic, &stable_end))?;
        Ok(Status { held: held.unwrap_or_default(), ..status })
    });
    let status = status.map_err(|error| (ErrorCode::KafkaStorageError, error.to_string()))?;
    Ok(Some(DescribedConfig {
        name: STATUS.to_owned(),
        value: Some(serde_json::to_string(&status).expect("text and numbers are always JSON")),
        read_only: true,
        config_source: source::DEFAULT,
        config_type: super::wire_type(thetis_catalog::config::ConfigType::String),
        ..DescribedConfig::default()
    }))
}
