//! Writes topic records, together with the records of their new streams.

use std::sync::Arc;

use thetis_meta::{Condition, MetaError, Version, Write};
use thetis_stream::{NameBinding, Note, hash};
use thetis_types::map_of;

use crate::environment::WriteResult;
use crate::record::{TOPICS, hash_of, topic_key};
use crate::shards::Planned;
use crate::{CatalogError, Registry, Topic, TopicId, TopicRecord, bucket, is_internal};

impl Registry {
    /// Tells the journals and the bucket how topics are now, or that they are gone.
    pub(crate) fn publish(
        &self,
        changes: impl IntoIterator<Item = (TopicId, Option<TopicRecord>)>,
    ) {
        let changes = map_of(changes);
        changes.values().flatten().for_each(|it| self.note_name(&it.name, Some(it.id)));
        if let Some(bucket) = self.bucket.get() {
            bucket.tell(changes);
            if bucket.is_behind() {
                bucket::missed::note(&*self.environment().meta);
            }
        }
    }

    /// Finds the streams of a record, and makes it the topic of its name in memory.
    pub(crate) fn install(
        &self,
        record: TopicRecord,
        version: Version,
    ) -> Result<Arc<Topic>, CatalogError> {
        let topic = Arc::new(Topic::new(record, version, &self.shards, &self.defaults())?);
        self.topics.write().insert(topic.clone());
        Ok(topic)
    }

    /// Replaces the record of `topic`, which may name `added`: if it certainly was not, they are abandoned.
    pub(crate) fn replace(
        &self,
        topic: &Topic,
        record: TopicRecord,
        added: Vec<Planned>,
    ) -> Result<Arc<Topic>, CatalogError> {
        let put = self.put(&record, Condition::Version(topic.version));
        let records = vec![(put, added.len())];
        let written =
            self.write_with_streams(added, records).pop().expect("one outcome for each write");
        let Some(version) = written? else {
            self.reread(&record.name)?;
            return Err(CatalogError::Contended { name: record.name });
        };
        let topic = self.install(record, version)?;
        self.publish([(topic.id, Some(topic.record()))]);
        Ok(topic)
    }

    pub(crate) fn put(&self, record: &TopicRecord, condition: Condition) -> Write {
        let put = TOPICS.put(topic_key(&record.name), record);
        put.only_if(condition).with_token(self.environment().token())
    }

    /// Makes `streams`, then writes `records`, each of which names so many of them, in order. They go in one batch where
    /// they fit, so that a topic costs one flush. Returns what became of the records.
    pub(crate) fn write_with_streams(
        &self,
        streams: Vec<Planned>,
        records: Vec<(Write, usize)>,
    ) -> Vec<WriteResult> {
        let (records, counts): (Vec<_>, Vec<_>) = records.into_iter().unzip();
        let puts =
            streams.iter().map(|stream| stream.write().with_token(self.environment().token()));
        let mut written = self.environment().write_all(puts.chain(records).collect());
        let records = written.split_off(streams.len());
        // After an unknown outcome a record may name its streams, so they stay.
        let has_failed = |it: &WriteResult| matches!(it, Ok(None) | Err(MetaError::Refused(_)));
        let are_unnamed = records
            .iter()
            .zip(counts)
            .flat_map(|(it, count)| std::iter::repeat_n(has_failed(it), count));
        let (mut served, mut abandoned, mut deletes) = (Vec::new(), Vec::new(), Vec::new());
        for ((stream, written), is_unnamed) in streams.into_iter().zip(written).zip(are_unnamed) {
            match written {
                Err(MetaError::Refused(_)) => {}
                // The leader of that shard hears of a stream only through its topic.
                Ok(Some(version))
                    if is_unnamed && self.shards.store(stream.id().shard()).is_none() =>
                {
                    deletes.push(
                        Write::delete(stream.write().key).only_if(Condition::Version(version)),
                    );
                }
                _ => {
                    abandoned.extend(is_unnamed.then_some(stream.id()));
                    served.push(stream);
                }
            }
        }
        self.shards.begin(served);
        if !abandoned.is_empty() {
            self.shards.abandon(&abandoned);
        }
        // What a failure leaves is deleted when its shard opens again.
        self.environment().write_all(deletes);
        records
    }

    /// Tells this node's journals which topic has `name` now. The caller holds the lock of acts. Does not block.
    pub(super) fn note_name(&self, name: &str, id: Option<TopicId>) {
        // No group or transaction could work without those.
        if !is_internal(name) {
            let binding = NameBinding { name: hash(name.as_bytes()), topic: hash_of(id) };
            self.stores().iter().for_each(|it| it.engines().note(Note::Name(binding)));
        }
    }
}
