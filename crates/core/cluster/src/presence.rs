//! A node's presence: the key that others see while it lives, bound to a lease that a thread of its own renews. A
//! lapse says no more than that it is worth taking over; what a node may still do is decided by the replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use thetis_catalog::Environment;
use thetis_meta::{AdaptiveTimeout, LeaseId, MetaError, MetaStore, Renewal, Write};
use thetis_replication::Network;
use thetis_types::clock::Clock;
use thetis_types::sync::{Condvar, Mutex, mpsc};
use thetis_types::thread::{self, JoinHandle};
use thetis_types::{planted, set_of};

use crate::Error;
use crate::local::LocalNode;
use crate::records::{State, alive_key, read_node};
use crate::served::Served;
use crate::standing::Standing;

/// How long a node that fell silent counts as there. Most of the time that its partitions pause. A node whose renewals are
/// slow takes a longer lease.
pub(crate) const TTL: Duration = Duration::from_secs(3);
const RENEW_EVERY: Duration = Duration::from_millis(500);
/// After so many renewals in a row, nodes that lost their leases together with this one have had time to return.
const STEADY_RENEWALS: u32 = 4;
/// Pause after a try that failed.
const RETRY: Duration = Duration::from_millis(100);

pub(crate) struct Presence {
    pub(crate) control: Arc<Control>,
    pub(crate) standing: Arc<Standing>,
    thread: Option<JoinHandle<()>>,
}

/// What other threads tell the one that renews.
#[derive(Default)]
pub(crate) struct Control {
    is_over: Mutex<bool>,
    ended: Condvar,
    is_withdrawn: AtomicBool,
    /// The cluster's state, as last read, lacks this node's key.
    pub(crate) is_missed: AtomicBool,
    /// Another process is in this node's record, and the key is left to it: see [`crate::twin`].
    pub(crate) is_displaced: AtomicBool,
    lease: Mutex<Option<LeaseId>>,
    /// Renewals that must still succeed after one has failed, or found the lease lapsed.
    unsteady_for: AtomicU32,
}

impl Control {
    /// Stops or resumes the renewals. Returns the lease that a withdrawn node no longer wants.
    pub(crate) fn withdraw(&self, is_withdrawn: bool) -> Option<LeaseId> {
        self.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
        self.lease().filter(|_| is_withdrawn)
    }

    /// Whether this node has lately had no trouble with its lease. Otherwise a missing node may have had the same.
    pub(crate) fn is_steady(&self) -> bool {
        self.unsteady_for.load(Ordering::Relaxed) == 0
    }

    fn lease(&self) -> Option<LeaseId> {
        *self.lease.lock()
    }

    /// Returns false, perhaps early, once the node leaves.
    fn pause(&self, time: Duration) -> bool {
        let mut is_over = self.is_over.lock();
        if !*is_over {
            self.ended.wait_for(&mut is_over, time);
        }
        !*is_over
    }
}

impl Presence {
    /// Shows `node` to others until this is dropped.
    pub(crate) fn begin(environment: &Environment, node: u32) -> Result<Presence, MetaError> {
        let Environment { meta, clock, .. } = environment.clone();
        let standing = Arc::new(Standing::new(clock.clone(), TTL));
        let lease = Mutex::new(Some(appear(&*meta, node, TTL)?));
        let control = Arc::new(Control { lease, ..Control::default() });
        let renewer = Renewer {
            meta,
            node,
            control: Arc::clone(&control),
            standing: Arc::clone(&standing),
            ttl: TTL,
            was_absent: false,
        };
        let work = move || renewer.run(&*clock);
        let thread = thread::Builder::new().name("cluster-lease".into()).spawn(work);
        let thread = thread.map_err(|error| MetaError::Unknown { cause: Arc::new(error) })?;
        Ok(Presence { control, standing, thread: Some(thread) })
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        *self.control.is_over.lock() = true;
        self.control.ended.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Reconnects to nodes whose lease has ended since `before`, and checks whether the nodes of unreachable replicas
/// are down. `missed` has the nodes whose lease this node has ended, and which it has not reached since.
pub(crate) fn miss_others(
    local: &LocalNode,
    served: &[Arc<Served>],
    missed: &mut BTreeSet<u32>,
    before: &State,
    state: &State,
) {
    for node in before.alive.difference(&state.alive) {
        served.iter().for_each(|served| served.disk.reconnect((*node).into()));
    }
    let away: BTreeSet<u32> = set_of(served.iter().flat_map(|served| served.away()));
    // Once for each absence: a node that renews its lease and still refuses is behind a firewall.
    missed.retain(|node| away.contains(node));
    // The next lease of such a node may be that of a process at another address.
    missed.extend(away.difference(&state.alive));
    for node in away.intersection(&state.alive) {
        if missed.contains(node) {
            continue;
        }
        match miss(local.meta(), local.replica_service.network(), *node) {
            Ok(is_gone) => missed.extend(is_gone.then_some(*node)),
            Err(error) => {
                tracing::debug!(node, %error, "could not check whether a node is down")
            }
        }
    }
}

/// Ends the presence of a node whose process is gone: its host refuses connections, and nobody has to wait until the lease
/// lapses. Returns whether it did.
///
/// SUBTLE: the lease is read before the address. A node that starts again writes them in the other order, so it is never
/// the new process whose lease ends.
fn miss(meta: &dyn MetaStore, network: &dyn Network, node: u32) -> Result<bool, Error> {
    let Some(alive) = meta.get(&alive_key(node))? else { return Ok(false) };
    let lease = std::str::from_utf8(&alive.value).ok().and_then(|lease| lease.parse().ok());
    let (Some(lease), Some((record, _))) = (lease, read_node(meta, node)?) else {
        return Ok(false);
    };
    let is_gone = network.is_refused(&record.peer());
    if is_gone {
        tracing::info!(node, "a node has stopped unexpectedly");
        meta.revoke_lease(LeaseId(lease))?;
    }
    Ok(is_gone)
}

fn appear(meta: &dyn MetaStore, node: u32, ttl: Duration) -> Result<LeaseId, MetaError> {
    let lease = meta.grant_lease(ttl)?;
    // Whatever an earlier process of the node has left is replaced.
    let _ = meta.write(Write::put(alive_key(node), lease.0.to_string()).with_lease(lease))?;
    Ok(lease)
}

struct Renewer {
    meta: Arc<dyn MetaStore>,
    node: u32,
    control: Arc<Control>,
    standing: Arc<Standing>,
    /// Of the present lease.
    ttl: Duration,
    /// The node has been without its key since it last caught up.
    was_absent: bool,
}

impl Renewer {
    fn run(mut self, clock: &dyn Clock) {
        let needed = AdaptiveTimeout::new(TTL);
        let mut pause = RENEW_EVERY;
        loop {
            let due = clock.monotonic() + pause;
            if !self.control.pause(pause) {
                break;
            }
            if self.control.is_withdrawn.load(Ordering::Relaxed)
                || self.control.is_displaced.load(Ordering::Relaxed)
            {
                self.was_absent = true;
                self.standing.note_failure();
                continue;
            }
            let asked_at = self.standing.now();
            let renewed = self.renew(needed.get());
            match &renewed {
                Ok(()) if planted("cluster: a lease does not grow") => {}
                Ok(()) => needed.observe(clock.monotonic().saturating_sub(due)),
                Err(_) if pause == RETRY => {}
                Err(error) => {
                    tracing::warn!(%error, "could not report to the cluster that this node is alive");
                }
            }
            match renewed.is_ok() && self.catch_up() {
                true => self.standing.note_renewal(asked_at, self.ttl),
                false => self.standing.note_failure(),
            }
            let left = self.control.unsteady_for.load(Ordering::Relaxed).saturating_sub(1);
            self.control
                .unsteady_for
                .store(if renewed.is_ok() { left } else { STEADY_RENEWALS }, Ordering::Relaxed);
            pause = if renewed.is_ok() { RENEW_EVERY } else { RETRY };
        }
        // Others need not wait for the lapse.
        if let Some(lease) = self.control.lease() {
            let _ = self.meta.revoke_lease(lease);
        }
    }

    /// Returns whether the node has missed no announcement, or has made up for those that it has.
    fn catch_up(&mut self) -> bool {
        self.was_absent = (self.was_absent || self.standing.has_missed())
            && self.while_renewing(|| self.standing.catch_up()).is_err();
        !self.was_absent
    }

    /// Renews the lease. Takes another if it has lapsed, or does not suit the time to live that is `needed`.
    fn renew(&mut self, needed: Duration) -> Result<(), MetaError> {
        if let Some(lease) = self.control.lease() {
            let suits =
                needed <= self.ttl && self.ttl <= if needed > TTL { needed * 3 } else { TTL };
            match self.meta.renew_lease(lease)? {
                Renewal::Renewed if suits && !self.has_lost_key()? => return Ok(()),
                Renewal::Renewed => self.was_absent |= suits,
                Renewal::Lapsed => {
                    self.was_absent = true;
                    tracing::warn!("the cluster considered this node lost; the node is rejoining");
                    *self.control.lease.lock() = None;
                    self.control.unsteady_for.store(STEADY_RENEWALS, Ordering::Relaxed);
                }
            }
        }
        // With a margin, because each new lease costs writes. The old one lapses without its key.
        let ttl = if needed > TTL { (needed * 3 / 2).max(TTL * 3) } else { TTL };
        // After a failure, the key may be bound to either lease, so the old one no longer suits.
        let before = std::mem::take(&mut self.ttl);
        let lease = self.while_renewing(|| appear(&*self.meta, self.node, ttl))?;
        *self.control.lease.lock() = Some(lease);
        self.ttl = ttl;
        if ttl > before.max(TTL) {
            tracing::warn!(
                ?ttl,
                "this node or the metadata is slow, so the node takes a longer lease; check CPU and disks"
            );
        }
        Ok(())
    }

    /// SUBTLE: a write whose outcome was unknown may arrive late, and bind the key to an abandoned lease.
    fn has_lost_key(&self) -> Result<bool, MetaError> {
        Ok(self.control.is_missed.load(Ordering::Relaxed)
            && self.meta.get(&alive_key(self.node))?.is_none())
    }

    /// Keeps the present lease, if there is one, during work that may take longer than it lasts.
    fn while_renewing<T>(&self, write: impl FnOnce() -> T) -> T {
        let Some(lease) = self.control.lease() else { return write() };
        let (written, writing) = mpsc::sync_channel::<()>(1);
        thread::scope(|scope| {
            scope.spawn(move || {
                while writing.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                    let _ = self.meta.renew_lease(lease);
                }
            });
            let outcome = write();
            drop(written);
            outcome
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use thetis_catalog::Node;
    use thetis_meta::MemoryStore;
    use thetis_types::clock::ManualClock;

    use super::*;
    use crate::records::{NodeRecord, node_key, seal_node};

    #[test]
    fn a_node_is_missed_once_its_host_refuses_connections() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        // A connection keeps the kernel from giving the port to another listener.
        let _held = (TcpStream::connect(address).unwrap(), listener.accept().unwrap());
        let replica_address = address.to_string();
        let kafka = ("localhost".to_owned(), 9092);
        let node = Node {
            id: 3,
            kafka,
            kafka_nodes: None,
            text: None,
            rack: None,
            listeners: Default::default(),
            is_draining: false,
        };
        let record = NodeRecord::new(node, 7, replica_address);
        meta.write(Write::put(node_key(3), seal_node(&record))).unwrap().done().unwrap();
        appear(&meta, 3, TTL).unwrap();
        miss(&meta, &crate::Tcp::default(), 3).unwrap();
        assert!(meta.get(&alive_key(3)).unwrap().is_some());
        drop(listener);
        miss(&meta, &crate::Tcp::default(), 3).unwrap();
        assert!(meta.get(&alive_key(3)).unwrap().is_none());
    }
}
