//! What real clients cannot show: failing metadata, and how often it is read. The rest is tested from end to end.

use std::ops::ControlFlow;

use thetis_catalog::{Defaults, TopicSpec};
use thetis_meta::MemoryStore;
use thetis_meta::faults::{FaultRates, FaultyStore};
use thetis_records::convert::shared::for_pulsar;
use thetis_records::convert::visit_records;
use thetis_records::pulsar::{self, Metadata, SingleMetadata};
use thetis_schema::registry::{Draft, Subject};
use thetis_schema::topic::{self, SchemaType, Strategy};
use thetis_schema_formats::Format;
use thetis_schema_formats::avro::binary::write_long;
use thetis_stream::{Engines, Limits, Store};
use thetis_types::EntryFormat;
use thetis_types::account::Purpose;
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::share::{self, Share};
use thetis_wal::memory::MemoryWal;

use super::*;

const DOWN: FaultRates = FaultRates { refuse: 1_000, lose_answer: 0, lose_request: 0, delay: 0 };

const ACCOUNT_BYTES: usize = 96 << 20;

struct Defaulted;

impl SchemaPolicies for Defaulted {
    fn strategy(&self, _: &str) -> Result<Strategy, SchemaError> {
        Ok(Strategy::default())
    }

    fn set_strategy(&self, _: &str, _: Option<Strategy>) -> Result<(), SchemaError> {
        unreachable!("the resolver only reads policies")
    }

    fn check(&self, _: &str, _: &topic::Schema) -> Result<(), SchemaError> {
        unreachable!("the resolver only reads policies")
    }

    fn upload(&self, _: &str, _: &topic::Schema) -> Result<u64, SchemaError> {
        unreachable!("the resolver only reads policies")
    }
}

struct Node {
    meta: Arc<FaultyStore>,
    resolver: Arc<Resolver>,
    topic: Arc<Topic>,
    /// The registry at another node.
    other: Registry,
    _policies: Arc<dyn SchemaPolicies>,
}

impl Node {
    fn new(seed: u64) -> Node {
        let (clock, entropy) =
            (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(seed)));
        let sound = Arc::new(MemoryStore::new(clock.clone()));
        let meta =
            Arc::new(FaultyStore::new(sound.clone(), entropy.clone(), FaultRates::default()));
        let engines = Engines::new(Arc::new(MemoryWal::default()), None);
        let store =
            Store::open(engines, meta.clone(), clock.clone(), entropy.clone(), Limits::default());
        let catalog =
            Arc::new(Catalog::open(Arc::new(store.unwrap().0), Defaults::default()).unwrap());
        let configs = [("thetis.schema.shared", "true"), ("thetis.schema.validation", "value")];
        let configs = configs.map(|(key, value)| (key.into(), value.into())).into();
        let format = thetis_catalog::Format::Kafka;
        let topic =
            catalog.create(TopicSpec { name: "t".into(), partitions: 1, format, configs }).unwrap();
        let registry = Registry::new(meta.clone(), clock.clone(), entropy.clone());
        let resolver =
            Resolver::new(catalog, Arc::new(registry), true, Account::new(ACCOUNT_BYTES));
        let policies: Arc<dyn SchemaPolicies> = Arc::new(Defaulted);
        resolver.set_policies(Arc::downgrade(&policies));
        Node {
            meta,
            resolver,
            topic,
            other: Registry::new(sound, clock, entropy),
            _policies: policies,
        }
    }

    fn register(&self, subject: &str, text: &str) -> u32 {
        let (subject, draft) = (Subject::parse(subject).unwrap(), Draft::new(Format::Avro, text));
        self.other.view().unwrap().register(&subject, &draft).unwrap().id
    }

    fn validate(&self, value: Bytes) -> Result<(), ValidationError> {
        self.resolver.validate(&self.topic, &Entry::of_record(value, 0))
    }
}

fn framed(id: u32, payload: &[u8]) -> Bytes {
    [&framing::prefix(id, &[])[..], payload].concat().into()
}

#[test]
fn a_reader_asks_once_and_no_verdict_rests_on_a_stale_or_failed_read() {
    let node = Node::new(1);
    let id = node.register("t-value", r#""int""#);
    let record = |id| Record { value: Some(framed(id, &[2])), ..Record::default() };
    node.meta.set_rates(DOWN);
    let mut reader = node.resolver.reader(&node.topic);
    assert!(reader.value(&record(id)).is_err());
    assert!(matches!(node.validate(framed(id, &[2])), Err(ValidationError::Unavailable(_))));

    node.meta.set_rates(FaultRates::default());
    assert!(matches!(reader.value(&record(id)), Ok(Field::Typed(_, [2]))));
    node.meta.set_rates(DOWN);
    for unknown in id + 1..1_000 {
        assert!(matches!(reader.value(&record(unknown)), Ok(Field::Bad(_))));
        assert!(matches!(reader.value(&record(id)), Ok(Field::Typed(..))));
    }

    node.meta.set_rates(FaultRates::default());
    let named = r#"{"type":"fixed","name":"One","size":1}"#;
    let refusal = || node.validate(framed(id + 1, &[2])).unwrap_err().to_string();
    assert!(refusal().contains("not in the registry"));
    assert_eq!(node.register("other-value", named), id + 1);
    assert!(refusal().contains("the ACLs of other topics guard"));
    let records = [Entry::of_record(framed(id + 1, &[2]), 0).stored_at(Offset(0))];
    let is_shared =
        || node.resolver.versions(&node.topic, &records).unwrap()[0].at(Offset(0)).is_some();
    assert!(!is_shared());
    let is_in_registry = || {
        let view = node.other.view().unwrap().restricted(&|topic| topic == "t");
        view.by_id(id + 1, &Subject::default()).is_ok()
    };
    for foreign in ["One", "other-One", "t-other-One", "t-Two", "t-One-value"] {
        node.register(foreign, named);
        assert!(!is_shared() && !is_in_registry(), "{foreign}");
    }
    node.register("t-key", named);
    assert!(is_shared() && is_in_registry());
    assert!(refusal().contains("not in the subject t-value"));
    node.register("t-One", named);
    node.validate(framed(id + 1, &[2])).unwrap();

    // In another context, the subject has a string under that id.
    node.register(":.staging:first", r#""long""#);
    assert_eq!(node.register(":.staging:t-value", r#""string""#), id + 1);
    node.validate(framed(id + 1, b"\x02a")).unwrap();
}

/// Both sides have a history from before the setting, and the two do not agree.
#[test]
fn failing_metadata_delays_conversions_and_never_changes_them() {
    for seed in 0..30 {
        let node = Node::new(seed);
        let (resolver, topic, stream) = (&node.resolver, &node.topic, StreamId(seed));
        let id = node.register("t-value", r#""int""#);
        let text = topic::Schema {
            r#type: SchemaType::AVRO,
            definition: br#""string""#.into(),
            ..Default::default()
        };
        resolver.pulsar(topic.id).register(&text, Strategy::default()).unwrap();
        // Not both: the registry waits for seconds after a change that was left open.
        let (refuse, lose_answer) = if seed % 2 == 0 { (50, 0) } else { (0, 500) };
        node.meta.set_rates(FaultRates { refuse, lose_answer, ..FaultRates::default() });

        let single = (SingleMetadata { payload_size: 2, ..Default::default() }, "\x02a".into());
        let batch = pulsar::build(
            Metadata { num_messages_in_batch: Some(1), ..Default::default() },
            &[single],
        );
        let entry =
            |format, payload| Entry { format, ..Entry::of_record(payload, 0) }.stored_at(Offset(0));
        let message =
            entry(EntryFormat::PulsarMessage, pulsar::with_schema_version(&batch, 0).unwrap());
        let batch =
            (0..1_000).find_map(|_| resolver.kafka_batch(topic, stream, &message, Offset(0)).ok());
        let value = visit_records(&entry(EntryFormat::KafkaBatch, batch.unwrap()), |it| {
            ControlFlow::Break(it.value)
        });

        let records = [entry(EntryFormat::Record, framed(id, &[2]))];
        let versions = (0..1_000).find_map(|_| resolver.versions(topic, &records).ok()?.pop());
        let parts = for_pulsar(stream, &records[0], usize::MAX, versions.unwrap()).unwrap();
        let message = &parts.messages(records[0].range())[0];

        node.meta.set_rates(FaultRates::default());
        let subject =
            node.other.view().unwrap().versions(&Subject::of_topic("t", false), true).unwrap();
        assert_eq!(Vec::from_iter(subject.iter().map(|it| it.is_deleted)), [false, true], "{seed}");
        assert_eq!(value.unwrap().flatten(), Some(framed(subject[1].id, b"\x02a")));
        let unlisted = resolver.unlisted(topic, pulsar::schema_version(message).unwrap());
        assert_eq!(unlisted.unwrap().unwrap().schema.definition, br#""int""#);
        assert_eq!(pulsar::parse(message).unwrap().payload[..], [2]);
        assert_eq!(resolver.pulsar(topic.id).latest().unwrap().unwrap().schema, text);
    }
}

#[test]
fn a_subject_that_is_named_after_the_topic_and_its_record_belongs_to_the_topic() {
    let node = Node::new(1);
    let id = node.register("t-a.One", r#"{"type":"fixed","name":"a.One","size":1}"#);
    node.validate(framed(id, &[2])).unwrap();
    for (topic, is_shown) in [("t", true), ("other", false)] {
        let rights = |it: &str| it == topic;
        let view = node.other.view().unwrap().restricted(&rights);
        assert_eq!(view.by_id(id, &Subject::default()).is_ok(), is_shown);
    }
}

#[test]
fn the_work_of_a_whole_batch_counts_and_ends_with_its_share() {
    let node = Node::new(1);
    let id = node.register("t-value", r#"{"type":"array","items":"null"}"#);
    let mut nulls = Vec::new();
    [16_000, 0].into_iter().for_each(|count| write_long(&mut nulls, count));
    let check = |records, share| {
        let batch = Entry::of_records(vec![framed(id, &nulls); records], 0).unwrap();
        share::within(share, || node.resolver.validate(&node.topic, &batch))
    };
    assert_eq!(check(2, Share::Usual(100_000)), (Ok(()), false));
    assert_eq!(check(10, Share::Large(|| true)), (Ok(()), false));
    for share in [Share::Usual(100_000), Share::Large(|| false)] {
        assert!(matches!(check(10, share), (Err(ValidationError::Unavailable(_)), true)));
    }
}

#[test]
fn a_value_over_its_limit_is_at_fault_and_one_without_room_only_waits() {
    let node = Node::new(1);
    let account = &node.resolver.account;
    let mut budget = node.resolver.budget();
    budget.take(20 << 20).unwrap();
    assert_eq!(account.used_bytes(Purpose::Decoding), 20 << 20);
    assert!(budget.take(20 << 20).unwrap_err().0.contains("32 MiB"));
    assert_eq!((budget.end_value(), account.used_bytes(Purpose::Decoding)), (Ok(()), 0));

    let _full = account.count(Purpose::Groups, ACCOUNT_BYTES);
    budget.take(1 << 20).unwrap();
    budget.take(20 << 20).unwrap_err();
    assert!(budget.end_value().unwrap_err().contains("delete groups"));
}
