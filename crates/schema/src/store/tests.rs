//! Versions and their stored form.

use std::sync::Arc;

use thetis_meta::MemoryStore;
use thetis_types::clock::ManualClock;

use super::*;
use crate::SchemaType;

fn schema(definition: &str) -> Schema {
    Schema {
        r#type: SchemaType::AVRO,
        name: "a".into(),
        definition: definition.into(),
        properties: [("k".to_owned(), "v".to_owned())].into(),
    }
}

fn register(schemas: &Schemas<'_>, definition: &str, level: &str) -> Result<usize, SchemaError> {
    schemas.register(&schema(definition), 7, || Ok(Compatibility::of(level)))
}

#[test]
fn the_record_is_the_golden_one() {
    let meta = MemoryStore::new(Arc::new(ManualClock::default()));
    let schemas = Schemas::of(&meta, &[1; 16]);
    register(&schemas, "{}", "FULL").unwrap();
    let stored = meta.get(&Key::of("pulsar").word("schemas").bytes(&[1; 16])).unwrap().unwrap();
    assert_eq!(stored.value, &include_bytes!("../../golden/schemas-v1.bin")[..]);
    assert_eq!(schemas.all().unwrap(), [Registered { schema: schema("{}"), registered_ms: 7 }]);
}

#[test]
fn a_known_schema_keeps_its_version_and_a_refused_one_gets_none() {
    let meta = MemoryStore::new(Arc::new(ManualClock::default()));
    let schemas = Schemas::of(&meta, &[1; 16]);
    assert_eq!(register(&schemas, r#""int""#, "FULL").unwrap(), 0);
    assert!(matches!(register(&schemas, r#""long""#, "FULL"), Err(SchemaError::Incompatible(_))));
    assert_eq!(register(&schemas, r#""long""#, "BACKWARD").unwrap(), 1);
    assert_eq!(register(&schemas, r#""int""#, "ALWAYS_INCOMPATIBLE").unwrap(), 0);
    let _ = meta.write(schemas.removal()).unwrap();
    assert_eq!(schemas.all().unwrap(), []);
}
