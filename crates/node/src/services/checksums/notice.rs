//! Has each running node record a change before it is acknowledged (docs/design/peer-port.md#the-changes-service). A watch
//! would be too late:
//!
//! 1. A user is removed, and all nodes crash.
//! 2. The metadata is restored from a backup.
//! 3. A node that had not seen the removal starts first, and lets the user in.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, KindSet};
use thetis_net::peer::{self, Framing, Incoming, Peers, Service};
use thetis_net::{Clients, Connection, Options, Serving, told_to_stop};
use thetis_types::boxed;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::storage::Storage;
use crate::supervisor::blocking;

const FRAMING: Framing = Framing::LittleEndian;
const NOTICE_BYTES: usize = size_of::<KindSet>();
const CONNECTIONS_MAX: usize = 4_096;

/// How long a change waits for a node. It has happened either way.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Makes it durable on this node that these kinds have changed. Blocks.
type Recorder = Box<dyn Fn(KindSet) + Send + Sync>;

pub(super) struct ChangeNotices {
    catalog: Weak<Catalog>,
    me: u32,
    /// `None` if no other node has to know.
    peers: Option<Peers>,
    runtime: Handle,
    recorder: Recorder,
    /// Held while a notice is recorded, so that a stalled disk or bucket occupies one thread.
    recording: Arc<tokio::sync::Mutex<()>>,
    /// The kinds of the notices that wait for that lock. One write serves them all.
    waiting: AtomicU64,
    /// Nodes that were too slow. No change waits for them, until a call ends in time again.
    slow: Mutex<BTreeSet<u32>>,
}

impl ChangeNotices {
    pub(super) fn new(storage: &Storage, peers: Option<Peers>, recorder: Recorder) -> Arc<Self> {
        Arc::new(ChangeNotices {
            catalog: Arc::downgrade(storage.catalog()),
            me: storage.node().unsigned_abs(),
            peers,
            runtime: Handle::current(),
            recorder,
            recording: Arc::default(),
            waiting: AtomicU64::new(0),
            slow: Mutex::default(),
        })
    }

    /// Blocks until the nodes have recorded the change, or [`WAIT_MAX`] has passed.
    pub(super) fn tell_all(self: &Arc<Self>, kinds: KindSet) {
        let (Some(peers), Some(catalog)) = (&self.peers, self.catalog.upgrade()) else {
            return (self.recorder)(kinds);
        };
        let view = catalog.view();
        let others = view.nodes.keys().copied().filter(|it| *it != self.me);
        let (unfinished, finished) = mpsc::channel::<()>();
        for node in others.chain([self.me]) {
            // Their watches tell them meanwhile.
            if self.slow.lock().contains(&node) {
                continue;
            }
            let (notices, peers, unfinished) = (self.clone(), peers.clone(), unfinished.clone());
            self.runtime.spawn(boxed(async move {
                let tell = || timeout(WAIT_MAX, notices.tell(&peers, node, kinds));
                let is_first_to_time_out =
                    tell().await.is_err() && notices.slow.lock().insert(node);
                drop(unfinished);
                if is_first_to_time_out {
                    // It fails at once when the node has left the cluster.
                    while tell().await.is_err() {}
                    notices.slow.lock().remove(&node);
                }
            }));
        }
        drop(unfinished);
        let _ = finished.recv_timeout(WAIT_MAX);
    }

    async fn tell(self: &Arc<Self>, peers: &Peers, node: u32, kinds: KindSet) {
        if node == self.me {
            return self.record(kinds).await;
        }
        let call = async {
            let link = peers.connect(node, Service::Changes).await?;
            peer::count_message();
            peers.exchange(link, FRAMING, &kinds.to_le_bytes(), 0).await
        };
        if let Err(error) = call.await {
            tracing::debug!(node, %error, "a node was not told of a change");
        }
    }

    async fn record(self: &Arc<Self>, kinds: KindSet) {
        self.waiting.fetch_or(kinds, Ordering::SeqCst);
        let turn = self.recording.clone().lock_owned().await;
        let kinds = self.waiting.swap(0, Ordering::SeqCst);
        if kinds != 0 {
            let notices = self.clone();
            blocking(move || {
                (notices.recorder)(kinds);
                drop(turn);
            })
            .await;
        }
    }

    /// Records the notices of the other nodes.
    pub(super) fn serve(
        self: Arc<Self>,
        incoming: Incoming,
        stop: watch::Receiver<bool>,
    ) -> Serving {
        let options = Options::for_nodes("changes", CONNECTIONS_MAX, Clients::default());
        thetis_net::serve(incoming, options, stop, move |connection, _, mut stop| {
            let notices = self.clone();
            async move {
                tokio::select! {
                    () = told_to_stop(&mut stop) => Ok(()),
                    ended = notices.respond(connection) => ended,
                }
            }
        })
    }

    async fn respond(self: &Arc<Self>, mut connection: Connection) -> io::Result<()> {
        loop {
            let notice = match FRAMING.receive(&mut connection, NOTICE_BYTES).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
                notice => notice?,
            };
            let kinds = KindSet::from_le_bytes(notice[..].try_into().map_err(io::Error::other)?);
            // Longer than the caller waits, so that it takes this node for slow.
            if timeout(2 * WAIT_MAX, self.record(kinds)).await.is_err() {
                return Ok(());
            }
            peer::count_message();
            FRAMING.send(&mut connection, &[]).await?;
        }
    }
}
