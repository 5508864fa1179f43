//! Notices that this node's disk hangs, or is much slower than those of the other nodes
//! (docs/design/slow-nodes.md). Owns the measurements and the withdrawal of a node; `rules` decides.
//!
//! The thread that watches never waits for a disk or another node, nor for metadata, which is on the same disk. While all
//! calls to the disk are quick, it sends and writes nothing.

mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_journal::Disk;
use thetis_journal::disk::Promise;
use thetis_meta::LeaseId;
use thetis_types::sync::Mutex;
use thetis_types::{planted, set_of, thread};

pub use self::rules::DiskState;
use self::rules::{Rules, SLOW_MIN};
use crate::calls::{self, DiskReport};
use crate::local::{LOOK_EVERY, LocalNode};
use crate::presence::Control;

/// Replication and recovery ignore a file of this name.
const PROBE_FILE: &str = "copy.probe.prepare";
const PROBE_BYTES: usize = 4096;
/// How long the report of another node counts.
const REPORT_AGE_MAX: Duration = Duration::from_secs(2);
/// How long metadata may be silent before the disk is probed. An idle node writes nothing else.
const METADATA_SILENCE_MAX: Duration = Duration::from_secs(1);

type Listener = Box<dyn Fn(DiskState, Duration) + Send + Sync>;

/// What a node knows of its own disk and of the others.
pub struct DiskWatch {
    local: Arc<LocalNode>,
    pub(crate) presence: Arc<Control>,
    listener: OnceLock<Listener>,
    readings: Mutex<DiskReadings>,
}

#[derive(Default)]
struct DiskReadings {
    state: DiskState,
    withdrawn: Option<LeaseId>,
    /// The time of the slowest directory in the last probe.
    probed: Duration,
    /// When the running probe began with its present directory.
    probing: Option<Duration>,
    /// The last report of each node, and when it arrived.
    reports: BTreeMap<u32, (DiskReport, Duration)>,
    /// The threads that are running.
    jobs: BTreeSet<Job>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Probe,
    Ask(u32),
    Revoke(LeaseId),
}

impl DiskWatch {
    pub(crate) fn new(local: Arc<LocalNode>, presence: Arc<Control>) -> DiskWatch {
        DiskWatch { local, presence, listener: OnceLock::new(), readings: Mutex::default() }
    }

    /// Whether the node should lead nothing.
    pub(crate) fn is_slow(&self) -> bool {
        self.readings.lock().state != DiskState::Sound
            && !planted("cluster: a slow disk is no hindrance")
    }
}

/// Writes and flushes one block. Unlike the flushes of a journal, that is the same work on every node.
fn probe(disk: &dyn Disk) -> io::Result<()> {
    let file = disk.create(PROBE_FILE, PROBE_BYTES as u64)?;
    disk.remove(PROBE_FILE)?;
    file.write_at(&[IoSlice::new(&[1; PROBE_BYTES])], 0, Promise::Handed)?;
    file.sync()
}

impl DiskWatch {
    /// Watches the disk until the node leaves.
    pub(crate) fn run(self: &Arc<DiskWatch>) {
        let watch = Arc::downgrade(self);
        calls::DISK_DELAY.serve(&self.local.replica_service, move |request| {
            let watch = watch.upgrade().filter(|it| !it.local.is_over())?;
            watch.note_report(request);
            // For the caller's next request.
            watch.start_job(Job::Probe, DiskWatch::probe_disks);
            Some(watch.report())
        });
        let mut rules = Rules::default();
        let mut changed_at = Duration::ZERO;
        while !self.local.is_over() {
            let now = self.local.now();
            let delay = self.delay();
            let others = self.reports().into_iter().map(|it| Duration::from_millis(it.delay_ms));
            let state = rules.update(now, delay, others.collect());
            if self.set_state(state, delay) {
                changed_at = now;
            }
            self.listener.get().inspect(|tell| tell(state, now.saturating_sub(changed_at)));
            let disks = self.local.replica_service.disks();
            let timers = disks.iter().filter_map(|disk| disk.timer());
            let longest = timers.map(|it| it.take_longest().max(it.stall())).fold(delay, Ord::max);
            let is_silent = now.saturating_sub(self.local.seen.lock().1) > METADATA_SILENCE_MAX;
            let is_suspect = longest >= SLOW_MIN || state != DiskState::Sound;
            if is_suspect || is_silent {
                self.start_job(Job::Probe, DiskWatch::probe_disks);
            }
            if is_suspect {
                self.ask_for_reports();
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    /// Returns whether the state has changed.
    fn set_state(&self, state: DiskState, delay: Duration) -> bool {
        let withdrawn = self.presence.withdraw(state == DiskState::Hung);
        let before = {
            let mut readings = self.readings.lock();
            readings.withdrawn = withdrawn;
            std::mem::replace(&mut readings.state, state)
        };
        match (before, state) {
            _ if before == state => {}
            (_, DiskState::Hung) => {
                tracing::error!(
                    ?delay,
                    "the disk hangs; this node gives up its shards and disconnects its clients"
                );
            }
            (DiskState::Hung, _) => tracing::info!(?delay, "this node accepts clients again"),
            (_, DiskState::Slow) => {
                tracing::warn!(
                    ?delay,
                    "the disk flushes much more slowly than those of other nodes"
                );
            }
            (_, DiskState::Sound) => tracing::info!(?delay, "the disk keeps up again"),
        }
        before != state
    }

    /// Does `work` in a thread of its own, unless the same job is still running.
    fn start_job(
        self: &Arc<DiskWatch>,
        job: Job,
        work: impl FnOnce(&Arc<DiskWatch>) + Send + 'static,
    ) {
        if !self.readings.lock().jobs.insert(job) {
            return;
        }
        let watch = Arc::clone(self);
        let run = move || {
            work(&watch);
            watch.readings.lock().jobs.remove(&job);
        };
        if thread::Builder::new().name("cluster-probe".into()).spawn(run).is_err() {
            self.readings.lock().jobs.remove(&job);
        }
    }

    /// Probes the directory of each replica, because they may be on different devices.
    fn probe_disks(self: &Arc<DiskWatch>) {
        let (clock, readings) = (&self.local.environment.clock, &self.readings);
        let mut slowest = Duration::ZERO;
        for disk in self.local.replica_service.disks() {
            let began = clock.monotonic();
            readings.lock().probing = Some(began);
            // Only the time counts here. Even a full disk can flush.
            let _ = probe(&*disk).or_else(|_| disk.sync_dir());
            slowest = slowest.max(clock.monotonic().saturating_sub(began));
            if slowest >= SLOW_MIN {
                break;
            }
        }
        let mut readings = readings.lock();
        (readings.probed, readings.probing) = (slowest, None);
    }

    /// The age of the oldest unfinished change of a replica on this node.
    #[must_use]
    pub fn stall(&self) -> Duration {
        let disks = self.local.replica_service.disks();
        disks.iter().filter_map(|disk| Some(disk.timer()?.stall())).max().unwrap_or_default()
    }

    /// How long the disk makes a write wait.
    pub(crate) fn delay(&self) -> Duration {
        let (now, stall) = (self.local.now(), self.stall());
        let readings = self.readings.lock();
        let running = readings.probing.map_or(Duration::ZERO, |began| now.saturating_sub(began));
        rules::delay(readings.probed.max(running), stall)
    }

    fn report(&self) -> DiskReport {
        let delay_ms = u64::try_from(self.delay().as_millis()).unwrap_or(u64::MAX);
        let withdrawn = self.readings.lock().withdrawn;
        DiskReport { node: self.local.me, delay_ms, withdrawn }
    }

    /// The recent reports of other nodes.
    fn reports(&self) -> Vec<DiskReport> {
        let now = self.local.now();
        let reports = &mut self.readings.lock().reports;
        reports.retain(|_, (_, at)| now.saturating_sub(*at) <= REPORT_AGE_MAX);
        reports.values().map(|(report, _)| *report).collect()
    }

    /// Exchanges reports with the nodes that share a shard with this one.
    fn ask_for_reports(self: &Arc<DiskWatch>) {
        let state = self.local.state();
        let sets = state.replicas.keys().map(|shard| state.replica_nodes(*shard));
        let others: BTreeSet<u32> = set_of(sets.filter(|it| it.contains(&self.local.me)).flatten());
        for other in others.into_iter().filter(|it| *it != self.local.me) {
            let Some(peer) = state.nodes.get(&other).map(|it| it.peer()) else {
                continue;
            };
            self.start_job(Job::Ask(other), move |watch| {
                let service = &watch.local.replica_service;
                watch
                    .note_report(calls::DISK_DELAY.send(service, &peer, Some(watch.report())).ok());
            });
        }
    }

    /// Also ends the lease of a node that has withdrawn. That node may be unable to, and the lapse takes seconds.
    fn note_report(self: &Arc<DiskWatch>, report: Option<DiskReport>) {
        let Some(report) = report else { return };
        let now = self.local.now();
        self.readings.lock().reports.insert(report.node, (report, now));
        let is_alive = self.local.seen.lock().0.alive.contains(&report.node);
        if let Some(lease) = report.withdrawn.filter(|_| is_alive) {
            // After a failure, the next report repeats it.
            self.start_job(Job::Revoke(lease), move |watch| {
                drop(watch.local.meta().revoke_lease(lease))
            });
        }
    }

    /// Tells `listener` the state of this node's disk, and how long it has been so, at short intervals. It must not block.
    /// Only the first call counts.
    pub fn follow_state(&self, listener: impl Fn(DiskState, Duration) + Send + Sync + 'static) {
        let _ = self.listener.set(Box::new(listener));
    }

    /// How this node's disk compares with those of the other nodes.
    #[must_use]
    pub fn state(&self) -> DiskState {
        self.readings.lock().state
    }

    /// The other nodes that have given up their lease because their disk hangs.
    pub(crate) fn hung_nodes(&self) -> Vec<u32> {
        let reports = self.reports().into_iter();
        reports.filter(|it| it.withdrawn.is_some()).map(|it| it.node).collect()
    }
}
