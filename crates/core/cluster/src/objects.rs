//! The place of a shard in the object store. It belongs to the shard, not to a node: the next leader goes on there.
//!
//! A former leader can do no harm. Which objects count is in the shard's metadata, which its term guards; it deletes only
//! what metadata has given up, and overwrites nothing.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::bucket::backup::Backup;
use thetis_catalog::bucket::fence::Fence;
use thetis_catalog::bucket::series::Scope;
use thetis_catalog::{Catalog, Environment};
use thetis_meta::{MetaStore, keyspace};
use thetis_object::ObjectStore;
use thetis_stream::Materializing;
use thetis_types::ShardId;
use thetis_wal::Wal;
use thetis_wal::object::owned::OwnedBucket;
use thetis_wal::object::{ObjectWal, erase, marker};
use thetis_wal::ownership::{Behind, Identity};

use crate::copies::CopyCheck;
use crate::same_bucket::BucketCheck;

/// How long each leader in a handover waits for the bucket, which the shard's local topics do not need.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Where shards keep records in objects, and how.
pub struct Objects {
    /// The part of the store that belongs to a shard alone. All nodes must reach the same.
    pub place: Box<dyn Fn(ShardId) -> io::Result<Arc<dyn ObjectStore>> + Send + Sync>,
    /// How objects are written and read.
    pub options: thetis_wal::object::Options,
    /// How streams are copied there from the journal.
    pub materializing: Materializing,
}

/// The object store of a running node.
pub(crate) struct Bucket {
    pub(crate) objects: Arc<Objects>,
    pub(crate) backup: Arc<Backup>,
    pub(crate) fence: Arc<Fence>,
    pub(crate) check: Arc<BucketCheck>,
}

impl Bucket {
    /// Backs up what is changed through `environment.meta` from now on, beside the objects of the first shard.
    pub(crate) fn open(
        objects: Objects,
        environment: &mut Environment,
        copies: &Arc<CopyCheck>,
    ) -> io::Result<Bucket> {
        let objects = Arc::new(objects);
        let first = (objects.place)(ShardId(0))?;
        let fence = Fence::new(
            Arc::clone(&first),
            &environment.meta,
            Arc::clone(&environment.clock),
            environment.entropy.next_u64(),
            copies.takeover_check(Arc::clone(&objects)),
        );
        let first = fence.guard(marker::follow(first, &environment.meta));
        let first = copies.guard_backup(Arc::clone(&objects), first);
        let backup = Backup::start(Arc::clone(&environment.meta), first, Scope::Cluster)?;
        environment.meta = backup.clone();
        let check = BucketCheck::new(Arc::clone(&objects));
        Ok(Bucket { objects, backup, fence, check })
    }

    /// The object log of a shard that this node leads, as `meta` knows it.
    pub(crate) fn open_shard(
        &self,
        shard: ShardId,
        meta: &Arc<dyn MetaStore>,
        identity: &Arc<Identity>,
        catalog: &Arc<Catalog>,
    ) -> io::Result<Arc<dyn Wal>> {
        let clock = Arc::clone(&catalog.environment().clock);
        // The fence is innermost, so that a fenced cluster does not take the claim back.
        let store = self.check.guard(self.fence.guard((self.objects.place)(shard)?));
        // The first shard after a start waits longer: its metadata may be from a backup.
        let opened = match catalog.stores().is_empty() {
            true => OwnedBucket::open(Arc::clone(&store), identity),
            false => OwnedBucket::open_within(Arc::clone(&store), identity, HANDOVER_WAIT_MAX),
        };
        let bucket = match opened {
            // A new shard has its only replica here, so it must open to be handed over.
            Err(_) if self.check.is_other() => OwnedBucket::unverified(store, identity),
            opened => opened,
        };
        let bucket = bucket.map_err(io::Error::other)?;
        if Behind::read(&**meta).map_err(io::Error::other)? == Some(Behind::OtherBucket) {
            self.backup.outdate_other_buckets();
        }
        let store = self.backup.gate(Arc::clone(&bucket.store), Arc::downgrade(catalog));
        let mut options = self.objects.options.clone();
        if let Some(cache) = &mut options.disk_cache {
            cache.directory.push(shard.to_string());
        }
        let wal = ObjectWal::open_owned(store, bucket, Arc::clone(meta), clock, options);
        // The term guards `meta`, so the engine is its only writer.
        let has_level = |level| {
            let catalog = Arc::downgrade(catalog);
            move || catalog.upgrade().is_some_and(|it| it.view().level >= level)
        };
        let wal = wal.map_err(io::Error::other)?.with_closing_wait(HANDOVER_WAIT_MAX);
        let wal = wal.with_commit_records(has_level(keyspace::OBJECT_COMMITS.level));
        Ok(Arc::new(wal.with_packed_records(has_level(thetis_catalog::Level::PACKED_INDEX))))
    }

    /// Deletes the objects of a retired shard, and their records in `meta`.
    pub(crate) fn erase_shard(
        &self,
        shard: ShardId,
        meta: &Arc<dyn MetaStore>,
        identity: &Arc<Identity>,
        catalog: &Arc<Catalog>,
        check_retired: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut store = self.fence.guard((self.objects.place)(shard)?);
        // A shard that never had objects may have no marker either.
        if erase::has_logs(&*store)? {
            let bucket = OwnedBucket::over(marker::follow(store, meta), identity);
            store =
                self.backup.gate(bucket.map_err(io::Error::other)?.store, Arc::downgrade(catalog));
        }
        erase::erase(&*store, &**meta, check_retired)
    }
}
