//! Removes the segments of a topic whose records were all trimmed.

use std::sync::Arc;

use thetis_types::StreamId;

use crate::{CatalogError, Partition, Topic, TopicSegment, Trimmer};

impl Trimmer {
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
