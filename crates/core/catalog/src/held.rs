//! Metadata as the leader of one partition may change it. A term's guard still holds after the partition has moved to another
//! shard, so each write also holds the stream: it ends before the move, or is refused.

use std::sync::Arc;

use thetis_meta::{MetaError, MetaStore, Refusal, Write, WriteOutcome};
use thetis_stream::Stream;
use thetis_stream::error::Refusal as StreamRefusal;

pub(crate) struct HeldMeta {
    pub(crate) meta: Arc<dyn MetaStore>,
    pub(crate) stream: Stream,
}

impl MetaStore for HeldMeta {
    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        let _hold = self.stream.hold().map_err(|why| match why {
            StreamRefusal::Moved => Refusal::Fenced,
            why => Refusal::Unavailable { cause: Arc::new(why) },
        })?;
        self.meta.batch(writes)
    }

    thetis_meta::forward_reads_and_leases!(meta);
}
