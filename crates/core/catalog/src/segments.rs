//! Topics whose records are spread over segments: each is a stream of its own, which begins at the offset where the
//! one before ends, on the next node. Owns how a topic gets its next segment.
//!
//! | step | after a crash behind it |
//! |---|---|
//! | the open stream is sealed | the next call for the same stream goes on from here |
//! | the next stream and the topic's record, in one batch | the topic has its next segment |

use std::sync::Arc;

use thetis_stream::{Stream, StreamSpec};
use thetis_types::Offset;

use crate::config::SEGMENT_RECORDS;
use crate::error::CatalogError;
use crate::partition::Partition;
use crate::record::{TopicSegment, stream_spec};
use crate::topic::Topic;
use crate::{Catalog, TopicSpec};

/// Segments of one topic: its record names each of them. Beyond, the open one grows.
pub const SEGMENTS_MAX: usize = 1_000;

/// The segments of a new topic.
pub(crate) fn first_of(spec: &TopicSpec) -> Vec<TopicSegment> {
    let records = spec.configs.get(SEGMENT_RECORDS).and_then(|it| it.parse::<i64>().ok());
    match records.is_some_and(|records| records > 0) {
        true => vec![TopicSegment { number: 1, start: 0, end: None }],
        false => Vec::new(),
    }
}

impl Topic {
    /// Whether the open segment, which ends at `end`, has as many records as it is to have.
    #[must_use]
    pub fn is_segment_full(&self, end: Offset) -> bool {
        let Some(open) = self.segments().and_then(|it| it.all().last()) else { return false };
        let records = u64::try_from(self.config().segment_records).unwrap_or(0);
        let has_room = self.partitions.len() < SEGMENTS_MAX;
        records > 0 && has_room && end.0.saturating_sub(open.start) >= records
    }
}

impl Catalog {
    /// Seals `open`, the last segment of the topic of this name, and has the topic go on in another one. Does nothing
    /// if that has happened.
    ///
    /// # Errors
    /// Metadata or the stream failed: call again. Until then the topic may take no appends.
    pub fn roll_over(&self, name: &str, open: &Stream) -> Result<(), CatalogError> {
        let is_open = |topic: &Arc<Topic>| {
            topic.segments().and_then(|it| it.streams().last()).map(Partition::id)
                == Some(open.id())
        };
        if !self.get(name).is_some_and(|topic| is_open(&topic)) {
            return Ok(());
        }
        let end = open.seal()?;
        let _act = self.acts.lock();
        let Some(topic) = self.reread(name)?.filter(is_open) else { return Ok(()) };
        let mut record = topic.record();
        let last = record.segments.last_mut().expect("it has an open one");
        last.end = Some(end.0);
        let number = last.number + 1;
        let spec = stream_spec(topic.id, number, topic.configs());
        let spec = StreamSpec { after: open.head(), ..spec };
        let next = self.shards.plan_after(open.part().shard(), spec)?;
        record.partitions.push(next.id().0);
        record.segments.push(TopicSegment { number, start: end.0, end: None });
        self.replace(&topic, record, vec![next])?;
        self.shards
            .store(open.part().shard())
            .inspect(|it| it.engines().note(thetis_stream::Note::Ended(open.part())));
        Ok(())
    }
}
