//! Retention of a topic with segments: their common size limit, and the removal of those whose records were all trimmed.

use std::sync::Arc;

use thetis_stream::{Stream, part_record};
use thetis_types::StreamId;

use crate::{CatalogError, Partition, Retention, Topic, TopicSegment, Trimmer};

impl Retention {
    /// What it leaves to `stream`, in a topic that has `total_bytes` by [`Trimmer::segment_bytes`].
    pub(super) fn left_to(self, stream: &Stream, total_bytes: u64) -> Retention {
        let later_bytes = total_bytes.saturating_sub(stream.head().bytes);
        Retention { bytes: self.bytes.map(|it| it.saturating_sub(later_bytes)), ..self }
    }
}

impl Trimmer {
    /// At most the bytes ever appended to the segments of `topic`, each of which goes on counting where the one before ends.
    /// Another node's open segment counts as of its creation or last trim. 0 without segments, or without a size limit.
    pub(super) fn segment_bytes(
        &self,
        topic: &Topic,
        limit: Retention,
    ) -> Result<u64, CatalogError> {
        let open = topic.segments().and_then(|it| it.streams().last());
        // Releases before 0.6.0 limit each segment alone, and an upgrade must take nothing from a protected topic.
        match open.filter(|_| limit.bytes.is_some() && !topic.config().is_protected) {
            None => Ok(0),
            Some(Partition::Here(open)) => Ok(open.head().bytes),
            Some(Partition::Elsewhere(open)) => {
                let part = self.registry.shards.places.part_of(*open);
                let record = part_record(&self.registry.environment().meta_of(part.shard()), part)?;
                Ok(record.map_or(0, |it| it.checkpoint.bytes))
            }
        }
    }

    /// Takes the segments out of `topic` whose records were all trimmed, if this node serves them. The first one stays:
    /// what is kept beside a topic is kept under its number.
    pub(crate) fn drop_trimmed(&self, topic: &Topic) -> Result<(), CatalogError> {
        let Some(segments) = topic.segments() else { return Ok(()) };
        let is_trimmed = |(segment, stream): (&TopicSegment, &Partition)| {
            let stream = stream.here()?;
            let is_whole =
                segment.end.is_some_and(|end| stream.with_hidden().trim_offset().0 >= end);
            // A table has to count what it has lost of the segment first.
            let in_table = self.tables.reported_offset(stream.id()).map(|it| it.0);
            (is_whole && (!topic.has_table() || in_table >= segment.end)).then_some(stream.id())
        };
        let pairs = segments.all().iter().zip(segments.streams()).skip(1);
        let gone: Vec<StreamId> = pairs.filter_map(is_trimmed).collect();
        if gone.is_empty() {
            return Ok(());
        }
        let _act = self.registry.acts.lock();
        let is_same = |now: &Arc<Topic>| now.id == topic.id;
        let Some(topic) = self.registry.reread(&topic.name)?.filter(is_same) else { return Ok(()) };
        for stream in topic.here().filter(|it| gone.contains(&it.id())) {
            crate::invariants::check_dropped(&self.registry.shards, &topic, stream)?;
        }
        let mut record = topic.record();
        let all = record.partitions.into_iter().zip(record.segments);
        let left = all.filter(|(id, _)| !gone.contains(&StreamId(*id)));
        (record.partitions, record.segments) = left.unzip();
        self.registry.replace(&topic, record, Vec::new())?;
        self.registry.shards.abandon(&gone);
        Ok(())
    }
}
