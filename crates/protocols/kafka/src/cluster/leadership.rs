//! Proves that this node still leads a stream before it responds from memory. A node that is paused or cut off does not
//! know that it was replaced, so what it has in memory may be any age.
//!
//! A proof is a round trip to the replicas ([`thetis_catalog::Leadership::confirm_shard`]). It holds for every request that arrived before it began,
//! so concurrent requests share one. No clock is involved.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_catalog::{Catalog, hold_unless_moved};
use thetis_stream::{MOVE_WAIT_MAX, Stream};
use thetis_types::ShardId;
use tokio::runtime::Handle;
use tokio::task::{block_in_place, spawn_blocking};

use crate::wire::ErrorCode;

/// How often a request that waits checks that the node still leads.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);

/// A point in the order of this node's confirmations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(u64);

/// Another node leads, or may.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("this node cannot confirm that it is still the leader; look the leader up again")]
pub(crate) struct NotLeader;

impl From<NotLeader> for ErrorCode {
    fn from(NotLeader: NotLeader) -> ErrorCode {
        ErrorCode::NotLeaderOrFollower
    }
}

/// The confirmations of all shards of this node.
pub(crate) struct Leadership {
    catalog: Arc<Catalog>,
    /// Confirmations that have begun.
    begun: AtomicU64,
    /// Locked while a confirmation is under way.
    shards: Mutex<HashMap<ShardId, Arc<tokio::sync::Mutex<Confirmation>>>>,
}

/// The last confirmation of a shard.
#[derive(Default)]
struct Confirmation {
    began: Moment,
    has_succeeded: bool,
}

impl Leadership {
    pub(crate) fn new(catalog: Arc<Catalog>) -> Leadership {
        Leadership { catalog, begun: AtomicU64::new(0), shards: Mutex::default() }
    }

    pub(crate) fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// To be taken when a request arrives.
    pub(crate) fn now(&self) -> Moment {
        Moment(self.begun.load(Ordering::SeqCst))
    }

    /// Succeeds only if no later leader had served `stream` at `since`. Free on a node that runs alone.
    pub(crate) async fn confirm(&self, stream: &Stream, since: Moment) -> Result<(), NotLeader> {
        if !self.catalog.leadership.can_change() {
            return Ok(());
        }
        self.confirm_shard(stream.part().shard(), since).await?;
        stays(stream).await?;
        // The shard may have left and come back; then the confirmation is of a later term than `stream`.
        self.catalog.serves(stream).then_some(()).ok_or(NotLeader)
    }

    async fn confirm_shard(&self, shard: ShardId, since: Moment) -> Result<(), NotLeader> {
        let last = self.shards.lock().entry(shard).or_default().clone();
        let mut last = last.lock().await;
        if last.began <= since {
            let began = Moment(self.begun.fetch_add(1, Ordering::SeqCst) + 1);
            let catalog = self.catalog.clone();
            let confirmed = spawn_blocking(move || catalog.leadership.confirm_shard(shard)).await;
            *last = Confirmation { began, has_succeeded: matches!(confirmed, Ok(Ok(()))) };
        }
        last.has_succeeded.then_some(()).ok_or(NotLeader)
    }

    /// [`Leadership::confirm`] for a handler that blocks.
    pub(crate) fn confirm_blocking(&self, stream: &Stream, since: Moment) -> Result<(), NotLeader> {
        if !self.catalog.leadership.can_change() {
            return Ok(());
        }
        block_in_place(|| Handle::current().block_on(self.confirm(stream, since)))
    }

    /// Waits for `work` as long as this node leads `stream`. On a node that is cut off, nothing commits and nothing fails:
    /// the client would wait for its own timeout before it looks for the new leader.
    pub(crate) async fn while_leading<T>(
        &self,
        stream: &Stream,
        work: impl Future<Output = T>,
    ) -> Result<T, NotLeader> {
        let deposed = async {
            loop {
                let since = self.now();
                tokio::time::sleep(CONFIRM_EVERY).await;
                // Boxed: few requests wait so long.
                if let Err(error) = Box::pin(self.confirm(stream, since)).await {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            done = work => Ok(done),
            error = deposed, if self.catalog.leadership.can_change() => Err(error),
        }
    }
}

/// Succeeds only if `stream` had not moved to another shard when the call began. Waits while that is being decided.
pub(crate) async fn stays(stream: &Stream) -> Result<(), NotLeader> {
    if stream.try_hold().is_ok() {
        return Ok(());
    }
    let held = tokio::time::timeout(MOVE_WAIT_MAX, hold_unless_moved(stream)).await;
    held.ok().flatten().map(drop).ok_or(NotLeader)
}
