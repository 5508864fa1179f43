//! Several nodes back one metadata store up to one bucket.

use std::ops::Range;
use std::sync::mpsc;

use bytes::Bytes;
use thetis_meta::MemoryStore;
use thetis_object::memory::MemoryObjects;
use thetis_object::{ObjectInfo, ObjectKey};
use thetis_types::clock::ManualClock;

use super::*;
use crate::bucket::series::Saved;

fn meta() -> Arc<dyn MetaStore> {
    Arc::new(MemoryStore::new(Arc::new(ManualClock::default())))
}

fn bucket() -> Arc<dyn ObjectStore> {
    Arc::new(MemoryObjects::new(Arc::new(ManualClock::default())))
}

fn node(meta: &Arc<dyn MetaStore>, bucket: &Arc<dyn ObjectStore>) -> Arc<Backup> {
    Backup::start(meta.clone(), bucket.clone(), Scope::Node).unwrap()
}

fn user(name: &str) -> Key {
    Key::of("access").word("user").text(name)
}

fn change(node: &Backup, write: Write) {
    node.write(write).unwrap().done().unwrap();
    // On a busy machine the change may have stopped waiting.
    assert!(node.shared.await_written().is_ok());
}

fn saved(bucket: &Arc<dyn ObjectStore>) -> Vec<(Key, Bytes)> {
    let saved = Saved::read(&**bucket).unwrap();
    assert_eq!(saved.flawed, []);
    // A change that stops waiting on a busy machine is counted.
    saved.records.into_iter().filter(|(key, _)| !key.is_under(&Key::of("backup"))).collect()
}

/// Stops before each create until it is told to go on, or nobody can tell it any more.
struct Paused {
    bucket: Arc<dyn ObjectStore>,
    arrived: mpsc::Sender<()>,
    resume: Mutex<mpsc::Receiver<()>>,
}

impl ObjectStore for Paused {
    fn create(&self, key: &ObjectKey, parts: &[Bytes]) -> Result<(), ObjectError> {
        let _ = self.arrived.send(());
        let _ = self.resume.lock().recv();
        self.bucket.create(key, parts)
    }

    fn read(&self, key: &ObjectKey, range: Range<u64>) -> Result<Bytes, ObjectError> {
        self.bucket.read(key, range)
    }

    fn head(&self, key: &ObjectKey) -> Result<Option<ObjectInfo>, ObjectError> {
        self.bucket.head(key)
    }

    fn list(
        &self,
        prefix: &ObjectKey,
        after: Option<&ObjectKey>,
        keys_max: usize,
    ) -> Result<thetis_object::Page, ObjectError> {
        self.bucket.list(prefix, after, keys_max)
    }

    fn delete(&self, key: &ObjectKey) -> Result<(), ObjectError> {
        self.bucket.delete(key)
    }
}

/// With few changes meanwhile its number is taken; with many it is free again.
#[test]
fn a_paused_writer_brings_no_revoked_user_back() {
    for (is_full, changes) in
        [(true, 1), (false, 1), (true, 3 * FULL_EVERY), (false, 3 * FULL_EVERY)]
    {
        let (meta, bucket) = (meta(), bucket());
        let (arrived, has_arrived) = mpsc::channel();
        let (resume, resumed) = mpsc::channel();
        let paused = Paused { bucket: bucket.clone(), arrived, resume: Mutex::new(resumed) };
        let paused = Backup::start(meta.clone(), Arc::new(paused), Scope::Node).unwrap();
        let other = node(&meta, &bucket);
        if !is_full {
            change(&other, Write::put(user("alice"), "first"));
        }
        std::thread::scope(|scope| {
            scope.spawn(|| paused.write(Write::put(user("mallory"), "hash")).unwrap());
            has_arrived.recv().unwrap();
            change(&other, Write::delete(user("mallory")));
            for number in 1..=changes {
                change(&other, Write::put(user("alice"), number.to_string()));
            }
            drop(resume);
        });
        assert!(paused.shared.await_written().is_ok());
        assert_eq!(saved(&bucket), [(user("alice"), changes.to_string().into())]);
        assert!(SeriesTail::default().list(&*bucket).unwrap().len() as u64 <= 2 * FULL_EVERY + 1);
    }
}

/// It does not read everything again, which would make it lose to each heartbeat.
#[test]
fn a_full_object_that_lost_its_number_reads_only_what_others_wrote() {
    let (meta, bucket) = (meta(), bucket());
    let node = node(&meta, &bucket);
    change(&node, Write::put(user("alice"), "old"));
    change(&node, Write::put(user("bob"), "old"));
    let read_early = node.shared.read_all().ok().unwrap();
    change(&node, Write::delete(user("alice")));
    meta.write(Write::put(user("bob"), "not read")).unwrap().done().unwrap();
    let names = SeriesTail::default().list(&*bucket).unwrap();
    let all = node.shared.catch_up((names[2], read_early), &names).ok().unwrap();
    assert_eq!(all, [(user("bob"), Some("old".into()))]);
}

#[test]
fn an_object_with_records_waits_for_what_a_dead_node_did_not_back_up() {
    let (meta, bucket) = (meta(), bucket());
    let node = node(&meta, &bucket);
    change(&node, Write::put(user("alice"), "old"));
    change(&node, Write::put(Key::of("stream").number(1), "rebuilt from objects"));
    meta.write(Write::put(user("alice"), "new")).unwrap().done().unwrap();
    let records = node.gate(bucket.clone(), Weak::new());
    records.create(&ObjectKey::new("log/1").unwrap(), &[Bytes::new()]).unwrap();
    assert_eq!(saved(&bucket), [(user("alice"), "new".into())]);
}

#[test]
fn a_node_that_a_recovery_has_replaced_changes_no_object() {
    let (lost, bucket) = (meta(), bucket());
    let old = node(&lost, &bucket);
    let records = old.gate(bucket.clone(), Weak::new());
    let key = |name: &str| ObjectKey::new(name).unwrap();
    records.create(&key("log/1"), &[Bytes::new()]).unwrap();
    change(&old, Write::put(user("alice"), "hash"));

    let recovered = meta();
    Saved::read(&*bucket).unwrap().restore(&*recovered).unwrap();
    change(&node(&recovered, &bucket), Write::put(user("bob"), "hash"));

    old.write(Write::delete(user("alice"))).unwrap().done().unwrap();
    let refused = records.create(&key("log/2"), &[Bytes::new()]).unwrap_err();
    assert!(refused.to_string().contains("has taken it over"), "{refused}");
    assert!(records.delete(&key("log/1")).is_err());
    assert_eq!(saved(&bucket), [(user("alice"), "hash".into()), (user("bob"), "hash".into())]);
}

#[test]
fn a_damaged_full_object_is_reported_and_the_one_before_is_used() {
    let (meta, bucket) = (meta(), bucket());
    let node = node(&meta, &bucket);
    for number in 0..FULL_EVERY + 3 {
        change(&node, Write::put(user(&number.to_string()), "hash"));
    }
    let [damaged, missing] =
        [0, 1].map(|it| BackupName { generation: 0, number: FULL_EVERY + it }.key());
    bucket.delete(&missing).unwrap();
    bucket.delete(&damaged).unwrap();
    bucket.create(&damaged, &[Bytes::from_static(b"junk")]).unwrap();
    let saved = Saved::read(&*bucket).unwrap();
    assert_eq!(Vec::from_iter(saved.flawed.into_iter().map(|it| it.0)), [missing, damaged]);
    assert_eq!(saved.records.len() as u64, FULL_EVERY + 1);
}

#[test]
fn an_idle_node_writes_only_when_it_is_probed() {
    let bucket = bucket();
    let node = node(&meta(), &bucket);
    let objects_after_tick = || {
        node.shared.request(Pending { duty: Duty::ReadProbe, ..Pending::default() });
        assert!(node.shared.await_written().is_ok());
        SeriesTail::default().list(&*bucket).unwrap().len()
    };
    assert_eq!(objects_after_tick(), 0);
    bucket.create(&heartbeat::probe_key(), &[]).unwrap();
    assert_eq!([objects_after_tick(), objects_after_tick()], [1, 1]);
}

#[test]
fn an_idle_node_notices_its_replacement_before_it_changes_an_object() {
    let bucket = bucket();
    let old = node(&meta(), &bucket);
    let (records, key) = (old.gate(bucket.clone(), Weak::new()), ObjectKey::new("log/1").unwrap());
    records.create(&key, &[]).unwrap();
    while old.shared.state.lock().schedule.tick() == Duty::Heartbeat {}

    let recovered = meta();
    Saved::read(&*bucket).unwrap().restore(&*recovered).unwrap();
    change(&node(&recovered, &bucket), Write::put(user("bob"), "hash"));
    assert!(records.delete(&key).unwrap_err().to_string().contains("has taken it over"));
}

#[test]
fn no_node_writes_records_before_the_change_of_one_that_is_cut_off() {
    let (meta, bucket) = (meta(), bucket());
    let other = Backup::start(meta.clone(), bucket.clone(), Scope::Cluster).unwrap();
    assert!(other.shared.await_written().is_ok());
    let ((arrived, has_arrived), (_resume, resumed)) = (mpsc::channel(), mpsc::channel());
    let paused = Paused { bucket: bucket.clone(), arrived, resume: Mutex::new(resumed) };
    let cut_off = Backup::start(meta, Arc::new(paused), Scope::Cluster).unwrap();
    has_arrived.recv().unwrap();
    cut_off.shared.state.lock().is_slow = true;
    cut_off.write(Write::put(user("alice"), "hash")).unwrap().done().unwrap();
    assert!(other.shared.await_written().is_ok());
    assert_eq!(saved(&bucket), [(user("alice"), "hash".into())]);
}

#[test]
fn a_node_that_always_loses_its_number_is_covered_by_the_next_full_object() {
    let (meta, bucket) = (meta(), bucket());
    let ((arrived, has_arrived), (resume, resumed)) = (mpsc::channel(), mpsc::channel());
    let paused = Paused { bucket: bucket.clone(), arrived, resume: Mutex::new(resumed) };
    let slow = Backup::start(meta.clone(), Arc::new(paused), Scope::Node).unwrap();
    let busy = node(&meta, &bucket);
    // Not through `slow`, which would wait for the bucket, or make a second request to count the change.
    meta.write(Write::put(user("bob"), "hash")).unwrap().done().unwrap();
    slow.shared.request(Pending { keys: [user("bob")].into(), ..Pending::default() });
    for number in 0..=FULL_EVERY {
        has_arrived.recv().unwrap();
        change(&busy, Write::put(user("alice"), number.to_string()));
        resume.send(()).unwrap();
    }
    assert!(slow.shared.await_written().is_ok());
    assert!(saved(&bucket).contains(&(user("bob"), "hash".into())));
}

#[test]
fn an_older_backup_brings_no_revoked_user_back() {
    use thetis_object::faults::{FaultRates, FaultyObjects};

    let (meta, bucket) = (meta(), bucket());
    let entropy = Arc::new(thetis_types::clock::SeededEntropy::new(1));
    let faulty = Arc::new(FaultyObjects::new(bucket.clone(), entropy, FaultRates::default()));
    let node = Backup::start(meta.clone(), faulty.clone(), Scope::Node).unwrap();
    change(&node, Write::put(user("eve"), "hash"));
    faulty.set_rates(FaultRates { refuse: 1_000, ..FaultRates::default() });
    node.write(Write::delete(user("eve"))).unwrap().done().unwrap();
    let defaults = &crate::Defaults::default();
    let options = crate::bucket::refresh::RefreshOptions {
        defaults,
        guard: None,
        now_ms: 0,
        gives_up_shards: false,
    };
    crate::bucket::refresh::refresh(&*bucket, &*meta, &options).unwrap();
    assert_eq!(meta.get(&user("eve")).unwrap(), None);
}
