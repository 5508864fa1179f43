//! What operators can ask about where partitions are: moving some to a node, balancing now, and the moves under way.

pub(crate) mod picture;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, Change, MoveRequest};
use thetis_types::measure::Samples;
use thetis_types::retry::DoublingBackoff;
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, StreamId, map_of, thread};

use self::picture::SurveyDetail;
use crate::Error;
use crate::host::BalancerSettings;
use crate::load::LoadReports;
use crate::local::LocalNode;
use crate::overview::ShardOverview;
use crate::planner::replicas::ReplicaMove;
use crate::planner::{self, DiskUse, PlannedMove, Steps};
use crate::records::{Purpose, State};

/// The pauses between looks at partitions that are moving.
const LOOK_BACKOFF: DoublingBackoff = DoublingBackoff::from_millis(5, 200);

/// What balancing does, and why.
#[derive(Clone, Debug)]
pub struct Rebalancing {
    /// The nodes that have reported, before the moves.
    pub nodes: Vec<NodeLoad>,
    /// The partitions that move.
    pub moves: Vec<PlannedMove>,
    /// The replicas that move.
    pub replicas: Vec<ReplicaMove>,
}

/// What a node carries.
#[derive(Clone, Copy, Debug)]
pub struct NodeLoad {
    /// Its number.
    pub node: u32,
    /// Bytes written and read in a second, and 1 KiB for each append.
    pub load: u64,
    /// The partitions that it leads.
    pub partitions: usize,
    /// How full its disk is.
    pub disk: Option<DiskUse>,
}

/// The shard in which `node` takes partitions, or why it has none.
fn target(node: u32, state: &State) -> Result<ShardId, Error> {
    let record = state.nodes.get(&node).ok_or(Error::NoNode { node })?;
    let why = match state.target(node) {
        Some(shard) => return Ok(shard),
        None if !state.alive.contains(&node) => "it is unavailable; start it",
        None if state.leaving.contains(&node) => "it is decommissioned; choose another node",
        None if record.node.is_draining => "it is drained; `thetis cluster resume` ends that",
        None if state.hindrance(record.node.id).is_some() => {
            "it is unfit; `thetis cluster status` says why"
        }
        None => "it does not lead a shard of its own with enough replicas yet; try again",
    };
    Err(Error::NoTarget { node, why })
}

/// What the balancing job shares with operators.
#[derive(Default)]
pub(crate) struct MoveHistory {
    pub(crate) settings: BalancerSettings,
    /// The moves that were requested and not made, at the last look.
    pub(crate) requested: Vec<(StreamId, MoveRequest)>,
    /// When partitions have last moved, by the monotonic clock.
    pub(crate) moved_at: BTreeMap<StreamId, Duration>,
    /// Moves that this node has planned and requested.
    pub(crate) planned: u64,
}

/// Plans and requests moves of partitions and replicas, for operators and for the balancing job.
pub struct MovePlanner {
    pub(crate) local: Arc<LocalNode>,
    catalog: Arc<Catalog>,
    pub(crate) load: Arc<LoadReports>,
    pub(crate) history: Mutex<MoveHistory>,
}

impl MovePlanner {
    pub(crate) fn new(local: &Arc<LocalNode>, catalog: &Arc<Catalog>) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            catalog: catalog.clone(),
            load: LoadReports::new(local, catalog),
            history: Mutex::default(),
        })
    }

    /// Remembers when partitions move, by balancing or by an operator's request.
    pub(crate) fn note_moves(self: &Arc<Self>, interval: Duration) {
        // A node that starts hears of all that ever moved.
        let from = self.local.now().saturating_add(interval);
        let node = Arc::downgrade(self);
        self.catalog.listen(move |change| {
            let (Change::PartitionsMoved(streams), Some(node)) = (change, node.upgrade()) else {
                return;
            };
            let now = node.local.now();
            if now >= from {
                node.history.lock().moved_at.extend(streams.iter().map(|it| (*it, now)));
            }
        });
    }

    /// Reads the moves that are requested, and keeps them for operators.
    pub(crate) fn read_requested(&self) -> Result<Vec<(StreamId, MoveRequest)>, Error> {
        let requested = self.catalog.moves.requested()?;
        self.history.lock().requested.clone_from(&requested);
        Ok(requested)
    }

    /// Asks for partitions to move to `node`, and with `drains` for their records to follow. That ends the pin of a
    /// reassignment. Those that the node leads stay, and a request that has been made is not made again.
    ///
    /// # Errors
    /// The level is too low, the node takes no partitions, or metadata failed.
    pub fn move_partitions(
        &self,
        streams: &[StreamId],
        node: u32,
        drains: bool,
    ) -> Result<(), Error> {
        let state = self.local.read_state()?;
        state.check_level()?;
        let to = target(node, &state)?;
        self.catalog.moves.refresh_places()?;
        let requested = map_of(self.read_requested()?);
        let view = self.catalog.view();
        let request = MoveRequest { to, drains, replicas: Vec::new() };
        let is_due = |stream: &&StreamId| match requested.get(stream) {
            Some(known) => *known != request,
            None => {
                let place = view.place(**stream);
                let lacks_drain = drains && place.moves > 0 && !place.drains;
                place.shard() != to || lacks_drain || !place.replicas.is_empty()
            }
        };
        let moves = streams.iter().filter(is_due).map(|stream| (*stream, request.clone()));
        self.catalog.moves.request(&Vec::from_iter(moves))?;
        self.read_requested().map(drop)
    }

    /// Waits for at most `timeout` until `node` serves these partitions, and with `drains` has all their records. Returns those
    /// that are not there yet.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn await_partitions(
        &self,
        streams: &[StreamId],
        (node, drains): (u32, bool),
        timeout: Duration,
    ) -> Result<Vec<StreamId>, Error> {
        let (catalog, clock) = (&self.catalog, &self.local.environment.clock);
        let until = clock.monotonic().saturating_add(timeout);
        let (mut left, mut backoff) = (streams.to_vec(), LOOK_BACKOFF);
        loop {
            // The request goes last, so the next one does not meet it.
            let requested = map_of(self.read_requested()?);
            for stream in std::mem::take(&mut left) {
                let is_led = catalog.view().server_of(stream).is_some_and(|it| it.id == node);
                let is_there = is_led
                    && !requested.contains_key(&stream)
                    && catalog.earlier_parts.of(stream)?.is_some_and(|it| !drains || it.is_empty());
                left.extend((!is_there).then_some(stream));
            }
            if left.is_empty() || clock.monotonic() >= until || self.local.is_over() {
                return Ok(left);
            }
            thread::sleep(backoff.next_pause());
        }
    }

    /// Plans as automatic balancing does, but from one measurement, and also evens out idle partitions and all replicas.
    /// Unless `is_dry_run`, asks for those moves.
    ///
    /// # Errors
    /// The level is too low, or metadata failed.
    pub fn rebalance(&self, is_dry_run: bool) -> Result<Rebalancing, Error> {
        let state = self.local.read_state()?;
        state.check_level()?;
        self.catalog.refresh()?;
        self.catalog.moves.refresh_places()?;
        let survey = self.survey(SurveyDetail::All, &state)?;
        let moves = planner::plan(&survey.picture, Steps { disks: true, load: true, counts: true });
        let replicas = survey.replica_moves(true, &state);
        if !is_dry_run {
            self.request(&moves)?;
            self.wish(&replicas, &state)?;
        }
        let nodes = survey.picture.nodes.iter().map(|(&node, it)| NodeLoad {
            node,
            load: it.load,
            partitions: it.partitions,
            disk: it.disk,
        });
        Ok(Rebalancing { nodes: nodes.collect(), moves, replicas })
    }

    /// The moves that are requested and not made, as this node last saw them. Does not block.
    #[must_use]
    pub fn requested_moves(&self) -> Vec<(StreamId, MoveRequest)> {
        self.history.lock().requested.clone()
    }

    pub(crate) fn measure(&self, shards: &[ShardOverview], into: &mut Samples) {
        let closed = shards.iter().filter(|shard| shard.purpose == Purpose::Closed).count();
        into.gauge("cluster_shards_closed", "Shards that are being emptied", closed as u64);
        let own = shards.iter().filter(|shard| shard.leader == Some(self.local.me));
        let help = "Partitions of this node that copy their records from other shards";
        into.gauge("cluster_partitions_draining", help, own.map(|it| it.draining as u64).sum());
        let shared = self.history.lock();
        let help = "Partitions of the cluster that are asked to move and have not yet";
        into.gauge("cluster_moves_pending", help, shared.requested.len() as u64);
        into.counter(
            "cluster_moves_planned",
            "Moves that balancing on this node has asked for",
            shared.planned,
        );
        let help = "Load of this node as balancing measures it";
        into.gauge("cluster_load_bytes_per_second", help, self.load.own.lock().load);
    }
}
