//! The background jobs beside damaged files, missing objects and a bucket that hangs.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use thetis::{FaultCode, Objects, Offset, Options, Retention, SystemClock, Thetis};
use thetis_catalog::{Format, TopicSpec};
use thetis_object::memory::MemoryObjects;
use thetis_object::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, Page};
use thetis_types::testing::eventually;

const BY_SIZE: Retention = Retention { age: None, bytes: Some(1) };
const BY_AGE: Retention = Retention { age: Some(Duration::from_millis(1)), bytes: None };

struct Bucket {
    objects: MemoryObjects,
    /// Reads of records hang while a test holds it.
    gate: RwLock<()>,
    was_read: AtomicBool,
    refuses_records: AtomicBool,
    /// Refuses only the objects that have the record `gone`.
    refuses_gone: AtomicBool,
}

impl ObjectStore for Bucket {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        let is_refused = self.refuses_records.load(Ordering::Relaxed)
            || self.refuses_gone.load(Ordering::Relaxed)
                && parts.concat().windows(4).any(|it| it == b"gone");
        if key.as_str().starts_with("log/") && is_refused {
            let (what, cause) = ("create", thetis::objects::ObjectCause::Busy);
            return Err(ObjectError::Refused {
                what,
                key: key.clone(),
                cause,
                detail: "a test".into(),
            });
        }
        self.objects.create(key, parts)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        if key.as_str().starts_with("log/") {
            self.was_read.store(true, Ordering::Relaxed);
            drop(self.gate.read());
        }
        self.objects.read(key, range)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.objects.head(key)
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        max: usize,
    ) -> Result<Page, ObjectError> {
        self.objects.list(prefix, after, max)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.objects.delete(key)
    }
}

/// The streams `bucket` and `disk` have three records each, and none is cached. `damage` strikes while it is closed.
fn reopened(dir: &Path, damage: impl FnOnce(&Bucket)) -> (Thetis, Arc<Bucket>) {
    let objects = MemoryObjects::new(Arc::new(SystemClock::default()));
    let bucket = Arc::new(Bucket {
        objects,
        gate: RwLock::new(()),
        was_read: false.into(),
        refuses_records: false.into(),
        refuses_gone: false.into(),
    });
    let mut options = Options { objects: Some(Objects::new(bucket.clone())), ..Options::default() };
    options.journal.file_bytes = 1 << 20;
    let thetis = Thetis::open_with(dir, options.clone()).unwrap().0;
    for (name, profile) in [("bucket", "OBJECT_WAL_SYNC_OBJECT"), ("disk", "WAL_ONLY")] {
        let configs = [("thetis.profile".into(), profile.into())].into();
        let spec = TopicSpec { name: name.into(), partitions: 1, format: Format::Plain, configs };
        thetis.catalog().create(spec).unwrap();
        for value in ["first", "second", "third"] {
            thetis.stream(name).unwrap().append(value).unwrap();
        }
    }
    thetis.close().unwrap();
    damage(&bucket);
    (Thetis::open_with(dir, options).unwrap().0, bucket)
}

fn expires(thetis: &Thetis, name: &str, retention: Retention) {
    let stream = thetis.stream(name).unwrap();
    stream.append("fourth").unwrap();
    stream.set_retention(retention).unwrap();
    eventually("retention passes the old records", || (stream.start() >= Offset(3)).then_some(()));
}

#[test]
fn local_retention_goes_on_while_the_bucket_hangs() {
    let dir = tempfile::tempdir().unwrap();
    let (thetis, bucket) = reopened(dir.path(), |_| {});
    let _maintenance = thetis.maintain(Duration::ZERO).unwrap();
    let _closed = bucket.gate.write();
    thetis.stream("bucket").unwrap().set_retention(BY_AGE).unwrap();
    eventually("a job waits for the bucket", || {
        bucket.was_read.load(Ordering::Relaxed).then_some(())
    });
    expires(&thetis, "disk", BY_SIZE);
}

#[test]
fn a_copy_that_keeps_failing_is_a_fault_until_it_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let (thetis, bucket) = reopened(dir.path(), |_| {});
    drop(thetis);
    let mut objects = Objects::new(bucket.clone());
    objects.materializing.step_age = Duration::from_millis(1);
    objects.materializing.publish_timeout = Duration::from_millis(1);
    let topic_defaults = [("thetis.profile".into(), "WAL_ASYNC_OBJECT".into())].into();
    let options = Options { objects: Some(objects), topic_defaults, ..Options::default() };
    let thetis = Thetis::open_with(&dir, options).unwrap().0;
    bucket.refuses_records.store(true, Ordering::Relaxed);
    thetis.stream("copied").unwrap().append("x").unwrap();
    let is_reported = || thetis.faults().iter().any(|it| it.subject == "copies to objects");
    eventually("the copy is reported", is_reported);
    bucket.refuses_records.store(false, Ordering::Relaxed);
    eventually("the fault ends", || !is_reported());
}

#[test]
fn a_missing_object_is_a_fault_until_its_records_expire() {
    for (missing, retention) in [(0, BY_AGE), (1, BY_SIZE)] {
        let dir = tempfile::tempdir().unwrap();
        let (thetis, _) = reopened(dir.path(), |bucket| {
            let mut all = bucket.list(&ObjectKey::new("log").unwrap(), None, 100).unwrap().objects;
            all.retain(|it| it.key.as_str().ends_with(".tho"));
            bucket.delete(&all[missing].key).unwrap();
        });
        let store = thetis.catalog().store();
        let checked = store.engines().objects.as_ref().unwrap().check_files().unwrap().unwrap();
        assert_eq!((checked.files, checked.damaged.len()), (3, 1));
        store.reread();
        let stream = thetis.stream("bucket").unwrap();
        stream
            .set_retention(Retention { age: Some(Duration::from_secs(3_600)), bytes: Some(999) })
            .unwrap();
        thetis.reclaim().unwrap();
        assert_eq!(stream.start(), Offset(0), "the object may still be restored");

        let maintenance = thetis.maintain(Duration::ZERO).unwrap();
        let fault = maintenance.faults().remove(0);
        assert_eq!(fault.code, FaultCode::RecordsUnreadable);
        assert_eq!(fault.subject, r#"partition 0 of topic "bucket""#);
        expires(&thetis, "bucket", retention);
        store.reread();
        assert_eq!(maintenance.faults(), []);
    }
}

#[test]
fn a_damaged_index_is_rebuilt_from_intact_frames_and_expires_without_them() {
    for has_frames in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (thetis, _) = reopened(dir.path(), |_| {
            for file in std::fs::read_dir(dir.path().join("journal")).unwrap().map(Result::unwrap) {
                let mut bytes = std::fs::read(file.path()).unwrap();
                let find = |text: &[u8]| bytes.windows(text.len()).position(|it| it == text);
                let (Some(footer), Some(value)) = (find(b"ThFooter"), find(b"second")) else {
                    continue;
                };
                // The timestamp of the first record. The rows before it are those of the stamps, which have none.
                let timestamp =
                    (footer + 56..).step_by(32).find(|at| bytes[*at..][..8] != [0xff; 8]);
                bytes[timestamp.unwrap()] ^= 1;
                if !has_frames {
                    bytes[value - 40..value].fill(7);
                }
                std::fs::write(file.path(), bytes).unwrap();
            }
        });
        let read = thetis.stream("disk").unwrap().read(Offset(0));
        assert_eq!(
            read.map_or(0, |it| it.map_while(Result::ok).count()),
            if has_frames { 3 } else { 0 }
        );
        let _maintenance = thetis.maintain(Duration::ZERO).unwrap();
        expires(&thetis, "disk", BY_SIZE);
    }
}

#[test]
fn damage_that_a_check_has_found_is_reported_without_a_reader() {
    let dir = tempfile::tempdir().unwrap();
    let (thetis, bucket) = reopened(dir.path(), |_| {
        for file in std::fs::read_dir(dir.path().join("journal")).unwrap().map(Result::unwrap) {
            let mut bytes = std::fs::read(file.path()).unwrap();
            if let Some(value) = bytes.windows(6).position(|it| it == b"second") {
                bytes[value] ^= 1;
                std::fs::write(file.path(), bytes).unwrap();
            }
        }
    });
    // The cache hides this loss from readers.
    assert_eq!(thetis.stream("bucket").unwrap().read(Offset(0)).unwrap().count(), 3);
    let all = bucket.list(&ObjectKey::new("log").unwrap(), None, 100).unwrap().objects;
    bucket.delete(&all.iter().find(|it| it.key.as_str().ends_with(".tho")).unwrap().key).unwrap();

    let store = thetis.catalog().store();
    for engine in [&store.engines().journal, &store.engines().objects] {
        engine.as_ref().unwrap().check_files().unwrap();
    }
    store.reread();
    let faults = thetis.catalog().faults();
    assert_eq!(
        faults.iter().filter(|it| it.code == FaultCode::FileDamaged).count(),
        2,
        "{faults:?}"
    );
    assert!(faults.iter().any(|it| it.subject == r#"partition 0 of topic "disk""#), "{faults:?}");

    let maintenance = thetis.maintain(Duration::ZERO).unwrap();
    ["disk", "bucket"].into_iter().for_each(|name| expires(&thetis, name, BY_SIZE));
    eventually("the faults end", || maintenance.faults().is_empty().then_some(()));
}

#[test]
fn the_journal_keeps_the_records_of_a_missing_object_until_they_are_uploaded_again() {
    let dir = tempfile::tempdir().unwrap();
    let (thetis, bucket) = reopened(dir.path(), |_| {});
    drop(thetis);
    let topic_defaults = [("thetis.profile".into(), "WAL_SYNC_OBJECT".into())].into();
    let objects = Some(Objects::new(bucket.clone()));
    let options = Options { objects, topic_defaults, ..Options::default() };
    let thetis = Thetis::open_with(&dir, options.clone()).unwrap().0;
    let stream = thetis.stream("copied").unwrap();
    let store = thetis.catalog().store();
    let check = || store.engines().objects.as_ref().unwrap().check_files().unwrap().unwrap();
    let lose = |value: &str| {
        stream.append(value).unwrap();
        let all = bucket.list(&ObjectKey::new("log").unwrap(), None, 100).unwrap().objects;
        let has_it = |it: &&ObjectInfo| {
            let bytes = bucket.read(&it.key, 0..it.size).unwrap();
            bytes.windows(4).any(|it| it == value.as_bytes())
        };
        bucket.delete(&all.iter().find(has_it).unwrap().key).unwrap();
        assert_eq!(check().damaged.len(), 1);
    };
    // Without a job, the next upload repairs it.
    lose("lost");
    stream.append("next").unwrap();
    assert_eq!(check().damaged, []);

    lose("gone");
    bucket.refuses_gone.store(true, Ordering::Relaxed);
    ["more", "most"].into_iter().for_each(|value| _ = stream.append(value).unwrap());
    store.reread();
    assert!(thetis.catalog().faults().iter().any(|it| it.code == FaultCode::FileDamaged));
    bucket.refuses_gone.store(false, Ordering::Relaxed);
    store.reread();
    assert_eq!(check().damaged, []);
    assert!(thetis.catalog().faults().iter().all(|it| it.code != FaultCode::FileDamaged));

    lose("late");
    drop(stream);
    thetis.close().unwrap();
    let thetis = Thetis::open_with(&dir, options.clone()).unwrap().0;
    thetis.catalog().store().reread();

    // After a restart, the journal frees all that was uploaded.
    thetis.close().unwrap();
    let thetis = Thetis::open_with(&dir, options).unwrap().0;
    let read = thetis.stream("copied").unwrap().read(Offset(0)).unwrap();
    assert_eq!(read.map(Result::unwrap).count(), 6);
}
