//! Partitions that move between shards. Owns giving nodes their operators, and the check that moves leave nothing behind.

pub(super) mod handovers;
pub(super) mod operators;
pub(super) mod retirement;
pub(super) mod rules;
mod undo;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, StoredPlace, View, places_key};
use thetis_cluster::BalancerSettings;
use thetis_meta::{KeyRange, MetaStore as _, PAGE_ITEMS_MAX};
use thetis_types::StreamId;

use self::operators::Operators;
use super::applications::retry;
use super::site::{HEALING_MAX, Site};
use crate::chance::one_of;
pub use rules::MOVE_RULES;

impl Site {
    /// Each node that is added from now on has an operator, who works while faults strike.
    pub(super) fn add_operators(&mut self) {
        self.shared.operators =
            Some(Arc::new(Operators::new(self.shared.clients.clone(), self.shared.tally.clone())));
    }

    /// Each node that is added from now on balances, far more eagerly than by default. Some have shards that are soon full.
    pub(super) fn balance_eagerly(&mut self) {
        self.shared.balancing = Some(BalancerSettings {
            interval: Duration::from_secs(1),
            load_min: 1,
            shard_bytes_max: one_of(&[500_000, u64::MAX]),
            ..BalancerSettings::default()
        });
    }

    /// For a cluster that is whole: all moves end, and no place or part is left that nothing needs.
    pub(super) fn finish_moves(&self, operators: &Operators) {
        retry("end what an operator has begun", || operators.are_idle().then_some(()));
        let catalog = self.running().next().expect("all nodes run").catalog();
        operators.mistakes.check(self, catalog);
        retry("have its partitions moved", || {
            let requests = catalog.moves.requested().ok()?;
            let shards = self.view().shards;
            // A request for a shard that has retired is kept for a minute.
            requests.iter().all(|(_, it)| !shards.contains_key(&it.to)).then_some(())
        });
        let mut left = None;
        // A closed shard keeps a stream that no topic names for a minute, before it deletes that and retires.
        let is_tidy = self.wait(Duration::from_secs(60) + HEALING_MAX / 4, |view| {
            self.running().for_each(|node| node.catalog().earlier_parts.collect());
            left = self.leftovers(catalog, view);
            left.as_ref().is_some_and(Vec::is_empty)
        });
        assert!(is_tidy, "moves have left behind {left:?}");
        let moves = streams(catalog).into_iter().map(|id| catalog.view().place(id).moves);
        (0..moves.sum()).for_each(|_: u32| self.shared.tally.count("partition: moved"));
    }

    /// The places of deleted topics, the parts that no partition reads, and the closed shards that should have retired.
    fn leftovers(&self, catalog: &Catalog, cluster: &View) -> Option<Vec<String>> {
        catalog.moves.refresh_places().and_then(|()| catalog.refresh()).ok()?;
        let (view, streams) = (catalog.view(), streams(catalog));
        let mut needed: BTreeSet<_> = streams.iter().map(|id| view.place(*id).part).collect();
        for id in &streams {
            needed.extend(catalog.earlier_parts.of(*id).ok()??.iter().map(|it| it.part));
        }
        let stores = self.running().flat_map(|node| node.catalog().stores());
        let parts = stores.flat_map(|store| store.parts());
        let parts = parts.filter(|it| it.has_left() || it.part() != it.id());
        let parts = parts.filter(|it| !needed.contains(&it.part()));
        let mut left: Vec<_> =
            parts.map(|it| format!("part {} of {}", it.part(), it.id())).collect();
        // The order of a store's parts is not the seed's.
        left.sort();
        for item in self.meta.range(&KeyRange::under(places_key()), PAGE_ITEMS_MAX).ok()?.items {
            let place =
                StoredPlace::decode(&item.key, &item.stored.value).expect("a node wrote it");
            if !streams.contains(&place.stream) {
                left.push(item.key.to_string());
            }
        }
        // A full shard keeps its records.
        if self.shared.balancing.is_some_and(|it| it.shard_bytes_max == u64::MAX) {
            let closed = cluster.shards.iter().filter(|(_, shard)| shard.is_closed);
            left.extend(closed.map(|(shard, _)| shard.to_string()));
        }
        Some(left)
    }
}

/// Those of all topics.
fn streams(catalog: &Catalog) -> BTreeSet<StreamId> {
    catalog.list().iter().flat_map(|topic| &topic.partitions).map(|it| it.id()).collect()
}
