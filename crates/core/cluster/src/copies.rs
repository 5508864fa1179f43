//! Whether this cluster is a copy of another that uses the same bucket or BookKeeper, or has metadata from a backup
//! (docs/design/ownership.md). Each shard's leader checks its own claims. This module has what concerns the whole node:
//! its directory, and the backup of the metadata, which all nodes write.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use thetis_catalog::bucket::fence::TakeoverCheck;
use thetis_catalog::bucket::refresh::{RefreshOptions, refresh};
use thetis_catalog::{Defaults, Environment, shard_key};
use thetis_meta::{Guard, MetaStore, ScopedStore};
use thetis_object::{ObjectStore, Request};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::sync::{Mutex, mpsc};
use thetis_types::{ShardId, map_of, thread};
use thetis_wal::object::marker;
use thetis_wal::object::owned::{OwnedBucket, guard};
use thetis_wal::ownership::{Claimant, ClusterClaims, Identity, OwnershipError, Standing};

use crate::objects::Objects;
use crate::records::State;
use crate::recovered::Recovered;

/// How long a node that deletes from the backup relies on a check.
const TRUSTED_FOR: Duration = Duration::from_secs(8);

/// How long a starting node waits for its bucket.
const START_WAIT_MAX: Duration = Duration::from_secs(2);

/// What a node knows about copies of its cluster.
pub struct CopyCheck {
    /// Weak, because the metadata's backup has this check.
    meta: Weak<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    claimant: Claimant,
    me: OnceLock<u32>,
    /// Set if there is a bucket.
    backup: OnceLock<(Arc<Objects>, Defaults)>,
    /// Set once no shard says that this node's directory is a copy, if none can again.
    is_original: AtomicBool,
}

impl CopyCheck {
    pub(crate) fn new(environment: &Environment, claimant: Claimant) -> Arc<CopyCheck> {
        Arc::new(CopyCheck {
            meta: Arc::downgrade(&environment.meta),
            clock: Arc::clone(&environment.clock),
            entropy: Arc::clone(&environment.entropy),
            claimant,
            me: OnceLock::new(),
            backup: OnceLock::new(),
            is_original: AtomicBool::new(false),
        })
    }

    /// The node has got its number.
    pub(crate) fn identify(&self, me: u32) {
        self.me.get_or_init(|| me);
    }

    pub(crate) fn claimant(&self) -> &Claimant {
        &self.claimant
    }

    /// Begins an opening of the shard whose part of the metadata is `meta`.
    pub(crate) fn identity(self: &Arc<Self>, meta: &Arc<dyn MetaStore>) -> Arc<Identity> {
        let node = Arc::new(OfNode(Arc::clone(self)));
        let claimant = self.claimant.of_node(self.me.get().copied().unwrap_or(0), node);
        Identity::new(meta, Arc::clone(&self.clock), Arc::clone(&self.entropy), claimant)
    }

    fn is_copy(&self) -> Result<bool, OwnershipError> {
        if self.is_original.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let me =
            *self.me.get().ok_or_else(|| OwnershipError::unavailable("the node has not joined"))?;
        let nodes = State::read(&*self.meta()?).map_err(OwnershipError::unavailable)?.nodes;
        // A node that was stopped to be copied has handed its claims over, so only those of other copied nodes tell.
        let was_copied = nodes.get(&me).is_some_and(|it| it.was_copied);
        let others =
            nodes.iter().filter(|_| was_copied).filter_map(|(id, it)| Some((*id, it.directory?)));
        let directories = map_of(others.chain([(me, self.claimant.directory().unwrap_or(0))]));
        for meta in self.shards()?.into_values() {
            if self.claimant.is_copy_in(&directories, &*meta)? {
                return Ok(true);
            }
        }
        // Other copied nodes may still start.
        self.is_original.store(!was_copied, Ordering::Relaxed);
        Ok(false)
    }

    fn meta(&self) -> Result<Arc<dyn MetaStore>, OwnershipError> {
        self.meta.upgrade().ok_or_else(|| OwnershipError::unavailable("the node has stopped"))
    }

    /// The shards that are not retired, each with its part of the metadata.
    fn shards(&self) -> Result<BTreeMap<ShardId, Arc<dyn MetaStore>>, OwnershipError> {
        let meta = self.meta()?;
        // SUBTLE: first, because a shard gets its term before it leaves this list.
        let recovered = Recovered::read(&*meta).map_err(OwnershipError::unavailable)?;
        let state = State::read(&*meta).map_err(OwnershipError::unavailable)?;
        let part = |shard| -> Arc<dyn MetaStore> {
            Arc::new(ScopedStore::new(meta.clone(), shard_key(shard), None))
        };
        let unfounded = recovered.in_use().filter(|it| !state.knows(*it));
        Ok(map_of(state.terms.keys().copied().chain(unfounded).map(|shard| (shard, part(shard)))))
    }

    /// How the bucket relates to the metadata. The first shard stands for all, because a copy has them all.
    fn standing(
        self: &Arc<Self>,
        objects: &Objects,
    ) -> Result<(ShardId, Standing), OwnershipError> {
        let Some((shard, meta)) = self.shards()?.into_iter().next() else {
            return Ok((ShardId(0), Standing::Current));
        };
        Ok((shard, self.bucket_of(objects, shard, &meta)?.standing()?))
    }

    fn bucket_of(
        self: &Arc<Self>,
        objects: &Objects,
        shard: ShardId,
        meta: &Arc<dyn MetaStore>,
    ) -> Result<OwnedBucket, OwnershipError> {
        let store = (objects.place)(shard).map_err(OwnershipError::unavailable)?;
        OwnedBucket::over(store, &self.identity(meta)).map_err(OwnershipError::unavailable)
    }

    /// Keeps a recovered cluster from fencing another one, unless its shards may then take their parts of the bucket.
    pub(crate) fn takeover_check(self: &Arc<Self>, objects: Arc<Objects>) -> TakeoverCheck {
        let copies = Arc::clone(self);
        let check = move || {
            copies.shards()?.iter().try_for_each(|(shard, meta)| {
                copies.bucket_of(&objects, *shard, meta)?.check_admission()
            })
        };
        Box::new(move || check().map_err(|why| why.to_string()))
    }

    /// Wraps the store of the metadata's backup, so that a copy of the cluster neither adds to it nor deletes from it.
    pub(crate) fn guard_backup(
        self: &Arc<Self>,
        objects: Arc<Objects>,
        store: Arc<dyn ObjectStore>,
    ) -> Arc<dyn ObjectStore> {
        let (check, checked) = (Arc::clone(self), Mutex::new(None::<Duration>));
        guard(store, move |request| {
            let mut checked = checked.lock();
            let now = check.clock.monotonic();
            // Additions are checked only once, so that an idle node pays nothing.
            if checked.is_some_and(|at| request != Request::Delete || now < at + TRUSTED_FOR) {
                return Ok(());
            }
            let (shard, standing) = check.standing(&objects)?;
            *checked = (standing == Standing::Current).then_some(now);
            let why = || {
                OwnershipError::unavailable(format!("{shard} does not own its part of the bucket"))
            };
            checked.map(drop).ok_or_else(why)
        })
    }

    /// If the metadata is older than the bucket, gives it the topics and users of the bucket's backup. Every node does
    /// this before it serves, until the first shard has taken its part of the bucket.
    pub(crate) fn refresh(self: &Arc<Self>, objects: &Arc<Objects>, defaults: &Defaults) {
        self.backup.get_or_init(|| (Arc::clone(objects), defaults.clone()));
        let (sender, response) = mpsc::sync_channel(1);
        let (check, its) = (Arc::clone(self), Arc::clone(objects));
        let thread = thread::Builder::new().name("cluster-claim".into());
        // A node starts without its bucket. Each shard then does this before it takes its part.
        if thread.spawn(move || drop(sender.try_send(check.standing(&its)))).is_ok()
            && let Ok(Ok((shard, Standing::Newer(guard)))) = response.recv_timeout(START_WAIT_MAX)
            && let Err(error) = self.take_backup(objects, defaults, shard, guard)
        {
            tracing::warn!(%error, "the metadata is from a backup, and has not caught up yet");
        }
    }

    /// Advances the first shard's claim on the bucket in place of its leader. Blocks.
    ///
    /// # Errors
    /// The bucket or the metadata did not respond, or the bucket is not this cluster's.
    pub fn renew_first_claim(self: &Arc<Self>) -> Result<(), OwnershipError> {
        match (self.backup.get(), self.shards()?.first_key_value()) {
            (Some((objects, _)), Some((shard, meta))) => {
                self.bucket_of(objects, *shard, meta)?.renew()
            }
            _ => Ok(()),
        }
    }

    /// Gives restored metadata the bucket's backup, for which the start waits only briefly. Blocks.
    ///
    /// # Errors
    /// The bucket or the metadata did not respond, or the backup does not fit.
    pub fn catch_up(self: &Arc<Self>) -> Result<(), OwnershipError> {
        let Some((objects, defaults)) = self.backup.get() else { return Ok(()) };
        let (shard, Standing::Newer(guard)) = self.standing(objects)? else { return Ok(()) };
        let taken = self.take_backup(objects, defaults, shard, guard);
        taken.map_err(|why| OwnershipError::Mismatch(format!("catching up has failed: {why}")))
    }

    fn take_backup(
        &self,
        objects: &Objects,
        defaults: &Defaults,
        shard: ShardId,
        guard: Option<Guard>,
    ) -> io::Result<()> {
        let Some(meta) = self.meta.upgrade() else { return Ok(()) };
        let guard = guard.map(|it| Guard { key: shard_key(shard).join(&it.key), ..it });
        let first = marker::follow((objects.place)(ShardId(0))?, &meta);
        let own = ScopedStore::new(Arc::clone(&meta), shard_key(shard), None);
        let options = RefreshOptions {
            defaults,
            guard: guard.as_ref(),
            now_ms: self.clock.wall_ms(),
            gives_up_shards: self.claimant.is_new_restore_of(&own)?,
        };
        refresh(&*first, &*meta, &options).map_err(io::Error::other)
    }
}

/// A node's check, as its shards see it.
struct OfNode(Arc<CopyCheck>);

impl ClusterClaims for OfNode {
    fn may_be_copy(&self) -> bool {
        // In doubt it is one, and the shard tries again.
        self.0.is_copy().unwrap_or(true)
    }

    fn catch_up(&self) -> Result<(), OwnershipError> {
        self.0.catch_up()
    }
}
