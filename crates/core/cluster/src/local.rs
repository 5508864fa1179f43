//! This node as a member of its cluster. The watchers of its clock and disk need no more than this, and cannot reach its shards.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_catalog::Environment;
use thetis_meta::{Condition, Key, Write};
use thetis_replication::ReplicaService;
use thetis_types::sync::Mutex;
use thetis_types::{ShardId, thread};

use crate::records::{self, ReplicaRecord, State, Term};
use crate::{Error, LOOK_EVERY};

/// This node's number, its way to the other nodes, and what it last read about them.
pub(crate) struct LocalNode {
    pub(crate) me: u32,
    pub(crate) environment: Environment,
    pub(crate) replica_service: Arc<ReplicaService>,
    /// What metadata said last, and when by the monotonic clock.
    pub(crate) seen: Mutex<(Arc<State>, Duration)>,
    is_over: AtomicBool,
}

impl LocalNode {
    pub(crate) fn new(
        me: u32,
        environment: &Environment,
        replica_service: &Arc<ReplicaService>,
        state: State,
    ) -> LocalNode {
        LocalNode {
            me,
            environment: environment.clone(),
            replica_service: Arc::clone(replica_service),
            seen: Mutex::new((Arc::new(state), environment.clock.monotonic())),
            is_over: AtomicBool::new(false),
        }
    }

    /// The cluster as metadata last described it.
    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.seen.lock().0)
    }

    /// Tells the node's threads to end.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Ordering::Release);
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    /// Calls `act` now and after each change under `prefix`, until the node leaves; again after a while where it returns
    /// false, since it has more to do.
    pub(crate) fn follow(&self, prefix: &Key, act: impl Fn() -> bool) {
        let mut watch = None;
        let mut is_done = false;
        while !self.is_over() {
            if watch.is_none() {
                watch = self.environment.meta.watch(prefix).ok();
                is_done = false;
            }
            is_done = is_done || act();
            match &watch {
                Some(watch) => is_done &= watch.wait(LOOK_EVERY).is_none(),
                None => thread::sleep(LOOK_EVERY),
            }
        }
    }

    /// Gives a shard without a term its first one, with this node as its leader and only replica.
    pub(crate) fn found_shard(&self, shard: ShardId, epoch: u64) -> Result<(), Error> {
        let meta = &*self.environment.meta;
        if meta.get(&records::term_key(shard))?.is_some() {
            return Ok(());
        }
        // SUBTLE: a try whose response was lost may still arrive. It must not replace what the leader has written since.
        let known = meta.get(&records::replicas_key(shard))?;
        let known = known.map_or(Condition::Absent, |it| Condition::Version(it.version));
        let (replica, _) = self.replica_service.fence(shard, epoch)?;
        let replicas = [ReplicaRecord { node: self.me, copy: replica.0 }];
        let term = records::seal_term(&Term::new(epoch, Some(self.me)));
        // The term comes last: without it there is no shard, and the next start writes both again.
        let writes = vec![
            Write::put(records::replicas_key(shard), records::seal_replicas(&replicas))
                .only_if(known),
            Write::put(records::term_key(shard), term).only_if(Condition::Absent),
        ];
        let _ = meta.batch(writes)?;
        Ok(())
    }
}
