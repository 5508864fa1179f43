//! Whether this node's `objects.url` names the bucket that the other nodes use. A shard's marker cannot tell: a shard without
//! objects may take any bucket, and its records would then lie where no other node looks for them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use thetis_object::{ObjectStore, Request};
use thetis_types::thread;
use thetis_wal::object::marker::{self, StoreError};
use thetis_wal::object::owned::guard;
use thetis_wal::ownership::OwnershipError;

use crate::local::LocalNode;
use crate::objects::Objects;

/// What is wrong with such a node.
pub(crate) const OTHER_BUCKET: &str = "its objects.url names another bucket than the one that the cluster has written to; give all nodes that one, or mount the directory; if that one is the mistake, stop all nodes and copy its objects to the right one first";

/// How often a node with another bucket looks again.
const RECHECK_EVERY: Duration = Duration::from_secs(5);

/// Compares this node's bucket with the markers of the shards that other nodes lead.
pub(crate) struct BucketCheck {
    /// Weak, because a request to a bucket that hangs may outlive the node.
    local: OnceLock<Weak<LocalNode>>,
    objects: Arc<Objects>,
    is_same: AtomicBool,
    is_other: AtomicBool,
}

impl BucketCheck {
    pub(crate) fn new(objects: Arc<Objects>) -> Arc<BucketCheck> {
        let local = OnceLock::new();
        Arc::new(BucketCheck { local, objects, is_same: false.into(), is_other: false.into() })
    }

    /// The node has joined.
    pub(crate) fn watch(&self, local: &Arc<LocalNode>) {
        self.local.get_or_init(|| Arc::downgrade(local));
    }

    /// Whether the last look has found another bucket. Does no I/O.
    pub(crate) fn is_other(&self) -> bool {
        self.is_other.load(Ordering::Relaxed)
    }

    /// Wraps `store`, so that nothing is created in another bucket.
    pub(crate) fn guard(self: &Arc<Self>, store: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        let check = Arc::clone(self);
        guard(store, move |request| {
            if request != Request::Create || !check.look()? {
                return Ok(());
            }
            if !check.is_other.swap(true, Ordering::Relaxed) {
                check.look_until_same();
            }
            Err(OwnershipError::Mismatch(format!("this node uploads nothing: {OTHER_BUCKET}")))
        })
    }

    /// A node that leads no shard creates nothing, so it would never learn that the others have moved to its bucket.
    fn look_until_same(self: &Arc<Self>) {
        let check = Arc::clone(self);
        let look = move || {
            while check.look().unwrap_or(true) {
                thread::sleep(RECHECK_EVERY);
            }
            check.is_other.store(false, Ordering::Relaxed);
        };
        if thread::Builder::new().name("cluster-bucket".into()).spawn(look).is_err() {
            self.is_other.store(false, Ordering::Relaxed);
        }
    }

    /// Whether other nodes lead shards with markers, and this bucket has none of them. Nodes that are leaving do not count,
    /// so that a cluster without objects can change its bucket node by node.
    fn look(&self) -> Result<bool, OwnershipError> {
        let local = self.local.get().and_then(Weak::upgrade).filter(|it| !it.is_over());
        let Some(local) = local.filter(|_| !self.is_same.load(Ordering::Relaxed)) else {
            return Ok(false);
        };
        let state = local.state();
        let is_witness = |node| node != local.me && state.may_lead(node);
        let mut is_other = false;
        for shard in state.terms.keys().copied() {
            if state.status(shard).is_none() || !state.leader(shard).is_some_and(is_witness) {
                continue;
            }
            let store = (self.objects.place)(shard).map_err(OwnershipError::unavailable)?;
            match marker::is_there(&*store, &*local.shard_meta(shard, None)) {
                Ok(Some(true)) => {
                    self.is_same.store(true, Ordering::Relaxed);
                    return Ok(false);
                }
                Ok(Some(false)) => is_other = true,
                Ok(None) | Err(StoreError::Marker { .. }) => {}
                Err(StoreError::Objects(error)) => return Err(OwnershipError::unavailable(error)),
                Err(error) => return Err(OwnershipError::unavailable(error)),
            }
        }
        Ok(is_other)
    }
}
