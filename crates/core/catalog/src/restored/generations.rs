//! Advances the stores' generations after changes of topics, settings, rights, schemas and links. Otherwise a snapshot of
//! the metadata from before such a change would look current after a crash, if no record was written in between.
//!
//! The start of a node advances the claims of all shards. Otherwise a copy that was made while the node was down would have the
//! current claims of the shards that other nodes lead, and could take those over after the cluster has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thetis_meta::{Key, MetaError, Watch, keyspace};
use thetis_stream::GenerationKind;
use thetis_types::{ShardId, jobs};

use crate::Catalog;

/// Advances the generations by which a starting node with a bucket recognises older metadata. Returns false if this node does
/// not hold them. A failure is left to the job. Blocks.
pub fn advance_first_generation(catalog: &Catalog) -> bool {
    let first = first_shard(catalog);
    let Some(store) = catalog.stores().into_iter().find(|it| it.limits().shard == first) else {
        return false;
    };
    let engines = store.engines();
    let journal = engines.journal.iter().filter(|_| !catalog.is_clustered());
    let stamped = journal.map(|it| it.advance_stamp());
    let claimed = engines.objects.iter().map(|it| it.advance_claim());
    for error in stamped.chain(claimed).filter_map(Result::err) {
        tracing::debug!(%error, "a generation is not advanced");
    }
    true
}

fn first_shard(catalog: &Catalog) -> ShardId {
    catalog.view().shards.keys().next().copied().unwrap_or(ShardId(0))
}

/// The state of the job `generations`.
#[derive(Default)]
pub(crate) struct GenerationJob {
    watches: Vec<Watch>,
    /// Counts the steps that have found a change.
    changes: u64,
    nodes: Option<Watch>,
    /// Counts the steps that have found a changed record of a node.
    node_changes: u64,
    /// The changes that each generation covers. One that fails to advance is tried again in the next step.
    covered: BTreeMap<(ShardId, GenerationKind), Arc<AtomicU64>>,
}

impl GenerationJob {
    /// Call it before the node serves clients: the job's first step may come after their first change.
    pub(crate) fn new(catalog: &Catalog) -> GenerationJob {
        let mut job = GenerationJob::default();
        if let Err(error) = job.watch(catalog) {
            tracing::debug!(%error, "changes of the metadata are not watched yet");
        }
        // A watch that a step opens later starts as changed, since it may have missed a change.
        job.watches.iter().chain(&job.nodes).for_each(|watch| drop(watch.take_keys()));
        job
    }

    /// Does no I/O while nothing changes.
    pub(crate) fn step(&mut self, catalog: &Catalog) -> Result<(), MetaError> {
        self.watch(catalog)?;
        let has_changed = |it: &&Watch| it.take_keys().is_none_or(|keys| !keys.is_empty());
        self.changes += u64::from(self.watches.iter().filter(has_changed).count() > 0);
        self.node_changes += u64::from(self.nodes.as_ref().filter(has_changed).is_some());
        let changes = self.changes + catalog.undo.undone_trims.load(Ordering::Relaxed);
        let first = first_shard(catalog);
        let (mut before, mut parts) = (std::mem::take(&mut self.covered), Vec::new());
        for store in catalog.stores() {
            let shard = store.limits().shard;
            // Starting nodes look only at the first shard's claim. A node that runs alone needs only its journal.
            let of_bucket = if shard == first && catalog.is_clustered() { changes } else { 0 };
            let all = [
                (GenerationKind::JournalStamp, changes),
                (GenerationKind::LedgerStamp, changes),
                (GenerationKind::BucketClaim, self.node_changes + of_bucket),
                (GenerationKind::LedgerClaim, self.node_changes),
            ];
            for (kind, changes) in all {
                let covered = before.remove(&(shard, kind)).unwrap_or_default();
                self.covered.insert((shard, kind), Arc::clone(&covered));
                if covered.load(Ordering::Relaxed) >= changes || !kind.is_in(store.engines()) {
                    continue;
                }
                let (part, engines) = (format!("{kind} of {shard}"), store.engines().clone());
                parts.push((part.clone(), move || match kind.advance(&engines) {
                    Ok(()) => {
                        covered.store(changes, Ordering::Relaxed);
                        tracing::debug!("advanced {part}");
                    }
                    Err(error) => jobs::delayed(part, error),
                }));
            }
        }
        jobs::each(parts);
        Ok(())
    }

    /// Opens the watches that are not open yet.
    fn watch(&mut self, catalog: &Catalog) -> Result<(), MetaError> {
        let prefixes = [
            keyspace::TOPICS.key(),
            keyspace::TOPIC_DEFAULTS.key(),
            keyspace::PLACES.key(),
            keyspace::ACCESS.key(),
            keyspace::SUBJECTS.key(),
            keyspace::PULSAR_POLICIES.key(),
            keyspace::LINKS.key(),
            keyspace::SESSIONS.key(),
        ];
        let open = |prefix: &Key| catalog.environment().meta.watch(prefix);
        for prefix in &prefixes[self.watches.len()..] {
            self.watches.push(open(prefix)?);
        }
        if self.nodes.is_none() && catalog.is_clustered() {
            self.nodes = Some(open(&keyspace::NODES.key())?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use thetis_meta::MemoryStore;
    use thetis_stream::{Engines, Limits, Store};
    use thetis_types::clock::{ManualClock, SeededEntropy};
    use thetis_wal::memory::MemoryWal;

    use super::*;
    use crate::{Defaults, Format, TopicSpec};

    #[test]
    fn a_change_before_the_first_step_advances_the_stamp_once() {
        let clock = Arc::new(ManualClock::default());
        let (meta, entropy) = (Arc::new(MemoryStore::new(clock.clone())), SeededEntropy::new(1));
        let engines = Engines::new(Arc::new(MemoryWal::default()), None);
        let store =
            Store::open_unloaded(engines, meta, clock, Arc::new(entropy), Limits::default());
        let defaults = Defaults::new(BTreeMap::new()).unwrap();
        let catalog = Catalog::open_unloaded(Arc::new(store.unwrap()), defaults, None).unwrap();
        catalog.load().unwrap();
        let covered_after_step = |job: &mut GenerationJob| {
            job.step(&catalog).unwrap();
            job.covered[&(ShardId(0), GenerationKind::JournalStamp)].load(Ordering::Relaxed)
        };
        assert_eq!(covered_after_step(&mut GenerationJob::new(&catalog)), 0);

        let mut job = GenerationJob::new(&catalog);
        let (name, configs) = ("orders".into(), BTreeMap::new());
        catalog.create(TopicSpec { name, partitions: 1, format: Format::Kafka, configs }).unwrap();
        assert_eq!(covered_after_step(&mut job), 1);
        assert_eq!(covered_after_step(&mut job), 1);
    }
}
