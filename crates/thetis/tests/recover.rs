//! The machine is lost, and what was acknowledged is made again from the bucket alone; or the bucket is
//! missing or away, and the messages say so.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thetis::{Objects, Offset, Options, RecoverError, SystemClock, SystemEntropy, Thetis, recover};
use thetis_meta::{Key, Write};
use thetis_object::faults::{FaultRates, FaultyObjects};
use thetis_object::local::LocalObjects;
use thetis_object::memory::MemoryObjects;
use thetis_object::{ObjectKey, ObjectStore};
use thetis_stream::Materializing;
use thetis_types::clock::Clock;
use thetis_types::testing::eventually;

fn open(dir: &Path, store: &Arc<impl ObjectStore + 'static>) -> Result<Thetis, thetis::Error> {
    let options = thetis_wal::object::Options {
        linger: Duration::from_millis(1),
        ..thetis_wal::object::Options::default()
    };
    let materializing = Materializing::default();
    let objects = Objects { store: store.clone(), options, materializing };
    let topic_defaults =
        [("thetis.profile".to_owned(), "OBJECT_WAL_ASYNC_OBJECT".to_owned())].into();
    let options = Options { objects: Some(objects), topic_defaults, ..Options::default() };
    Thetis::open_with(dir, options).map(|(thetis, _)| thetis)
}

fn bucket() -> Arc<MemoryObjects> {
    Arc::new(MemoryObjects::new(Arc::new(SystemClock::default())))
}

fn values(thetis: &Thetis, stream: &str, from: u64) -> Vec<Vec<u8>> {
    let stream = thetis.find(stream).expect("it is no Kafka topic").expect("the stream is there");
    let mut values = Vec::new();
    let mut at = Offset(from);
    while at < stream.end() {
        for record in stream.read(at).expect("it can be read") {
            let record = record.expect("it can be read");
            at = record.offset.plus(1);
            values.push(record.value.to_vec());
        }
    }
    values
}

#[test]
fn everything_acknowledged_comes_back_and_goes_on() {
    let (lost, bucket) = (tempfile::tempdir().unwrap(), bucket());
    let thetis = open(lost.path(), &bucket).unwrap();
    let value = |index: u32| index.to_le_bytes().to_vec();
    for name in ["orders", "events", "deleted"] {
        let stream = thetis.stream(name).unwrap();
        for index in 0..200 {
            stream.append(value(index)).unwrap();
        }
    }
    thetis.delete("deleted").unwrap();
    thetis.stream("empty").unwrap();
    let events = thetis.stream("events").unwrap();
    events.trim(Offset(150)).unwrap();
    thetis.reclaim().unwrap();
    // Nothing is closed: the machine is gone, and what it did not say is lost.
    std::mem::forget(thetis);

    let dir = tempfile::tempdir().unwrap();
    let refused = open(dir.path(), &bucket).expect_err("the bucket is another's").to_string();
    assert!(refused.contains("thetis recover"), "{refused}");
    let found = recover(dir.path(), &*bucket, Default::default(), |_, _| {}).unwrap();
    let names: Vec<&str> = found.topics.iter().map(|topic| &*topic.name).collect();
    assert_eq!(names, ["empty", "events", "orders"]);
    assert!(
        found.damaged.is_empty() && found.topics.iter().all(|it| it.partitions[0].gaps.is_empty())
    );
    let again = recover(dir.path(), &*bucket, Default::default(), |_, _| {});
    assert!(matches!(again, Err(RecoverError::Occupied { .. })));

    let thetis = open(dir.path(), &bucket).unwrap();
    assert_eq!(values(&thetis, "orders", 0), (0..200).map(value).collect::<Vec<_>>());
    let events = thetis.stream("events").unwrap();
    assert_eq!((events.start(), events.end()), (Offset(150), Offset(200)));
    assert_eq!(values(&thetis, "events", 150), (150..200).map(value).collect::<Vec<_>>());
    let receipt = events.append(value(200)).unwrap();
    assert_eq!(receipt.range.start, Offset(200));
    let created = thetis.stream("new").unwrap();
    created.append(b"its own").unwrap();
    assert_eq!(values(&thetis, "new", 0), [b"its own"]);
    thetis.close().unwrap();

    // It can be lost again.
    let third = tempfile::tempdir().unwrap();
    recover(third.path(), &*bucket, Default::default(), |_, _| {}).unwrap();
    let thetis = open(third.path(), &bucket).unwrap();
    assert_eq!(values(&thetis, "events", 150), (150..=200).map(value).collect::<Vec<_>>());
}

#[test]
fn users_come_back_but_not_those_that_were_removed() {
    let (lost, bucket) = (tempfile::tempdir().unwrap(), bucket());
    let thetis = open(lost.path(), &bucket).unwrap();
    let user = |name: &str| Key::of("access").word("user").text(name);
    let writes =
        [Write::put(user("alice"), "a"), Write::put(user("bob"), "b"), Write::delete(user("bob"))];
    for write in writes {
        thetis.catalog().environment().meta.write(write).unwrap().done().unwrap();
    }
    thetis.stream("orders").unwrap().append(b"record").unwrap();
    std::mem::forget(thetis);

    let dir = tempfile::tempdir().unwrap();
    let found = recover(dir.path(), &*bucket, Default::default(), |_, _| {}).unwrap();
    assert_eq!(found.metadata["credentials"], 1);
    let thetis = open(dir.path(), &bucket).unwrap();
    let alice = thetis.catalog().environment().meta.get(&user("alice")).unwrap();
    assert_eq!(alice.unwrap().value, "a");
}

#[test]
fn a_directory_with_the_shards_of_a_cluster_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(thetis::RECOVERED_CLUSTER_FILE), "").unwrap();
    let refused = Thetis::open(dir.path()).expect_err("it would lack partitions").to_string();
    assert!(refused.contains("--cluster HOST:PORT"), "{refused}");
}

#[test]
fn what_is_lost_is_told_and_reading_it_is_an_error() {
    let (lost, bucket) = (tempfile::tempdir().unwrap(), bucket());
    let thetis = open(lost.path(), &bucket).unwrap();
    let stream = thetis.stream("orders").unwrap();
    for _ in 0..20 {
        stream.append(b"record").unwrap();
    }
    std::mem::forget(thetis);
    let listed = bucket.list(&ObjectKey::new("log").unwrap(), None, 100).unwrap().objects;
    bucket.delete(&listed[7].key).unwrap();

    let dir = tempfile::tempdir().unwrap();
    let found = recover(dir.path(), &*bucket, Default::default(), |_, _| {}).unwrap();
    let partition = &found.topics[0].partitions[0];
    assert_eq!((partition.range.start, partition.range.end), (Offset(0), Offset(20)));
    assert_eq!(partition.gaps.len(), 1);
    let gap = partition.gaps[0];
    let thetis = open(dir.path(), &bucket).unwrap();
    let stream = thetis.stream("orders").unwrap();
    assert!(stream.read(gap.start).is_err(), "silence");
    assert_eq!(values(&thetis, "orders", gap.end.0).len() as u64, 20 - gap.end.0);
}

/// Objects have the middle of the topic; before and after it was in the journal alone.
#[test]
fn what_only_the_journal_had_is_told() {
    let (lost, bucket) = (tempfile::tempdir().unwrap(), bucket());
    let thetis = open(lost.path(), &bucket).unwrap();
    let stream = thetis.stream("orders").unwrap();
    for profile in ["WAL_ONLY", "OBJECT_WAL_SYNC_OBJECT", "WAL_ONLY"] {
        let configs = [("thetis.profile".to_owned(), profile.to_owned())].into();
        thetis.catalog().set_configs("orders", configs).unwrap();
        stream.append_batch(["record"; 10]).unwrap();
    }
    std::mem::forget(thetis);

    let dir = tempfile::tempdir().unwrap();
    let found = recover(dir.path(), &*bucket, Default::default(), |_, _| {}).unwrap();
    let range = found.topics[0].partitions[0].range;
    assert_eq!((range.start, range.end), (Offset(10), Offset(20)));
    let perhaps = found.perhaps_lost.iter().map(|lost| (&*lost.topic, lost.start, lost.end));
    let expected = [("orders", Offset(0), Some(Offset(10))), ("orders", Offset(20), None)];
    assert_eq!(perhaps.collect::<Vec<_>>(), expected);
}

/// An empty directory in its place would be taken for a store that lost everything, and written to.
#[test]
fn objects_that_are_not_mounted_are_missed_at_the_start() {
    let home = tempfile::tempdir().unwrap();
    let (dir, mounted) = (home.path().join("data"), home.path().join("mnt"));
    let store = || {
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
        Arc::new(LocalObjects::open(&mounted, &clock).unwrap())
    };
    let thetis = open(&dir, &store()).unwrap();
    thetis.stream("orders").unwrap().append(b"record").unwrap();
    thetis.close().unwrap();

    let elsewhere = home.path().join("elsewhere");
    std::fs::rename(&mounted, &elsewhere).unwrap();
    std::fs::create_dir(&mounted).unwrap();
    let refused = open(&dir, &store()).expect_err("nothing is mounted").to_string();
    assert!(refused.contains(&*mounted.to_string_lossy()), "{refused}");
    assert_eq!(std::fs::read_dir(&mounted).unwrap().count(), 0);

    std::fs::remove_dir(&mounted).unwrap();
    std::fs::rename(&elsewhere, &mounted).unwrap();
    assert_eq!(values(&open(&dir, &store()).unwrap(), "orders", 0), [b"record"]);

    // The data directory may be the one that is not mounted.
    let refused = open(&home.path().join("new"), &store()).expect_err("it has no metadata");
    assert!(refused.to_string().contains("not mounted"), "{refused}");
    assert!(!home.path().join("new").exists());
}

#[test]
fn upkeep_names_the_object_store_when_that_is_away() {
    let dir = tempfile::tempdir().unwrap();
    let entropy = Arc::new(SystemEntropy);
    let objects = Arc::new(FaultyObjects::new(bucket(), entropy, FaultRates::default()));
    let thetis = open(dir.path(), &objects).unwrap();
    let stream = thetis.stream("orders").unwrap();
    objects.set_away(true);
    let append = stream.start_append(b"record").unwrap();
    let error = eventually("reclaiming fails", || thetis.reclaim().err()).to_string();
    assert!(error.contains("object store") && !error.contains("directory"), "{error}");
    objects.set_away(false);
    append.wait().unwrap();
}

#[test]
fn an_empty_bucket_is_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let refused = recover(dir.path(), &*bucket(), Default::default(), |_, _| {});
    assert!(matches!(refused, Err(RecoverError::Empty)));
}

/// Without its objects the stream looks empty, but has lost nothing.
#[test]
fn readers_keep_their_positions_while_the_bucket_is_missing() {
    let (dir, bucket) = (tempfile::tempdir().unwrap(), bucket());
    let reader = |thetis: &Thetis| thetis.stream("orders").unwrap().reader("billing").unwrap();
    let thetis = open(dir.path(), &bucket).unwrap();
    thetis.stream("orders").unwrap().append_batch(["a", "b"]).unwrap();
    reader(&thetis).read_next().unwrap();
    thetis.close().unwrap();
    Thetis::open(dir.path()).unwrap().close().unwrap();
    let thetis = open(dir.path(), &bucket).unwrap();
    assert_eq!(reader(&thetis).read_next().unwrap().unwrap().value, "b");
}
