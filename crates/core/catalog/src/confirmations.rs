//! Lets concurrent requests share one proof that this node still leads a shard. A node that is paused or cut off does not
//! know that it was replaced, so what it has in memory may be any age.
//!
//! A proof is a round trip to the replicas ([`Leadership::confirm_shard`]). It holds for every request that arrived before it
//! began. No clock is involved.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thetis_types::ShardId;
use thetis_types::sync::Mutex;
use tokio::task::spawn_blocking;

use crate::Leadership;

/// When a request arrived, in the order of this node's confirmations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

/// Another node leads, or may.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this node cannot confirm that it is still the leader; look the leader up again")]
pub struct NotLeader;

component! {
    /// The confirmations of all shards of this node.
    pub struct Confirmations {
        leadership: Arc<Leadership>,
    } state {
        /// Confirmations that have begun.
        begun: AtomicU64,
        /// The last of them that has failed.
        failed: AtomicU64,
        /// Locked while a confirmation is under way.
        shards: Mutex<HashMap<ShardId, Arc<tokio::sync::Mutex<LastConfirmation>>>>,
    }
}

#[derive(Default)]
struct LastConfirmation {
    began: Moment,
    has_succeeded: bool,
}

impl Confirmations {
    /// To be taken when a request arrives.
    #[must_use]
    #[inline]
    pub fn now(&self) -> Moment {
        Moment(self.begun.load(Ordering::SeqCst))
    }

    /// Whether a confirmation of any shard has begun after `since`, and failed.
    pub(crate) fn has_failed_since(&self, since: Moment) -> bool {
        self.failed.load(Ordering::Relaxed) > since.0
    }

    pub(crate) async fn confirm(&self, shard: ShardId, since: Moment) -> Result<(), NotLeader> {
        let last = self.shards.lock().entry(shard).or_default().clone();
        let mut last = last.lock().await;
        if last.began <= since {
            let began = Moment(self.begun.fetch_add(1, Ordering::SeqCst) + 1);
            let leadership = self.leadership.clone();
            let confirmed = spawn_blocking(move || leadership.confirm_shard(shard)).await;
            *last = LastConfirmation { began, has_succeeded: matches!(confirmed, Ok(Ok(()))) };
            if !last.has_succeeded {
                self.failed.fetch_max(began.0, Ordering::Relaxed);
            }
        }
        last.has_succeeded.then_some(()).ok_or(NotLeader)
    }
}
