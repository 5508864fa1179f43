//! The committed records of a topic, in memory, and the rows that they should give.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use thetis_schema_formats::{Budget, Codec, Format, Parsed};
use thetis_table::{Batch, Encoding, Error, Origin, Position, Record, Source};
use thetis_types::clock::Clock as _;

use super::NODES;
use crate::chance::{below, once_in, one_of};
use crate::world::Time;

const PARTITIONS: [u32; 3] = [0, 1, 2];
/// Keys of a partition.
const KEYS: u64 = 12;
/// The one field in each version of the schema: it is widened, replaced, and changed as Iceberg does not allow.
const VERSIONS: [(&str, &str); 4] = [("a", "int"), ("a", "long"), ("b", "int"), ("a", "double")];
/// Offsets of a partition after which producers may use the next version.
const OFFSETS_PER_VERSION: u64 = 20;

/// A partition and an offset.
pub(super) type Row = (i32, u64);

struct Partition {
    leader: u64,
    records: Vec<Record>,
}

pub(super) struct Topic {
    is_keyed: bool,
    codecs: [Arc<dyn Codec>; 4],
    partitions: Mutex<BTreeMap<u32, Partition>>,
}

impl Topic {
    pub(super) fn new(is_keyed: bool) -> Topic {
        let codecs = VERSIONS.map(|(name, r#type)| {
            let fields = [json!({ "name": name, "type": r#type, "default": 7 })];
            let text = json!({ "type": "record", "name": "Order", "fields": fields }).to_string();
            Parsed::parse(Format::Avro, &text, &[]).expect("valid").codec(&[]).expect("Avro")
        });
        let empty = |index: u32| (index, Partition { leader: index.into(), records: Vec::new() });
        Topic { is_keyed, codecs, partitions: Mutex::new(PARTITIONS.map(empty).into()) }
    }

    pub(super) fn produce(&self, count: u32) {
        let mut partitions = self.partitions.lock();
        for _ in 0..count {
            let index = one_of(&PARTITIONS);
            let records = &mut partitions.get_mut(&index).expect("it exists").records;
            // Aborted transactions leave gaps.
            let offset = records.last().map_or(0, |last| last.offset + 1) + u64::from(once_in(8));
            let version = usize::try_from(below(offset / OFFSETS_PER_VERSION + 1)).expect("small");
            let codec = &self.codecs[version % VERSIONS.len()];
            let value = bytes::Bytes::from(
                codec.encode(&json!({}), &mut Budget::default()).expect("it has a default"),
            );
            let (value, encoding) = match below(10) {
                0 => (None, Encoding::Raw),
                1 => (Some(value), Encoding::Bad("it has no schema".to_owned())),
                _ => (Some(value.clone()), Encoding::Typed(codec.clone(), value)),
            };
            records.push(Record {
                partition: index.cast_signed(),
                offset,
                timestamp_ms: Time::default().wall_ms(),
                key: Some(format!("{index}-{}", below(KEYS)).into()),
                decoded_key: None,
                has_null_in_key: false,
                value,
                headers: Vec::new(),
                encoding,
            });
        }
    }

    pub(super) fn move_partition(&self) {
        let mut partitions = self.partitions.lock();
        partitions.get_mut(&one_of(&PARTITIONS)).expect("it exists").leader = below(NODES);
    }

    /// The rows of a table that has each partition up to the offset `next`, in order.
    pub(super) fn rows(&self, next: impl Fn(u32) -> u64) -> Vec<Row> {
        let mut rows = Vec::new();
        for (index, partition) in self.partitions.lock().iter() {
            let next = next(*index);
            let mut records =
                Vec::from_iter(partition.records.iter().filter(|it| it.offset < next));
            if self.is_keyed {
                let latest = BTreeMap::from_iter(records.iter().map(|it| (&it.key, it.offset)));
                records.retain(|it| latest[&it.key] == it.offset && it.value.is_some());
            }
            rows.extend(records.iter().map(|it| (it.partition, it.offset)));
        }
        rows
    }
}

/// The partitions that a node led when it last looked.
pub(super) struct View<'a> {
    topic: &'a Topic,
    led: Vec<u32>,
}

impl View<'_> {
    pub(super) fn of_node(topic: &Topic, node: u64) -> View<'_> {
        let leads = |index: &u32| topic.partitions.lock()[index].leader == node;
        View { topic, led: PARTITIONS.into_iter().filter(leads).collect() }
    }

    pub(super) fn of_all(topic: &Topic) -> View<'_> {
        View { topic, led: PARTITIONS.into() }
    }
}

impl Source for View<'_> {
    fn origin(&self) -> Origin {
        Origin { is_keyed: self.topic.is_keyed, ..Origin::default() }
    }

    fn led(&self) -> Vec<(u32, u64)> {
        self.led.iter().map(|index| (*index, 0)).collect()
    }

    fn read(&self, index: u32, position: &mut Position, batch: &mut Batch) -> Result<bool, Error> {
        let records = &self.topic.partitions.lock()[&index].records;
        let next = records.get(records.partition_point(|it| it.offset < position.next));
        if let Some(record) = next {
            batch.push(record.clone());
            position.next = record.offset + 1;
        }
        Ok(next.is_some())
    }
}
