//! Several nodes on one store, which stop or are overtaken between any two writes.

use std::collections::BTreeSet;

use thetis_meta::faults::{FaultRates, FaultyStore};
use thetis_meta::{
    Key, KeyRange, LeaseId, MemoryStore, MetaError, Page, Renewal, Versioned, Watch, Write,
    WriteOutcome,
};
use thetis_schema_formats::Format;
use thetis_types::clock::{ManualClock, SeededEntropy};

use super::*;
use crate::Level;

fn store() -> Arc<dyn MetaStore> {
    Arc::new(MemoryStore::new(Arc::new(ManualClock::default())))
}

fn node(meta: Arc<dyn MetaStore>, seed: u64) -> Registry {
    Registry::new(meta, Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(seed)))
}

fn subject(name: &str) -> Subject {
    Subject::parse(name).unwrap()
}

/// Two of these are compatible only if they are equal.
fn fixed(size: usize) -> Draft {
    Draft::new(Format::Avro, format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#))
}

fn array_of(subject: &str) -> Draft {
    let references = vec![Reference { name: "F".into(), subject: subject.into(), version: 1 }];
    Draft { references, ..Draft::new(Format::Avro, r#"{"type":"array","items":"F"}"#) }
}

fn add(node: &Registry, name: &str, draft: &Draft) -> Result<Version, Error> {
    node.view()?.register(&subject(name), draft)
}

fn delete(node: &Registry, name: &str, is_permanent: bool) -> Result<Vec<u32>, Error> {
    node.view()?.delete(&subject(name), None, is_permanent)
}

fn values(meta: &dyn MetaStore, word: &'static str) -> Vec<bytes::Bytes> {
    let page = meta.range(&KeyRange::under(Key::of("schema").word(word)), 1000).unwrap();
    page.items.into_iter().map(|it| it.stored.value).collect()
}

/// Every version is readable, ids and schemas correspond, and no other definition is stored.
fn assert_sound(meta: &Arc<dyn MetaStore>) {
    let fresh = node(meta.clone(), 99);
    let view = fresh.view().unwrap();
    let all =
        Vec::from_iter(view.subjects(true).iter().flat_map(|it| view.versions(it, true).unwrap()));
    for version in &all {
        view.parsed(version).unwrap();
        assert!(all.iter().all(|it| (it.id == version.id) == (it.identity == version.identity)));
    }
    let used = BTreeSet::from_iter(all.iter().map(|it| it.definition));
    assert_eq!(values(&**meta, "definition").len(), used.len());
}

#[derive(PartialEq)]
enum Call {
    Get,
    Write,
}

/// Makes the writes of a batch one by one. Calls a function before each, and before each read of a key.
struct Stepping<F>(Arc<dyn MetaStore>, F);

impl<F: Fn(Call) + Send + Sync> MetaStore for Stepping<F> {
    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        writes
            .into_iter()
            .inspect(|_| self.1(Call::Write))
            .map(|write| self.0.write(write))
            .collect()
    }
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.1(Call::Get);
        self.0.get(key)
    }
    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.0.range(range, limit)
    }
    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.0.watch(prefix)
    }
    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.0.grant_lease(ttl)
    }
    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.0.renew_lease(lease)
    }
    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.0.revoke_lease(lease)
    }
    fn sweep(&self) -> Result<u64, MetaError> {
        self.0.sweep()
    }
}

type Act = fn(&Registry) -> bool;

/// One node pauses before its write number `step`, while another acts. Returns whether each succeeded.
fn race(step: u64, paused: Act, other: Act) -> (bool, bool) {
    let meta = store();
    let second = node(meta.clone(), 2);
    add(&second, "base", &fixed(1)).unwrap();
    add(&second, "old", &fixed(2)).unwrap();
    delete(&second, "old", false).unwrap();
    let (writes, outcome) = (AtomicU64::new(0), Arc::new(std::sync::OnceLock::new()));
    let noted = outcome.clone();
    let pause = move |call| {
        if call == Call::Write && writes.fetch_add(1, Ordering::Relaxed) == step {
            noted.set(other(&second)).unwrap();
            // As if the first node had died here.
            add(&second, "later", &fixed(9)).unwrap();
            assert_sound(&second.meta);
        }
    };
    let first = paused(&node(Arc::new(Stepping(meta.clone(), pause)), 1));
    assert_sound(&meta);
    (first, *outcome.get().unwrap())
}

#[test]
fn a_node_may_pause_or_die_before_any_write() {
    let refer: Act = |it| add(it, "a", &array_of("base")).is_ok();
    let remove: Act = |it| delete(it, "base", false).is_ok();
    let hidden: Act =
        |it| add(it, "a", &Draft { is_deleted: true, ..fixed(3) }).unwrap().number == 1;
    let three: Act = |it| add(it, "a", &fixed(3)).is_ok();
    // The writes of the first act, both acts, and whether both can succeed.
    let races: [(u64, Act, Act, bool); 7] = [
        (4, hidden, hidden, true),
        (4, three, |it| add(it, "a", &fixed(4)).is_ok(), false),
        (4, three, |it| add(it, "b", &fixed(3)).is_ok(), true),
        (4, three, |it| add(it, "b", &fixed(4)).is_ok(), true),
        (4, refer, remove, false),
        (3, remove, refer, false),
        (5, |it| delete(it, "old", true).is_ok(), |it| add(it, "b", &fixed(2)).is_ok(), true),
    ];
    std::thread::scope(|scope| {
        for (number, (writes, paused, other, can_both)) in races.into_iter().enumerate() {
            for step in 0..writes {
                scope.spawn(move || {
                    let (first, second) = race(step, paused, other);
                    assert!(
                        if can_both { first && second } else { first != second },
                        "race {number}, step {step}"
                    );
                });
            }
        }
    });
}

#[test]
fn responses_tell_the_truth_when_writes_are_lost_or_late() {
    let history = |seed: u64| {
        let meta = store();
        let rates = FaultRates { refuse: 30, lose_answer: 120, lose_request: 80, delay: 80 };
        let faulty =
            Arc::new(FaultyStore::new(meta.clone(), Arc::new(SeededEntropy::new(seed)), rates));
        let (unlucky, other) = (node(faulty.clone(), 1), node(meta.clone(), 2));
        let outcomes = [1, 2].map(|size| (size, add(&unlucky, &size.to_string(), &fixed(size))));
        faulty.settle().unwrap();
        add(&other, "later", &fixed(9)).unwrap();
        for (size, outcome) in outcomes {
            let stored = other.view().unwrap().versions(&subject(&size.to_string()), true).ok();
            if !matches!(outcome, Err(Error::Unknown)) {
                assert_eq!(stored, outcome.ok().map(|it| vec![it]), "seed {seed}");
            }
        }
        assert_sound(&meta);
    };
    std::thread::scope(|scope| (0..100).for_each(|seed| drop(scope.spawn(move || history(seed)))));
}

#[test]
fn a_node_that_missed_few_or_many_changes_forgets_what_was_replaced() {
    for others in [0, 70] {
        let meta = store();
        let (writer, reader) = (node(meta.clone(), 1), node(meta.clone(), 2));
        let bytes_of_item = |size: usize| {
            let view = reader.view().unwrap();
            let codec = view
                .parsed(&view.by_id(2, &Subject::default()).unwrap())
                .unwrap()
                .codec(&[])
                .unwrap();
            codec
                .validate(&[&[2], &vec![7; size][..], &[0]].concat(), &mut Default::default())
                .unwrap();
        };
        add(&writer, "base", &fixed(1)).unwrap();
        add(&writer, "a", &array_of("base")).unwrap();
        bytes_of_item(1);
        for (name, is_permanent) in [("a", false), ("base", false), ("a", true), ("base", true)] {
            delete(&writer, name, is_permanent).unwrap();
        }
        assert_eq!(add(&node(meta.clone(), 3), "base", &fixed(5)).unwrap().id, 3);
        writer.view().unwrap().set_mode(&subject("b"), Some(Mode::Import), false).unwrap();
        add(&writer, "b", &Draft { id: Some(2), ..array_of("base") }).unwrap();
        for number in 0..others {
            add(&writer, &number.to_string(), &fixed(5)).unwrap();
        }
        bytes_of_item(5);
        assert_eq!(reader.view().unwrap().subjects(true).len(), 2 + others);
        assert_eq!(reader.index.read().stored_bytes, writer.index.read().stored_bytes);
    }
}

/// A node that learns of a change of `changed`, and reads that subject only after more has happened.
fn overtaken(writer: Registry, changed: &str, meanwhile: fn(&Registry)) -> Registry {
    let writer = Arc::new(writer);
    let (other, reads) = (writer.clone(), AtomicU64::new(0));
    let pause = move |_| {
        // Each view reads the head first.
        if reads.fetch_add(1, Ordering::Relaxed) == 2 {
            meanwhile(&other);
        }
    };
    let reader = node(Arc::new(Stepping(writer.meta.clone(), pause)), 2);
    reader.view().unwrap();
    writer.view().unwrap().set_level(&subject(changed), Some(Level::Full)).unwrap();
    reader
}

#[test]
fn a_version_that_is_read_before_its_reference_is_usable() {
    let add_both = |writer: &Registry| {
        add(writer, "base", &fixed(1)).unwrap();
        add(writer, "a", &array_of("base")).unwrap();
    };
    let reader = overtaken(node(store(), 1), "a", add_both);
    let view = reader.view().unwrap();
    view.parsed(&view.version(&subject("a"), Which::Latest, false).unwrap()).unwrap();

    let references = vec![Reference { name: "A".into(), subject: "a".into(), version: 1 }];
    add(&overtaken(node(store(), 1), "a", add_both), "b", &Draft { references, ..array_of("a") })
        .unwrap();
}

#[test]
fn a_deleted_version_is_not_parsed_with_a_replaced_reference() {
    let writer = node(store(), 1);
    add(&writer, "base", &fixed(1)).unwrap();
    let old = add(&writer, "a", &array_of("base")).unwrap();
    let reader = overtaken(writer, "base", |writer| {
        for (name, is_permanent) in [("a", false), ("base", false), ("a", true), ("base", true)] {
            delete(writer, name, is_permanent).unwrap();
        }
        add(writer, "base", &fixed(5)).unwrap();
        add(writer, "b", &array_of("base")).unwrap();
    });
    assert!(reader.view().unwrap().parsed(&old).is_err_and(|it| it.is_not_found()));
}

#[test]
fn an_import_needs_force_if_a_live_subject_would_inherit_the_mode() {
    let registry = node(store(), 1);
    add(&registry, ":.c:a", &fixed(1)).unwrap();
    for scope in ["", ":.__GLOBAL:", ":.c:", ":.c:a", ":.empty:"] {
        let outcome = registry.view().unwrap().set_mode(&subject(scope), Some(Mode::Import), false);
        assert_eq!(outcome.is_ok(), scope == ":.empty:", "{scope}");
    }
}

#[test]
fn large_schemas_are_parsed_on_one_thread_that_outlives_a_panic() {
    let thread = parser::run(|| std::thread::current().id());
    assert_ne!(thread, std::thread::current().id());
    std::panic::catch_unwind(|| parser::run(|| panic!("in a parser"))).unwrap_err();
    assert_eq!(parser::run(|| std::thread::current().id()), thread);

    let registry = node(store(), 1);
    let text = fixed(1).text + &" ".repeat(limits::PARALLEL_PARSE_BYTES_MAX);
    let large = add(&registry, "a", &Draft::new(Format::Avro, text)).unwrap();
    assert_eq!(add(&registry, "a", &fixed(1)).unwrap(), large);
}

#[test]
fn a_full_registry_takes_deletions_and_then_schemas_again() {
    let registry = node(store(), 1);
    registry.charge_to(&Account::new(32 << 10));
    let refusal = (1..100).find_map(|size| add(&registry, &size.to_string(), &fixed(size)).err());
    assert!(matches!(refusal, Some(Error::TooLarge(_))), "{refusal:?}");
    for (name, is_permanent) in [("1", false), ("2", false), ("1", true), ("2", true)] {
        delete(&registry, name, is_permanent).unwrap();
    }
    add(&registry, "new", &fixed(100)).unwrap();
}

#[test]
fn records_have_the_documented_bytes() {
    let registry = node(store(), 1);
    add(&registry, ":.c:a", &Draft::new(Format::Avro, r#"{"type": "int"}"#)).unwrap();
    let config = Config { compatibility: Some(Level::Full), ..Config::default() };
    registry.view().unwrap().set_config(&subject(":.c:a"), Some(&config)).unwrap();
    for word in ["definition", "subject", "head"] {
        let path = format!("{}/golden/registry-{word}-v1.bin", env!("CARGO_MANIFEST_DIR"));
        assert_eq!(values(&*registry.meta, word), [std::fs::read(path).unwrap()]);
    }
}

#[test]
fn new_ids_leave_out_those_that_restored_metadata_may_lack() {
    let meta = store();
    let registry = node(meta.clone(), 1);
    assert_eq!(add(&registry, "before", &fixed(1)).unwrap().id, 1);
    let record = bytes::Bytes::from_static(b"\x13\x02\x01\0\0\0\0\x02");
    let _ = meta.write(Write::put(Key::of("schema").word("first-id"), record)).unwrap();
    let ids = [1, 2, 3].map(|it| add(&registry, &format!("after-{it}"), &fixed(it)).unwrap().id);
    assert_eq!(ids, [1, 1 << 25, (1 << 25) + 1]);
}
