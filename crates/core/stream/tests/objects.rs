//! The core over logs made of objects: what a stream promises holds there too, across a crash.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use thetis_meta::{MemoryStore, MetaStore};
use thetis_object::memory::MemoryObjects;
use thetis_stream::{Append, Fate, Limits, Read, Store, Stream, StreamSpec};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::{Durability, Entry, EntryFormat, Offset};
use thetis_wal::Wal as _;
use thetis_wal::object::{ObjectWal, Options};

struct World {
    clock: Arc<ManualClock>,
    entropy: Arc<SeededEntropy>,
    objects: Arc<MemoryObjects>,
    meta: Arc<dyn MetaStore>,
}

impl World {
    fn new() -> World {
        let clock = Arc::new(ManualClock::default());
        World {
            entropy: Arc::new(SeededEntropy::new(1)),
            objects: Arc::new(MemoryObjects::new(clock.clone())),
            meta: Arc::new(MemoryStore::new(clock.clone())),
            clock,
        }
    }

    fn open(&self) -> (Store, Arc<ObjectWal>) {
        let options = Options { linger: Duration::ZERO, tail_bytes_max: 0, ..Options::default() };
        let (objects, meta) = (self.objects.clone(), self.meta.clone());
        let wal = ObjectWal::open(objects, meta, self.clock.clone(), self.entropy.clone(), options);
        let wal = Arc::new(wal.unwrap());
        let (clock, entropy) = (self.clock.clone(), self.entropy.clone());
        let store = Store::open(wal.clone(), self.meta.clone(), clock, entropy, Limits::default());
        (store.unwrap().0, wal)
    }
}

fn append(text: &str) -> Append {
    Append::of(Entry {
        record_count: 1,
        max_timestamp: -1,
        format: EntryFormat::Record,
        payload: Bytes::copy_from_slice(text.as_bytes()),
    })
}

fn texts(stream: &Stream, from: u64) -> Vec<String> {
    let mut found = Vec::new();
    let mut at = Offset(from);
    loop {
        match stream.read(at, 100).unwrap() {
            Read::Entries(entries) => {
                for entry in entries {
                    at = entry.range().end;
                    found.push(String::from_utf8(entry.payload.to_vec()).unwrap());
                }
            }
            Read::End(_) => return found,
            Read::Trimmed(trim) => at = trim,
        }
    }
}

#[test]
fn a_stream_is_what_it_was_after_a_crash() {
    let world = World::new();
    let (store, wal) = world.open();
    let streams = store.create(&[StreamSpec::default(), StreamSpec::default()]).unwrap();
    let [one, two] = &streams[..] else { panic!("two were asked for") };
    let attempt = one.attempt();
    for number in 0..40 {
        let append = Append { attempt, ..append(&number.to_string()) };
        let receipt = one.append(&append).unwrap().wait().unwrap();
        assert_eq!((receipt.range.start.0, receipt.durability), (number, Durability::Disk));
    }
    two.append(&append("other")).unwrap().wait().unwrap();
    one.trim(Offset(30)).unwrap();
    assert!(wal.reclaim().unwrap().files >= 16);
    let (one, two) = (one.id(), two.id());
    drop((streams, store, wal));

    let (store, _wal) = world.open();
    let stream = store.get(one).unwrap();
    let kept: Vec<String> = (30..40).map(|number: u64| number.to_string()).collect();
    assert_eq!(texts(&stream, 0), kept);
    assert!(matches!(stream.recover_append(attempt).unwrap(), Fate::Committed(_)));
    let receipt = stream.append(&append("after")).unwrap().wait().unwrap();
    assert_eq!(receipt.range.start, Offset(40));
    assert_eq!(texts(&stream, 39), ["39", "after"]);
    store.delete(two).unwrap();
    drop((stream, store, _wal));

    let (store, wal) = world.open();
    assert!(store.get(two).is_none());
    wal.reclaim().unwrap();
    assert_eq!(texts(&store.get(one).unwrap(), 40), ["after"]);
}
