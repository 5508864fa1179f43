//! A term for a shard that has no stream in its journal, while too few of its replicas run
//! (docs/design/cluster.md#a-shard-without-local-records). Any node can serve it. No replica changes, so a usual term
//! follows when they are back.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Guard, Version};
use thetis_stream::Store;
use thetis_types::{Fault, FaultCode, ShardId, thread};

use super::ShardServer;
use super::without_journal::CHECK_EVERY;
use crate::Error;
use crate::local::LOOK_EVERY;
use crate::records::{STATUSES, State, Status, status_key, term_key};
use crate::replicas::TermOnly;

impl State {
    pub(crate) fn has_unused_journal(&self, shard: ShardId) -> bool {
        self.terms.get(&shard).is_some_and(|(term, _)| term.is_journal_unused)
    }
}

impl ShardServer {
    /// Serves the shard until that term is over. A takeover follows.
    pub(crate) fn serve_with_unused_journal(
        &self,
        shard: ShardId,
        epoch: u64,
        version: Version,
    ) -> Result<(), Error> {
        self.past.lock().insert(shard, epoch);
        let guard = Guard { key: term_key(shard), version };
        let store = Arc::new(self.storage.open_store(shard, None, guard.clone())?);
        let serve = || {
            store.raise_id_counter()?;
            store.load().map_err(io::Error::other)?;
            let term =
                TermOnly { meta: Arc::clone(&self.local.environment.meta), term: guard.clone() };
            self.catalog.leadership.set_replicas(shard, Some(Arc::new(term)));
            self.catalog.serve(Arc::clone(&store))?;
            tracing::info!(%shard, epoch, "serving a shard without its replicas; it has no records on nodes");
            self.await_replicas(&store, epoch, &guard);
            Ok(())
        };
        let outcome = serve();
        self.close_without_journal(&store);
        outcome
    }

    /// Whether a stream of the shard needs the replicas; `None` unless this node serves the shard.
    pub(crate) fn has_local_stream(&self, shard: ShardId) -> Option<bool> {
        let store = self.catalog.stores().into_iter().find(|it| it.limits().shard == shard);
        store.map(|it| it.has_local_stream())
    }

    /// Says that local topics wait, if some were created during this term. Only its leader knows that.
    pub(crate) fn unused_journal_fault(&self, shard: ShardId, state: &State) -> Option<Fault> {
        self.has_local_stream(shard)?.then(|| {
            let what = format!(
                "{shard} is served without its replicas, so its partitions with a WAL_ profile take no records; start the nodes {:?}",
                state.replica_nodes(shard)
            );
            Fault::new(FaultCode::ShardUnserved, shard, what)
        })
    }

    /// Returns when the term has ended, or should end.
    fn await_replicas(&self, store: &Store, epoch: u64, guard: &Guard) {
        let shard = store.limits().shard;
        let (mut next_check, mut reported_to) = (Duration::ZERO, None);
        while let Some(state) = self.while_term_lasts(store, guard.version) {
            // A node that has started creates no partition here until it has seen a new report.
            if reported_to.as_ref() != Some(&state.node_versions)
                && self.report_unused(shard, epoch, guard, &state)
            {
                reported_to = Some(state.node_versions.clone());
            }
            if self.local.now() >= next_check {
                next_check = self.local.now() + CHECK_EVERY;
                let yields = !state.may_lead(self.local.me)
                    && state.alive.iter().any(|it| state.may_lead(*it));
                if yields
                    || self.absences.has_replaced_quorum(shard, &state)
                    || self.are_replicas_back(shard, epoch, &state)
                {
                    return;
                }
            }
            thread::sleep(LOOK_EVERY);
        }
    }

    /// Writes a report that has no followers, and keeps what is known of the replicas. Returns whether it did.
    fn report_unused(&self, shard: ShardId, epoch: u64, guard: &Guard, state: &State) -> bool {
        let last = state.statuses.get(&shard);
        let status = Status {
            epoch,
            followers: Default::default(),
            underreplicated_files: 0,
            floor: last.map(|it| it.floor).unwrap_or_default(),
            reached: last.map(|it| it.reached.clone()).unwrap_or_default(),
            draining: last.map_or(0, |it| it.draining),
        };
        self.local
            .meta()
            .write(STATUSES.put(status_key(shard), &status).guarded_by(guard.clone()))
            .is_ok()
    }
}
