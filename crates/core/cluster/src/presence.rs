//! A node's presence: the key that others see while it lives, bound to a lease that a thread of its own renews. A
//! lapse says no more than that it is worth taking over; what a node may still do is decided by the replicas.

use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{LeaseId, MetaError, MetaStore, Renewal, Write};
use thetis_replication::Network;
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::thread::{self, JoinHandle};

use crate::Error;
use crate::records::{alive_key, read_node};

/// How long a node that fell silent counts as there. Most of the time that its partitions pause.
const TTL: Duration = Duration::from_secs(3);
const RENEW_EVERY: Duration = Duration::from_millis(500);
/// Pause after a try that failed.
const RETRY: Duration = Duration::from_millis(100);

pub(crate) struct Presence {
    shared: Arc<(Mutex<bool>, Condvar)>,
    thread: Option<JoinHandle<()>>,
}

impl Presence {
    /// Shows `node` to others until this is dropped.
    pub(crate) fn begin(meta: Arc<dyn MetaStore>, node: u32) -> Result<Presence, MetaError> {
        let mut lease = Some(appear(&*meta, node)?);
        let mut pause = RENEW_EVERY;
        let shared = Arc::new((Mutex::new(false), Condvar::new()));
        let ending = Arc::clone(&shared);
        let work = move || {
            let (is_over, ended) = &*ending;
            let mut over = is_over.lock();
            while !*over {
                ended.wait_for(&mut over, pause);
                if *over {
                    break;
                }
                drop(over);
                (lease, pause) = stay(&*meta, node, lease, pause == RETRY);
                over = is_over.lock();
            }
            drop(over);
            // Others need not wait for the lapse.
            if let Some(lease) = lease {
                let _ = meta.revoke_lease(lease);
            }
        };
        let thread = thread::Builder::new().name("cluster-lease".into()).spawn(work);
        let thread = thread.map_err(|error| MetaError::Unknown { cause: Arc::new(error) })?;
        Ok(Presence { shared, thread: Some(thread) })
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        *self.shared.0.lock() = true;
        self.shared.1.notify_all();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Ends the presence of a node whose process is gone: its host refuses connections, and nobody has to wait until the lease
/// lapses. Returns whether it did.
///
/// SUBTLE: the lease is read before the address. A node that starts again writes them in the other order, so it is never
/// the new process whose lease ends.
pub(crate) fn miss(meta: &dyn MetaStore, network: &dyn Network, node: u32) -> Result<bool, Error> {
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

fn appear(meta: &dyn MetaStore, node: u32) -> Result<LeaseId, MetaError> {
    let lease = meta.grant_lease(TTL)?;
    // Whatever an earlier process of the node has left is replaced.
    let _ = meta.write(Write::put(alive_key(node), lease.0.to_string()).with_lease(lease))?;
    Ok(lease)
}

/// Renews the lease, or takes another; `None` while metadata does not answer. With the time until the next try.
fn stay(
    meta: &dyn MetaStore,
    node: u32,
    lease: Option<LeaseId>,
    is_retry: bool,
) -> (Option<LeaseId>, Duration) {
    match lease.map(|lease| (lease, meta.renew_lease(lease))) {
        Some((lease, Ok(Renewal::Renewed))) => (Some(lease), RENEW_EVERY),
        Some((lease, Err(_))) if is_retry => (Some(lease), RETRY),
        Some((lease, Err(error))) => {
            tracing::warn!(%error, "could not report to the cluster that this node is alive");
            (Some(lease), RETRY)
        }
        Some((_, Ok(Renewal::Lapsed))) | None => {
            tracing::warn!("the cluster considered this node lost; the node is rejoining");
            let back = appear(meta, node).inspect_err(|error| tracing::warn!(%error, "not yet"));
            let pause = if back.is_ok() { RENEW_EVERY } else { RETRY };
            (back.ok(), pause)
        }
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
        appear(&meta, 3).unwrap();
        miss(&meta, &crate::Tcp::default(), 3).unwrap();
        assert!(meta.get(&alive_key(3)).unwrap().is_some());
        drop(listener);
        miss(&meta, &crate::Tcp::default(), 3).unwrap();
        assert!(meta.get(&alive_key(3)).unwrap().is_none());
    }
}
