//! The place of a shard in the object store. It belongs to the shard, not to a node: the next leader goes on there.
//!
//! A former leader can do no harm. Which objects count is in the shard's metadata, which its term guards; it deletes only
//! what metadata has given up, and overwrites nothing.

use std::io;
use std::sync::Arc;

use thetis_meta::MetaStore;
use thetis_object::ObjectStore;
use thetis_stream::Materializing;
use thetis_types::ShardId;
use thetis_types::clock::{Clock, Entropy};
use thetis_wal::Wal;
use thetis_wal::object::{ObjectWal, marker};

/// Where shards keep records in objects, and how.
pub struct Objects {
    /// The part of the store that belongs to a shard alone. All nodes must reach the same.
    pub place: Box<dyn Fn(ShardId) -> io::Result<Arc<dyn ObjectStore>> + Send + Sync>,
    /// How objects are written and read.
    pub options: thetis_wal::object::Options,
    /// How streams are copied there from the journal.
    pub materializing: Materializing,
}

impl Objects {
    /// The object log of a shard that this node leads, as `meta` knows it.
    pub(crate) fn open(
        &self,
        shard: ShardId,
        meta: &Arc<dyn MetaStore>,
        clock: &Arc<dyn Clock>,
        entropy: &Arc<dyn Entropy>,
    ) -> io::Result<Arc<dyn Wal>> {
        let store = (self.place)(shard)?;
        let store = marker::recognise(store, Arc::clone(meta), Arc::clone(entropy));
        let (meta, clock, entropy) = (Arc::clone(meta), Arc::clone(clock), Arc::clone(entropy));
        let store = store.map_err(io::Error::other)?;
        let mut options = self.options.clone();
        if let Some(cache) = &mut options.disk_cache {
            cache.directory.push(shard.to_string());
        }
        let wal = ObjectWal::open(store, meta, clock, entropy, options);
        Ok(Arc::new(wal.map_err(io::Error::other)?))
    }
}
