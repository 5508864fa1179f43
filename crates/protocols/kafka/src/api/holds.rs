//! The Fetch by which the link of another site says how far it has come (docs/formats/links.md). It reads nothing.

use crate::broker::Broker;
use crate::fetch::AS_STORED;
use crate::wire::{ErrorCode, FetchRequest, FetchResponse};

/// Topics in one such request.
const TOPICS_MAX: usize = 100;

pub(super) fn is_hold(request: &FetchRequest) -> bool {
    request.isolation_level == AS_STORED && !request.rack_id.is_empty()
}

/// Blocks.
pub(super) fn hold(broker: &Broker, request: &FetchRequest) -> FetchResponse {
    if request.topics.len() > TOPICS_MAX {
        return ErrorCode::InvalidRequest.into();
    }
    let topics = request.topics.iter().filter_map(|asked| {
        let topic = broker.catalog.get(&asked.topic).filter(|it| !it.is_internal())?;
        let offsets = asked.partitions.iter().map(|it| u64::try_from(it.fetch_offset).unwrap_or(0));
        Some((topic, offsets.collect()))
    });
    match broker.catalog.link_holds.set(&request.rack_id, topics.collect()) {
        Ok(()) => ErrorCode::None.into(),
        Err(why) => {
            tracing::info!(%why, "records are not held for the link of another site");
            ErrorCode::PolicyViolation.into()
        }
    }
}
