//! Puts together what the planner gets to see, from metadata, the catalog and the nodes' reports; and writes what it has
//! decided.

use std::collections::{BTreeMap, BTreeSet};

use thetis_catalog::{MoveRequest, REPLICAS_MAX, is_internal};
use thetis_replication::quorum;
use thetis_types::{ShardId, StreamId, map_of};

use super::MovePlanner;
use crate::Error;
use crate::calls::LoadReport;
use crate::planner::replicas::{self, ReplicaMove, Replicated};
use crate::planner::{NodePicture, PartitionPicture, Picture, PlannedMove, ShardPicture};
use crate::records::{Purpose, State};
use crate::shards::change_shard;

/// Which partitions a picture shows besides those that have to leave their shards.
#[derive(Clone, Copy)]
pub(crate) enum SurveyDetail<'a> {
    /// Those that their nodes report; these ones rest.
    Reported(&'a BTreeSet<StreamId>),
    All,
}

/// A picture, and the shards with pinned partitions.
pub(crate) struct LoadSurvey {
    pub(crate) picture: Picture,
    pinned: BTreeSet<ShardId>,
}

impl State {
    /// The shard in which a node takes partitions: its own, if it leads that and a move there keeps records as safe.
    pub(crate) fn target(&self, node: u32) -> Option<ShardId> {
        let fit = self.nodes.keys().filter(|it| self.may_lead(**it)).count().min(REPLICAS_MAX);
        let is_ready = |shard: &ShardId| {
            let replicas = self.replica_nodes(*shard).len();
            self.leader(*shard) == Some(node)
                && self.status(*shard).is_some()
                && replicas >= fit
                && self.in_sync(*shard).len() >= quorum(replicas)
        };
        self.shards_of(node, Purpose::Open).find(is_ready).filter(|_| self.may_lead(node))
    }

    /// Whether all replicas of a shard are in sync, and none is being added.
    pub(crate) fn is_settled(&self, shard: ShardId) -> bool {
        let replicas = self.replica_nodes(shard);
        let is_named = |node: &u32| replicas.contains(node);
        self.status(shard).is_some_and(|status| status.followers.keys().all(is_named))
            && self.in_sync(shard).len() == replicas.len()
            && self.record(shard).replicas.iter().all(is_named)
    }
}

impl LoadSurvey {
    /// The replicas that should move.
    pub(crate) fn replica_moves(&self, evens_out: bool, state: &State) -> Vec<ReplicaMove> {
        let replicated = |shard: ShardId| {
            let purpose = state.purpose(shard);
            let is_pinned = purpose == Purpose::Assigned || self.pinned.contains(&shard);
            let replicas = state.replica_nodes(shard);
            Some(Replicated {
                shard,
                leader: state.leader(shard).filter(|_| purpose != Purpose::Closed)?,
                home: state.home(shard),
                is_fixed: is_pinned || !state.is_settled(shard) || replicas.len() < REPLICAS_MAX,
                replicas,
            })
        };
        let shards: Vec<Replicated> = state.terms.keys().copied().filter_map(replicated).collect();
        let staying = state.nodes.iter().filter(|(node, _)| state.may_lead(**node));
        let racks = map_of(staying.map(|(node, record)| (*node, record.node.rack.as_deref())));
        replicas::plan(&shards, &racks, evens_out)
    }
}

impl MovePlanner {
    /// Asks the nodes, and looks at all partitions. Those that are about to move count for their next leader.
    pub(crate) fn survey(
        &self,
        detail: SurveyDetail<'_>,
        state: &State,
    ) -> Result<LoadSurvey, Error> {
        let requested = map_of(self.read_requested()?);
        let mut reports = self.load.reports(false, state);
        if reports.values().any(|report| report.disk.is_some_and(|disk| disk.is_full())) {
            reports = self.load.reports(true, state);
        }
        let mut picture = self.frame(&reports, state);
        let mut pinned = BTreeSet::new();
        let view = self.catalog.view();
        for (number, topic) in self.catalog.list().iter().enumerate() {
            for stream in topic.partitions.iter().map(thetis_catalog::Partition::id) {
                let place = view.place(stream);
                let (shard, is_pinned) = (place.shard(), !place.replicas.is_empty());
                pinned.extend(is_pinned.then_some(shard));
                let Some(node) = state.leader(shard) else { continue };
                let report = reports.get(&node).and_then(|it| it.partitions.get(&stream.0));
                let load = report.map_or(0, |report| report.load);
                let next = requested.get(&stream).map(|request| request.to);
                let next = next.filter(|to| state.purpose(*to) != Purpose::Closed);
                if let Some(next) = next.and_then(|to| state.leader(to)) {
                    picture.nodes.entry(node).and_modify(|it| it.load -= load.min(it.load));
                    picture.nodes.entry(next).and_modify(|it| it.load += load);
                    picture.nodes.entry(next).and_modify(|it| it.partitions += 1);
                    continue;
                }
                picture.nodes.entry(node).and_modify(|it| it.partitions += 1);
                let is_resting = match detail {
                    SurveyDetail::All => false,
                    _ if report.is_none() && state.purpose(shard) == Purpose::Open => continue,
                    SurveyDetail::Reported(resting) => resting.contains(&stream),
                };
                let earlier = report.into_iter().flat_map(|report| &report.earlier);
                picture.partitions.push(PartitionPicture {
                    stream,
                    topic: number,
                    shard,
                    node,
                    load,
                    bytes: report.map_or(0, |report| report.bytes),
                    earlier: earlier.copied().map(ShardId).collect(),
                    is_coordinator: is_internal(&topic.name),
                    is_pinned,
                    is_resting,
                });
            }
        }
        Ok(LoadSurvey { picture, pinned })
    }

    /// The nodes and shards of a picture.
    fn frame(&self, reports: &BTreeMap<u32, LoadReport>, state: &State) -> Picture {
        let node = |(&node, report): (&u32, &LoadReport)| {
            let LoadReport { load, disk, .. } = *report;
            (node, NodePicture { load, disk, partitions: 0, target: state.target(node) })
        };
        let shard = |&shard: &ShardId| {
            let (purpose, replicas) = (state.purpose(shard), state.replica_nodes(shard));
            (shard, ShardPicture { purpose, replicas })
        };
        Picture {
            nodes: map_of(reports.iter().map(node)),
            shards: map_of(state.terms.keys().map(shard)),
            partitions: Vec::new(),
            load_min: self.history.lock().settings.load_min,
        }
    }

    pub(crate) fn request(&self, moves: &[PlannedMove]) -> Result<(), Error> {
        let Some(first) = moves.first() else { return Ok(()) };
        let request = |planned: &PlannedMove| {
            let (to, drains) = (planned.shard, planned.drains);
            (planned.stream, MoveRequest { to, drains, replicas: Vec::new() })
        };
        self.catalog.moves.request(&Vec::from_iter(moves.iter().map(request)))?;
        self.history.lock().planned += moves.len() as u64;
        tracing::info!(partitions = moves.len(), first = %first.reason, "partition moves were requested");
        self.read_requested().map(drop)
    }

    /// Tells the leaders which replicas to make.
    pub(crate) fn wish(&self, moves: &[ReplicaMove], state: &State) -> Result<(), Error> {
        let mut wanted: BTreeMap<ShardId, Vec<u32>> = BTreeMap::new();
        for ReplicaMove { shard, from, to, .. } in moves {
            let nodes = wanted.entry(*shard).or_insert_with(|| state.replica_nodes(*shard));
            nodes.iter_mut().filter(|node| *node == from).for_each(|node| *node = *to);
            tracing::info!(%shard, from, to, "a replica move was requested");
        }
        for (shard, nodes) in wanted {
            change_shard(self.local.meta(), shard, |record| record.replicas.clone_from(&nodes))?;
        }
        Ok(())
    }
}
