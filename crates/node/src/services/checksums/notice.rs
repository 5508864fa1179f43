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
use thetis_catalog::{Catalog, KindSet, advance_first_generation};
use thetis_net::peer::{self, Framing, Incoming, Peers, Service};
use thetis_net::{Clients, Connection, Options, Serving, told_to_stop};
use thetis_types::boxed;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use super::ChecksumWriter;
use crate::storage::Storage;
use crate::storage::clustered::Clustered;
use crate::supervisor::blocking;

const FRAMING: Framing = Framing::LittleEndian;
const NOTICE_BYTES: usize = size_of::<KindSet>();
const CONNECTIONS_MAX: usize = 4_096;

/// How long a change waits for a node. It has happened either way.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Where a node makes it durable that the metadata has changed.
pub(super) enum ChangeEvidence {
    File(Weak<Mutex<ChecksumWriter>>),
    /// The bucket has the change, so a start need only notice that the metadata is older. One node does that for all.
    Claim(Option<Weak<Clustered>>),
}

pub(super) struct ChangeNotices {
    catalog: Weak<Catalog>,
    me: u32,
    /// `None` if no other node has to know.
    peers: Option<Peers>,
    runtime: Handle,
    evidence: ChangeEvidence,
    /// Held while a notice is recorded, so that a stalled disk or bucket occupies one thread.
    recording: Arc<tokio::sync::Mutex<()>>,
    /// The kinds of the notices that wait for that lock. One write serves them all.
    waiting: AtomicU64,
    /// Nodes that were too slow. No change waits for them, until a call ends in time again.
    slow: Mutex<BTreeSet<u32>>,
}

impl ChangeNotices {
    pub(super) fn new(
        storage: &Storage,
        peers: Option<Peers>,
        evidence: ChangeEvidence,
    ) -> Arc<Self> {
        Arc::new(ChangeNotices {
            catalog: Arc::downgrade(storage.catalog()),
            me: storage.node().unsigned_abs(),
            peers,
            runtime: Handle::current(),
            evidence,
            recording: Arc::default(),
            waiting: AtomicU64::new(0),
            slow: Mutex::default(),
        })
    }

    /// Blocks until the change is recorded, or the nodes that have to do that are too slow.
    pub(super) fn tell_all(self: &Arc<Self>, kinds: KindSet) {
        let Some(catalog) = self.catalog.upgrade() else { return };
        let view = catalog.view();
        let is_other = |node: &u32| *node != self.me && self.peers.is_some();
        if let ChangeEvidence::File(_) = self.evidence {
            self.record_here(kinds);
            self.tell_each(view.nodes.keys().copied().filter(is_other).collect(), kinds);
            return;
        }
        // Rather the leader, whose own claims another node would disturb.
        let leader = view.shards.values().next().and_then(|it| it.owner).filter(is_other);
        if self.tell_each(Vec::from_iter(leader), kinds) == 0 {
            self.tell_each(vec![self.me], kinds);
        }
    }

    /// Returns how many of the nodes have recorded the change in time.
    fn tell_each(self: &Arc<Self>, mut nodes: Vec<u32>, kinds: KindSet) -> usize {
        // Their watches tell them meanwhile.
        nodes.retain(|it| !self.slow.lock().contains(it));
        let (report, reports) = mpsc::channel();
        for node in nodes {
            let (notices, report) = (self.clone(), report.clone());
            self.runtime.spawn(boxed(async move {
                let tell = || timeout(WAIT_MAX, notices.tell(node, kinds));
                match tell().await {
                    Ok(Ok(())) => _ = report.send(()),
                    Ok(Err(error)) => {
                        tracing::debug!(node, %error, "a node was not told of a change")
                    }
                    Err(_) if notices.slow.lock().insert(node) => {
                        drop(report);
                        tracing::warn!(
                            node,
                            "changes no longer wait for a slow node to record them"
                        );
                        // It fails at once when the node has left the cluster.
                        while tell().await.is_err() {}
                        notices.slow.lock().remove(&node);
                    }
                    Err(_) => {}
                }
            }));
        }
        drop(report);
        std::iter::from_fn(|| reports.recv_timeout(WAIT_MAX).ok()).count()
    }

    async fn tell(self: &Arc<Self>, node: u32, kinds: KindSet) -> io::Result<()> {
        let Some(peers) = self.peers.as_ref().filter(|_| node != self.me) else {
            self.record(kinds).await;
            return Ok(());
        };
        let link = peers.connect(node, Service::Changes).await?;
        peer::count_message();
        peers.exchange(link, FRAMING, &kinds.to_le_bytes(), 0).await.map(drop)
    }

    /// Blocks.
    fn record_here(&self, kinds: KindSet) {
        match &self.evidence {
            ChangeEvidence::File(writer) => {
                writer.upgrade().iter().for_each(|it| it.lock().note_change(kinds))
            }
            ChangeEvidence::Claim(node) => {
                if self.catalog.upgrade().is_some_and(|it| !advance_first_generation(&it))
                    && let Some(node) = node.as_ref().and_then(Weak::upgrade)
                    && let Err(error) = node.cluster().storage.copies.renew_first_claim()
                {
                    tracing::debug!(%error, "the claim on the bucket is not renewed");
                }
            }
        }
    }

    async fn record(self: &Arc<Self>, kinds: KindSet) {
        self.waiting.fetch_or(kinds, Ordering::SeqCst);
        let turn = self.recording.clone().lock_owned().await;
        let kinds = self.waiting.swap(0, Ordering::SeqCst);
        if kinds != 0 {
            let notices = self.clone();
            blocking(move || {
                notices.record_here(kinds);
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
