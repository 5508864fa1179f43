//! Advances the stores' generations after changes of topics, settings, rights, schemas and links. Otherwise a snapshot of
//! the metadata from before such a change would look current after a crash, if no record was written in between.
//!
//! The start of a node advances the claims of all shards. Otherwise a copy that was made while the node was down would have the
//! current claims of the shards that other nodes lead, and could take those over after the cluster has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thetis_meta::{Key, MetaError, Watch};
use thetis_types::{ShardId, jobs};

use crate::{Catalog, places_key};

/// Advances the generations by which a starting node with a bucket recognises older metadata. Returns false if this node does
/// not hold them. A failure is left to the job. Blocks.
pub fn advance_first_generation(catalog: &Catalog) -> bool {
    let first = first_shard(catalog);
    let Some(store) = catalog.stores().into_iter().find(|it| it.limits().shard == first) else {
        return false;
    };
    let engines = store.engines();
    let journal = engines.journal.iter().filter(|_| !catalog.is_clustered());
    journal.chain(&engines.objects).for_each(|it| it.advance_generation());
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
    /// For each engine of each shard, the changes that its generation covers.
    covered: BTreeMap<(ShardId, &'static str), Arc<AtomicU64>>,
}

impl GenerationJob {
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
            let (shard, engines) = (store.limits().shard, store.engines().clone());
            // Starting nodes look only at the first shard's claim. A node that runs alone needs only its journal.
            let of_claim = self.node_changes + if shard == first { changes } else { 0 };
            let objects = engines.objects.filter(|_| catalog.is_clustered());
            // SUBTLE: the journal first. A copy whose journal has the claim's stamp looks like restored metadata.
            let all = [
                ("journal", changes, None, engines.journal.clone()),
                ("ledgers", changes, None, engines.bookkeeper),
                ("bucket", of_claim, engines.journal, objects),
            ];
            for (name, changes, journal, engine) in all {
                let covered = before.remove(&(shard, name)).unwrap_or_default();
                self.covered.insert((shard, name), Arc::clone(&covered));
                if let Some(engine) = engine.filter(|_| covered.load(Ordering::Relaxed) < changes) {
                    parts.push((format!("the {name} of {shard}"), move || {
                        journal.iter().chain([&engine]).for_each(|it| it.advance_generation());
                        covered.store(changes, Ordering::Relaxed);
                    }));
                }
            }
        }
        jobs::each(parts);
        Ok(())
    }

    /// Opens the watches that are not open yet.
    fn watch(&mut self, catalog: &Catalog) -> Result<(), MetaError> {
        let prefixes = [
            Key::of("topic"),
            Key::of("topic-defaults"),
            places_key(),
            Key::of("access"),
            Key::of("schema").word("subject"),
            Key::of("pulsar").word("policies"),
            Key::of("link"),
            super::lost::sessions_key(),
        ];
        let open = |prefix: &Key| {
            catalog.environment().meta.watch(prefix).inspect(|it| drop(it.take_keys()))
        };
        for prefix in &prefixes[self.watches.len()..] {
            self.watches.push(open(prefix)?);
        }
        if self.nodes.is_none() && catalog.is_clustered() {
            self.nodes = Some(open(&Key::of("cluster").word("node"))?);
        }
        Ok(())
    }
}
