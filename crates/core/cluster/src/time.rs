//! Compares this node's clock with those of the other nodes (docs/design/peer-port.md#time), and reports the ones that are
//! wrong. `vote` decides what time it is, and `clock` shows that time. A node with a wrong clock goes on leading,
//! because it works with the cluster's time (docs/reference/clocks.md).

mod clock;
mod vote;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::Level;
use thetis_types::clock::{Agreement, Clock as _};
use thetis_types::measure::Samples;
use thetis_types::sync::mpsc;
use thetis_types::{map_of, thread};

pub(crate) use self::clock::ClusterClock;
use self::vote::{Reading, Readings, SKEW_MS_MAX};
use crate::calls::{self, TimeResponse};
use crate::local::{LOOK_EVERY, LocalNode};
use crate::records::{NodeRecord, State};

/// The longest time between two comparisons.
const COMPARE_EVERY: Duration = Duration::from_secs(5);

/// A comparison first asks this many nodes, or up to twice as many. So a node's connections do not grow with the cluster.
const SAMPLE_NODES: usize = 4;

/// How long a comparison waits for responses. This also limits the error of a reading.
const RESPONSE_WAIT_MAX: Duration = Duration::from_secs(3);

/// Keeps this node's [`ClusterClock`] at the time of the majority.
pub(crate) struct TimeKeeper {
    local: Arc<LocalNode>,
    clock: Arc<ClusterClock>,
}

impl TimeKeeper {
    pub(crate) fn new(local: Arc<LocalNode>, clock: Arc<ClusterClock>) -> TimeKeeper {
        TimeKeeper { local, clock }
    }

    /// From now on other nodes can read this node's clock.
    pub(crate) fn share_time(&self) {
        let clock = Arc::clone(&self.clock);
        calls::TIME.serve(&self.local.replica_service, move |()| {
            let Reading { system, agreed } = clock.own_reading();
            let agreed_ms = agreed.map(|it| clock.time_of(it));
            Some(TimeResponse { system_ms: clock.time_of(system), agreed_ms })
        });
    }

    /// Compares clocks until the node leaves: at intervals, when the system clock jumps, and when nodes or leaders
    /// change. A change of leaders is all that a machine notices of having been paused together with its clocks.
    pub(crate) fn keep_time(&self) {
        let mut logged = BTreeMap::new();
        while !self.local.is_over() {
            let state = self.local.state();
            let system = self.clock.own_reading().system;
            let due = self.clock.monotonic() + COMPARE_EVERY;
            self.compare_clocks(&state, |_| false);
            let faults = self.clock_faults();
            log_changes(&logged, &faults);
            logged = faults;
            while !self.local.is_over() {
                thread::sleep(LOOK_EVERY);
                let now = self.local.state();
                let has_changed = now.alive != state.alive || now.terms != state.terms;
                let has_jumped = !self.clock.own_reading().system.agrees_with(system);
                if has_changed || has_jumped || self.clock.monotonic() >= due {
                    break;
                }
            }
        }
    }

    /// Compares clocks now unless a majority has agreed already. Call it before a shard opens: the other nodes may not
    /// have been up at the last comparison.
    pub(crate) fn seek_agreed_time(&self, state: &State) {
        if self.clock.agreement() != Agreement::Majority {
            self.compare_clocks(state, |it| {
                vote::majority(it, self.local.me, state.nodes.len()).is_some()
            });
        }
    }

    /// Reads the clocks of a sample of the live nodes, and those of all unless the sample confirms the agreed time.
    fn compare_clocks(&self, state: &State, suffice: impl Fn(&Readings) -> bool) {
        let me = self.local.me;
        let mut others =
            Vec::from_iter(state.live_others(me).filter(|it| it.level >= Level::ONE_PORT));
        // Each node begins after itself, so that each is in a few samples.
        let lower = others.partition_point(|it| it.node.id < me);
        others.rotate_left(lower);
        let step = (others.len() / SAMPLE_NODES).max(1);
        let sample = Vec::from_iter(others.iter().copied().step_by(step));
        if sample.len() < others.len() {
            let readings = self.read_clocks(&sample, &|it| {
                // A silent node must not delay a shard that waits for the time.
                self.clock.lacks_agreement() && vote::confirms(it, me)
            });
            if vote::confirms(&readings, me) {
                let nodes = readings.len();
                return self.clock.set(readings, me, nodes);
            }
        }
        self.clock.set(self.read_clocks(&others, &suffice), me, state.nodes.len());
    }

    /// Reads this node's clock and those of `nodes`, until all have responded or the readings `suffice`.
    ///
    /// SUBTLE: no reading is kept for the next round. A clock that was wrong a moment ago and another that is wrong now
    /// would make a majority.
    fn read_clocks(&self, nodes: &[&NodeRecord], suffice: &dyn Fn(&Readings) -> bool) -> Readings {
        let until = self.clock.monotonic() + RESPONSE_WAIT_MAX;
        let system = self.clock.own_reading().system;
        let mut readings = map_of([(self.local.me, Reading { system, agreed: None })]);
        let responses = self.ask_for_time(nodes);
        while !suffice(&readings)
            && let Some(left) = until.checked_sub(self.clock.monotonic())
            && let Ok((node, reading)) = responses.recv_timeout(left)
        {
            readings.insert(node, reading);
        }
        // Only now, because another thread may have found a majority meanwhile.
        readings.insert(self.local.me, Reading { system, agreed: self.clock.own_reading().agreed });
        readings
    }

    fn ask_for_time(&self, nodes: &[&NodeRecord]) -> mpsc::Receiver<(u32, Reading)> {
        let clock = Arc::clone(&self.clock);
        self.local.ask_each("cluster-time", nodes.iter().copied(), move |service, peer| {
            let sent_ms = clock.monotonic_ms();
            let TimeResponse { system_ms, agreed_ms } = calls::TIME.send(service, peer, ())?;
            let origin = |ms| clock.origin_of(ms, sent_ms);
            Ok(Reading { system: origin(system_ms), agreed: agreed_ms.map(origin) })
        })
    }

    /// A sentence for each node whose clock disagrees.
    pub(crate) fn clock_faults(&self) -> BTreeMap<u32, String> {
        let consequence = match self.clock.lacks_agreement() {
            true => format!(
                "that of node {}, and no majority agrees on the time, so expiry is delayed; set the clock that is wrong",
                self.local.me
            ),
            false => "the cluster's time, which the node uses instead; set its clock".to_owned(),
        };
        let fault = |(node, ms): (u32, i64)| {
            let side = if ms > 0 { "ahead of" } else { "behind" };
            (node, format!("the clock of node {node} is {} s {side} {consequence}", seconds(ms)))
        };
        map_of(self.wrong_clocks().map(fault))
    }

    fn wrong_clocks(&self) -> impl Iterator<Item = (u32, i64)> {
        self.clock
            .skews_ms(self.local.me)
            .into_iter()
            .filter(|(_, ms)| ms.unsigned_abs() > SKEW_MS_MAX)
    }

    pub(crate) fn measure_time(&self, into: &mut Samples) {
        let own = self.wrong_clocks().find(|(node, _)| *node == self.local.me);
        let help = "How far this node's system clock is from the cluster's time; 0 within a second";
        into.gauge("cluster_clock_skew_seconds", help, own.map_or(0, |(_, ms)| seconds(ms)));
        let help = "1 if this node has a time that a majority of the nodes agreed on";
        into.gauge("cluster_clock_agreed", help, u64::from(!self.clock.lacks_agreement()));
    }
}

/// The size of a skew, to the nearest second.
fn seconds(ms: i64) -> u64 {
    (ms.unsigned_abs() + 500) / 1_000
}

fn log_changes(before: &BTreeMap<u32, String>, faults: &BTreeMap<u32, String>) {
    for (node, why) in faults.iter().filter(|(node, _)| !before.contains_key(node)) {
        tracing::warn!(node, why, "the clocks of the nodes disagree");
    }
    if faults.is_empty() && !before.is_empty() {
        tracing::info!("the clocks of all nodes that respond agree again");
    }
}
