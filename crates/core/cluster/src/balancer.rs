//! The thread that keeps a cluster balanced (docs/operations/balancing.md). Owns when things are looked at; what to do is
//! decided in `planner`.
//!
//! Every node measures its load, retires its empty shards and deletes replicas that it does not need. The fit node with the
//! lowest number also plans. It only writes requests and wishes, so two nodes that both believe that they plan do no harm.
//!
//! | module | contains |
//! |---|---|
//! | `rounds` | measurements in a row: only what lasts is acted on |
//! | `upkeep` | closing and founding shards, votes, and removing decommissioned nodes |

mod rounds;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_catalog::move_requests_key;
use thetis_meta::Watch;
use thetis_types::jobs::Jobs;
use thetis_types::{ShardId, jobs};

use crate::Error;
use crate::assign::Assigning;
use crate::host::{BalancerHost, BalancerSettings};
use crate::local::LOOK_EVERY;
use crate::records::{Purpose, State};
use crate::relocate::MovePlanner;
use crate::retire::Retiring;
use crate::server::ShardServer;
use crate::shards::{change_shard, close_shard};
use rounds::Rounds;
use upkeep::Upkeep;

/// Long enough for a restarted node to get its shards back.
const CACHES_EVERY: Duration = Duration::from_secs(600);

/// Intervals for which a partition that has moved is left where it is.
const REST_INTERVALS: u32 = 60;

/// How long a shard that was founded for a reassignment may have no partition.
const UNASSIGNED_MAX: Duration = Duration::from_secs(60);

/// How old the state of the cluster may be for anything to be decided from it.
const STATE_AGE_MAX: Duration = Duration::from_secs(2);

struct Balancer {
    next_round: Duration,
    caches_due: Duration,
    /// A failure of each of the last two rounds. Some work is tried only in rounds, and stays due between them.
    round_failures: [Option<String>; 2],
    server: Arc<ShardServer>,
    moves: Arc<MovePlanner>,
    host: Arc<dyn BalancerHost>,
    settings: BalancerSettings,
    retiring: Retiring,
    upkeep: Upkeep,
    rounds: Rounds,
    requests: Option<Watch>,
    /// Since when each shard for reassignments has no partition, by the monotonic clock.
    unassigned: BTreeMap<ShardId, Duration>,
}

/// Starts the balancing job.
pub(crate) fn start(
    jobs: &Jobs,
    server: Arc<ShardServer>,
    moves: Arc<MovePlanner>,
    settings: BalancerSettings,
    host: Arc<dyn BalancerHost>,
) -> Result<(), Error> {
    moves.history.lock().settings = settings;
    server.catalog.earlier_parts.set_drain_rate(settings.drain_bytes_per_second);
    server
        .catalog
        .assignments
        .set_assigner(Arc::new(Assigning::of(&server.local, &server.catalog)));
    moves.load.share_load(settings.interval);
    moves.note_moves(settings.interval);
    let mut balancer = Balancer {
        next_round: Duration::ZERO,
        caches_due: server.local.now() + CACHES_EVERY,
        round_failures: [None, None],
        server,
        moves,
        host,
        settings,
        retiring: Retiring::default(),
        upkeep: Upkeep::default(),
        rounds: Rounds::default(),
        requests: None,
        unassigned: BTreeMap::new(),
    };
    let job = crate::jobs::awaited("balancing", LOOK_EVERY.min(settings.interval));
    jobs.start(job, move || balancer.step())?.wake();
    Ok(())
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
        let (state, seen_at) = self.server.local.seen.lock().clone();
        let now = self.server.local.now();
        let is_round = now >= self.next_round;
        if is_round {
            self.next_round = now.saturating_add(self.settings.interval);
            self.measure(now);
        }
        self.server.all_served().iter().for_each(|it| it.check_placing(now));
        self.empty_caches(now);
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

    /// Only its leader learns which objects of a shard are deleted.
    fn empty_caches(&mut self, now: Duration) {
        if now < self.caches_due {
            return;
        }
        self.caches_due = now + CACHES_EVERY;
        let served = Vec::from_iter(self.server.all_served().iter().map(|it| it.shard));
        if let Err(error) = self.host.empty_caches(&served) {
            jobs::failed("the disk caches of other nodes' shards", error);
        }
    }

    fn measure(&mut self, now: Duration) {
        self.moves.load.keep_current(self.host.disk_use());
        let rest = self.settings.interval.saturating_mul(REST_INTERVALS);
        self.moves.history.lock().moved_at.retain(|_, at| now.saturating_sub(*at) < rest);
    }

    fn look_after_own(&mut self, state: &Arc<State>, is_round: bool) {
        let has_changed = self.follow_requests();
        let is_closing = state.terms.keys().any(|it| state.purpose(*it) == Purpose::Closed);
        for served in self.server.all_served() {
            if is_round || has_changed || is_closing || served.draining.load(Ordering::Relaxed) > 0
            {
                served.draining.store(
                    self.server.catalog.earlier_parts.drains_in(served.shard),
                    Ordering::Relaxed,
                );
            }
        }
        report(
            "retiring a shard",
            self.retiring.retire_empty(&self.server, Purpose::Closed, state),
        );
        if is_round {
            report(
                "retiring a shard",
                self.retiring.retire_empty(&self.server, Purpose::Full, state),
            );
            report("closing a shard", self.close_own(state));
        }
        self.retiring.erase_replicas(&self.server.local, &*self.host, state);
    }

    /// Returns whether the requested moves may have changed.
    fn follow_requests(&mut self) -> bool {
        if self.requests.as_ref().is_some_and(|watch| watch.wait(Duration::ZERO).is_none()) {
            return false;
        }
        let watch = || self.server.local.meta().watch(&move_requests_key()).ok();
        let watch = self.requests.take().or_else(watch);
        // Without it, the next look reads them again.
        self.requests = watch.filter(|_| self.moves.read_requested().is_ok());
        true
    }

    /// Of the shards that this node leads, marks those that are full or only keep old records, and closes those that no reassignment uses.
    fn close_own(&mut self, state: &State) -> Result<(), Error> {
        let (server, now) = (&self.server, self.server.local.now());
        let unassigned = std::mem::take(&mut self.unassigned);
        for served in server.all_served() {
            let (shard, journal) = (served.shard, served.journal.lock().clone());
            let bytes = journal.map_or(0, |journal| journal.stats().live_bytes);
            match state.purpose(shard) {
                Purpose::Open if bytes >= self.settings.shard_bytes_max => {
                    tracing::info!(%shard, bytes, "a shard is full; its partitions continue in a new one");
                    change_shard(server.local.meta(), shard, |record| {
                        if record.purpose == Purpose::Open {
                            record.purpose = Purpose::Full;
                        }
                    })?;
                }
                Purpose::Closed
                    if server.catalog.earlier_parts.stay_in(shard)
                        && !server.catalog.named_shards()?.contains(&shard) =>
                {
                    tracing::info!(%shard, "a closed shard keeps its records in the bucket until they expire");
                    change_shard(server.local.meta(), shard, |it| it.purpose = Purpose::Full)?;
                }
                Purpose::Assigned if !server.catalog.named_shards()?.contains(&shard) => {
                    let is_awaited =
                        self.moves.read_requested()?.iter().any(|(_, it)| it.to == shard);
                    let since = unassigned.get(&shard).copied().filter(|_| !is_awaited);
                    self.unassigned.insert(shard, since.unwrap_or(now));
                    if since.is_some_and(|since| now.saturating_sub(since) >= UNASSIGNED_MAX) {
                        close_shard(server.local.meta(), shard)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn plan(&mut self, state: &Arc<State>, is_round: bool) {
        if state.alive.iter().find(|node| state.is_fit(**node)) != Some(&self.server.local.me) {
            self.rounds = Rounds::default();
            return;
        }
        report(
            "a change of shards",
            self.upkeep.shards(&self.server.local, &self.server.absences, state),
        );
        report("a change of nodes", upkeep::nodes(self.server.local.meta(), &*self.host, state));
        report("a move", self.plan_moves(state, is_round));
    }

    fn plan_moves(&mut self, state: &Arc<State>, is_round: bool) -> Result<(), Error> {
        let is_closed = |shard: &ShardId| state.purpose(*shard) == Purpose::Closed;
        let is_needed = !state.retired.is_empty() || state.terms.keys().any(is_closed);
        let named = is_needed.then(|| self.server.catalog.named_shards()).transpose()?;
        let named = named.unwrap_or_default();
        self.retiring.look_after_retired(&self.server, &self.host, &named, state);
        if is_round {
            self.rounds.round(&self.moves, &self.settings, state)
        } else if named.iter().any(|shard| is_closed(shard) && state.leader(*shard).is_some()) {
            self.rounds.evacuate(&self.moves, state)
        } else {
            Ok(())
        }
    }
}
