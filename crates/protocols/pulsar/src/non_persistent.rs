//! Topics that keep nothing. A message without a consumer is not stored, and a subscription begins at the end. Other messages
//! pass through the stream on their way to the consumers; this file removes them from it afterwards.

use thetis_catalog::{Topic, TrimCause, start_of_last};
use thetis_cursor::Cursor;
use thetis_stream::Stream;

use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;

/// Bytes of a partition that stay for a consumer that is behind. It loses the older messages.
const BEHIND_BYTES_MAX: u64 = 16 << 20;

/// Removes the messages that all consumers have got, and those of an earlier process. Blocks.
pub(crate) fn trim_non_persistent(front: &Front) {
    for topic in front.catalog.list() {
        if TopicName::of_stored(&topic.name).is_none_or(|name| name.is_persistent) {
            continue;
        }
        for stream in topic.here().filter(|it| it.trim_offset() < it.committed_end()) {
            if let Err(refused) = trim_delivered(front, &topic, stream) {
                tracing::warn!(
                    topic = topic.name,
                    why = refused.message,
                    "delivered messages stay for now"
                );
            }
        }
    }
}

fn trim_delivered(front: &Front, topic: &Topic, stream: &Stream) -> Result<(), Refused> {
    // First: a subscription that is created meanwhile begins behind it.
    let mut needed = stream.committed_end();
    let partition = front.partitions.get(stream.id());
    if let Some(partition) = partition {
        let names = partition.subscription_names();
        let marks = names.iter().filter_map(|name| partition.with_cursor(name, Cursor::mark));
        needed = marks.fold(needed, Ord::min);
    }
    let before = needed.max(start_of_last(stream, BEHIND_BYTES_MAX)?);
    front.catalog.partition(stream).trim(topic, before, TrimCause::Consumed)?;
    Ok(())
}
