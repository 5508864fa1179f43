//! Retention of records in objects, which it should not have to download.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, Defaults, Format, TopicSpec};
use thetis_meta::MemoryStore;
use thetis_object::memory::MemoryObjects;
use thetis_stream::{Append, Engines, Limits, Store};
use thetis_types::Entry;
use thetis_types::clock::{Clock as _, ManualClock, SeededEntropy};
use thetis_wal::Wal as _;
use thetis_wal::memory::MemoryWal;
use thetis_wal::object::{ObjectWal, Options};

/// The trim offset after each of 200 records of 100 bytes, one a second. Every 16 are merged into a slice.
fn starts(limit: (&str, &str)) -> Vec<u64> {
    let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
    let objects = Arc::new(MemoryObjects::new(clock.clone()));
    let meta = Arc::new(MemoryStore::new(clock.clone()));
    let options = Options { linger: Duration::ZERO, merged_bytes_min: 1, ..Options::default() };
    let wal = Arc::new(
        ObjectWal::open(objects, meta.clone(), clock.clone(), entropy.clone(), options).unwrap(),
    );
    let engines = Engines::new(Arc::new(MemoryWal::default()), Some(wal.clone()));
    let (store, _) = Store::open(engines, meta, clock.clone(), entropy, Limits::default()).unwrap();
    let catalog = Catalog::open(Arc::new(store), Defaults::default()).unwrap();
    let configs = [("thetis.profile", "OBJECT_WAL_SYNC_OBJECT"), limit];
    let configs = configs.map(|(key, value)| (key.into(), value.into())).into();
    let topic = catalog
        .create(TopicSpec { name: "t".into(), partitions: 1, format: Format::Kafka, configs })
        .unwrap();
    let stream = topic.partition(0).unwrap();
    let step = |_| {
        clock.advance(Duration::from_secs(1));
        let entry = Entry::of_record(vec![0; 100].into(), clock.wall_ms());
        stream.append(&Append::of(entry)).unwrap().wait().unwrap();
        wal.reclaim().unwrap();
        catalog.retain();
        stream.trim_offset().0
    };
    (0..200).map(step).collect()
}

#[test]
fn whole_slices_go_unless_that_exceeds_the_slack() {
    for (limit, kept, is_whole) in [
        (("retention.ms", "80000"), 80..=100, true),
        (("retention.bytes", "8000"), 80..=100, true),
        (("retention.ms", "6000"), 6..=12, false),
        (("retention.bytes", "2000"), 20..=25, false),
    ] {
        let mut starts = starts(limit);
        let mut later = (1..).zip(&starts).skip(100);
        assert!(later.all(|(end, start)| kept.contains(&(end - start))), "{limit:?}: {starts:?}");
        starts.dedup();
        assert_eq!(starts.len() <= 200 / 16, is_whole, "{limit:?}: {starts:?}");
    }
}
