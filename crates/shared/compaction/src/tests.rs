//! A node on a store in memory, with one topic, and writers of both protocols. A record is written as `key=value`; `key=` is a
//! tombstone, and `=value` has no key.

mod clocks;
mod topics;
mod views;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use prost::Message as _;
use thetis_catalog::{Catalog, Defaults, Format, TopicSpec};
use thetis_isolation::Committed;
use thetis_meta::MemoryStore;
use thetis_records::kafka::{Attributes, BatchBuilder, Codec};
use thetis_records::pulsar::{self, Metadata, SingleMetadata};
use thetis_stream::{Append, Engines, Limits, Read, Store, Stream};
use thetis_types::clock::{Clock as _, ManualClock, SeededEntropy};
use thetis_types::{Durability, Entry, EntryFormat, Offset, StoredEntry};
use thetis_wal::memory::MemoryWal;

use crate::Compactor;
use crate::content::Content;

/// The default of `delete.retention.ms`.
const DAY: Duration = Duration::from_secs(86_400);

/// Each round is due.
const EAGER: [(&str, &str); 2] =
    [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];

struct Node {
    wal: MemoryWal,
    meta: Arc<MemoryStore>,
    clock: Arc<ManualClock>,
    catalog: Arc<Catalog>,
    compactor: Compactor,
}

impl Node {
    fn new(configs: &[(&str, &str)]) -> Node {
        Node::with_topic("t", configs)
    }

    fn with_topic(name: &str, configs: &[(&str, &str)]) -> Node {
        let clock = Arc::new(ManualClock::default());
        let meta = Arc::new(MemoryStore::new(clock.clone()));
        let node = Node::open(MemoryWal::default(), meta, clock);
        node.catalog.setting_support.refuse(thetis_catalog::config::TABLE, None);
        let configs = configs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        let spec = TopicSpec { name: name.into(), partitions: 1, format: Format::Kafka, configs };
        node.catalog.create(spec).unwrap();
        node
    }

    fn open(wal: MemoryWal, meta: Arc<MemoryStore>, clock: Arc<ManualClock>) -> Node {
        let engines = Engines::new(Arc::new(wal.clone()), None);
        let entropy = Arc::new(SeededEntropy::new(1));
        let store = Store::open(engines, meta.clone(), clock.clone(), entropy, Limits::default());
        let defaults = Defaults::new(BTreeMap::new()).unwrap();
        let catalog = Arc::new(Catalog::open(Arc::new(store.unwrap().0), defaults).unwrap());
        let committed = Arc::new(Committed::without_broker(meta.clone(), clock.clone()));
        committed.register_kafka(Arc::new(NoTransactions));
        let compactor = Compactor::new(catalog.clone(), committed);
        Node { wal, meta, clock, catalog, compactor }
    }

    /// After a power loss.
    fn restart(self) -> Node {
        let Node { wal, meta, clock, catalog, compactor } = self;
        drop((catalog, compactor));
        wal.crash(Durability::Disk);
        Node::open(wal, meta, clock)
    }

    fn stream(&self) -> Stream {
        self.catalog.list()[0].partition(0).unwrap().clone()
    }

    fn compact(&self) -> usize {
        self.compactor.compact_all(&mut || true)
    }

    fn append(&self, format: EntryFormat, count: usize, payload: Bytes) {
        let (record_count, max_timestamp) = (count.try_into().unwrap(), self.clock.wall_ms());
        let entry = Entry { record_count, max_timestamp, format, payload };
        self.stream().append(&Append::of(entry)).unwrap().wait().unwrap();
    }

    /// A batch of Kafka. Each record is a millisecond younger than the next one.
    fn kafka(&self, records: &[&str]) {
        let mut batch = BatchBuilder::new(Attributes::new(Codec::Lz4));
        for (age, (key, value)) in (0..).zip(records.iter().map(|it| parts(it))) {
            let (key, value) = (key.map(str::as_bytes), value.map(str::as_bytes));
            batch.push(self.clock.wall_ms() - age, key, value, &[]).unwrap();
        }
        self.append(EntryFormat::KafkaBatch, records.len(), batch.build().unwrap());
    }

    /// A batch of Pulsar.
    fn pulsar(&self, records: &[&str]) {
        let single = |record: &&str| {
            let (key, value) = parts(record);
            let value = Bytes::from(value.unwrap_or_default().to_owned());
            let single = SingleMetadata {
                partition_key: key.map(str::to_owned),
                payload_size: value.len().try_into().unwrap(),
                ..SingleMetadata::default()
            };
            (single, value)
        };
        let num_messages_in_batch = records.len().try_into().ok();
        let metadata = Metadata { num_messages_in_batch, ..Metadata::default() };
        let batch = pulsar::build(metadata, &Vec::from_iter(records.iter().map(single)));
        self.append(EntryFormat::PulsarMessage, records.len(), batch);
    }

    /// A message of Pulsar that is stored as one record, whatever its metadata says.
    fn message(&self, record: &str, metadata: Metadata) {
        let (key, value) = parts(record);
        let metadata = Metadata { partition_key: key.map(str::to_owned), ..metadata };
        let mut message = Vec::new();
        message.put_u32(metadata.encoded_len().try_into().unwrap());
        message.extend(metadata.encode_to_vec());
        message.extend(value.unwrap_or_default().as_bytes());
        self.append(EntryFormat::PulsarMessage, 1, message.into());
    }

    /// The records that are left in the topic.
    fn left(&self) -> String {
        let stream = self.stream();
        shown(stream.trim_offset(), |at| stream.read(at, 1).unwrap())
    }
}

/// In place of a Kafka server.
struct NoTransactions;

impl thetis_isolation::kafka::Transactions for NoTransactions {
    fn stable_end(&self, stream: &Stream) -> Result<Offset, thetis_isolation::CommittedError> {
        Ok(stream.committed_end())
    }

    fn is_loaded(&self, _: &Stream) -> bool {
        true
    }

    fn aborted_in(
        &self,
        _: &Stream,
        _: thetis_types::OffsetRange,
    ) -> Result<Vec<thetis_isolation::isolation::Aborted>, thetis_isolation::CommittedError> {
        Ok(Vec::new())
    }
}

fn parts(record: &str) -> (Option<&str>, Option<&str>) {
    let (key, value) = record.split_once('=').unwrap();
    ((!key.is_empty()).then_some(key), (!value.is_empty()).then_some(value))
}

/// The records that a reader gets from `at` on, each as its offset and key; `-` marks a tombstone, `?` hidden keys.
fn shown(mut at: Offset, read: impl Fn(Offset) -> Read) -> String {
    let show = |entry: &StoredEntry| match Content::read(entry) {
        None => vec![format!("{}?", entry.base_offset.0)],
        Some(content) => Vec::from_iter(content.items.iter().map(|item| {
            let key = String::from_utf8_lossy(item.key.as_deref().unwrap_or_default());
            format!("{}{key}{}", item.offset.0, if item.is_tombstone { "-" } else { "" })
        })),
    };
    let mut all = Vec::new();
    while let Read::Entries(entries) = read(at) {
        for entry in entries {
            assert!(entry.range().contains(at), "offsets have no gaps");
            all.extend(show(&entry));
            at = entry.range().end;
        }
    }
    all.join(" ")
}
