//! Keeps a node that is told to stop from waiting for a quorum that is gone. Each part of the node would otherwise wait
//! for its own calls to the metadata to time out, one after the other, and for a shard's replicas without end.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use thetis_meta::keyspace;

use super::clustered::Clustered;
use super::metadata::Metadata;

/// How long metadata may give no response while the node stops: longer than an election.
const SILENCE_MAX: Duration = Duration::from_secs(4);
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Watches the node for as long as it lives. To be held while the node stops.
pub(crate) struct Watchdog {
    is_needed: Option<Arc<()>>,
    thread: Option<thread::JoinHandle<()>>,
    node: Arc<Clustered>,
}

impl Watchdog {
    /// Makes all calls to the metadata fail once it has been silent for too long, and so for shards without a quorum.
    pub(crate) fn start(node: &Arc<Clustered>) -> Watchdog {
        let is_needed = Arc::new(());
        let needed = Arc::downgrade(&is_needed);
        let watched = Arc::clone(node);
        // Without a thread, the node stops all the same, only later.
        let thread = thread::Builder::new().name("stopping".into()).spawn(move || {
            thread::scope(|scope| {
                scope.spawn(|| watch_shards(&watched, &needed));
                watch_metadata(&watched.metadata, &needed);
            });
        });
        Watchdog { is_needed: Some(is_needed), thread: thread.ok(), node: Arc::clone(node) }
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.is_needed = None;
        // The node has stopped, and the watchdog's own call must not hold it up.
        self.node.metadata.stop_calls();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Leaves the shards as long as the metadata to get their quorum back, and to write to the disk of this node.
fn watch_shards(node: &Clustered, needed: &Weak<()>) {
    let mut waited = Duration::ZERO;
    while needed.strong_count() > 0 {
        if waited >= SILENCE_MAX {
            node.cluster().server.stop_shards_without_quorum();
        }
        thread::sleep(ASK_EVERY);
        waited += ASK_EVERY;
    }
}

fn watch_metadata(metadata: &Metadata, needed: &Weak<()>) {
    let store = metadata.store();
    let (responded, responses) = mpsc::sync_channel(1);
    thread::scope(|scope| {
        scope.spawn(move || {
            while needed.strong_count() > 0 {
                if store.get(&keyspace::CLUSTER.key()).is_ok() {
                    let _ = responded.try_send(());
                }
                thread::sleep(ASK_EVERY);
            }
        });
        let silence =
            std::iter::repeat_with(|| responses.recv_timeout(SILENCE_MAX)).find_map(Result::err);
        if silence == Some(RecvTimeoutError::Timeout) {
            tracing::warn!(
                "this node stops without the cluster's metadata; its shards are taken over later"
            );
            metadata.stop_calls();
        }
    });
}
