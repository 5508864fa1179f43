//! The shards that this node serves: opening one, letting it go and handing it over. `reconciler` decides when.

mod own_journal;
mod unused_journal;
mod without_journal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use thetis_catalog::Catalog;
use thetis_meta::{Guard, Version, Write};
use thetis_replication::{ReplicaId, quorum};
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, map_of, planted, thread};
use thetis_wal::ownership::Expected;

use crate::Error;
use crate::local::LocalNode;
use crate::placement::Plan;
use crate::reached::Reached;
use crate::records::{
    NEXT_LEADERS, NextLeader, ReplicaRecord, State, Term, next_leader_key, read_replicas, term_key,
};
use crate::replaced::AbsenceTracker;
use crate::served::{JournalUse, Served, has_quorum, members};
use crate::storage::{ShardStorage, accept_older_journal};
use crate::takeover::write_term;
use own_journal::OwnJournalCheck;
pub(crate) use own_journal::share_stamps;

/// How long a shard is still served after its move was announced.
const NOTICE: Duration = Duration::from_millis(15);
/// How long a node that hands over waits for the next one to have everything.
const HANDOVER_WAIT: Duration = Duration::from_secs(1);

/// Serves the shards that this node leads.
pub struct ShardServer {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) storage: Arc<ShardStorage>,
    pub(crate) absences: Arc<AbsenceTracker>,
    /// The last term of each shard that this node has begun, perhaps in an earlier process. Whatever ended it, the node
    /// does not begin it again: it takes the shard over, as from a lost node.
    past: Mutex<BTreeMap<ShardId, u64>>,
    served: Mutex<BTreeMap<ShardId, Arc<Served>>>,
    /// Shards that a thread is busy with.
    pub(crate) busy: Mutex<BTreeSet<ShardId>>,
    /// For [`OwnJournalCheck`].
    first_silence: OnceLock<Duration>,
}

impl ShardServer {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        catalog: &Arc<Catalog>,
        storage: &Arc<ShardStorage>,
        absences: &Arc<AbsenceTracker>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            catalog: catalog.clone(),
            storage: storage.clone(),
            absences: absences.clone(),
            past: Mutex::new(past_terms(&local.state(), local.me)),
            served: Mutex::default(),
            busy: Mutex::default(),
            first_silence: OnceLock::new(),
        })
    }

    /// The journals of the shards that this node serves.
    #[must_use]
    pub fn journals(&self) -> Vec<thetis_journal::Journal> {
        self.served.lock().values().filter_map(|it| it.journal.lock().clone()).collect()
    }

    /// For a node that stops: fails all that waits for a shard without a quorum, which would otherwise wait for ever.
    pub fn stop_shards_without_quorum(&self) {
        let stuck = self.all_served().into_iter().filter(|it| !it.disk.reaches_quorum());
        stuck.for_each(|served| served.disk.stop());
    }

    pub(crate) fn all_served(&self) -> Vec<Arc<Served>> {
        self.served.lock().values().cloned().collect()
    }

    /// Does something about a shard in a thread of its own, one thing at a time.
    pub(crate) fn begin(
        self: &Arc<ShardServer>,
        shard: ShardId,
        state: &Arc<State>,
        act: impl FnOnce(&Arc<ShardServer>, &State) -> Result<(), Error> + Send + 'static,
    ) {
        if !self.busy.lock().insert(shard) {
            return;
        }
        let (server, state) = (Arc::clone(self), Arc::clone(state));
        let work = move || {
            if let Err(error) = act(&server, &state) {
                tracing::warn!(%shard, %error, "a shard is not served yet");
            }
            server.busy.lock().remove(&shard);
        };
        if let Err(error) = thread::Builder::new().name("cluster-shard".into()).spawn(work) {
            tracing::warn!(%shard, %error, "no thread to look after a shard");
            self.busy.lock().remove(&shard);
        }
    }

    pub(crate) fn served(&self, shard: ShardId) -> Option<Arc<Served>> {
        self.served.lock().get(&shard).cloned()
    }

    /// Whether this node has begun the term of `epoch`, or a later one.
    pub(crate) fn has_begun(&self, shard: ShardId, epoch: u64) -> bool {
        self.past.lock().get(&shard) >= Some(&epoch)
    }

    /// Notes that another process of this node may have begun the terms of `state`.
    pub(crate) fn note_past_terms(&self, state: &State) {
        self.past.lock().extend(past_terms(state, self.local.me));
    }

    /// Stops all shards as a crash would.
    pub(crate) fn stop_all(&self) {
        for served in std::mem::take(&mut *self.served.lock()).into_values() {
            served.stop();
        }
    }

    /// Serves `shard` under a term that metadata has given to this node.
    ///
    /// # Errors
    /// Its replica here cannot be used, or another node has taken over.
    pub(crate) fn serve(
        self: &Arc<ShardServer>,
        shard: ShardId,
        term: &Term,
        version: Version,
        state: &State,
    ) -> Result<(), Error> {
        if term.is_journal_unused {
            return self.serve_with_unused_journal(shard, term.epoch, version);
        }
        if term.without_journal {
            return self.serve_without_journal(shard, term.epoch, version);
        }
        let Some(named) = read_replicas(self.local.meta(), shard)? else { return Ok(()) };
        let own =
            ReplicaRecord { node: self.local.me, copy: self.local.replica_service.id(shard)?.0 };
        let plan = Plan::of(named, own);
        let members = members(&plan.settled, state);
        // An epoch is good for one attempt: replicas accept only one session of each.
        if !planted("cluster: a failed opening keeps its epoch") {
            self.past.lock().insert(shard, term.epoch);
        }
        let equal = term.equal.iter().copied().map(ReplicaId).collect();
        let floors = state.floors(shard);
        let options = thetis_replication::Options { equal, floors: floors.clone() };
        let guard = Guard { key: term_key(shard), version };
        let (storage, replicas) = (&*self.storage, &plan.settled[..]);
        let first_silence = &self.first_silence;
        let check =
            OwnJournalCheck { storage, shard, term: &guard, replicas, state, first_silence };
        let check = |disk: &_| check.run(disk);
        let disk =
            self.local.replica_service.own_if(shard, term.epoch, &members, options, &check)?;
        let is_optional =
            self.storage.bookkeeper.is_some() && thetis_journal::is_blank(&*disk).unwrap_or(false);
        let journal_use = match (is_optional, has_quorum(shard, state)) {
            (false, _) => JournalUse::Needed,
            (true, true) => JournalUse::Optional,
            (true, false) => JournalUse::Skipped,
        };
        let served = Arc::new(Served {
            journal_use,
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
        let (server, kept) = (Arc::clone(self), Arc::clone(&served));
        let keep = move || kept.keep_replicas(&server.local, &server.absences, plan);
        let keeping = thread::Builder::new().name("cluster-copies".into()).spawn(keep);
        let (server, reported) = (Arc::clone(self), Arc::clone(&served));
        let report =
            move || reported.keep_reporting(&server.local, server.storage.has_external_metadata);
        let reporting = thread::Builder::new().name("cluster-status".into());
        let keeping = keeping.and_then(|_| reporting.spawn(report));
        let opened = keeping.map_err(Error::from).and_then(|_| self.open(shard, &served, guard));
        if opened.is_err() {
            self.let_go(&served);
        }
        opened
    }

    fn open(&self, shard: ShardId, served: &Served, guard: Guard) -> Result<(), Error> {
        let journal = (served.journal_use != JournalUse::Skipped)
            .then(|| self.storage.open_journal(shard, served));
        let expected = if served.journal_use == JournalUse::Needed {
            Expected::Current
        } else {
            Expected::Unused
        };
        let store =
            self.storage.open_store(shard, journal.transpose()?.map(|it| (it, expected)), guard)?;
        store.raise_id_counter()?;
        if served.journal_use != JournalUse::Skipped {
            accept_older_journal(&store, &**store.meta()).map_err(std::io::Error::other)?;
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
        let replicas = served.replicas(&self.storage, &store);
        self.catalog.leadership.set_replicas(shard, Some(replicas));
        self.catalog.serve(store)?;
        served.is_open.store(true, Ordering::Relaxed);
        tracing::info!(%shard, epoch = served.epoch, streams = report.streams, "serving a shard");
        Ok(())
    }

    /// Serves a shard no more. Its term on this node is over, even if metadata does not know yet.
    pub(crate) fn let_go(&self, served: &Served) {
        let shard = served.shard;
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
    pub(crate) fn offer(self: &Arc<ShardServer>, served: Arc<Served>, state: &Arc<State>) {
        let better = served.steadily_better_leader(&self.local, state);
        // It has no follower to hand over to, but the others can take the shard over without it.
        let others = state.replica_nodes(served.shard).into_iter().filter(|it| state.is_fit(*it));
        let is_in_the_way = !state.is_fit(self.local.me)
            && !served.disk.reaches_quorum()
            && others.count() >= quorum(state.replica_nodes(served.shard).len());
        if better.is_some() || is_in_the_way {
            self.begin(served.shard, state, move |server, _| {
                let store = server
                    .catalog
                    .stores()
                    .into_iter()
                    .find(|it| it.limits().shard == served.shard);
                let streams =
                    store.filter(|_| !is_in_the_way).map(|it| it.parts()).unwrap_or_default();
                let _settled = server.catalog.moves.settle_consumers(&streams);
                server.hand_over(&served, better);
                Ok(())
            });
        }
    }

    /// Announces the next leader to all nodes, and through them to clients, while this node still serves the shard.
    fn announce(&self, served: &Served, next_leader: u32) {
        let record = NEXT_LEADERS.encode(&NextLeader { epoch: served.epoch, node: next_leader });
        let write =
            Write::put(next_leader_key(served.shard), record).guarded_by(served.guard.clone());
        match self.local.meta().write(write) {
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
            let _ = served.report(&self.local, &mut None);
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
        self.let_go(served);
        let mut next =
            Term::new(served.epoch + 1, ready.as_ref().map(|(next_leader, _)| *next_leader));
        next.equal =
            ready.into_iter().flat_map(|(_, equal)| equal).map(|replica| replica.0).collect();
        match write_term(&self.local, shard, &next, served.guard.version) {
            Ok(_) => tracing::info!(%shard, next_leader = next.owner, "handed a shard over"),
            Err(error) => {
                tracing::warn!(%shard, %error, "could not hand a shard over; it may have no leader until the other nodes detect that");
            }
        }
    }
}

/// The epochs of the terms that an earlier process of the node `me` may have begun.
fn past_terms(state: &State, me: u32) -> BTreeMap<ShardId, u64> {
    let is_mine = |(term, _): &(Term, _)| {
        term.owner == Some(me) && !planted("cluster: a restart keeps its epoch")
    };
    let past = state.terms.iter().filter(|(_, term)| is_mine(term));
    map_of(past.map(|(shard, (term, _))| (*shard, term.epoch)))
}
