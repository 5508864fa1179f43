//! This node as a member of its cluster. The watchers of its clock and disk need no more than this, and cannot reach its shards.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use thetis_catalog::{Environment, shard_key};
use thetis_meta::{Condition, Guard, MetaStore, ScopedStore, Write};
use thetis_replication::{Peer, ReplicaService};
use thetis_types::sync::{Mutex, mpsc};
use thetis_types::{ShardId, thread};

use crate::Error;
use crate::records::{self, NodeRecord, REPLICAS, ReplicaRecord, State, TERMS, Term};

/// The longest time between two looks at the state of the cluster; a change wakes earlier.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How long after it began a read of the cluster's state shows that no shard of this node was taken over without its replicas.
pub(crate) const STATE_TRUSTED_FOR: Duration = Duration::from_secs(4);

const SAMPLE_NODES_MAX: usize = 8;
const SAMPLE_WAIT_MAX: Duration = Duration::from_secs(1);

/// A few of `nodes`, evenly spread, so that asking them costs no more in a large cluster.
pub(crate) fn sample<'a>(
    nodes: impl Iterator<Item = &'a NodeRecord>,
) -> impl Iterator<Item = &'a NodeRecord> {
    let nodes = Vec::from_iter(nodes);
    let step = nodes.len().div_ceil(SAMPLE_NODES_MAX).max(1);
    nodes.into_iter().step_by(step)
}

/// This node's number, its way to the other nodes, and what it last read about them.
pub(crate) struct LocalNode {
    pub(crate) me: u32,
    pub(crate) environment: Environment,
    pub(crate) replica_service: Arc<ReplicaService>,
    /// What metadata said last, and when by the monotonic clock.
    pub(crate) seen: Mutex<(Arc<State>, Duration)>,
    /// When the read of `seen` began. By both clocks, because the monotonic one stops while a machine is suspended.
    asked_at: Mutex<Option<(Duration, i64)>>,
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
            asked_at: Mutex::default(),
            is_over: AtomicBool::new(false),
        }
    }

    pub(crate) fn meta(&self) -> &dyn MetaStore {
        &*self.environment.meta
    }

    /// The time of the monotonic clock.
    pub(crate) fn now(&self) -> Duration {
        self.environment.clock.monotonic()
    }

    /// The cluster as metadata describes it now.
    pub(crate) fn read_state(&self) -> Result<State, Error> {
        State::read(self.meta())
    }

    /// The cluster as metadata last described it.
    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.seen.lock().0)
    }

    /// Reads the state, and makes it the one that was seen last. Returns the one before it, too.
    pub(crate) fn renew_state(&self) -> Result<(Arc<State>, Arc<State>), Error> {
        let asked_at = (self.now(), self.environment.clock.wall_ms());
        let state = Arc::new(self.read_state()?);
        let seen = (Arc::clone(&state), self.now());
        let (before, _) = std::mem::replace(&mut *self.seen.lock(), seen);
        *self.asked_at.lock() = Some(asked_at);
        Ok((before, state))
    }

    /// Has the state that was seen last count as recent, if metadata responds and the terms of this node are unchanged. Returns
    /// whether they are.
    pub(crate) fn confirm_state(&self) -> Result<bool, Error> {
        let asked_at = (self.now(), self.environment.clock.wall_ms());
        let state = self.state();
        let own = state.terms.iter().filter(|(_, (term, _))| term.owner == Some(self.me));
        let own = Vec::from_iter(own.map(|(shard, (_, version))| (*shard, *version)));
        for (shard, version) in &own {
            if self.meta().get(&records::term_key(*shard))?.is_none_or(|it| it.version != *version)
            {
                return Ok(false);
            }
        }
        if own.is_empty() {
            self.meta().get(&records::alive_key(self.me))?;
        }
        self.seen.lock().1 = self.now();
        *self.asked_at.lock() = Some(asked_at);
        Ok(true)
    }

    /// [`LocalNode::state`], if that is at most [`STATE_TRUSTED_FOR`] old.
    pub(crate) fn recent_state(&self) -> Option<Arc<State>> {
        let (at, at_ms) = (*self.asked_at.lock())?;
        let by_wall = Duration::from_millis(self.environment.clock.wall_ms().abs_diff(at_ms));
        (self.now().saturating_sub(at).max(by_wall) < STATE_TRUSTED_FOR).then(|| self.state())
    }

    /// Whether metadata has not responded for [`STATE_TRUSTED_FOR`].
    pub(crate) fn lacks_metadata(&self) -> bool {
        let asked_at = *self.asked_at.lock();
        asked_at.is_some_and(|(at, _)| self.now().saturating_sub(at) >= STATE_TRUSTED_FOR)
    }

    /// Tells the node's threads to end.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Ordering::Release);
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Acquire)
    }

    pub(crate) fn shard_meta(&self, shard: ShardId, guard: Option<Guard>) -> Arc<dyn MetaStore> {
        Arc::new(ScopedStore::new(Arc::clone(&self.environment.meta), shard_key(shard), guard))
    }

    /// Runs `ask` for each of `nodes` in a thread named `thread_name`. The channel closes after the last response.
    pub(crate) fn ask_each<'a, T: Send + 'static>(
        &self,
        thread_name: &str,
        nodes: impl Iterator<Item = &'a NodeRecord>,
        ask: impl Fn(&ReplicaService, &Peer) -> io::Result<T> + Clone + Send + 'static,
    ) -> mpsc::Receiver<(u32, T)> {
        let nodes = Vec::from_iter(nodes);
        let (sender, responses) = mpsc::sync_channel(nodes.len().max(1));
        let sender = Arc::new(sender);
        for record in nodes {
            let (node, peer) = (record.node.id, record.peer());
            let (service, sender, ask) =
                (self.replica_service.clone(), sender.clone(), ask.clone());
            let work = move || match ask(&service, &peer) {
                // The caller may have stopped waiting.
                Ok(response) => drop(sender.try_send((node, response))),
                Err(error) => tracing::debug!(node, %error, "a node has not responded"),
            };
            if let Err(error) = thread::Builder::new().name(thread_name.into()).spawn(work) {
                tracing::warn!(node, %error, thread_name, "no thread to ask a node");
            }
        }
        responses
    }

    /// The responses of [`LocalNode::ask_each`] that arrive within [`SAMPLE_WAIT_MAX`].
    pub(crate) fn timely<T>(&self, responses: mpsc::Receiver<T>) -> impl Iterator<Item = T> {
        let until = self.now() + SAMPLE_WAIT_MAX;
        std::iter::from_fn(move || responses.recv_timeout(until.checked_sub(self.now())?).ok())
    }

    /// Gives a shard without a term its first one, with this node as its leader and only replica.
    pub(crate) fn found_shard(&self, shard: ShardId, epoch: u64) -> Result<(), Error> {
        let meta = &*self.environment.meta;
        if meta.get(&records::term_key(shard))?.is_some() {
            return Ok(());
        }
        // SUBTLE: a try whose response was lost may still arrive. It must not replace what the leader has written since.
        let known = meta.get(&records::replicas_key(shard))?;
        let (replica, _) = self.replica_service.fence(shard, epoch)?;
        let replicas = vec![ReplicaRecord { node: self.me, copy: replica.0 }];
        let term = TERMS.encode(&Term::new(epoch, Some(self.me)));
        // The term comes last: without it there is no shard, and the next start writes both again.
        let writes = vec![
            REPLICAS
                .put(records::replicas_key(shard), &replicas)
                .if_unchanged(known.map(|it| it.version)),
            Write::put(records::term_key(shard), term).only_if(Condition::Absent),
        ];
        let _ = meta.batch(writes)?;
        Ok(())
    }
}
