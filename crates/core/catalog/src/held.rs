//! Metadata as the leader of one partition may change it. A term's guard still holds after the partition has moved to another
//! shard, so each write also holds the stream: it ends before the move, or is refused.

use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{
    Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Refusal, Renewal, Versioned, Watch, Write,
    WriteOutcome,
};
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

    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.meta.get(key)
    }

    fn get_all(&self, keys: &[Key]) -> Result<Vec<Option<Versioned>>, MetaError> {
        self.meta.get_all(keys)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.meta.range(range, limit)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.meta.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.meta.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.meta.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.meta.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.meta.sweep()
    }
}
