//! What every external engine must pass. `server` is an address without a prefix.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use thetis_meta::conformance::{Seeded, suite};
use thetis_meta::faults::{FaultRates, FaultyStore};
use thetis_meta::{
    BATCH_WRITES_MAX, Condition, Guard, Key, KeyRange, MetaError, MetaStore, Renewal, Resolved,
    VALUE_BYTES_MAX, Version, Wake, Write, WriteOutcome, resolve, write_all,
};
use thetis_meta_external::{ExternalStore, PlainStore, StoreId, Trouble};
use thetis_types::testing::eventually;

use crate::manual::Manual;
use crate::relay::Relay;
use crate::{open, patient};

/// Longer than any test.
pub(crate) const LONG: Duration = Duration::from_secs(300);

pub(crate) fn insist<T>(call: impl Fn() -> Result<T, MetaError>) -> T {
    eventually("the store answers", call)
}

pub(crate) fn key(number: u64) -> Key {
    Key::of("test").number(number)
}

pub(crate) fn done(store: &dyn MetaStore, write: Write) -> Version {
    store.write(write).unwrap().done().unwrap()
}

/// Writes the guard anew.
pub(crate) fn take_over(store: &dyn MetaStore) -> Guard {
    Guard { key: Key::of("owner"), version: done(store, Write::put(Key::of("owner"), "")) }
}

pub(crate) fn listed(store: &dyn MetaStore, prefix: Key, limit: usize) -> Vec<Key> {
    let (mut keys, mut next) = (Vec::new(), Some(KeyRange::under(prefix)));
    while let Some(range) = next {
        let page = store.range(&range, limit).unwrap();
        keys.extend(page.items.into_iter().map(|item| item.key));
        next = page.next;
    }
    keys
}

pub(crate) fn conforms(server: &str) {
    let stores = AtomicU64::new(0);
    suite(&|clock| {
        let store = open(&format!("{server}/suite/{}", stores.fetch_add(1, Ordering::Relaxed)));
        Arc::new(Manual { store, clock, leases: Default::default() })
    });
}

pub(crate) fn keys_keep_their_order(server: &str) {
    let store = open(&format!("{server}/order"));
    done(&open(&format!("{server}/order/inner")), Write::put(key(1), "of another prefix"));
    let mut keys: BTreeSet<Key> = (0..=255).map(|byte| Key::root().bytes(&[byte])).collect();
    let edges = b"\0 !&+,./0}~\xff";
    for (&first, &second) in edges.iter().flat_map(|it| std::iter::repeat(it).zip(edges)) {
        keys.insert(Key::root().bytes(&[first, second]));
        keys.insert(Key::root().bytes(&[first]).bytes(&[second]));
    }
    keys.extend([0, 9, 10, 99, 100, u64::MAX].map(|it| Key::of("a").number(it)));
    for text in ["", "a", "a/b", ".~~", "ä", "+2b"] {
        keys.extend([Key::of(text), Key::of("a").text(text), Key::of("a").word(text)]);
    }
    write_all(
        &store,
        keys.iter().map(|key| Write::put(key.clone(), "").only_if(Condition::Absent)).collect(),
    )
    .unwrap();
    assert_eq!(listed(&store, Key::root(), 37), Vec::from_iter(keys));
}

pub(crate) fn the_largest_batches_fit(server: &str) {
    let store = open(&format!("{server}/large"));
    let guard = take_over(&store);
    for (count, bytes) in [(BATCH_WRITES_MAX, 100), (7, VALUE_BYTES_MAX)] {
        let keys: Vec<Key> = (0..count as u64).map(key).collect();
        let put = |key: &Key| {
            Write::put(key.clone(), vec![1; bytes])
                .only_if(Condition::Absent)
                .guarded_by(guard.clone())
        };
        let outcomes = store.batch(keys.iter().map(put).collect()).unwrap();
        let versions: Vec<Version> = outcomes.iter().map(|it| it.done().unwrap()).collect();
        assert!(versions.is_sorted_by(|earlier, later| earlier < later));
        assert!(
            store.range(&KeyRange::under(Key::of("test")), usize::MAX).unwrap().items.len() < count
        );
        assert_eq!(listed(&store, Key::of("test"), usize::MAX), keys);
        let delete = |(key, version)| {
            Write::delete(key).only_if(Condition::Version(version)).guarded_by(guard.clone())
        };
        write_all(&store, keys.into_iter().zip(versions).map(delete).collect()).unwrap();
        assert_eq!(listed(&store, Key::of("test"), 1), []);
    }
}

/// The node's own write is later, and wakes the watch first.
pub(crate) fn watches_name_the_keys_of_other_nodes(server: &str) {
    let [this, other] = [(); 2].map(|()| open(&format!("{server}/keys")));
    let watch = this.watch(&key(1)).unwrap();
    assert_eq!(watch.take_keys(), None);
    let _ = other.write(Write::put(key(1).number(1), "")).unwrap();
    let _ = this.write(Write::put(key(1).number(2), "")).unwrap();
    let mut changed = std::collections::BTreeSet::new();
    while changed.len() < 2 {
        assert_eq!(watch.wait(LONG), Some(Wake::Changed));
        changed.extend(watch.take_keys().unwrap());
    }
    assert_eq!(changed, [1, 2].map(|number| Key::root().number(number)).into());
}

pub(crate) fn leases_lapse(server: &str) {
    let [holder, other] = [(); 2].map(|()| open(&format!("{server}/leases")));
    let watch = other.watch(&key(1)).unwrap();
    let lease = eventually("the put comes in time", || {
        let lease = holder.grant_lease(Duration::from_millis(1500)).unwrap();
        holder.write(Write::put(key(1), "").with_lease(lease)).unwrap().done().map(|_| lease)
    });
    while other.get(&key(1)).unwrap().is_some() {
        assert_eq!(watch.wait(LONG), Some(Wake::Changed));
    }
    assert_eq!(insist(|| holder.renew_lease(lease)), Renewal::Lapsed);
    let writes = vec![
        Write::put(key(2), ""),
        Write::put(key(1), "").with_lease(lease),
        Write::put(key(3), ""),
    ];
    assert_eq!(holder.batch(writes).unwrap()[1], WriteOutcome::NoLease { lease });
    assert_eq!(listed(&other, Key::root(), 10), [key(2), key(3)]);
}

/// Answers are lost on the way, and above the store by the port's own faults.
pub(crate) fn lost_answers_are_resolved(server: &str) {
    let (scheme, address) = server.split_once("://").unwrap();
    let relay = Relay::start(address);
    let store = Arc::new(open(&format!("{scheme}://{}/lost", relay.address)));
    let guard = take_over(&*store);
    let rates = FaultRates { refuse: 100, lose_answer: 150, lose_request: 100, delay: 150 };
    let faulty = FaultyStore::new(store.clone(), Arc::new(Seeded::new(1)), rates);
    let (mut condition, mut done_unanswered) = (Condition::Absent, 0);
    for step in 1..=40_u32 {
        let write = Write::put(key(1), "")
            .only_if(condition)
            .with_token(step.into())
            .guarded_by(guard.clone());
        relay.lose_after((step % 8).into());
        let answer = store.write(write.clone());
        relay.lose_after(-1);
        match (answer, insist(|| resolve(&*store, &write))) {
            (Err(MetaError::Unknown { .. }), Resolved::Done { .. }) => done_unanswered += 1,
            (Ok(WriteOutcome::Done { .. }), Resolved::Done { .. })
            | (Err(_), Resolved::NotDone { .. }) => {}
            other => panic!("step {step}: {other:?}"),
        }
        let next =
            write.clone().only_if(complete(&*store, &write)).with_token((1000 + step).into());
        condition = complete(&faulty, &next);
    }
    faulty.settle().unwrap();
    assert_eq!(Condition::Version(store.get(&key(1)).unwrap().unwrap().version), condition);
    assert!(done_unanswered > 0);
}

/// The first address accepts connections, as that of a frozen server does. No request may be lost to it.
pub(crate) fn a_silent_address_is_passed_over(server: &str) {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = server.replace("://", &format!("://{},", silent.local_addr().unwrap()));
    done(&open(&url), Write::put(key(1), ""));
    let plain = PlainStore::new(&patient(&url)).unwrap();
    // In the shard that has all other keys, which is the only one that the fake serves.
    assert!(plain.get("thetis").unwrap().is_none());
}

/// Sends a write until it has happened. Returns the condition for the next one.
fn complete(store: &dyn MetaStore, write: &Write) -> Condition {
    loop {
        match insist(|| resolve(store, write)) {
            Resolved::Done { version } => return Condition::Version(version),
            Resolved::NotDone { .. } => drop(store.write(write.clone())),
            other => panic!("nobody else writes: {other:?}"),
        }
    }
}

/// What the new owner reads right after a takeover is all that the old one ever did.
pub(crate) fn a_busy_owner_is_fenced(server: &str) {
    let [old, new] = [(); 2].map(|()| open(&format!("{server}/fence")));
    for round in 0..20 {
        let (guard, watch) = (take_over(&old), new.watch(&key(round)).unwrap());
        let put =
            |key: &Key| old.write(Write::put(key.clone(), "").guarded_by(guard.clone())).unwrap();
        let keys = (0..).map(|number| key(round).number(number));
        std::thread::scope(|scope| {
            let writer = scope
                .spawn(|| Vec::from_iter(keys.take_while(|key| put(key) != WriteOutcome::Fenced)));
            assert_eq!(watch.wait(LONG), Some(Wake::Changed));
            take_over(&new);
            let found = listed(&new, key(round), 1000);
            assert_eq!(found, writer.join().unwrap());
            assert_eq!(found, listed(&new, key(round), 1000));
        });
    }
}

/// Values, versions, leases and watches outlast `outage`.
pub(crate) fn outlasts(url: &str, outage: impl FnOnce()) {
    let store = ExternalStore::open(&url.parse().unwrap(), open(url).id()).unwrap();
    let lease = insist(|| store.grant_lease(LONG));
    let before = insist(|| store.write(Write::put(key(1), "").with_lease(lease))).done().unwrap();
    let watch = store.watch(&key(2)).unwrap();
    outage();
    assert_eq!(insist(|| store.get(&key(1))).unwrap().version, before);
    assert_eq!(insist(|| store.renew_lease(lease)), Renewal::Renewed);
    assert!(store.fault().is_none());
    let other = eventually("it opens", || ExternalStore::open(&patient(url), store.id()).ok());
    // The first wake-up may be that of the new connection.
    for _ in 0..3 {
        assert!(insist(|| other.write(Write::put(key(2), ""))).done().unwrap() > before);
        assert_eq!(watch.wait(LONG), Some(Wake::Changed));
    }
}

pub(crate) fn an_emptied_store_is_not_believed(url: &str, empty: impl FnOnce()) {
    let store = open(url);
    done(&store, Write::put(key(1), ""));
    empty();
    let refuses = || {
        eventually("it is noticed", || {
            store.get(&key(1)).unwrap_err().to_string().contains("emptied").then_some(())
        });
        assert!(store.range(&KeyRange::under(Key::root()), 1).is_err());
        assert!(matches!(store.write(Write::put(key(1), "")), Err(MetaError::Refused(_))));
        assert!(matches!(store.fault().unwrap().trouble, Trouble::Foreign));
        assert!(ExternalStore::open(&patient(url), store.id()).is_err());
    };
    refuses();
    let other = ExternalStore::open_or_create(&patient(url), StoreId(8)).unwrap();
    refuses();
    assert_eq!(listed(&other, Key::root(), 1), []);
}
