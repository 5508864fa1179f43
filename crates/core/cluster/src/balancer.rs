//! The thread that keeps a cluster balanced (docs/operations/balancing.md). Owns when things are looked at; what to do is
//! decided in `planner`.
//!
//! Every node measures its load, retires its empty shards and deletes replicas that it does not need. The fit node with the
//! lowest number also plans. It only writes requests and wishes, so two nodes that both believe that they plan do no harm.
//!
//! | module | contains |
//! |---|---|
//! | `picture` | what the planner gets to see, and writing what it decides |
//! | `rounds` | measurements in a row: only what lasts is acted on |
//! | `upkeep` | closing and founding shards, votes, and removing decommissioned nodes |

pub(crate) mod picture;
mod rounds;
mod upkeep;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::{Change, DRAIN_BYTES_PER_SECOND, MoveRequest, move_requests_key};
use thetis_meta::{MetaError, MetaStore, Watch};
use thetis_types::{ShardId, StreamId, jobs};
use thetis_wal::ownership::Identity;

use crate::assign::Assigning;
use crate::load::{Meter, Report};
use crate::planner::DiskUse;
use crate::records::{Purpose, State};
use crate::retire::Retiring;
use crate::{Cluster, Error, LOOK_EVERY, Running};
use rounds::Rounds;
use upkeep::Upkeep;

/// Intervals for which a partition that has moved is left where it is.
const REST_INTERVALS: u32 = 60;

/// How long a shard that was founded for a reassignment may have no partition.
const UNASSIGNED_MAX: Duration = Duration::from_secs(60);

/// How old the state of the cluster may be for anything to be decided from it.
const STATE_AGE_MAX: Duration = Duration::from_secs(2);

/// How a cluster is balanced. It should be the same on all nodes.
#[derive(Clone, Copy, Debug)]
pub struct Balancing {
    /// Whether load and full disks move partitions and replicas without an operator.
    pub is_automatic: bool,
    /// The time between two measurements.
    pub interval: Duration,
    /// Bytes in a second below which a node is not relieved.
    pub load_min: u64,
    /// Live bytes in its journal at which a shard is full.
    pub shard_bytes_max: u64,
    /// What one node copies from earlier parts.
    pub drain_bytes_per_second: u64,
}

impl Default for Balancing {
    fn default() -> Balancing {
        Balancing {
            is_automatic: true,
            interval: Duration::from_secs(10),
            load_min: 1 << 20,
            shard_bytes_max: 1 << 40,
            drain_bytes_per_second: DRAIN_BYTES_PER_SECOND,
        }
    }
}

/// What balancing needs of the node around the cluster. The defaults suit one without real disks, BookKeeper or votes.
pub trait Host: Send + Sync {
    /// How full the data directory's file system is.
    fn disk_use(&self) -> Option<DiskUse> {
        None
    }

    /// The shards that have a directory here.
    fn directories(&self) -> Vec<ShardId> {
        Vec::new()
    }

    /// Removes the directory of a shard.
    ///
    /// # Errors
    /// Of the disk.
    fn remove_directory(&self, _shard: ShardId) -> io::Result<()> {
        Ok(())
    }

    /// Deletes the ledgers of the shard with this metadata.
    ///
    /// # Errors
    /// BookKeeper or the metadata is away, or the cluster is a copy.
    fn erase_ledgers(&self, _meta: &Arc<dyn MetaStore>, _: &Arc<Identity>) -> io::Result<()> {
        Ok(())
    }

    /// The names of the nodes that vote on metadata.
    fn voters(&self) -> Vec<u64> {
        Vec::new()
    }

    /// Gives the node of this name a vote, or takes it.
    ///
    /// # Errors
    /// The voters did not agree.
    fn set_vote(&self, _name: u64, _votes: bool) -> Result<(), MetaError> {
        Ok(())
    }

    /// Ends the membership of the node of this name in the metadata.
    ///
    /// # Errors
    /// The voters did not agree.
    fn remove_member(&self, _name: u64) -> Result<(), MetaError> {
        Ok(())
    }
}

impl Host for () {}

/// What the thread shares with operators and other nodes.
#[derive(Default)]
pub(crate) struct Shared {
    /// Why the last attempt to erase each retired shard has failed.
    pub(crate) unerased: BTreeMap<ShardId, String>,
    pub(crate) settings: Balancing,
    /// The last measurement.
    pub(crate) report: Report,
    /// The moves that were requested and not made, at the last look.
    pub(crate) requested: Vec<(StreamId, MoveRequest)>,
    /// When partitions have last moved, by the monotonic clock.
    moved_at: BTreeMap<StreamId, Duration>,
    /// Moves that this node has planned and requested.
    pub(crate) planned: u64,
}

struct Balancer {
    next_round: Duration,
    /// A failure of each of the last two rounds. Some work is tried only in rounds, and stays due between them.
    round_failures: [Option<String>; 2],
    node: Arc<Running>,
    host: Arc<dyn Host>,
    settings: Balancing,
    meter: Meter,
    retiring: Retiring,
    upkeep: Upkeep,
    rounds: Rounds,
    requests: Option<Watch>,
    /// Since when each shard for reassignments has no partition, by the monotonic clock.
    unassigned: BTreeMap<ShardId, Duration>,
}

impl Cluster {
    /// Begins to balance, and to close, found and retire shards. Nothing of that happens at level 0. Call it once.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start_balancing(&self, settings: Balancing, host: Arc<dyn Host>) -> Result<(), Error> {
        let node = Arc::clone(&self.node);
        node.balancing.lock().settings = settings;
        node.catalog.earlier_parts.set_drain_rate(settings.drain_bytes_per_second);
        node.catalog.assignments.set_assigner(Arc::new(Assigning::of(&node)));
        node.share_load();
        node.note_moves(settings.interval);
        let mut balancer = Balancer {
            next_round: Duration::ZERO,
            round_failures: [None, None],
            node,
            host,
            settings,
            meter: Meter::default(),
            retiring: Retiring::default(),
            upkeep: Upkeep::default(),
            rounds: Rounds::default(),
            requests: None,
            unassigned: BTreeMap::new(),
        };
        let job = crate::jobs::awaited("balancing", LOOK_EVERY.min(settings.interval));
        self.jobs.start(job, move || balancer.step())?.wake();
        Ok(())
    }
}

impl Running {
    /// Remembers when partitions move, by balancing or by an operator's request.
    fn note_moves(self: &Arc<Running>, interval: Duration) {
        // A node that starts hears of all that ever moved.
        let from = self.environment.clock.monotonic().saturating_add(interval);
        let node = Arc::downgrade(self);
        self.catalog.listen(move |change| {
            let (Change::PartitionsMoved(streams), Some(node)) = (change, node.upgrade()) else {
                return;
            };
            let now = node.environment.clock.monotonic();
            if now >= from {
                node.balancing.lock().moved_at.extend(streams.iter().map(|it| (*it, now)));
            }
        });
    }

    /// Reads the moves that are requested, and keeps them for operators.
    pub(crate) fn read_requested(&self) -> Result<Vec<(StreamId, MoveRequest)>, Error> {
        let requested = self.catalog.moves.requested()?;
        self.balancing.lock().requested.clone_from(&requested);
        Ok(requested)
    }
}

fn report(what: &str, outcome: Result<(), Error>) {
    match outcome {
        Ok(()) => {}
        Err(error) if error.is_retryable() => jobs::delayed(what, error),
        Err(error) => jobs::failed(what, error),
    }
}

impl Balancer {
    fn step(&mut self) {
        let (state, seen_at) = self.node.local.seen.lock().clone();
        let now = self.node.environment.clock.monotonic();
        let is_round = now >= self.next_round;
        if is_round {
            self.next_round = now.saturating_add(self.settings.interval);
            self.measure(now);
        }
        self.node.all_served().iter().for_each(|it| it.check_placing(now));
        if state.check_level().is_err() || now.saturating_sub(seen_at) > STATE_AGE_MAX {
            return;
        }
        let ((), mut failures) = jobs::failures_of(|| {
            self.look_after_own(&state, is_round);
            self.plan(&state, is_round);
        });
        if is_round {
            self.round_failures = [self.round_failures[1].take(), failures.pop()];
        }
        if let [Some(_), Some(failure)] = &self.round_failures {
            jobs::delayed("its last round", failure);
        }
    }

    fn measure(&mut self, now: Duration) {
        let report = self.meter.measure(&self.node.catalog, self.host.disk_use());
        let rest = self.settings.interval.saturating_mul(REST_INTERVALS);
        let mut shared = self.node.balancing.lock();
        shared.report = report;
        shared.moved_at.retain(|_, at| now.saturating_sub(*at) < rest);
    }

    fn look_after_own(&mut self, state: &Arc<State>, is_round: bool) {
        let has_changed = self.follow_requests();
        let is_closing = state.terms.keys().any(|it| state.purpose(*it) == Purpose::Closed);
        for served in self.node.all_served() {
            if is_round || has_changed || is_closing || served.draining.load(Ordering::Relaxed) > 0
            {
                served.draining.store(
                    self.node.catalog.earlier_parts.drains_in(served.shard),
                    Ordering::Relaxed,
                );
            }
        }
        report("retiring a shard", self.retiring.retire_empty(&self.node, Purpose::Closed, state));
        if is_round {
            report(
                "retiring a shard",
                self.retiring.retire_empty(&self.node, Purpose::Full, state),
            );
            report("closing a shard", self.close_own(state));
        }
        self.retiring.erase_replicas(&self.node, &*self.host, state);
    }

    /// Returns whether the requested moves may have changed.
    fn follow_requests(&mut self) -> bool {
        if self.requests.as_ref().is_some_and(|watch| watch.wait(Duration::ZERO).is_none()) {
            return false;
        }
        let watch = || self.node.environment.meta.watch(&move_requests_key()).ok();
        let watch = self.requests.take().or_else(watch);
        // Without it, the next look reads them again.
        self.requests = watch.filter(|_| self.node.read_requested().is_ok());
        true
    }

    /// Of the shards that this node leads, marks those that are full, and closes those that no reassignment uses.
    fn close_own(&mut self, state: &State) -> Result<(), Error> {
        let (node, now) = (&self.node, self.node.environment.clock.monotonic());
        let unassigned = std::mem::take(&mut self.unassigned);
        for served in node.all_served() {
            let (shard, journal) = (served.shard, served.journal.lock().clone());
            let bytes = journal.map_or(0, |journal| journal.stats().live_bytes);
            match state.purpose(shard) {
                Purpose::Open if bytes >= self.settings.shard_bytes_max => {
                    tracing::info!(%shard, bytes, "a shard is full; its partitions continue in a new one");
                    node.change_shard(shard, |record| {
                        if record.purpose == Purpose::Open {
                            record.purpose = Purpose::Full;
                        }
                    })?;
                }
                Purpose::Assigned if !node.catalog.named_shards()?.contains(&shard) => {
                    let is_awaited = node.read_requested()?.iter().any(|(_, it)| it.to == shard);
                    let since = unassigned.get(&shard).copied().filter(|_| !is_awaited);
                    self.unassigned.insert(shard, since.unwrap_or(now));
                    if since.is_some_and(|since| now.saturating_sub(since) >= UNASSIGNED_MAX) {
                        node.close_shard(shard)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn plan(&mut self, state: &Arc<State>, is_round: bool) {
        if state.alive.iter().find(|node| state.is_fit(**node)) != Some(&self.node.me) {
            self.rounds = Rounds::default();
            return;
        }
        report("a change of shards", self.upkeep.shards(&self.node, state));
        report("a change of nodes", upkeep::nodes(&self.node, &*self.host, state));
        report("a move", self.plan_moves(state, is_round));
    }

    fn plan_moves(&mut self, state: &Arc<State>, is_round: bool) -> Result<(), Error> {
        let is_closed = |shard: &ShardId| state.purpose(*shard) == Purpose::Closed;
        let is_needed = !state.retired.is_empty() || state.terms.keys().any(is_closed);
        let named = is_needed.then(|| self.node.catalog.named_shards()).transpose()?;
        let named = named.unwrap_or_default();
        self.node.look_after_retired(&self.host, &named, state);
        if is_round {
            self.rounds.round(&self.node, &self.settings, state)
        } else if named.iter().any(|shard| is_closed(shard) && state.leader(*shard).is_some()) {
            self.rounds.evacuate(&self.node, state)
        } else {
            Ok(())
        }
    }
}
