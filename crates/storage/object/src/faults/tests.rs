//! What a creator must survive above any store: lost, repeated and late requests.

use thetis_types::clock::{ManualClock, SeededEntropy};

use super::*;
use crate::conformance::{self, key};
use crate::memory::MemoryObjects;

const RATES: FaultRates =
    FaultRates { refuse: 100, lose_answer: 150, lose_request: 100, late: 150 };

fn faulty(seed: u64, rates: FaultRates) -> (FaultyObjects, MemoryObjects) {
    let inner = MemoryObjects::new(Arc::new(ManualClock::default()));
    let entropy = Arc::new(SeededEntropy::new(seed));
    (FaultyObjects::new(Arc::new(inner.clone()), entropy, rates), inner)
}

/// Creates an object until it is certain that it is there; whose it is tell its bytes.
fn complete(store: &FaultyObjects, key: &ObjectKey, bytes: &Bytes) -> bool {
    loop {
        match store.create(key, std::slice::from_ref(bytes)) {
            Ok(()) => return true,
            Err(ObjectError::Exists { .. }) => loop {
                match store.read(key, 0..bytes.len() as u64) {
                    Ok(found) => return found == *bytes,
                    Err(error) => assert_eq!(error.outcome(), thetis_types::Outcome::NotCommitted),
                }
            },
            Err(ObjectError::Refused { .. } | ObjectError::Unknown { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn without_faults_it_is_the_store_below() {
    conformance::suite(&|| Arc::new(faulty(0, FaultRates::default()).0));
}

/// A lost or late answer taken for a failure would let two creators own one object, or none.
#[test]
fn of_two_creators_exactly_one_owns_each_object() {
    for seed in 0..50 {
        let (store, inner) = faulty(seed, RATES);
        for number in 0..20 {
            let key = key(&format!("wal/{number}"));
            let owned = ["one", "two"]
                .map(|owner| complete(&store, &key, &Bytes::from_static(owner.as_bytes())));
            assert_ne!(owned[0], owned[1], "seed {seed}, object {number}");
        }
        store.settle().unwrap();
        assert_eq!(inner.list(&key("wal"), None, 100).unwrap().objects.len(), 20);
    }
}

#[test]
fn each_fate_does_what_it_says() {
    let bytes = [Bytes::from_static(b"x")];
    for (fate, is_done, is_unknown) in [
        (ObjectFault::Refuse, false, false),
        (ObjectFault::LoseAnswer, true, true),
        (ObjectFault::LoseRequest, false, true),
        (ObjectFault::Late, false, true),
    ] {
        let (store, inner) = faulty(0, FaultRates::default());
        store.watch(move |request, _| (request == Request::Create).then_some(fate));
        let error = store.create(&key("a"), &bytes).unwrap_err();
        assert_eq!(matches!(error, ObjectError::Unknown { .. }), is_unknown, "{fate:?}");
        assert_eq!(inner.head(&key("a")).unwrap().is_some(), is_done, "{fate:?}");
        store.settle().unwrap();
        let is_there = is_done || fate == ObjectFault::Late;
        assert_eq!(inner.head(&key("a")).unwrap().is_some(), is_there, "{fate:?}");
    }
}

#[test]
fn a_store_that_is_away_refuses_all_and_comes_back() {
    let (store, _) = faulty(0, FaultRates::default());
    let calls = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&calls);
    store.watch(move |request, key| {
        seen.lock().push((request, key.to_string()));
        None
    });
    store.set_away(true);
    let refused = store.create(&key("a"), &[]).unwrap_err();
    assert!(matches!(refused, ObjectError::Refused { cause: Cause::Unreachable, .. }));
    assert!(store.head(&key("a")).is_err() && store.delete(&key("a")).is_err());
    store.set_away(false);
    assert_eq!(store.head(&key("a")), Ok(None));
    let expected = [Request::Create, Request::Head, Request::Delete, Request::Head];
    assert_eq!(*calls.lock(), expected.map(|request| (request, "a".to_owned())));
}
