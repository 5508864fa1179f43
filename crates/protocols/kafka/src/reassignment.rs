//! Reassignments: moves that a tool asks for by naming the replicas of a partition. The cluster finds a shard with those
//! replicas, and the catalog moves and drains the partition. This file remembers which reassignments are in progress and
//! what cancelling them restores (docs/formats/kafka.md).

pub(crate) mod throttle;

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use thetis_catalog::{AssignError, Catalog, CatalogError, MoveRequest, Topic};
use thetis_meta::{Table, Write, items, keyspace, write_all};
use thetis_types::{ShardId, StreamId};

/// By the id of their stream.
const REASSIGNMENTS: Table<Reassignment> = Table::json(&keyspace::REASSIGNMENTS);

/// How long a record stays at least. It is written before its move is requested, and looks finished until then.
const KEPT_MIN_MS: i64 = 60_000;

/// A reassignment that may be in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reassignment {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    pub(crate) from: Origin,
    /// The replicas that were asked for, the preferred leader first.
    pub(crate) to: Vec<u32>,
    pub(crate) begun_ms: i64,
}

/// Where a partition was before its reassignment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub(crate) shard: u32,
    /// As Metadata told them.
    pub(crate) replicas: Vec<u32>,
    /// Whether a tool had chosen them, too.
    pub(crate) is_pinned: bool,
}

/// The reassignments in progress of the streams that are `wanted`. Removes the records of finished ones. Blocks.
pub(crate) fn in_progress(
    catalog: &Catalog,
    wanted: impl Fn(StreamId) -> bool,
) -> Result<BTreeMap<StreamId, Reassignment>, CatalogError> {
    let meta = &*catalog.environment().meta;
    let mut stored = Vec::new();
    for item in items(meta, REASSIGNMENTS.key()) {
        let item = item?;
        let id = item.key.number_under(&REASSIGNMENTS.key()).map(StreamId);
        stored.extend(id.filter(|id| wanted(*id)).map(|id| (id, item)));
    }
    if stored.is_empty() {
        return Ok(BTreeMap::new());
    }
    // In this order: a request goes after its place is written.
    let requests: HashMap<_, _> = catalog.moves.requested()?.into_iter().collect();
    catalog.moves.refresh_places()?;
    let now_ms = catalog.environment().clock.wall_ms();
    let (mut found, mut removals) = (BTreeMap::new(), Vec::new());
    for (id, item) in stored {
        let reassignment = REASSIGNMENTS.decode(&item.stored.value)?;
        let is_requested = requests.get(&id).is_some_and(|it| it.replicas == reassignment.to);
        if is_requested || is_arriving(catalog, id, &reassignment.to)? {
            found.insert(id, reassignment);
        } else if now_ms.saturating_sub(reassignment.begun_ms) > KEPT_MIN_MS {
            removals.push(item.removal());
        }
    }
    if let Err(error) = write_all(meta, removals) {
        tracing::debug!(%error, "the records of finished reassignments stay for now");
    }
    Ok(found)
}

/// Whether a partition has moved to these replicas, and they lack some of its records yet.
fn is_arriving(catalog: &Catalog, id: StreamId, replicas: &[u32]) -> Result<bool, CatalogError> {
    let view = catalog.view();
    let place = view.place(id);
    if place.replicas != replicas {
        return Ok(false);
    }
    if view.placement(id).is_none_or(|shard| replicas.iter().any(|it| shard.awaited.contains(it))) {
        return Ok(true);
    }
    Ok(catalog.earlier_parts.of(id)?.is_none_or(|earlier| place.drains && !earlier.is_empty()))
}

fn is_within(nodes: &[u32], others: &[u32]) -> bool {
    nodes.iter().all(|node| others.contains(node))
}

/// Why a partition does not get the replicas that were asked for.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error(transparent)]
    Assign(#[from] AssignError),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// The moves of one request. Nothing is changed before [`Plan::carry_out`], but for shards that are founded.
pub(crate) struct Plan<'a> {
    catalog: &'a Catalog,
    /// The cluster's response to each list of replicas.
    shards: HashMap<Vec<u32>, Result<ShardId, AssignError>>,
    moves: BTreeMap<StreamId, MoveRequest>,
    /// `None` removes the record.
    records: BTreeMap<StreamId, Option<Reassignment>>,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(catalog: &'a Catalog) -> Plan<'a> {
        Plan { catalog, shards: HashMap::new(), moves: BTreeMap::new(), records: BTreeMap::new() }
    }

    /// Gives a partition these replicas, and keeps the balancer from moving it. Blocks.
    pub(crate) fn pin(&mut self, id: StreamId, replicas: &[u32]) -> Result<(), PlanError> {
        let present = self.catalog.view().place(id).shard();
        let to = self.shard_with(replicas, present)?;
        let drains = self.needs_drain(id, to)?;
        self.moves.insert(id, MoveRequest { to, drains, replicas: replicas.to_vec() });
        Ok(())
    }

    /// [`Plan::pin`] as a reassignment, which is listed and can be cancelled. Blocks.
    pub(crate) fn reassign(
        &mut self,
        (topic, partition, id): (&Topic, i32, StreamId),
        from: Origin,
        to: Vec<u32>,
    ) -> Result<(), PlanError> {
        self.pin(id, &to)?;
        let begun_ms = self.catalog.environment().clock.wall_ms();
        let topic = topic.name.clone();
        self.records.insert(id, Some(Reassignment { topic, partition, from, to, begun_ms }));
        Ok(())
    }

    /// Sends a partition back. Withdrawing its request would not do: its leader may be carrying that out. Blocks.
    pub(crate) fn cancel(&mut self, id: StreamId, from: &Origin) -> Result<(), PlanError> {
        let view = self.catalog.view();
        let to = match view.shards.get(&ShardId(from.shard)) {
            Some(shard) if !shard.is_closed => ShardId(from.shard),
            _ => self.shard_with(&from.replicas, view.place(id).shard())?,
        };
        let replicas = if from.is_pinned { from.replicas.clone() } else { Vec::new() };
        self.moves.insert(id, MoveRequest { to, drains: true, replicas });
        self.records.insert(id, None);
        Ok(())
    }

    /// A shard with these replicas: `present`, if it will do.
    fn shard_with(&mut self, replicas: &[u32], present: ShardId) -> Result<ShardId, AssignError> {
        let will_do = self.catalog.view().shards.get(&present).is_some_and(|shard| {
            !shard.is_closed
                && shard.home == replicas.first().copied()
                && is_within(replicas, &shard.replicas)
        });
        if will_do {
            return Ok(present);
        }
        let found = self.shards.entry(replicas.to_vec());
        found.or_insert_with(|| self.catalog.assignments.shard_with(replicas)).clone()
    }

    /// Whether a node without a replica of `to` has records of the partition. A plan that only changes the leader copies
    /// nothing.
    fn needs_drain(&self, id: StreamId, to: ShardId) -> Result<bool, CatalogError> {
        let view = self.catalog.view();
        let place = view.place(id);
        let Some(earlier) = self.catalog.earlier_parts.of(id)? else { return Ok(true) };
        let nodes = |shard| view.shards.get(&shard).map_or(&[][..], |it| &it.replicas[..]);
        let mut shards = earlier.iter().map(|it| it.part.shard()).chain([place.shard()]);
        Ok(shards.any(|shard| !is_within(nodes(shard), nodes(to))))
    }

    /// Requests the moves. After an error some of them may be made. Blocks.
    pub(crate) fn carry_out(self) -> Result<(), CatalogError> {
        if self.moves.is_empty() {
            return Ok(());
        }
        let (mut puts, mut removals) = (Vec::new(), Vec::new());
        for (id, record) in &self.records {
            let key = REASSIGNMENTS.key().number(id.0);
            match record {
                Some(record) => puts.push(REASSIGNMENTS.put(key, record)),
                None => removals.push(Write::delete(key)),
            }
        }
        let meta = &*self.catalog.environment().meta;
        // In this order: a reassignment that takes place has its record.
        write_all(meta, puts)?;
        self.catalog.moves.request(&self.moves.into_iter().collect::<Vec<_>>())?;
        Ok(write_all(meta, removals)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_has_the_bytes_of_the_format_page() {
        let page = include_str!("../../../../docs/formats/kafka.md");
        let example = page.lines().find(|line| line.starts_with('{')).unwrap();
        let stored = REASSIGNMENTS.envelope.seal(example.as_bytes());
        let reassignment = REASSIGNMENTS.decode(&stored).unwrap();
        assert_eq!((&reassignment.from.replicas[..], reassignment.to[0]), (&[1, 2, 3][..], 4));
        assert_eq!(REASSIGNMENTS.encode(&reassignment), stored);
    }
}
