//! What a server's task waits for at a partition: the proof that this node leads it, and the end of a move. Each wait is
//! free on a node that runs alone.

use std::time::Duration;

use thetis_stream::{MOVE_WAIT_MAX, Stream};
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use super::PartitionHandle;
use crate::{Moment, NotLeader, hold_unless_moved};

/// How often a request that waits checks that the node still leads.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);

impl PartitionHandle<'_> {
    /// [`PartitionHandle::confirm`] for a request that arrived at `since`. Concurrent requests share one round trip.
    ///
    /// # Errors
    /// A later leader may have served the partition at `since`.
    pub async fn confirm_since(self, since: Moment) -> Result<(), NotLeader> {
        if !self.catalog.is_clustered() {
            return Ok(());
        }
        self.catalog.confirmations.confirm(self.stream.part().shard(), since).await?;
        self.confirm_not_moved().await?;
        // The shard may have left and come back; then the confirmation is of a later term than the stream.
        self.catalog.serves(self.stream).then_some(()).ok_or(NotLeader)
    }

    /// [`PartitionHandle::confirm_since`] for a handler that blocks.
    ///
    /// # Errors
    /// As there.
    pub fn confirm_since_blocking(self, since: Moment) -> Result<(), NotLeader> {
        if !self.catalog.is_clustered() {
            return Ok(());
        }
        block_in_place(|| Handle::current().block_on(self.confirm_since(since)))
    }

    /// Proves that the partition had not moved to another shard when the call began. Waits while that is being decided.
    ///
    /// # Errors
    /// It may have.
    pub async fn confirm_not_moved(self) -> Result<(), NotLeader> {
        if self.stream.try_hold().is_ok() {
            return Ok(());
        }
        let held = timeout(MOVE_WAIT_MAX, hold_unless_moved(self.stream)).await;
        held.ok().flatten().map(drop).ok_or(NotLeader)
    }

    /// Waits for `work` as long as this node leads the partition. On a node that is cut off, nothing commits and nothing fails:
    /// the client would wait for its own timeout before it looks for the new leader.
    ///
    /// # Errors
    /// A confirmation has failed first. `work` may still take effect.
    pub async fn while_leading<T>(self, work: impl Future<Output = T>) -> Result<T, NotLeader> {
        self.while_leading_since(self.catalog.confirmations.now(), work).await
    }

    /// The same for a request that arrived at `arrived`, and has waited behind others. It shares the confirmation that failed
    /// for them: one after the other, five requests would wait five times as long.
    ///
    /// # Errors
    /// As there.
    pub async fn while_leading_since<T>(
        self,
        arrived: Moment,
        work: impl Future<Output = T>,
    ) -> Result<T, NotLeader> {
        let deposed = async {
            if self.catalog.confirmations.has_failed_since(arrived)
                && let Err(error) = Box::pin(self.confirm_since(arrived)).await
            {
                return error;
            }
            loop {
                let since = self.catalog.confirmations.now();
                sleep(CONFIRM_EVERY).await;
                // Boxed: few requests wait so long.
                if let Err(error) = Box::pin(self.confirm_since(since)).await {
                    return error;
                }
            }
        };
        tokio::select! {
            biased;
            done = work => Ok(done),
            error = deposed, if self.catalog.is_clustered() => Err(error),
        }
    }

    /// The stream that continues one that has left, if the partition has moved to another shard of this node, `me`.
    pub async fn successor(self, me: u32) -> Option<Stream> {
        let is_arriving = || self.catalog.moves.is_arriving(self.stream.id(), me);
        self.catalog.incoming.wait_while(|| self.current_stream().is_none() && is_arriving()).await;
        self.current_stream()
    }
}
