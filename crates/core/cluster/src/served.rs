//! A shard that this node serves: from the disk with its replicas to the streams that clients see, and back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use thetis_journal::Journal;
use thetis_meta::{Guard, Key, Version, Write};
use thetis_replication::{FollowerState, Member, ReplicaId, ReplicatedDisk, quorum};
use thetis_stream::{Engines, Limits, Store};
use thetis_types::sync::{Mutex, mpsc};
use thetis_types::{Fault, ShardId, planted, set_of, thread};
use thetis_wal::journal::JournalWal;
use thetis_wal::ownership::Expected;
use thetis_wal::{FlushError, Wal};

use crate::balance::{STEADY, better_leader};
use crate::forced::{OLDER_JOURNAL, may_be_older};
use crate::placement::Plan;
use crate::reached::Reached;
use crate::records::{
    Floor, Heir, ReplicaRecord, State, Term, heir_key, read_replicas, seal_heir, term_key,
};
use crate::{Error, Running};

/// Bytes of a journal's first file. Clients wait while it is made, on a quorum of the replicas.
const FIRST_FILE_BYTES: u64 = 256 << 10;
/// How long a node that leaves waits for a quorum of the replicas to have all that it has.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// The same while it reaches no quorum: time for its own disk, and for a connection to come back.
const CLOSE_ALONE_MAX: Duration = Duration::from_secs(1);
/// How long a shard is still served after its move was announced.
const NOTICE: Duration = Duration::from_millis(15);
/// How long a node that hands over waits for the next one to have everything.
const HANDOVER_WAIT: Duration = Duration::from_secs(1);

/// What a shard does about its journal on the disks of nodes. With BookKeeper that may be empty, and then the other
/// streams need not wait for a quorum of its replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Local {
    Needed,
    /// It is empty, and is opened because enough nodes are there.
    Optional,
    /// It is empty, and stays closed.
    Skipped,
}

/// Whether enough nodes with a replica of `shard` are there to write to it.
pub(crate) fn has_quorum(shard: ShardId, state: &State) -> bool {
    state.replicas.get(&shard).is_none_or(|replicas| {
        replicas.iter().filter(|it| state.alive.contains(&it.node)).count()
            >= quorum(replicas.len())
    })
}

pub(crate) struct Served {
    pub(crate) shard: ShardId,
    pub(crate) epoch: u64,
    /// What the shard's metadata is guarded by.
    pub(crate) guard: Guard,
    pub(crate) disk: Arc<ReplicatedDisk>,
    local: Local,
    /// As last reported, by this leader or the one before.
    pub(crate) floor: Mutex<Floor>,
    /// The same for each replica.
    pub(crate) reached: Mutex<Reached>,
    /// Its partitions that copy records from earlier parts, as last counted.
    pub(crate) draining: AtomicUsize,
    /// Since when no step that maintains its replicas has succeeded, and the last error.
    pub(crate) placing: Mutex<Option<(Duration, String)>>,
    /// None until the journal is open.
    store: Mutex<Option<Arc<Store>>>,
    /// The same.
    pub(crate) journal: Mutex<Option<Journal>>,
    /// True from the end of its opening until the node lets go of it.
    pub(crate) is_open: AtomicBool,
    /// The node that should serve the shard instead, and since when: by the monotonic clock, and by [`State::balance`].
    better: Mutex<Option<(u32, Duration, Version)>>,
}

/// The replicas in the form that the replicated disk takes.
pub(crate) fn members(replicas: &[ReplicaRecord], state: &State) -> Vec<Member> {
    let member = |replica: &ReplicaRecord| Member {
        node: replica.node.into(),
        id: ReplicaId(replica.copy),
        address: state.nodes.get(&replica.node).map(|it| it.copies.clone()).unwrap_or_default(),
    };
    replicas.iter().map(member).collect()
}

impl Served {
    pub(crate) fn is_open(&self) -> bool {
        self.store.lock().is_some()
    }

    pub(crate) fn store(&self) -> Option<Arc<Store>> {
        self.store.lock().clone()
    }

    /// Whether its journal takes no more until it is opened again, for instance after an error of the disk.
    pub(crate) fn has_stopped(&self) -> bool {
        let faults = self.store.lock().as_ref().map(|store| store.faults()).unwrap_or_default();
        self.disk.is_stopped() || faults.iter().any(Fault::is_stopped)
    }

    /// Whether nodes came or went, so that it would be opened in another way now.
    pub(crate) fn is_to_reopen(&self, state: &State) -> bool {
        match self.local {
            Local::Needed => false,
            Local::Optional => !has_quorum(self.shard, state) && self.store.lock().is_none(),
            Local::Skipped => has_quorum(self.shard, state),
        }
    }

    /// Flushes to a quorum of the replicas, but does not wait for ever for one.
    fn close_in_time(&self, store: &Store, is_last: bool) -> Result<(), FlushError> {
        let (closed, closing) = mpsc::sync_channel::<()>(1);
        thread::scope(|scope| {
            scope.spawn(move || {
                let mut waited = Duration::ZERO;
                while closing.recv_timeout(CLOSE_ALONE_MAX) == Err(RecvTimeoutError::Timeout) {
                    waited += CLOSE_ALONE_MAX;
                    if waited >= CLOSE_MAX || !self.disk.reaches_quorum() {
                        return self.disk.stop();
                    }
                }
            });
            if is_last {
                store.engines().release();
            }
            let outcome = store.close();
            drop(closed);
            outcome
        })
    }

    /// The nodes whose replicas cannot be reached.
    pub(crate) fn away(&self) -> Vec<u32> {
        let followers = self.disk.status().into_iter();
        let away = followers.filter(|replica| matches!(replica.state, FollowerState::Away { .. }));
        away.filter_map(|replica| u32::try_from(replica.node).ok()).collect()
    }

    /// Those, and the nodes that are connected but have stopped responding.
    pub(crate) fn unreached(&self) -> Vec<u32> {
        let silent = self.disk.silent().into_iter().filter_map(|node| u32::try_from(node).ok());
        self.away().into_iter().chain(silent).collect()
    }

    /// The nodes whose replicas get each record at once, and respond.
    pub(crate) fn in_sync(&self) -> BTreeSet<u32> {
        let followers = self
            .disk
            .status()
            .into_iter()
            .filter(|replica| replica.state == FollowerState::Follows);
        let unreached = self.unreached();
        let nodes = followers.filter_map(|replica| u32::try_from(replica.node).ok());
        set_of(nodes.filter(|node| !unreached.contains(node)))
    }

    /// The node that should serve the shard instead of `me`, if one could.
    pub(crate) fn better_leader(&self, me: u32, state: &State) -> Option<u32> {
        better_leader(self.shard, me, &self.in_sync(), state)
    }

    /// The same, once it has been so for a while; at once where this node is to leave, or an operator asks.
    fn steadily_better_leader(&self, node: &Running, state: &State) -> Option<u32> {
        let now = node.environment.clock.monotonic();
        let found = self.better_leader(node.me, state);
        let mut better = self.better.lock();
        let known = better.filter(|(leader, ..)| Some(*leader) == found);
        *better = known.or(found.map(|leader| (leader, now, state.balance)));
        let (leader, since, balance) = (*better)?;
        let is_leaving = state.alive.contains(&node.me) && !state.may_lead(node.me);
        (is_leaving || balance != state.balance || now.saturating_sub(since) >= STEADY)
            .then_some(leader)
    }

    /// Writes nothing more, and lets go of the replica on this node.
    pub(crate) fn stop(&self) {
        self.disk.stop();
        if let Some(store) = self.store.lock().take() {
            // What was acknowledged is in the replicas; what was not fails now.
            let _ = store.close();
        }
        self.disk.give_back();
    }
}

impl Running {
    /// Serves `shard` under a term that metadata has given to this node.
    ///
    /// # Errors
    /// Its replica here cannot be used, or another node has taken over.
    pub(crate) fn serve(
        self: &Arc<Running>,
        shard: ShardId,
        term: &Term,
        version: Version,
        state: &State,
    ) -> Result<(), Error> {
        if term.without_journal {
            return self.serve_without_journal(shard, term.epoch, version);
        }
        let Some(named) = read_replicas(&*self.environment.meta, shard)? else { return Ok(()) };
        let own = ReplicaRecord { node: self.me, copy: self.replica_service.id(shard)?.0 };
        let plan = Plan::of(named, own);
        let members = members(&plan.settled, state);
        // An epoch is good for one attempt: replicas accept only one session of each.
        if !planted("cluster: a failed opening keeps its epoch") {
            self.past.lock().insert(shard, term.epoch);
        }
        let equal = term.equal.iter().copied().map(ReplicaId).collect();
        let floors = state.floors(shard);
        let options = thetis_replication::Options { equal, floors: floors.clone() };
        let disk = self.replica_service.own(shard, term.epoch, &members, options)?;
        let guard = Guard { key: term_key(shard), version };
        let is_optional =
            self.bookkeeper.is_some() && thetis_journal::is_blank(&*disk).unwrap_or(false);
        let local = match (is_optional, has_quorum(shard, state)) {
            (false, _) => Local::Needed,
            (true, true) => Local::Optional,
            (true, false) => Local::Skipped,
        };
        let served = Arc::new(Served {
            local,
            floor: Mutex::new(floors.quorum),
            reached: Mutex::new(Reached::new(floors.replicas)),
            shard,
            epoch: term.epoch,
            guard: guard.clone(),
            disk: Arc::clone(&disk),
            draining: AtomicUsize::new(0),
            placing: Mutex::default(),
            store: Mutex::default(),
            is_open: AtomicBool::new(false),
            journal: Mutex::default(),
            better: Mutex::default(),
        });
        // From now on it is stopped when another node takes over, also while the next steps wait for a quorum.
        self.served.lock().insert(shard, Arc::clone(&served));
        let (node, kept) = (Arc::clone(self), Arc::clone(&served));
        let keep = move || kept.keep_replicas(&node, plan);
        let keeping = thread::Builder::new().name("cluster-copies".into()).spawn(keep);
        let (node, reported) = (Arc::clone(self), Arc::clone(&served));
        let report = move || reported.keep_reporting(&node);
        let reporting = thread::Builder::new().name("cluster-status".into());
        let keeping = keeping.and_then(|_| reporting.spawn(report));
        let opened = keeping.map_err(Error::from).and_then(|_| self.open(shard, &served, guard));
        if opened.is_err() {
            self.let_go(shard, &served);
        }
        opened
    }

    fn open_journal(&self, shard: ShardId, served: &Served) -> Result<Arc<JournalWal>, Error> {
        let disk = Arc::clone(&served.disk);
        let options =
            thetis_journal::Options { first_file_bytes: FIRST_FILE_BYTES, ..self.journal.clone() };
        let (journal, recovery) = JournalWal::open(disk, options).map_err(std::io::Error::other)?;
        *served.journal.lock() = Some(journal.journal().clone());
        let reclaimer = Arc::clone(&self.reclaimer);
        journal
            .journal()
            .when_worth_reclaiming(move || reclaimer.get().map_or((), |notify| notify()));
        for damage in &recovery.damage {
            tracing::error!(%shard, file = damage.file, at = damage.at, why = damage.why, "damage");
        }
        Ok(Arc::new(journal))
    }

    /// Opens the engines of a shard beside `journal`. Loads no stream.
    pub(crate) fn open_store(
        &self,
        shard: ShardId,
        journal: Option<(Arc<JournalWal>, Expected)>,
        guard: Guard,
    ) -> Result<Store, Error> {
        let environment = self.environment.clone();
        let meta = self.shard_meta(shard, Some(guard));
        let identity = self.copies.identity(&meta);
        if let Some((journal, expected)) = &journal {
            let expected = if may_be_older(&*meta)? { Expected::Older } else { *expected };
            if journal.identify(&identity, expected).map_err(std::io::Error::from)? {
                let _ = meta.write(Write::put(Key::of(OLDER_JOURNAL), ""))?;
            }
        }
        let journal = journal.map(|(journal, _)| journal as Arc<dyn Wal>);
        let mut limits = Limits {
            shard,
            durability: environment.durability,
            has_external_metadata: self.confirmed.is_some(),
            ..Limits::default()
        };
        let bookkeeper =
            self.bookkeeper.as_ref().map(|open| open(Arc::clone(&meta), &identity)).transpose()?;
        let mut engines = Engines { journal, bookkeeper, objects: None };
        let (clock, entropy) = (environment.clock, environment.entropy);
        if let Some(bucket) = &self.objects {
            limits.materializing = bucket.objects.materializing.clone();
            engines.objects = Some(bucket.open_shard(shard, &meta, &identity, &self.catalog)?);
        }
        let store = Store::open_unloaded(engines, meta, clock, entropy, limits);
        Ok(store.map_err(std::io::Error::other)?)
    }

    fn open(&self, shard: ShardId, served: &Served, guard: Guard) -> Result<(), Error> {
        let journal = (served.local != Local::Skipped).then(|| self.open_journal(shard, served));
        let expected =
            if served.local == Local::Needed { Expected::Current } else { Expected::Unused };
        let store = self.open_store(shard, journal.transpose()?.map(|it| (it, expected)), guard)?;
        store.raise_id_counter()?;
        if served.local != Local::Skipped {
            crate::forced::accept_older_journal(&store, &**store.meta())
                .map_err(std::io::Error::other)?;
            let disk = Arc::clone(&served.disk);
            store.watch_replicas(move || disk.has_stale_replica());
        }
        let report = store.load().map_err(std::io::Error::other)?;
        if !report.unknown.is_empty() {
            let count = report.unknown.len();
            tracing::warn!(%shard, count, "the shard holds streams that metadata does not know; they are kept");
        }
        let store = Arc::new(store);
        *served.store.lock() = Some(Arc::clone(&store));
        let replicas = served.replicas(&self.environment.meta, self.bookkeeper.is_some());
        self.catalog.leadership.set_replicas(shard, Some(replicas));
        self.catalog.serve(store)?;
        served.is_open.store(true, Ordering::Relaxed);
        tracing::info!(%shard, epoch = served.epoch, streams = report.streams, "serving a shard");
        Ok(())
    }

    /// Serves a shard no more. Its term on this node is over, even if metadata does not know yet.
    pub(crate) fn let_go(&self, shard: ShardId, served: &Served) {
        served.is_open.store(false, Ordering::Relaxed);
        served.disk.stop();
        self.catalog.leave(shard);
        self.catalog.leadership.set_replicas(shard, None);
        served.stop();
        let mut all = self.served.lock();
        if all.get(&shard).is_some_and(|it| it.epoch == served.epoch) {
            all.remove(&shard);
        }
        tracing::info!(%shard, "a shard is served elsewhere");
    }

    /// Hands a shard over if another node should rather serve it.
    pub(crate) fn offer(self: &Arc<Running>, served: Arc<Served>, state: &Arc<State>) {
        let better = served.steadily_better_leader(self, state);
        // It has no follower to hand over to, but the others can take the shard over without it.
        let others = state.replica_nodes(served.shard).into_iter().filter(|it| state.is_fit(*it));
        let is_in_the_way = !state.is_fit(self.me)
            && !served.disk.reaches_quorum()
            && others.count() >= quorum(state.replica_nodes(served.shard).len());
        if better.is_some() || is_in_the_way {
            self.begin(served.shard, state, move |node, _| {
                let store =
                    node.catalog.stores().into_iter().find(|it| it.limits().shard == served.shard);
                let streams =
                    store.filter(|_| !is_in_the_way).map(|it| it.parts()).unwrap_or_default();
                let _settled = node.catalog.moves.settle_consumers(&streams);
                node.hand_over(&served, better);
                Ok(())
            });
        }
    }

    /// Announces the next leader to all nodes, and through them to clients, while this node still serves the shard.
    fn announce(&self, served: &Served, next_leader: u32) {
        let record = seal_heir(Heir { epoch: served.epoch, node: next_leader });
        let write = Write::put(heir_key(served.shard), record).guarded_by(served.guard.clone());
        match self.environment.meta.write(write) {
            Ok(_) => thread::sleep(NOTICE),
            // Clients find the new node by asking.
            Err(error) => tracing::debug!(shard = %served.shard, %error, "a move is not announced"),
        }
    }

    /// Takes a shard away from clients, and flushes it to a quorum if there is one. `is_last` says that no other node is
    /// about to open it, as when the whole cluster stops.
    pub(crate) fn flush(&self, served: &Served, is_last: bool) {
        let shard = served.shard;
        self.catalog.leave(shard);
        let store = served.store.lock().take();
        if let Some(Err(error)) = store.map(|store| served.close_in_time(&store, is_last)) {
            tracing::warn!(%shard, %error, "what was acknowledged below disk may not be on all replicas");
        }
    }

    /// Stops serving a shard and passes it to `next_leader` if that is caught up. Otherwise a takeover chooses the
    /// leader.
    ///
    /// A node that is caught up needs no fence, because this node acknowledges nothing after that check.
    pub(crate) fn hand_over(&self, served: &Served, next_leader: Option<u32>) {
        let shard = served.shard;
        // A report also confirms the counter of ids, which only the opening raises.
        if next_leader.is_none() && served.is_open() {
            // For the takeover, which may come only after all nodes were stopped.
            let _ = served.report(self, &mut None);
        }
        let journal = served.journal.lock().take();
        if let (Some(next_leader), Some(journal)) = (next_leader, journal) {
            // While clients are still served.
            journal.wind_down(HANDOVER_WAIT);
            served.disk.wait_for(next_leader.into(), HANDOVER_WAIT);
            self.announce(served, next_leader);
        }
        self.flush(served, next_leader.is_none());
        let ready = next_leader.and_then(|next_leader| {
            Some((next_leader, served.disk.end_with(next_leader.into(), HANDOVER_WAIT)?))
        });
        self.let_go(shard, served);
        let mut next =
            Term::new(served.epoch + 1, ready.as_ref().map(|(next_leader, _)| *next_leader));
        next.equal =
            ready.into_iter().flat_map(|(_, equal)| equal).map(|replica| replica.0).collect();
        match self.write_term(shard, &next, served.guard.version) {
            Ok(_) => tracing::info!(%shard, next_leader = next.owner, "handed a shard over"),
            Err(error) => {
                tracing::warn!(%shard, %error, "could not hand a shard over; it may have no leader until the other nodes detect that");
            }
        }
    }
}
