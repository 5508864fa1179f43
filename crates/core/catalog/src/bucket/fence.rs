//! The fence by which a restored cluster takes a bucket from the old one (docs/formats/bucket.md). Owns its
//! objects, and the check that stands between an upload and its commit.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use thetis_meta::{Condition, MetaStore, Write, keyspace};
use thetis_object::{Cause, ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page, Place, Request};
use thetis_types::clock::Clock;
use thetis_types::sync::Mutex;

use super::name::BackupName;
use super::tail::SeriesTail;
use super::{heartbeat, series};

/// How long a node relies on having found no fence.
const TRUSTED_FOR: Duration = Duration::from_secs(8);

/// How long a restore waits between raising the fence and reading the bucket.
pub const FENCE_WAIT: Duration = TRUSTED_FOR.saturating_add(Duration::from_secs(2));

/// What a fenced node tells its operator.
pub const FENCED: &str = "a cluster that was restored from this bucket has taken it over, so this node serves nothing; stop it";

fn key(generation: u32, suffix: &str) -> ObjectKey {
    ObjectKey::new(format!("metadata/{generation:08x}.{suffix}")).expect("two short segments")
}

fn create(objects: &dyn ObjectStore, key: &ObjectKey) -> Result<(), ObjectError> {
    match objects.create(key, &[Bytes::new()]) {
        Err(ObjectError::Exists { .. }) => Ok(()),
        created => created,
    }
}

/// Fences the cluster whose newest backup is `newest`, for the restore `name`. Returns false, and changes nothing, if a
/// restore of this name was completed before.
///
/// # Errors
/// The store failed. The cluster may be fenced; call again.
///
/// # Panics
/// If `name` cannot be part of a key.
pub fn raise(
    objects: &dyn ObjectStore,
    newest: BackupName,
    name: &str,
) -> Result<bool, ObjectError> {
    let next = newest.generation.saturating_add(1);
    let suffix = format!("{name}.restore");
    for generation in 1..next {
        if objects.head(&key(generation, &suffix))?.is_some() {
            return Ok(false);
        }
    }
    create(objects, &key(next, &suffix))?;
    create(objects, &key(next, "fence"))?;
    // Idle nodes list the backups when they find it, and then stop serving local topics too.
    create(objects, &heartbeat::probe_key()).map(|()| true)
}

/// Whether another restore has written a backup since `newest`.
///
/// # Errors
/// The store did not respond.
pub fn is_overtaken(objects: &dyn ObjectStore, newest: BackupName) -> Result<bool, ObjectError> {
    let names = SeriesTail::default().list(objects)?;
    Ok(names.last().is_some_and(|it| it.generation > newest.generation))
}

/// Says why this cluster may not take the bucket from another.
pub type TakeoverCheck = Box<dyn Fn() -> Result<(), String> + Send + Sync>;

/// What one node knows of the fence against its cluster.
pub struct Fence {
    objects: Arc<dyn ObjectStore>,
    meta: Weak<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    /// Names the cluster, unless another of its nodes has chosen a name.
    random: u64,
    check_takeover: TakeoverCheck,
    key: OnceLock<ObjectKey>,
    /// When the last check began that found none, by both clocks: the monotonic one stops while a machine is suspended.
    checked: Mutex<Option<(Duration, i64)>>,
    is_raised: AtomicBool,
}

impl Fence {
    /// For the cluster with the metadata `meta`, which is backed up to `objects`.
    #[must_use]
    pub fn new(
        objects: Arc<dyn ObjectStore>,
        meta: &Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        random: u64,
        check_takeover: TakeoverCheck,
    ) -> Arc<Fence> {
        let (key, checked, is_raised) = Default::default();
        Arc::new(Fence {
            objects,
            meta: Arc::downgrade(meta),
            clock,
            random,
            check_takeover,
            key,
            checked,
            is_raised,
        })
    }

    /// Wraps a store. It reports an object as created only if a restore would find that object.
    #[must_use]
    pub fn guard(self: &Arc<Fence>, objects: Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        Arc::new(Guarded { objects, fence: Arc::clone(self) })
    }

    /// Whether this node has seen the fence. Makes no request.
    #[must_use]
    pub fn is_raised(&self) -> bool {
        self.is_raised.load(Ordering::Acquire)
    }

    fn key(&self) -> Result<&ObjectKey, ObjectError> {
        if let Some(key) = self.key.get() {
            return Ok(key);
        }
        let unread = || refused(&key(0, "fence"), Cause::Internal, "metadata does not respond");
        let meta = self.meta.upgrade().ok_or_else(unread)?;
        let generation = series::generation(&*meta).map_err(|_| unread())?;
        // `thetis recover` changes no object, so the cluster that it made fences the old one.
        if generation > 0 {
            let fence = key(generation, "fence");
            if self.objects.head(&fence)?.is_none() {
                (self.check_takeover)().map_err(|why| refused(&fence, Cause::Unfit, &why))?;
                create(&*self.objects, &fence)?;
            }
            self.claim(generation, &self.cluster_name(&*meta).ok_or_else(unread)?)?;
        }
        Ok(self.key.get_or_init(|| key(generation.saturating_add(1), "fence")))
    }

    fn cluster_name(&self, meta: &dyn MetaStore) -> Option<Bytes> {
        let key = keyspace::BACKUP_OWNER.key();
        let name = Write::put(key.clone(), format!("{:016x}", self.random));
        let _ = meta.write(name.only_if(Condition::Absent)).ok()?;
        Some(meta.get(&key).ok()??.value)
    }

    /// Restores that run at once make clusters of the same generation. All but the first to claim it are fenced.
    fn claim(&self, generation: u32, name: &Bytes) -> Result<(), ObjectError> {
        let owner = key(generation, "owner");
        let created = self.objects.create(&owner, std::slice::from_ref(name));
        let Err(ObjectError::Exists { .. }) = created else { return created };
        if self.objects.read(&owner, 0..name.len() as u64)? != *name {
            self.is_raised.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// The backup lists the fence with its series, and then refuses uploads before they reach the store. A listing that
    /// begins after this cluster's fence has a later one.
    fn notice(&self, page: &Page) {
        let Ok(own) = self.key() else { return };
        if page.objects.iter().any(|it| it.key >= *own && it.key.as_str().ends_with(".fence")) {
            self.is_raised.store(true, Ordering::Release);
        }
    }

    /// Proves that no restore had begun to read the bucket when this was called.
    fn check(&self) -> Result<(), ObjectError> {
        let (now, now_ms) = (self.clock.monotonic(), self.clock.wall_ms());
        let is_trusted = self.checked.lock().is_some_and(|(at, at_ms)| {
            now.saturating_sub(at).max(Duration::from_millis(now_ms.abs_diff(at_ms))) < TRUSTED_FOR
        });
        let key = self.key()?;
        if !is_trusted && !self.is_raised() {
            match self.objects.head(key)? {
                Some(_) => self.is_raised.store(true, Ordering::Release),
                None => *self.checked.lock() = Some((now, now_ms)),
            }
        }
        if self.is_raised() { Err(refused(key, Cause::Denied, FENCED)) } else { Ok(()) }
    }
}

fn refused(key: &ObjectKey, cause: Cause, detail: &str) -> ObjectError {
    ObjectError::Refused {
        what: Request::Head.word(),
        key: key.clone(),
        cause,
        detail: detail.to_owned(),
    }
}

struct Guarded {
    objects: Arc<dyn ObjectStore>,
    fence: Arc<Fence>,
}

impl ObjectStore for Guarded {
    fn place(&self) -> Option<Place> {
        self.objects.place()
    }

    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        self.fence.key()?;
        if self.fence.is_raised() {
            return self.fence.check();
        }
        self.objects.create(key, parts)?;
        // SUBTLE: afterwards, because the upload may have taken any time.
        self.fence.check().map_err(|error| match error {
            ObjectError::Refused { cause, detail, .. } => ObjectError::Unknown {
                what: Request::Create.word(),
                key: key.clone(),
                cause,
                detail,
            },
            other => other,
        })
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.objects.read(key, range)
    }

    fn read_up_to(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.objects.read_up_to(key, range)
    }

    /// A writer whose response was lost commits the object if it finds it.
    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.objects.head(key)?.map(|found| self.fence.check().map(|()| found)).transpose()
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.objects.list(prefix, after, keys_max).inspect(|page| self.fence.notice(page))
    }

    fn peek(&self, prefix: &ObjectKey, after: Option<&ObjectKey>) -> Result<Page, ObjectError> {
        self.objects.peek(prefix, after).inspect(|page| self.fence.notice(page))
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.fence.check()?;
        self.objects.delete(key)
    }
}

#[cfg(test)]
mod tests {
    use thetis_meta::MemoryStore;
    use thetis_object::memory::MemoryObjects;
    use thetis_types::clock::ManualClock;

    use super::*;

    const FIRST: BackupName = BackupName { generation: 0, number: 7 };

    #[test]
    fn no_upload_counts_once_a_restore_may_have_read_the_bucket() {
        let clock = Arc::new(ManualClock::default());
        let bucket: Arc<dyn ObjectStore> = Arc::new(MemoryObjects::new(clock.clone()));
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new(clock.clone()));
        let old = Fence::new(bucket.clone(), &meta, clock.clone(), 1, Box::new(|| Ok(())))
            .guard(bucket.clone());
        let log = |number: u32| ObjectKey::new(format!("log/{number}")).unwrap();
        create(&*old, &log(1)).unwrap();
        assert!(raise(&*bucket, FIRST, "a").unwrap());
        // It does not ask for each object.
        create(&*old, &log(2)).unwrap();
        clock.advance(FENCE_WAIT);
        assert!(matches!(create(&*old, &log(3)), Err(ObjectError::Unknown { .. })));
        assert!(old.head(&log(3)).is_err() && old.delete(&log(1)).is_err());
        assert!(create(&*old, &log(4)).is_err() && bucket.head(&log(4)).unwrap().is_none());
    }

    #[test]
    fn only_one_of_two_concurrent_restores_may_write() {
        let clock = Arc::new(ManualClock::default());
        let bucket: Arc<dyn ObjectStore> = Arc::new(MemoryObjects::new(clock.clone()));
        let [one, other] = [(); 2].map(|()| -> Arc<dyn MetaStore> {
            let meta = MemoryStore::new(clock.clone());
            series::Saved::default().restore(&meta).unwrap();
            Arc::new(meta)
        });
        let writes = |meta, node| {
            let store = Fence::new(bucket.clone(), meta, clock.clone(), node, Box::new(|| Ok(())))
                .guard(bucket.clone());
            create(&*store, &ObjectKey::new(format!("log/{node}")).unwrap()).is_ok()
        };
        assert_eq!([writes(&one, 1), writes(&other, 2), writes(&one, 3)], [true, false, true]);
    }

    #[test]
    fn a_name_is_good_until_its_restore_is_complete() {
        let bucket = MemoryObjects::new(Arc::new(ManualClock::default()));
        assert!(raise(&bucket, FIRST, "a").unwrap() && raise(&bucket, FIRST, "a").unwrap());
        let restored = BackupName { generation: 1, number: 0 };
        assert!(!raise(&bucket, restored, "a").unwrap());
        assert!(bucket.head(&key(2, "fence")).unwrap().is_none());
        assert!(raise(&bucket, restored, "b").unwrap());
    }
}
