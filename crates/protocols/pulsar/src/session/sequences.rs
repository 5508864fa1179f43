//! The sequence number with which a new producer goes on. Finding it may need the bucket, and the connection's other topics
//! must not wait for that.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_stream::Medium;

use crate::checkpoint;
use crate::dedup;
use crate::error::Refused;
use crate::front::Front;
use crate::partition::Partition;
use crate::policies::Policies;
use crate::runtime;

/// How long a connection is not read because sequence numbers are loaded from the bucket.
const LOAD_WAIT_MAX: Duration = Duration::from_secs(2);

/// Loads sequence numbers for the producers of one connection.
#[derive(Default)]
pub(super) struct SequenceLoader {
    /// The last wait for the bucket was in vain.
    is_bucket_slow: bool,
}

impl SequenceLoader {
    /// Turns deduplication on or off as the policies say, and returns the highest number that it knows of a producer.
    pub(super) async fn last_sequence(
        &mut self,
        front: &Arc<Front>,
        partition: &Arc<Partition>,
        policies: &Policies,
        producer: &str,
    ) -> Result<Option<u64>, Refused> {
        if dedup::is_enabled(policies) {
            tokio::task::block_in_place(|| checkpoint::load_ahead(front, partition));
            if partition.stream.medium() == Medium::Bucket {
                self.load_from_bucket(partition).await?;
            }
            tokio::task::block_in_place(|| partition.deduplicate())?;
        } else {
            *partition.sequences.lock() = None;
            *partition.sequences_saved.lock() = None;
        }
        Ok(partition.sequences.lock().as_ref().and_then(|it| it.last(producer)))
    }

    /// If that takes long, the load goes on and the client is told to try again.
    async fn load_from_bucket(&mut self, partition: &Arc<Partition>) -> Result<(), Refused> {
        let later = || Refused::not_ready("the sequence numbers are being read from the bucket");
        if partition.sequences_saved.lock().is_some() {
            return Ok(());
        }
        if partition.is_loading_sequences.load(Ordering::Acquire) && self.is_bucket_slow {
            return Err(later());
        }
        let its = Arc::clone(partition);
        its.is_loading_sequences.store(true, Ordering::Release);
        let loading = runtime::spawn_blocking(move || {
            let loaded = its.deduplicate();
            its.is_loading_sequences.store(false, Ordering::Release);
            loaded
        });
        let wait = if self.is_bucket_slow { LOAD_WAIT_MAX / 100 } else { LOAD_WAIT_MAX };
        let loaded = runtime::timeout(wait, loading.join()).await.ok().flatten();
        self.is_bucket_slow = loaded.is_none();
        loaded.unwrap_or_else(|| Err(later()))
    }
}
