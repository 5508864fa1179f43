//! Which store is recognised, over a directory that can be taken away and metadata in memory.

use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use tempfile::TempDir;
use thetis_meta::{MemoryStore, Write};
use thetis_object::faults::{FaultRates, FaultyObjects};
use thetis_object::local::LocalObjects;
use thetis_object::{ObjectInfo, Page};
use thetis_types::clock::{Clock, ManualClock, SeededEntropy};

use super::*;
use crate::object::owned::OwnedBucket;

/// A data directory's metadata and the place of its objects.
struct World {
    home: TempDir,
    meta: Arc<dyn MetaStore>,
}

fn clock() -> Arc<dyn Clock> {
    Arc::new(ManualClock::default())
}

impl World {
    fn new() -> World {
        World { home: tempfile::tempdir().unwrap(), meta: Arc::new(MemoryStore::new(clock())) }
    }

    fn root(&self) -> PathBuf {
        self.home.path().join("objects")
    }

    fn open(&self) -> Result<Arc<dyn ObjectStore>, StoreError> {
        self.open_as(&self.meta, |objects| objects)
    }

    fn open_as(
        &self,
        meta: &Arc<dyn MetaStore>,
        wrap: impl FnOnce(Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore>,
    ) -> Result<Arc<dyn ObjectStore>, StoreError> {
        let objects = wrap(Arc::new(LocalObjects::open(self.root(), &clock()).unwrap()));
        let identity =
            Identity::new(meta, clock(), Arc::new(SeededEntropy::new(7)), Default::default());
        let place = objects.place().unwrap();
        // Not for a bucket that responds, because a thread would claim it while the test changes its files.
        if objects.head(&key()).is_err() {
            return OwnedBucket::open(objects, &identity).map(|it| it.store);
        }
        let marked = maintain(objects, &identity, place)?;
        marked.look().map(|()| marked as Arc<dyn ObjectStore>)
    }

    /// Has metadata name an object, which is created.
    fn name_object(&self) {
        let object = ObjectId { run: 1, sequence: 1 };
        let record = ObjectRecord {
            state: ObjectState::Named,
            may_come_late: false,
            since_ms: 0,
            bytes: 0,
            logs: vec![],
        };
        let named = Write::put(record::object_key(object), record.encode(record::Form::Plain));
        write_all(&*self.meta, vec![named]).unwrap();
        let objects = LocalObjects::open(self.root(), &clock()).unwrap();
        objects.create(&object.key(), &[]).unwrap();
    }

    /// Replaces the directory by an empty one, as an unmounted file system does.
    fn unmount(&self) {
        fs::rename(self.root(), self.home.path().join("unmounted")).unwrap();
        fs::create_dir(self.root()).unwrap();
    }

    fn mount(&self) {
        fs::remove_dir(self.root()).unwrap();
        fs::rename(self.home.path().join("unmounted"), self.root()).unwrap();
    }
}

fn assert_unmounted(world: &World) {
    let refused = world.open().err().expect("nothing is mounted").to_string();
    let root = world.root();
    assert!(refused.contains("mount its file system"), "{refused}");
    assert!(refused.contains(&*root.to_string_lossy()), "{refused}");
    assert_eq!(fs::read_dir(root).unwrap().count(), 0, "nothing is written beneath");
}

#[test]
fn a_store_that_is_not_mounted_is_refused() {
    let world = World::new();
    world.open().unwrap();
    assert!(world.root().join("store.tht").is_file(), "a new store gets its marker at once");
    world.open().unwrap();
    world.unmount();
    assert_unmounted(&world);
    world.mount();
    world.open().unwrap();
}

/// Stores written before there were markers.
#[test]
fn a_store_without_a_marker_is_known_by_its_objects_and_gets_one() {
    let world = World::new();
    world.name_object();
    world.unmount();
    assert_unmounted(&world);
    world.mount();
    world.open().unwrap();
    assert!(world.root().join("store.tht").is_file());
    // Metadata set back to a copy from that time recognises it as well.
    write_all(&*world.meta, vec![Write::delete(STORE.key())]).unwrap();
    world.open().unwrap();
}

#[test]
fn a_crash_between_the_record_and_the_marker_is_made_good() {
    let world = World::new();
    let place = Place::Directory(world.root()).to_string();
    let begun = Known { is_created: false, id: 5, place };
    note(&*world.meta, &begun).unwrap();
    world.open().unwrap();
    note(&*world.meta, &begun).unwrap();
    world.open().unwrap();
    let stored = world.meta.get(&STORE.key()).unwrap().unwrap();
    assert_eq!(STORE.decode(&stored.value).unwrap(), Known { is_created: true, ..begun });
}

#[test]
fn the_store_of_another_data_directory_is_refused_once_it_has_something() {
    let world = World::new();
    let other = World::new();
    world.open().unwrap();
    world.open_as(&other.meta, |objects| objects).unwrap();
    world.name_object();
    let third: Arc<dyn MetaStore> = Arc::new(MemoryStore::new(clock()));
    let refused = world.open_as(&third, |objects| objects).err().unwrap();
    assert!(matches!(refused, StoreError::Another { .. }), "{refused}");
    // Metadata made again from the objects has it.
    adopt(&LocalObjects::open(world.root(), &clock()).unwrap(), &Survey::default(), &*third)
        .unwrap();
    world.open_as(&third, |objects| objects).unwrap();
}

#[test]
fn an_operator_can_give_up_lost_objects() {
    let world = World::new();
    world.open().unwrap();
    world.name_object();
    world.unmount();
    assert_unmounted(&world);
    fs::write(world.root().join("store.tht"), "").unwrap();
    world.open().unwrap();
    world.open().unwrap();
}

/// A bucket that refuses everything while there is a cause.
struct Bucket {
    inner: Arc<dyn ObjectStore>,
    trouble: Arc<Mutex<Option<Cause>>>,
}

impl Bucket {
    fn there(&self, request: Request) -> Result<&dyn ObjectStore, ObjectError> {
        if let Some(cause) = *self.trouble.lock() {
            let detail = format!("{cause:?}");
            return Err(ObjectError::Refused { what: request.word(), key: key(), cause, detail });
        }
        Ok(&*self.inner)
    }
}

impl ObjectStore for Bucket {
    fn place(&self) -> Option<Place> {
        Some(Place::Bucket("s3://bucket/prefix".to_owned()))
    }

    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        self.there(Request::Create)?.create(key, parts)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.there(Request::Read)?.read(key, range)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.there(Request::Head)?.head(key)
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<Page, ObjectError> {
        self.there(Request::List)?.list(prefix, after, keys_max)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.there(Request::Delete)?.delete(key)
    }
}

#[test]
fn a_bucket_that_is_away_is_checked_before_its_first_request() {
    let world = World::new();
    let trouble = Arc::new(Mutex::new(Some(Cause::Unreachable)));
    let open = || {
        let trouble = Arc::clone(&trouble);
        world.open_as(&world.meta, |inner| Arc::new(Bucket { inner, trouble }))
    };
    let object = ObjectId { run: 1, sequence: 2 }.key();
    let objects = open().unwrap();
    let away = objects.create(&object, &[]).unwrap_err();
    assert!(matches!(away, ObjectError::Refused { cause: Cause::Unreachable, .. }), "{away}");
    *trouble.lock() = None;
    objects.create(&object, &[]).unwrap();

    *trouble.lock() = Some(Cause::Denied);
    let objects = open().unwrap();
    *trouble.lock() = None;
    world.unmount();
    fs::create_dir(world.root().join("~unfinished")).unwrap();
    for _ in 0..2 {
        let other = objects.read(&object, 0..0).unwrap_err();
        assert!(
            !other.is_retryable() && other.to_string().contains("correct the bucket"),
            "{other}"
        );
    }

    // One that cannot do its work is known at once.
    *trouble.lock() = Some(Cause::Unfit);
    assert!(matches!(open(), Err(StoreError::Objects(_))));
}

#[test]
fn golden_bytes_read_back() {
    let golden = include_bytes!("../../../golden/store-marker-v1.tht");
    assert_eq!(seal(0x0001_0203_0405_0607_0809_0a0b_0c0d_0e0f), golden[..]);
    let known = Known { is_created: true, id: 9, place: "s3://bucket/é".to_owned() };
    assert_eq!(STORE.decode(&STORE.encode(&known)).unwrap(), known);
}

#[test]
fn a_marker_that_an_earlier_try_has_created_is_ours() {
    let world = World::new();
    let twice = |inner: Arc<dyn ObjectStore>| -> Arc<dyn ObjectStore> {
        let entropy = Arc::new(SeededEntropy::new(1));
        let faulty = FaultyObjects::new(Arc::clone(&inner), entropy, FaultRates::default());
        faulty.watch(move |request, key| {
            if request == Request::Create {
                let entropy = SeededEntropy::new(7);
                let _opening = entropy.next_u64();
                inner.create(key, &[seal(new_id(&entropy))]).unwrap();
            }
            None
        });
        Arc::new(Bucket { inner: Arc::new(faulty), trouble: Arc::default() })
    };
    world.open_as(&world.meta, twice).unwrap();
    assert!(world.meta.get(&STORE.key()).unwrap().is_some());
}
