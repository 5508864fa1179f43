//! A topic that is deleted gives its space back, in the journal and in the object store, though others
//! share files and objects with it; and its name begins anew.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, its functions too")]

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thetis::{Durability, Objects, Offset, Options, Stream, SystemClock, Thetis};
use thetis_catalog::{Format, TopicSpec};
use thetis_stream::Materializing;
use thetis_types::clock::Clock;
use thetis_types::testing::eventually;

const PROFILES: [&str; 4] =
    ["WAL_ONLY", "WAL_ASYNC_OBJECT", "OBJECT_WAL_SYNC_OBJECT", "OBJECT_WAL_ASYNC_OBJECT"];

/// Batches written to a topic, of 1 MB each.
const BATCHES: u64 = 6;

fn open(dir: &Path) -> Thetis {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let url = format!("file://{}", dir.join("bucket").display());
    let settings = thetis_object::Settings::default();
    let options = thetis_wal::object::Options {
        linger: Duration::from_millis(20),
        // What was moved out of shared objects is believed at once.
        sources_kept: Duration::ZERO,
        merged_bytes_min: 1024,
        ..Default::default()
    };
    let step_age = Duration::from_millis(10);
    let objects = Objects {
        store: thetis_object::open(&url, &settings, &clock).unwrap(),
        options,
        materializing: Materializing { step_age, ..Default::default() },
    };
    let journal = thetis_journal::Options { file_bytes: 1 << 20, ..Default::default() };
    let durability = Durability::Os;
    let options = Options { journal, durability, objects: Some(objects), ..Default::default() };
    Thetis::open_with(dir.join("data"), options).unwrap().0
}

fn create(thetis: &Thetis, name: &str, profile: &str) -> Stream {
    let configs = [("thetis.profile".to_owned(), profile.to_owned())].into();
    let (name, format) = (name.to_owned(), Format::Plain);
    thetis
        .catalog()
        .create(TopicSpec { name: name.clone(), partitions: 1, format, configs })
        .unwrap();
    thetis.stream(&name).unwrap()
}

/// Bytes of all files below a directory.
fn bytes_in(dir: &Path) -> u64 {
    let Ok(items) = fs::read_dir(dir) else { return 0 };
    let bytes = items.map(|item| {
        let path = item.unwrap().path();
        // It may be gone by now.
        if path.is_dir() { bytes_in(&path) } else { fs::metadata(&path).map_or(0, |it| it.len()) }
    });
    bytes.sum()
}

#[test]
fn a_deleted_topic_gives_all_its_space_back_and_its_name_begins_anew() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = dir.path().join("bucket");
    let thetis = open(dir.path());
    let beside = create(&thetis, "beside", "OBJECT_WAL_SYNC_OBJECT");
    let batch = vec![vec![b'x'; 10_000]; 100];
    for profile in PROFILES {
        let orders = create(&thetis, "orders", profile);
        assert_eq!((orders.start(), orders.end()), (Offset(0), Offset(0)), "{profile}");
        assert_eq!(orders.read(Offset(0)).unwrap().count(), 0, "an old byte under {profile}");
        for _ in 0..BATCHES {
            let little = beside.start_append("little").unwrap();
            orders.append_batch(&batch).unwrap();
            little.wait().unwrap();
        }
        thetis.delete("orders").unwrap();
        eventually(&format!("{profile}: journal and bucket are small"), || {
            thetis.reclaim().unwrap();
            let journal = thetis.journal().stats().file_bytes;
            let objects = bytes_in(&bucket);
            if journal <= 3 << 20 && objects <= 200_000 { Ok(()) } else { Err((journal, objects)) }
        });
    }
    thetis.close().unwrap();
    drop(beside);
    let thetis = open(dir.path());
    assert_eq!(thetis.names(), ["beside"]);
    assert_eq!(create(&thetis, "orders", PROFILES[1]).read(Offset(0)).unwrap().count(), 0);
    let beside = thetis.stream("beside").unwrap();
    let records = beside.read(Offset(0)).unwrap().map(|record| record.unwrap().value);
    let count = records.inspect(|value| assert_eq!(value, "little")).count();
    assert_eq!(count as u64, BATCHES * PROFILES.len() as u64);
}

#[test]
fn a_trim_just_before_a_restart_frees_the_uploaded_records() {
    let dir = tempfile::tempdir().unwrap();
    let thetis = open(dir.path());
    let orders = create(&thetis, "orders", "WAL_SYNC_OBJECT");
    orders.append(vec![b'x'; 500_000]).unwrap();
    orders.append("kept").unwrap();
    orders.trim(Offset(1)).unwrap();
    drop(orders);
    thetis.close().unwrap();
    open(dir.path()).reclaim().unwrap();
    assert!(bytes_in(&dir.path().join("bucket")) < 100_000);
}
