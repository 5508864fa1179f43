//! A term in which a shard is served without its journal, because a quorum of its replicas was replaced by empty disks
//! (docs/design/cluster.md#nodes-that-return-empty).
//!
//! ```text
//! no stream needs the journal --> it begins again, empty
//! some do --> they wait, and the others are served --+-- the disks return, or an election is forced --> a usual term
//!                                                    +-- their topics are deleted --> no stream needs it
//! ```
//!
//! While a stream waits, no replica changes, and metadata names the same ones.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{TopicId, shard_key};
use thetis_meta::{Guard, ScopedStore, Version, Write};
use thetis_replication::fences_needed;
use thetis_stream::Store;
use thetis_types::{Fault, FaultCode, ShardId, planted, set_of, thread};
use thetis_wal::ownership::forget_stamps;

use super::ShardServer;
use crate::Error;
use crate::local::LOOK_EVERY;
use crate::records::{REPLICAS, State, Term, replicas_key, status_key, term_key};
use crate::replicas::TermOnly;
use crate::shards::new_replicas;
use crate::takeover::{fence_all, write_term};

/// The time between two checks whether the wait is over, and how long each waits for a replica.
pub(super) const CHECK_EVERY: Duration = Duration::from_secs(3);

/// Topics that a fault names.
const NAMED_MAX: usize = 10;

impl State {
    pub(crate) fn is_without_journal(&self, shard: ShardId) -> bool {
        self.terms.get(&shard).is_some_and(|(term, _)| term.without_journal)
    }
}

impl ShardServer {
    /// Serves the shard until that term is over. A takeover follows, unless the next term has a leader.
    pub(crate) fn serve_without_journal(
        &self,
        shard: ShardId,
        epoch: u64,
        version: Version,
    ) -> Result<(), Error> {
        self.past.lock().insert(shard, epoch);
        let guard = Guard { key: term_key(shard), version };
        let store = Arc::new(self.storage.open_store(shard, None, guard.clone())?);
        let is_needed =
            self.catalog.earlier_parts.withhold_local_streams(&store).map_err(Error::from);
        if matches!(is_needed, Ok(false)) || planted("empty nodes: any journal begins again") {
            // Nothing was appended.
            let _ = store.close();
            return self.begin_journal(shard, epoch, &guard);
        }
        let outcome = is_needed.and_then(|_| {
            store.load().map_err(io::Error::other)?;
            let term = TermOnly { meta: Arc::clone(&self.local.environment.meta), term: guard };
            self.catalog.leadership.set_replicas(shard, Some(Arc::new(term)));
            self.catalog.serve(Arc::clone(&store))?;
            let waiting = store.withheld().len();
            tracing::error!(%shard, epoch, waiting, "serving a shard without its journal; partitions that need it wait");
            self.await_journal(&store, epoch, version);
            Ok(())
        });
        self.close_without_journal(&store);
        outcome
    }

    pub(super) fn close_without_journal(&self, store: &Store) {
        let shard = store.limits().shard;
        self.catalog.leave(shard);
        self.catalog.leadership.set_replicas(shard, None);
        // What was acknowledged is in shared storage; what was not fails now.
        let _ = store.close();
    }

    /// The state of the cluster, for as long as this node can serve `store` in the term with this `version`.
    pub(super) fn while_term_lasts(&self, store: &Store, version: Version) -> Option<Arc<State>> {
        let state = self.local.state();
        let lasts = !self.local.is_over()
            && !self.storage.is_fenced()
            && !store.faults().iter().any(Fault::is_stopped)
            && state.terms.get(&store.limits().shard).is_some_and(|(_, it)| *it == version);
        lasts.then_some(state)
    }

    /// Returns when the term has ended, or should end.
    fn await_journal(&self, store: &Store, epoch: u64, version: Version) {
        let (shard, clock) = (store.limits().shard, &self.local.environment.clock);
        let mut next_check = Duration::ZERO;
        while let Some(state) = self.while_term_lasts(store, version) {
            if clock.monotonic() >= next_check {
                next_check = clock.monotonic() + CHECK_EVERY;
                if self.catalog.earlier_parts.abandon_withheld(store).is_ok()
                    && store.withheld().is_empty()
                {
                    return;
                }
                let named = state.replicas.get(&shard).map(Vec::as_slice).unwrap_or_default();
                let yields =
                    !state.may_lead(self.local.me) && state.successor(shard, named).is_some();
                if yields || self.are_replicas_back(shard, epoch, &state) {
                    return;
                }
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    pub(super) fn are_replicas_back(&self, shard: ShardId, epoch: u64, state: &State) -> bool {
        let Some(named) = state.replicas.get(&shard) else { return false };
        let running = named.iter().filter(|it| state.alive.contains(&it.node)).count();
        running >= fences_needed(named.len())
            && fence_all(&self.local, shard, epoch, named, state, CHECK_EVERY)
                .suffice(named.len(), &state.floors(shard))
    }

    /// Makes an empty directory on this node the shard's only replica, and begins the next term.
    ///
    /// A replica that is left is not used: it may be of an earlier epoch, and contradict the objects.
    fn begin_journal(&self, shard: ShardId, epoch: u64, guard: &Guard) -> Result<(), Error> {
        let service = &self.local.replica_service;
        let usage = service.usage(shard)?;
        if usage.epoch > epoch || !service.erase(shard, usage, || Ok(()))? {
            return Ok(());
        }
        let own = new_replicas(&self.local, shard, epoch, &[self.local.me], &State::default())?;
        // CRASH: once the replica is named, any takeover finishes this.
        let writes = [
            ScopedStore::new(Arc::clone(&self.local.environment.meta), shard_key(shard), None)
                .outside(forget_stamps()),
            REPLICAS.put(replicas_key(shard), &own),
            Write::delete(status_key(shard)),
        ];
        let _ = self.local.meta().batch(writes.map(|it| it.guarded_by(guard.clone())).into())?;
        if write_term(
            &self.local,
            shard,
            &Term::new(epoch + 1, Some(self.local.me)),
            guard.version,
        )?
        .is_some()
        {
            tracing::warn!(%shard, "a shard begins an empty journal; all its acknowledged records are in shared storage");
        }
        Ok(())
    }

    /// Says what waits in a shard without its journal. Only its leader knows the topics.
    pub(crate) fn journal_fault(&self, shard: ShardId, leader: u32, state: &State) -> Fault {
        let stores = self.catalog.stores().into_iter().filter(|it| it.limits().shard == shard);
        let name = |(_, _, label): (_, _, String)| {
            let topic =
                TopicId::partition_of_label(&label).and_then(|it| self.catalog.get_by_id(it.0));
            topic.map_or(label, |topic| topic.name.clone())
        };
        let names = set_of(stores.flat_map(|it| it.withheld()).map(name));
        let first = Vec::from_iter(names.iter().take(NAMED_MAX).map(String::as_str)).join(", ");
        let which = match names.len() {
            0 => format!("node {leader} names them"),
            1..=NAMED_MAX => first,
            count => format!("{first} and {} more", count - NAMED_MAX),
        };
        let what = format!(
            "{shard} is served without its journal (KNOWN-END), and topics that may have records only there wait: {which}. \
             Start the nodes {:?} with their old disks, delete those topics, or give the records up with `thetis cluster elect`",
            state.replica_nodes(shard)
        );
        Fault::new(FaultCode::ShardUnserved, shard, what)
    }
}
