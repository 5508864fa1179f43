//! Versions, their stored forms and their limits. The verdicts are tested from end to end, against Apache Pulsar's.

use std::sync::Arc;

use thetis_meta::MemoryStore;
use thetis_types::clock::{ManualClock, SeededEntropy};

use super::*;
use crate::topic::{SchemaType, TOPIC_BYTES_MAX, VERSIONS_MAX};

const TOPIC: [u8; 16] = [1; 16];
const ANY: Strategy = Strategy::ALWAYS_COMPATIBLE;
const FIRST_ENCODING: &[u8] = include_bytes!("../../../golden/schemas-v1.bin");

struct World {
    meta: MemoryStore,
    clock: ManualClock,
    entropy: SeededEntropy,
}

impl World {
    fn new() -> World {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        World { meta, clock: ManualClock::default(), entropy: SeededEntropy::new(1) }
    }

    fn schemas(&self, has_old_readers: bool) -> Schemas<'_> {
        Schemas {
            meta: &self.meta,
            clock: &self.clock,
            entropy: &self.entropy,
            topic: TOPIC,
            has_old_readers,
            is_shared: false,
        }
    }

    fn record(&self) -> bytes::Bytes {
        self.meta.get(&prefix().bytes(&TOPIC)).unwrap().unwrap().value
    }

    fn definitions(&self) -> usize {
        Definitions::of(&self.meta, &TOPIC).removal().unwrap().len()
    }
}

fn avro(definition: &str) -> Schema {
    Schema {
        r#type: SchemaType::AVRO,
        name: "a".into(),
        definition: definition.into(),
        properties: [("k".to_owned(), "v".to_owned())].into(),
    }
}

fn opaque(bytes: usize) -> Schema {
    Schema { definition: vec![b'x'; bytes], ..Schema::default() }
}

#[test]
fn released_versions_keep_their_numbers_and_their_encoding_until_the_upgrade() {
    let world = World::new();
    let _ = world.meta.write(Write::put(prefix().bytes(&TOPIC), FIRST_ENCODING)).unwrap();
    let before = world.schemas(true);
    assert_eq!(before.register(&avro("{}"), Strategy::default()).unwrap(), 0);
    assert_eq!(before.register(&avro(r#""int""#), Strategy::default()).unwrap(), 1);
    assert!(world.record().starts_with(FIRST_ENCODING.strip_suffix(b"]").unwrap()));
    let refused = before.register(&opaque(300_000), ANY).unwrap_err();
    assert!(refused.to_string().contains("cluster upgrade"));

    let after = world.schemas(false);
    assert_eq!(after.register(&opaque(300_000), ANY).unwrap(), 2);
    assert_eq!(after.register(&avro(r#"{"type": "int"}"#), ANY).unwrap(), 1);
    assert_eq!(
        after.get(0).unwrap(),
        Some(Registered { version: 0, schema: avro("{}"), registered_ms: 7 })
    );
    assert_eq!(world.record(), &include_bytes!("../../../golden/schemas-v2.bin")[..]);
    // A node may hear of the upgrade late.
    assert_eq!(before.register(&opaque(1), ANY).unwrap(), 3);
    assert_eq!(after.all().unwrap().len(), 4);
}

#[test]
fn a_soft_deletion_keeps_what_messages_name_and_a_permanent_one_keeps_nothing() {
    let world = World::new();
    let schemas = world.schemas(false);
    schemas.register(&opaque(1), ANY).unwrap();
    assert_eq!(schemas.delete(false).unwrap(), Some(1));
    assert_eq!(schemas.get(0).unwrap(), None);
    assert_eq!(schemas.written_with(0).unwrap().unwrap().schema, opaque(1));
    assert_eq!(schemas.register(&opaque(1), ANY).unwrap(), 2);
    assert_eq!((schemas.delete(true).unwrap(), world.definitions()), (None, 0));
    assert_eq!(schemas.register(&opaque(1), ANY).unwrap(), 0);
    Schemas::forget(&world.meta, &[TopicId(uuid::Uuid::from_bytes(TOPIC))]).unwrap();
    assert_eq!((schemas.versions().unwrap().len(), world.definitions()), (0, 0));

    world.schemas(true).register(&opaque(1), ANY).unwrap();
    world.schemas(true).delete(false).unwrap();
    assert_eq!(world.record(), &b"\x01\x0a\x01\x00[]"[..]);
}

#[test]
fn a_full_topic_refuses_a_schema_unless_deleted_versions_can_go() {
    for (count, bytes) in [(VERSIONS_MAX, 1), (2, TOPIC_BYTES_MAX / 2)] {
        let world = World::new();
        let schemas = world.schemas(false);
        let mut record = Record::default();
        for at in 0..count {
            record.push(opaque(1), 0);
            record.versions[at].listed.bytes = bytes;
        }
        assert!(schemas.write(record, Condition::Absent, &[]).unwrap());
        assert!(matches!(schemas.register(&opaque(2), ANY), Err(SchemaError::Full(_))));
        schemas.delete(false).unwrap();
        assert_eq!(schemas.register(&opaque(2), ANY).unwrap(), count as u64 + 1);
        assert_eq!(world.definitions(), count);
    }
}

#[test]
fn the_loser_of_a_race_removes_its_definition_and_not_the_winners() {
    let world = World::new();
    let schemas = world.schemas(false);
    let (mut record, unchanged) = schemas.read().unwrap();
    record.push(opaque(1), world.clock.wall_ms());
    schemas.register(&opaque(1), ANY).unwrap();
    assert!(!schemas.write(record, unchanged, &[]).unwrap());
    assert_eq!((schemas.latest().unwrap().unwrap().schema, world.definitions()), (opaque(1), 1));
}

#[test]
fn malformed_and_deeply_nested_pairs_are_invalid() {
    let pair = |value: Schema| Schema::key_value(&Schema::default(), &value, false);
    let whole = pair(avro(r#""int""#));
    assert_eq!(whole.split().unwrap().1, avro(r#""int""#));
    let released = Schema { definition: whole.text().into(), ..whole.clone() };
    assert_eq!(released.split().unwrap(), whole.split().unwrap());
    for length in 0..whole.definition.len() {
        let cut = Schema { definition: whole.definition[..length].into(), ..whole.clone() };
        assert!(cut.validate().is_err());
    }
    let deep = (0..7).fold(whole, |inner, _| pair(inner));
    assert!(deep.validate().is_ok() && pair(deep).validate().is_err());
}
