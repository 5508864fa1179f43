//! Brings metadata that was restored from a backup up to date with the topics, users, ACLs and schemas in the bucket
//! (docs/design/ownership.md#catching-up). The streams' records then catch up with their logs when their shard opens.

mod moves;

use std::collections::BTreeMap;

use thetis_meta::{Component, Condition, Guard, Key, MetaStore, Write, read_under, write_all};
use thetis_object::ObjectStore;
use thetis_stream::rebuild::own_stream;
use thetis_stream::{Lifecycle, NewStream, StreamRecord, StreamSpec};
use thetis_types::{Durability, Head, Offset, StreamId, map_of, set_of};

use super::kept::{self, Records};
use super::missed;
use super::series::{Saved, Scope};
use crate::config::{Configs, Defaults};
use crate::record::{TOPICS, TopicId, TopicRecord, topic_key};
use crate::restored::damaged_backup_key;
use crate::{ChecksumGeneration, KeptTopic, end_sessions, shard_key};
pub use moves::shards_of_stored_topics;

type RefreshError = Box<dyn std::error::Error + Send + Sync>;

/// What [`refresh`] needs to know of the process.
pub struct RefreshOptions<'a> {
    /// Of topics.
    pub defaults: &'a Defaults,
    /// Of each write.
    pub guard: Option<&'a Guard>,
    /// The time, in milliseconds since 1970.
    pub now_ms: i64,
    /// Whether an operator has accepted the loss of the shards that the metadata lacks.
    pub gives_up_shards: bool,
}

/// Writes into `meta` what `objects` have in a newer state. Call it before anything is backed up, and before any stream is
/// loaded. Idempotent.
///
/// # Errors
/// The bucket or the metadata failed, or a topic cannot be understood; call again. Or the metadata lacks a shard.
pub fn refresh(
    objects: &dyn ObjectStore,
    meta: &dyn MetaStore,
    options: &RefreshOptions<'_>,
) -> Result<(), RefreshError> {
    let RefreshOptions { defaults, guard, now_ms, gives_up_shards } = *options;
    end_sessions(meta)?;
    let mut saved = Saved::read(objects)?;
    if missed::is_newer(meta, &saved.records)? {
        return Ok(());
    }
    let topics = match saved.scope {
        Some(Scope::Cluster) => saved.take_topics()?,
        _ => super::topics(objects)?.0,
    };
    let own = own_writes(&saved.records, &topics, meta, defaults)?;
    let places = moves::later_places(&saved.records, meta)?;
    if saved.scope == Some(Scope::Cluster) && !gives_up_shards {
        moves::check_shards(&topics, &places, meta)?;
    }
    let mut writes = [topic_writes(topics, meta, defaults, now_ms)?, own].concat();
    writes.extend(moves::writes(&places, &saved.records));
    // A backup that lacks changes may be older than the metadata.
    if let Some((object, why)) = saved.flawed.first() {
        tracing::error!(%object, why, "the bucket's backup is damaged; users, ACLs and schemas stay as they were restored");
        writes.push(Write::put(damaged_backup_key(), ""));
    } else if saved.scope.is_some() {
        for prefix in kept::refreshed() {
            writes.extend(differences(&read(meta, prefix.clone())?, &saved.records, &prefix));
        }
        // CRASH: last, because they vouch for the others.
        writes.extend(ChecksumGeneration::raised(&saved.records, meta)?);
    }
    let guarded = |write: Write| Write { guard: guard.cloned(), ..write };
    Ok(write_all(meta, writes.into_iter().map(guarded).collect())?)
}

fn read(meta: &dyn MetaStore, prefix: Key) -> Result<Records, RefreshError> {
    Ok(map_of(read_under(meta, prefix)?.into_iter().map(|it| (it.key, it.stored.value))))
}

/// The writes that turn the records `old` under `prefix` into those of `new`.
fn differences(old: &Records, new: &Records, prefix: &Key) -> Vec<Write> {
    let changed = kept::under(new, prefix).filter(|(key, value)| old.get(key) != Some(value));
    let gone = old.keys().filter(|key| !new.contains_key(key));
    let puts = changed.map(|(key, value)| Write::put(key.clone(), value.clone()));
    puts.chain(gone.cloned().map(Write::delete)).collect()
}

/// A topic that the bucket lacks stays: nothing proves that it was deleted.
fn topic_writes(
    topics: Vec<TopicRecord>,
    meta: &dyn MetaStore,
    defaults: &Defaults,
    now_ms: i64,
) -> Result<Vec<Write>, RefreshError> {
    let mut known: BTreeMap<TopicId, TopicRecord> = BTreeMap::new();
    for value in read(meta, TOPICS.key())?.values() {
        let topic = TOPICS.decode(value)?;
        known.insert(topic.id, topic);
    }
    let mut writes = Vec::new();
    // They are sorted by name. A crash may have left the object of a deleted topic beside that of its successor.
    for same_name in topics.chunk_by(|one, next| one.name == next.name) {
        let topic =
            same_name.iter().max_by_key(|it| it.partitions.first()).expect("a chunk is not empty");
        let old = known.get(&topic.id);
        if old.is_some_and(|old| old == topic || old.name != topic.name || is_ahead(old, topic)) {
            continue;
        }
        let mut streams = Vec::new();
        for (index, (id, spec)) in topic.streams(defaults)?.into_iter().enumerate() {
            let end = Offset(topic.segments.get(index).map_or(0, |it| it.start));
            let write =
                creation(id, &StreamSpec { after: Head { end, ..Head::default() }, ..spec });
            streams.extend(old.is_none_or(|old| !old.partitions.contains(&id.0)).then_some(write));
        }
        if old.is_some() || !is_deleted(&streams, meta)? {
            writes.extend(streams);
            if old.is_none()
                && let Some(stored) = meta.get(&topic_key(&topic.name))?
            {
                let replaced = TOPICS.decode(&stored.value)?;
                let undo_ms = Configs::parse(&replaced.configs, defaults)?.typed().undo_ms;
                writes.extend(
                    (undo_ms > 0).then(|| KeptTopic::of_missed_deletion(replaced, now_ms, undo_ms)),
                );
            }
            writes.push(TOPICS.put(topic_key(&topic.name), topic));
        }
    }
    Ok(writes)
}

/// Names the logs of cursors and the compacted views that were created after the backup.
fn own_writes(
    saved: &Records,
    topics: &[TopicRecord],
    meta: &dyn MetaStore,
    defaults: &Defaults,
) -> Result<Vec<Write>, RefreshError> {
    let partitions = set_of(topics.iter().flat_map(|it| &it.partitions));
    let mut writes = Vec::new();
    for (key, value) in saved {
        let Some((id, mut spec)) = own_stream(key, value, defaults.typed().profile) else {
            continue;
        };
        let has_record = |id| meta.get(&creation(id, &spec).key).map(|it| it.is_some());
        if has_record(id)? {
            continue;
        }
        if let [.., Component::Number(source), _] = key.components()[..] {
            // Compaction would delete the view of a part that the metadata lacks.
            if !partitions.contains(&source) && !has_record(StreamId(source))? {
                continue;
            }
            spec.durability = Some(Durability::Disk);
        }
        let old = meta.get(key)?.and_then(|it| own_stream(key, &it.value, spec.profile));
        if old.is_none_or(|(old, _)| old < id) {
            writes.extend([creation(id, &spec), Write::put(key.clone(), value.clone())]);
        }
    }
    Ok(writes)
}

/// Creates the record of a stream that has none.
fn creation(id: StreamId, spec: &StreamSpec) -> Write {
    in_shard_of(id, NewStream::of(id, spec).write())
}

fn in_shard_of(id: StreamId, write: Write) -> Write {
    Write { key: shard_key(id.shard()).join(&write.key), ..write }.only_if(Condition::Absent)
}

/// Whether the bucket has missed that the topic grew.
fn is_ahead(old: &TopicRecord, saved: &TopicRecord) -> bool {
    let size =
        |it: &TopicRecord| it.segments.last().map_or(it.partitions.len(), |it| it.number as usize);
    size(old) > size(saved)
}

/// Whether the metadata has deleted any of the streams that `writes` would create.
fn is_deleted(writes: &[Write], meta: &dyn MetaStore) -> Result<bool, RefreshError> {
    for write in writes {
        let record = meta.get(&write.key)?.map(|it| StreamRecord::decode(&it.value));
        if record.transpose()?.is_some_and(|it| it.lifecycle == Lifecycle::Deleting) {
            return Ok(true);
        }
    }
    Ok(false)
}
