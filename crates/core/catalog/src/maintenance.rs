//! The jobs that look after the stores, for a node and for the library (`docs/design/jobs.md`), and the stores' faults.
//! Work that waits for different media runs apart, so local space never waits for a bucket.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_stream::{Medium, Store};
use thetis_types::jobs::{self, Job, Jobs, Waker};
use thetis_types::{Fault, Home, StreamId};

use crate::restored::{self, generations::GenerationJob};
use crate::undo::SpaceWatch;
use crate::{Catalog, Topic};

/// On a full disk, each refused append asks for a step.
const REST_MIN: Duration = Duration::from_millis(100);
/// How often the free space and the changes of other nodes are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);
const REREAD_EVERY: Duration = Duration::from_secs(5);
/// How often the threads that write to the bucket are checked.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// How often the ledgers are compared with the bookies.
const LEDGER_REPLICAS_EVERY: Duration = Duration::from_secs(1);
/// An upload that is due for less than this is merely under way.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(50);

/// What the jobs are to cover.
#[derive(Clone, Copy)]
pub struct Maintenance {
    /// The time between two steps of retention and reclaiming.
    pub interval: Duration,
    /// Whether the default retention applies to topics that set none.
    pub applies_defaults: bool,
    /// Whether there is an object store.
    pub has_bucket: bool,
    /// Whether there are bookies.
    pub has_bookkeeper: bool,
}

impl Catalog {
    /// Starts the jobs. Returns those to wake when a journal has much to reclaim.
    ///
    /// # Errors
    /// No thread can be started.
    pub fn maintain(self: &Arc<Catalog>, jobs: &Jobs, how: Maintenance) -> io::Result<Vec<Waker>> {
        let job = |name| Job { rest_min: REST_MIN, ..Job::every(name, how.interval) };
        let start = |job: Job, step: fn(&Catalog)| {
            let catalog = Arc::clone(self);
            jobs.start(job, move || step(&catalog))
        };
        // Files must not be removed once the journal is closed.
        let awaited = Job { stop_wait: Duration::MAX, ..job("reclaiming") };
        let local = start(awaited, |it| it.reclaim(Home::Journal))?;
        // Each step of these costs requests.
        let costly = |name| Job { rest_min: how.interval / 2, ..job(name) };
        let mut remote = Vec::new();
        if how.has_bookkeeper {
            remote.push(start(costly("ledgers"), |it| it.reclaim(Home::BookKeeper))?);
            start(Job::every("ledger-replicas", LEDGER_REPLICAS_EVERY), Catalog::restore_ledgers)?;
        }
        if how.has_bucket {
            remote.push(start(costly("objects"), |it| it.reclaim(Home::Object))?);
            start(Job::every("uploads", CHECK_EVERY), Catalog::check_uploads)?;
            start(Job::every("backups", CHECK_EVERY), Catalog::check_backups)?;
        }
        start(job("profiles"), |it| it.retry_profiles())?;
        start(Job::every("rereads", REREAD_EVERY), |it| {
            it.stores().iter().for_each(|it| it.reread())
        })?;

        let (catalog, all) = (Arc::clone(self), [vec![local.clone()], remote].concat());
        let deletions = jobs.start(job("deletions"), move || {
            if catalog.clean_up() {
                all.iter().for_each(Waker::wake);
            }
        })?;
        let catalog = Arc::clone(self);
        let retention = jobs.start(job("retention"), move || catalog.retain_apart(how, &local))?;
        let wakers = vec![deletions, retention];
        if how.applies_defaults {
            let (catalog, mut generations) = (Arc::clone(self), GenerationJob::new(self));
            jobs.start(Job::every("generations", LOOK_EVERY), move || {
                let step = restored::follow_confirmation(&catalog)
                    .and_then(|()| Ok(generations.step(&catalog)?));
                step.unwrap_or_else(|error| jobs::delayed("metadata", error));
            })?;
            start(Job::every("defaults", LOOK_EVERY), |it| {
                it.follow_defaults().unwrap_or_else(|error| jobs::delayed("metadata", error))
            })?;
            let (catalog, woken, mut watch) =
                (Arc::clone(self), wakers.clone(), SpaceWatch::default());
            jobs.start(Job::every("undo", LOOK_EVERY), move || {
                catalog
                    .follow_kept()
                    .unwrap_or_else(|error| jobs::delayed("deleted topics", error));
                if catalog.undo.purge_for_space(&mut watch) {
                    woken.iter().for_each(Waker::wake);
                }
            })?;
        }
        Ok(wakers)
    }

    /// The media on which this node's streams may [depend](thetis_stream::Stream::medium).
    #[must_use]
    pub fn media(&self) -> Vec<Medium> {
        let stores = self.stores();
        let exists = |medium: &Medium| match medium {
            Medium::Disk => true,
            Medium::OtherShard => self.is_clustered(),
            Medium::BookKeeper => stores.iter().any(|it| it.engines().bookkeeper.is_some()),
            Medium::Bucket => stores.iter().any(|it| it.engines().objects.is_some()),
        };
        Medium::ALL.into_iter().filter(exists).collect()
    }

    fn retain_apart(self: &Arc<Catalog>, how: Maintenance, reclaiming: &Waker) {
        self.stores().iter().for_each(|store| _ = store.timekeeper().keep());
        jobs::each(self.media().into_iter().map(|medium| {
            let (catalog, reclaiming) = (Arc::clone(self), reclaiming.clone());
            let retain = move || {
                let applies = |topic: &Topic| how.applies_defaults || topic.sets_retention();
                // Only now, or reclaiming would copy records that are about to expire.
                if catalog.trimmer.retain_in(Some(medium), applies) > 0 || medium == Medium::Disk {
                    reclaiming.wake();
                }
            };
            (medium.to_string(), retain)
        }));
    }

    fn reclaim(&self, home: Home) {
        let part = |store: Arc<Store>| {
            let shard = store.limits().shard;
            let reclaim = move || {
                if let Err(error) = store.reclaim_in(home) {
                    jobs::failed(shard, error);
                }
            };
            (shard.to_string(), reclaim)
        };
        jobs::each(self.stores().into_iter().map(part));
    }

    fn restore_ledgers(&self) {
        for store in self.stores() {
            if let Some(Err(error)) =
                store.engines().bookkeeper.as_ref().map(|it| it.restore_replicas())
            {
                jobs::delayed(store.limits().shard, error);
            }
        }
    }

    /// Skips a shard while a replica is away. If that one came to lead, it would keep the files of deleted streams for ever.
    pub(crate) fn remove_tombstones(&self) {
        let view = self.view();
        for store in self.stores() {
            let shard = store.limits().shard;
            if view.shards.get(&shard).is_none_or(|it| it.in_sync.len() >= it.replicas.len()) {
                store.remove_tombstones().unwrap_or_else(|error| jobs::delayed(shard, error));
            }
        }
    }

    fn check_uploads(&self) {
        for store in self.stores() {
            store.unresumed_uploads().inspect(|why| jobs::failed(store.limits().shard, why));
            let delay = store.upload_delay();
            if delay >= UPLOAD_TIME_MAX {
                jobs::behind(store.limits().shard, "records are not in the bucket yet", delay);
            }
        }
    }

    fn check_backups(&self) {
        if self.bucket.get().is_some_and(|bucket| bucket.is_behind()) {
            jobs::delayed("topics", "the bucket has not taken their records");
        }
        if let Some(error) = self.environment().meta.backup_failure() {
            jobs::delayed("metadata", error);
        }
    }

    /// The faults of all stores, and those that their clients notice. Call it every few seconds. Does no I/O.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        let repaired = self.is_clustered().then_some(Home::Journal);
        let of = |store: &Arc<Store>| {
            [
                store.faults(),
                Vec::from_iter(restored::fault(self, store)),
                store.client_faults(&|it| self.describe(it)),
                store.damage_faults(repaired),
            ]
        };
        self.stores().iter().flat_map(of).flatten().chain(self.moves.following_fault()).collect()
    }

    fn describe(&self, stream: StreamId) -> String {
        let found = self.topics.read().iter().find_map(|topic| topic.describe(stream));
        found.unwrap_or_else(|| stream.to_string())
    }

    /// Deletes what deleted topics have left, and trims every stream that is past its topic's limits; returns
    /// how many were. Failures are [reported](jobs::failed) and left for the next call.
    pub fn retain(&self) -> usize {
        self.retain_where(|_| true)
    }

    /// [`Catalog::retain`] for the topics that set limits of their own; those that take the
    /// defaults keep everything.
    pub fn retain_chosen(&self) -> usize {
        self.retain_where(Topic::sets_retention)
    }

    fn retain_where(&self, applies: impl Fn(&Topic) -> bool) -> usize {
        self.clean_up();
        self.stores().iter().for_each(|store| _ = store.timekeeper().keep());
        self.trimmer.retain_in(None, applies)
    }

    /// Deletes what deleted topics have left, and old records of losses. Returns whether there were deleted streams.
    pub(crate) fn clean_up(&self) -> bool {
        self.undo.purge_expired();
        self.deletions.finish();
        let changed = self.stores().iter().filter(|store| store.delete_abandoned()).count();
        self.remove_tombstones();
        self.losses.forget_old();
        self.link_holds.expire().unwrap_or_else(|error| jobs::delayed("the holds of links", error));
        changed > 0
    }
}

impl Topic {
    /// What operators call `stream`, if it is a partition of this topic that is served here.
    fn describe(&self, stream: StreamId) -> Option<String> {
        let is_it = |it: &crate::Partition| it.here().is_some_and(|it| it.id() == stream);
        let (index, _) = (0..).zip(&self.partitions).find(|(_, it)| is_it(it))?;
        Some(format!("partition {index} of topic {:?}", self.name))
    }
}
