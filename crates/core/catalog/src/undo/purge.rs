//! Ends the time in which a deletion can be undone: on request, when it has run out, and when space or memory is short.

use std::collections::BTreeMap;

use thetis_meta::{Condition, Write, delete_under, write_all};
use thetis_stream::{Store, Stream};
use thetis_types::{ColdSort, Offset, ShardId, jobs};

use crate::deletion::{After, DeletionRecord};
use crate::record::{TOPICS, topic_key};
use crate::retain::{SHORT_RESERVES, is_on_disk};
use crate::topics::bytes_of;
use crate::undo::kept_topic::states_key;
use crate::{CatalogError, KeptTopic, Undo};

/// Deleted topics go later than deleted records, most of which have simply expired.
const TOPIC_RESERVES: u64 = 2;
/// Looks for which a disk must have room at the rate at which it is filling. Reclaiming takes time.
const LOOKS_AHEAD: u64 = 3;

/// What the last looks have found.
#[derive(Default)]
pub(crate) struct SpaceWatch {
    /// For each shard, the free bytes, and by how many they had fallen.
    free: BTreeMap<ShardId, (u64, u64)>,
    kept_count: usize,
    /// Looks for which the space of a topic that some node has purged may still be on its way.
    reclaiming: u64,
}

fn purge_or_report(stream: &Stream, before: Offset) {
    if stream.allows_expiry()
        && let Err(error) = stream.hidden_trims().purge(before)
    {
        jobs::delayed(stream.id(), error);
    }
}

impl Undo {
    /// Removes a deleted topic for good. Blocks.
    ///
    /// # Errors
    /// It was restored or changed since `kept` was read, or metadata failed.
    pub fn purge(&self, kept: &KeptTopic) -> Result<(), CatalogError> {
        let (name, meta) = (&kept.topic.name, &*self.registry.environment().meta);
        let check_deleted = || match meta.get(&topic_key(name))? {
            Some(it) if TOPICS.decode(&it.value)?.id == kept.topic.id => {
                Err(CatalogError::Exists { name: name.clone() })
            }
            _ => Ok(()),
        };
        check_deleted()?;
        let guard = self.grace_periods.take_over(&KeptTopic { until_ms: 0, ..kept.clone() })?;
        // SUBTLE: again. A restore may have finished just before, and none can from now on.
        check_deleted()?;
        delete_under(meta, states_key(kept.topic.id), |_| true)?;
        // An unfinished deletion or restore still has state under the name.
        let after = self
            .grace_periods
            .unfinished_deletion(kept)?
            .map_or(Some(After::Purge), |it| it.record.after);
        let record = DeletionRecord {
            topic: kept.topic.clone(),
            deleted_ms: 0,
            pending: self.hooks.protocols()?,
            after,
        };
        let put = (!record.pending.is_empty()).then(|| record.put().guarded_by(guard.clone()));
        let removal = Write::delete(guard.key).only_if(Condition::Version(guard.version));
        write_all(meta, put.into_iter().chain([removal]).collect())?;
        let _act = self.registry.acts.lock();
        self.registry.read_kept_of(&[(name, kept.topic.id)])
    }

    /// Purges a topic before its time, for a reason, or at its time.
    fn purge_unasked(&self, kept: &KeptTopic, early: Option<&str>) {
        match (self.purge(kept), early) {
            (Ok(()), Some(why)) => tracing::warn!(
                topic = kept.topic.name,
                "a deleted topic is purged early, because {why}"
            ),
            (Ok(()) | Err(CatalogError::Exists { .. } | CatalogError::Contended { .. }), _) => {}
            (Err(error), _) => {
                jobs::delayed(format_args!("the deleted topic {:?}", kept.topic.name), error)
            }
        }
    }

    /// Purges what has been kept for long enough, and the oldest topics for which the limits on partitions have no room.
    pub(crate) fn purge_expired(&self) {
        self.registry.follow_kept().unwrap_or_else(|error| jobs::delayed("deleted topics", error));
        self.registry.loading.wait_for(|| None::<()>);
        let (mut partitions, mut bytes) = (0, 0);
        for kept in self.registry.kept_topics().iter().rev().take_while(|_| jobs::advance()) {
            let topic = &kept.topic;
            let count = topic.partitions.len();
            let size = bytes_of(&topic.name, count, &topic.configs);
            let fits =
                self.registry.check_total(&topic.name, partitions + count, bytes + size).is_ok();
            if fits {
                (partitions, bytes) = (partitions + count, bytes + size);
            }
            let store = topic.stream_ids().next().and_then(|it| self.registry.store_of(it));
            let Some(store) = store else { continue };
            let is_early = kept.until_ms > store.believed_ms();
            if (!is_early || !fits) && store.restore_hold().allows_deletion() {
                let why = is_early.then_some("there is no room for more partitions");
                self.purge_unasked(kept, why);
            }
        }
        for store in self.registry.stores() {
            let now_ms = store.believed_ms();
            let expired = |stream: Stream| {
                let step =
                    stream.hidden_trims().list().into_iter().rfind(|it| it.until_ms <= now_ms);
                Some((step?.before, stream))
            };
            let expired = store.parts().into_iter().filter_map(expired);
            for (before, stream) in expired.take_while(|_| jobs::advance()) {
                purge_or_report(&stream, before);
            }
        }
    }

    /// Gives up what is kept on disks that are short of space, the oldest first. Returns whether a disk has just become short,
    /// or something was given up.
    pub(crate) fn purge_for_space(&self, watch: &mut SpaceWatch) -> bool {
        let (before, mut has_news) = (std::mem::take(&mut watch.free), false);
        let count = self.registry.kept_topics().len();
        let has_purged = std::mem::replace(&mut watch.kept_count, count) > count;
        watch.reclaiming =
            if has_purged { LOOKS_AHEAD } else { watch.reclaiming.saturating_sub(1) };
        for store in self.registry.stores().iter().filter(|_| self.registry.loading.is_done()) {
            let (shard, free) = (store.limits().shard, store.free_bytes());
            let (was_free, had_fallen) = before.get(&shard).copied().unwrap_or((free, 0));
            let fallen = was_free.saturating_sub(free);
            watch.free.insert(shard, (free, fallen));
            // A single large file is no trend.
            let ahead = fallen.min(had_fallen).saturating_mul(LOOKS_AHEAD);
            let lacking = store.lacking_bytes(SHORT_RESERVES, ahead);
            if lacking > 0 && store.restore_hold().allows_deletion() {
                let freed = purge_oldest_records(store, lacking);
                let rest = store.lacking_bytes(TOPIC_RESERVES, ahead).saturating_sub(freed);
                // Half of the margin is used up.
                let is_urgent = store.lacking_bytes(1, ahead.saturating_add(rest)) > 0;
                if rest > 0
                    && (watch.reclaiming == 0 || is_urgent)
                    && self.purge_oldest_topics(store, rest, is_urgent)
                {
                    watch.reclaiming = LOOKS_AHEAD;
                    return true;
                }
                has_news |=
                    freed > 0 || has_purged || store.lacking_bytes(SHORT_RESERVES, 0) <= fallen;
            }
        }
        has_news
    }

    /// Returns whether it has purged any. Unless it is urgent, an older topic in another shard goes first: it may share the disk.
    fn purge_oldest_topics(&self, store: &Store, wanted_bytes: u64, is_urgent: bool) -> bool {
        let mut freed = 0;
        for kept in self.registry.kept_topics() {
            let all = &kept.topic.partitions;
            let parts = kept.topic.stream_ids().map(|it| self.registry.shards.places.part_of(it));
            let here = Vec::from_iter(parts.filter_map(|it| store.get(it)));
            if freed >= wanted_bytes || (here.is_empty() && !is_urgent) {
                break;
            }
            let views =
                Vec::from_iter(here.iter().filter_map(|it| self.registry.compacted_view(it).ok()?));
            let on_disk = here.iter().chain(&views).filter(|it| is_on_disk(it));
            let bytes: u64 = on_disk.filter_map(|it| it.readable_bytes().ok()).sum();
            if bytes > 0 {
                self.purge_unasked(&kept, Some("a disk is short of space"));
                freed += bytes * (all.len() / here.len()).min(crate::REPLICAS_MAX) as u64;
            }
        }
        freed > 0
    }
}

/// Returns their bytes.
fn purge_oldest_records(store: &Store, wanted_bytes: u64) -> u64 {
    let parts = store.parts();
    let mut steps = Vec::new();
    for part in &parts {
        steps.extend(part.hidden_trims().list().into_iter().map(|step| (step, part)));
    }
    steps.cold_sort_by_key(|(step, _)| step.until_ms);
    let mut freed = 0;
    for (step, stream) in steps.into_iter().filter(|it| is_on_disk(it.1)) {
        if freed >= wanted_bytes || !jobs::advance() {
            break;
        }
        freed += stream.with_hidden().bytes_between(Offset(0), step.before).unwrap_or(0);
        purge_or_report(stream, step.before);
    }
    if freed > 0 {
        tracing::warn!(
            bytes = freed,
            "deleted records are purged early, because a disk is short of space"
        );
    }
    freed
}
