//! Whether this node is fit to lead. A node that has its lease can still be of no use to clients: its disk is full or
//! fails, the network works in one direction only, or only other nodes reach BookKeeper or the cluster's bucket. It then says so
//! in its record, hands its shards over, and is chosen for none while another node will do.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_journal::Refusal;
use thetis_replication::ReplicatedDisk;
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, planted, set_of, thread};

use crate::bucket_reach::BucketReach;
use crate::drift;
use crate::local::{LOOK_EVERY, LocalNode};
use crate::reboot::settle_reboot;
use crate::records::{Follower, NodeRecord, State, change_node};
use crate::relapse::Relapses;
use crate::same_bucket::OTHER_BUCKET;
use crate::served::Served;
use crate::server::ShardServer;
use crate::slow_disk::DiskWatch;

/// How long a fault of the network must last. A node that has just started is away for a moment, too.
const NETWORK_FAULT_MIN: Duration = Duration::from_secs(3);

/// How long only other nodes must reach BookKeeper. When it fails for all, they notice that a few seconds apart.
const CUT_OFF_MIN: Duration = Duration::from_secs(7);

/// How often a leader tries to connect to the leaders that it has no connection to, and how long it waits for each.
const PROBE_EVERY: Duration = Duration::from_secs(3);
/// Leaders that it tries at a time. It takes them in turn, so its calls do not grow with the cluster.
const PROBED_MAX: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// So many failed terms of one shard within this time count as a disk that fails. Nothing shows that it works again, so
/// the node gets another try when they are that old.
const FAILURES_MAX: usize = 3;
const FAILURES_WITHIN: Duration = Duration::from_secs(30);

/// Why a node should not lead, with what is needed to see that it is over.
enum Hindrance {
    NoRoom(Arc<ReplicatedDisk>),
    Failures,
    SlowDisk,
    /// It cannot call these nodes, which others can.
    CannotCall(Vec<u32>),
    CannotBeCalled,
    /// See [`Relapses`].
    Unsteady,
    NoBookKeeper,
    NoBucket,
    OtherBucket,
    /// See [`drift::lack`].
    Lack(&'static str),
}

/// A term that ended on this node though metadata still named it.
struct Failure {
    shard: ShardId,
    epoch: u64,
    at: Duration,
}

impl Hindrance {
    fn text(&self) -> &'static str {
        match self {
            Hindrance::NoRoom(_) => "its disk is full; free some space",
            Hindrance::Failures => "its journals fail again and again; see its log",
            Hindrance::SlowDisk => {
                "its disk flushes much more slowly than those of other nodes; check the device"
            }
            Hindrance::CannotCall(_) => "it cannot call other nodes; check the network",
            Hindrance::CannotBeCalled => {
                "its replicas are unavailable to all other nodes; check its disk and the network"
            }
            Hindrance::Unsteady => "its network fails again and again; check it for loss and delay",
            Hindrance::NoBucket => {
                "it cannot use the object store, although other nodes can; check its network, its credentials and its clock"
            }
            Hindrance::OtherBucket => OTHER_BUCKET,
            Hindrance::Lack(what) => what,
            Hindrance::NoBookKeeper => {
                "it cannot reach BookKeeper, although other nodes can; check its network and its bookkeeper.url"
            }
        }
    }
}

/// What other leaders than `me` report of the replicas on `node`.
fn reports_of(node: u32, me: u32, state: &State) -> impl Iterator<Item = (u32, &Follower)> {
    state.terms.iter().filter_map(move |(shard, (term, _))| {
        let leader = term.owner.filter(|leader| *leader != me)?;
        Some((leader, state.status(*shard)?.followers.get(&node)?))
    })
}

/// Whether `node` keeps up with a leader other than `me`.
fn follows_another(node: u32, me: u32, state: &State) -> bool {
    reports_of(node, me, state).any(|(_, follower)| *follower == Follower::Follows)
}

/// Whether no leader reaches `me`. One leader alone says nothing about whose fault that is; two do.
fn is_shut_out(me: u32, state: &State) -> bool {
    let trying: BTreeSet<u32> = set_of(reports_of(me, me, state).map(|(leader, _)| leader));
    trying.len() >= 2
        && reports_of(me, me, state).all(|(_, it)| matches!(it, Follower::Away { .. }))
}

/// Finds out whether this node should lead, and says so in its record.
pub(crate) struct FitnessWatch {
    local: Arc<LocalNode>,
    server: Arc<ShardServer>,
    disk_watch: Arc<DiskWatch>,
    /// The recent terms that this node could not serve.
    failures: Mutex<Vec<Failure>>,
    /// Whether it has led a stream with records in a bucket that it lacks. That outlasts the handover.
    has_missed_bucket: AtomicBool,
    /// By the monotonic clock.
    reboot_wait_ends: Duration,
}

impl FitnessWatch {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        server: &Arc<ShardServer>,
        disk_watch: &Arc<DiskWatch>,
        reboot_wait: Duration,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            server: server.clone(),
            disk_watch: disk_watch.clone(),
            failures: Mutex::default(),
            has_missed_bucket: AtomicBool::new(false),
            reboot_wait_ends: local.now() + reboot_wait,
        })
    }

    /// Notes that a term of this node has failed.
    pub(crate) fn note_failure(&self, shard: ShardId, epoch: u64) {
        let mut failures = self.failures.lock();
        if !failures.iter().any(|it| it.shard == shard && it.epoch == epoch) {
            failures.push(Failure { shard, epoch, at: self.local.now() });
        }
    }

    fn fails_repeatedly(&self) -> bool {
        let now = self.local.now();
        let mut failures = self.failures.lock();
        failures.retain(|failure| now.saturating_sub(failure.at) < FAILURES_WITHIN);
        let of = |shard| failures.iter().filter(|failure| failure.shard == shard).count();
        failures.iter().any(|failure| of(failure.shard) >= FAILURES_MAX)
    }

    /// Keeps the node's record true until the node leaves.
    pub(crate) fn run(&self) {
        let mut hindrance: Option<Hindrance> = None;
        let (mut since, mut cut_off_since) = (None, None);
        let (mut next_probe, mut next_probed) = (Duration::ZERO, 0);
        let mut relapses = Relapses::default();
        let bucket = self.server.storage.objects.as_ref();
        let mut bucket = bucket.map(|it| BucketReach::new(&self.local, &it.backup));
        while !self.local.is_over() {
            let state = self.local.state();
            let now = self.local.now();
            let mut network = self.network_hindrance(&state);
            if network.is_none() && hindrance.is_none() && (since.is_some() || now >= next_probe) {
                next_probe = now + PROBE_EVERY;
                let uncallable = self.uncallable_leader(&state, &mut next_probed);
                network = uncallable.map(|it| Hindrance::CannotCall(vec![it]));
            }
            let network = network.filter(|_| !planted("cluster: the network is no hindrance"));
            // If all disks stall, all replicas fall silent, and that says nothing about the network.
            let network = network.filter(|_| self.disk_watch.delay() < LOOK_EVERY * 2);
            since = network.as_ref().and(since.or(Some(now)));
            let has_lasted = since.is_some_and(|it| now.saturating_sub(it) >= NETWORK_FAULT_MIN);
            cut_off_since = self.is_cut_off_alone(&state).then(|| cut_off_since.unwrap_or(now));
            let is_cut_off = cut_off_since.is_some_and(|it| now >= it + CUT_OFF_MIN);
            let lacks_bucket = bucket.as_mut().is_some_and(|it| it.is_shut_out(&state))
                && self.server.catalog.list().iter().any(|it| it.config().profile.needs_objects());
            hindrance = hindrance
                .filter(|hindrance| self.lasts(hindrance, &state))
                .or_else(|| self.has_other_bucket().then_some(Hindrance::OtherBucket))
                .or_else(|| self.lack(&state).map(Hindrance::Lack))
                .or_else(|| self.disk_hindrance())
                .or_else(|| self.disk_watch.is_slow().then_some(Hindrance::SlowDisk))
                .or(network.filter(|_| has_lasted))
                .or(is_cut_off.then_some(Hindrance::NoBookKeeper))
                .or(lacks_bucket.then_some(Hindrance::NoBucket));
            if !self.disk_watch.presence.is_displaced.load(Ordering::Relaxed) {
                let is_unsteady = self.is_unsteady(&mut relapses, hindrance.as_ref(), &state);
                self.publish(
                    hindrance.as_ref().or(is_unsteady.then_some(&Hindrance::Unsteady)),
                    &state,
                );
                settle_reboot(&self.server, self.reboot_wait_ends, &state);
            }
            let is_missed =
                state.nodes.contains_key(&self.local.me) && !state.alive.contains(&self.local.me);
            self.disk_watch.presence.is_missed.store(is_missed, Ordering::Relaxed);
            thread::sleep(LOOK_EVERY);
        }
    }

    /// Whether a fault of the network is over, but too recent.
    fn is_unsteady(
        &self,
        relapses: &mut Relapses,
        hindrance: Option<&Hindrance>,
        state: &State,
    ) -> bool {
        let has_fault =
            matches!(hindrance, Some(Hindrance::CannotCall(_) | Hindrance::CannotBeCalled))
                || state.complaint_about(self.local.me).is_some_and(|it| it.is_cut_off);
        relapses.is_unsteady(has_fault, self.local.now()) && !has_fault
    }

    fn publish(&self, hindrance: Option<&Hindrance>, state: &State) {
        let can_follow = matches!(
            hindrance,
            Some(
                Hindrance::Lack(_)
                    | Hindrance::OtherBucket
                    | Hindrance::NoBucket
                    | Hindrance::Unsteady
            )
        );
        let hindrance = hindrance.map(Hindrance::text);
        let Some(known) = state.nodes.get(&self.local.me) else { return };
        let (reaches, is_same) =
            (self.reaches_bookkeeper(), known.hindrance.as_deref() == hindrance);
        if is_same && known.reaches_bookkeeper == reaches {
            return;
        }
        let change = |record: &mut NodeRecord| {
            (record.hindrance, record.reaches_bookkeeper) = (hindrance.map(str::to_owned), reaches);
            record.can_follow = can_follow;
        };
        match (change_node(self.local.meta(), self.local.me, change), hindrance) {
            (Ok(_), _) if is_same => {}
            (Ok(_), Some(why)) => tracing::warn!(why, "this node hands its shards over"),
            (Ok(_), None) => tracing::info!("this node can lead shards again"),
            (Err(error), _) => {
                tracing::debug!(%error, "the record of this node is not changed yet")
            }
        }
    }

    fn lack(&self, state: &State) -> Option<&'static str> {
        let catalog = &self.server.catalog;
        if catalog.stores().iter().any(|it| thetis_stream::misses_object_store(it)) {
            self.has_missed_bucket.store(true, Ordering::Relaxed);
        }
        drift::lack(self.local.me, state, catalog, self.has_missed_bucket.load(Ordering::Relaxed))
    }

    fn has_other_bucket(&self) -> bool {
        self.server.storage.objects.as_ref().is_some_and(|it| it.check.is_other())
    }

    fn reaches_bookkeeper(&self) -> Option<bool> {
        self.server.storage.bookkeeper.as_ref().map(|it| (it.is_reachable)())
    }

    /// If BookKeeper is down for all, each node keeps its shards: none could be opened elsewhere, and they may have local topics.
    fn is_cut_off_alone(&self, state: &State) -> bool {
        self.reaches_bookkeeper() == Some(false)
            && state.live_others(self.local.me).any(|it| it.reaches_bookkeeper == Some(true))
    }

    fn disk_hindrance(&self) -> Option<Hindrance> {
        let is_full = |served: &Arc<Served>| {
            let journal = served.journal.lock().clone();
            journal.is_some_and(|it| matches!(it.refusal(), Some(Refusal::Full { .. })))
                && self
                    .local
                    .replica_service
                    .has_room_elsewhere(&served.disk, self.server.storage.journal.file_bytes)
        };
        let full = self.server.all_served().into_iter().find(is_full);
        let full = full.filter(|_| !planted("cluster: a full disk is no hindrance"));
        let full = full.map(|served| Hindrance::NoRoom(Arc::clone(&served.disk)));
        full.or_else(|| self.fails_repeatedly().then_some(Hindrance::Failures))
    }

    fn network_hindrance(&self, state: &State) -> Option<Hindrance> {
        if is_shut_out(self.local.me, state) {
            return Some(Hindrance::CannotBeCalled);
        }
        let stuck = self.server.all_served().into_iter().filter(|it| !it.disk.reaches_quorum());
        let mut unreached: Vec<u32> = stuck.flat_map(|served| served.unreached()).collect();
        unreached.retain(|node| {
            state.alive.contains(node) && follows_another(*node, self.local.me, state)
        });
        (!unreached.is_empty()).then_some(Hindrance::CannotCall(unreached))
    }

    /// A leader that this one cannot call, though others can. Both may have their quorum, but a transaction with a
    /// coordinator here and a partition there would never end. The probes begin at the node `next`.
    fn uncallable_leader(&self, state: &State, next: &mut u32) -> Option<u32> {
        let served = self.server.all_served();
        if served.is_empty() {
            return None;
        }
        let connected: BTreeSet<u32> = set_of(served.iter().flat_map(|it| it.in_sync()));
        let leaders: BTreeSet<u32> = set_of(state.terms.keys().filter_map(|it| state.leader(*it)));
        let in_turn = leaders.range(*next..).chain(leaders.range(..*next)).copied();
        let probed = in_turn
            .filter(|node| *node != self.local.me && !connected.contains(node))
            .filter(|node| follows_another(*node, self.local.me, state));
        for node in Vec::from_iter(probed.take(PROBED_MAX)) {
            *next = node;
            if !self.can_call(node, state) {
                return Some(node);
            }
            *next = node.saturating_add(1);
        }
        None
    }

    fn can_call(&self, node: u32, state: &State) -> bool {
        state
            .nodes
            .get(&node)
            .is_none_or(|it| self.local.replica_service.can_call(&it.peer(), PROBE_TIMEOUT))
    }

    fn lasts(&self, hindrance: &Hindrance, state: &State) -> bool {
        match hindrance {
            Hindrance::NoRoom(disk) => !disk.has_room_here(self.server.storage.journal.file_bytes),
            Hindrance::Failures => self.fails_repeatedly(),
            Hindrance::SlowDisk => self.disk_watch.is_slow(),
            Hindrance::OtherBucket => self.has_other_bucket(),
            Hindrance::Lack(what) => self.lack(state) == Some(what),
            Hindrance::NoBookKeeper => self.is_cut_off_alone(state),
            // These are found again in each round.
            Hindrance::NoBucket | Hindrance::Unsteady => false,
            Hindrance::CannotCall(nodes) => {
                nodes.iter().any(|node| state.alive.contains(node) && !self.can_call(*node, state))
            }
            // A replica on a full disk begins to catch up again and again.
            Hindrance::CannotBeCalled => {
                reports_of(self.local.me, self.local.me, state).next().is_some()
                    && !follows_another(self.local.me, self.local.me, state)
            }
        }
    }
}
