//! Many rules and users: what a change costs, what a connection remembers, and the limits.

use std::sync::atomic::AtomicUsize;

use thetis_meta::{KeyRange, LeaseId, MetaStore, Page, Renewal, Versioned, Write, WriteOutcome};

use super::*;

/// Counts the records that are read.
struct Counting {
    inner: Arc<dyn MetaStore>,
    read: AtomicUsize,
}

impl MetaStore for Counting {
    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        self.read.fetch_add(1, Ordering::Relaxed);
        self.inner.get(key)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        let page = self.inner.range(range, limit)?;
        self.read.fetch_add(page.items.len(), Ordering::Relaxed);
        Ok(page)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        self.inner.batch(writes)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.inner.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.inner.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.inner.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.inner.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.inner.sweep()
    }
}

fn credential() -> Credential {
    Credential::of_salted(Mechanism::Sha256, b"salted", b"salt".into(), NonZeroU32::MIN)
}

/// Each change had every node read all records again.
#[test]
fn a_change_reads_no_other_record_here_or_on_a_follower() {
    let counting = Arc::new(Counting { inner: store(), read: AtomicUsize::new(0) });
    let meta: Arc<dyn MetaStore> = counting.clone();
    let (here, there) = (open(&meta, Settings::default()), open(&meta, Settings::default()));
    let of = |user: u32| rule(&format!("allow User:{user} read literal t"));
    here.change((0..1_000).map(|user| Change::AddRule(of(user))).collect()).unwrap();
    let watch = meta.watch(&record::all()).unwrap();
    there.catch_up(&watch).unwrap();
    let entity = Entity { user: Some(Who::Default), client_id: None };
    let sizes = |access: &Access| {
        let state = access.state();
        (state.rules.count(), state.users.len(), state.quotas.len())
    };
    for (change, expected) in [
        (Change::AddRule(of(1_000)), (1_001, 0, 0)),
        (Change::AddCredential("a".into(), credential()), (1_001, 1, 0)),
        (Change::SetQuota(entity.clone(), Limit::Produced, 1.0), (1_001, 1, 1)),
        (Change::RemoveRule(of(7)), (1_000, 1, 1)),
        (Change::RemoveCredential("a".into(), Mechanism::Sha256), (1_000, 0, 1)),
        (Change::RemoveQuota(entity, Limit::Produced), (1_000, 0, 0)),
    ] {
        let places = || [&here, &there].map(|it| Arc::as_ptr(&it.state()));
        let before = places();
        counting.read.store(0, Ordering::Relaxed);
        here.change(vec![change]).unwrap();
        there.catch_up(&watch).unwrap();
        assert_eq!([sizes(&here), sizes(&there)], [expected; 2]);
        assert_eq!((counting.read.load(Ordering::Relaxed), places()), (1, before));
    }
}

/// It remembered 10 000 names of any length.
#[test]
fn a_connection_remembers_little_whatever_it_asks() {
    let access = ruled(&["allow User:a read prefixed 1"], Settings::default());
    let caller = Caller::new(&access, "a", String::new());
    for number in 0..200 {
        let name = format!("{number}{}", "x".repeat(10_000));
        assert_eq!(caller.may(Operation::Read, Resource::Topic, &name), name.starts_with('1'));
    }
    assert!(caller.remembered_bytes() <= 128 << 10);
}

#[test]
fn limits_refuse_what_is_added_and_never_what_is_stored() {
    let meta = store();
    let long = rule(&format!("allow User:a read literal {}", "x".repeat(2_000)));
    meta.write(Change::AddRule(long.clone()).into_write()).unwrap().done().unwrap();
    let access = open(&meta, Settings::default());
    assert!(access.state().rules.contains(&long));
    access.change(vec![Change::RemoveRule(long.clone())]).unwrap();

    let refusal = |changes| access.change(changes).unwrap_err().to_string();
    assert!(refusal(vec![Change::AddRule(long)]).contains("at most 1024 bytes"));
    let user = |name: String| Change::AddCredential(name, credential());
    assert!(refusal(vec![user("x".repeat(256))]).contains("1 to 255 bytes"));
    let users = (0..=state::USERS_MAX).map(|number| user(number.to_string()));
    assert!(refusal(users.collect()).contains("may have 100000 users"));
    assert_eq!(access.state().users.len() + access.state().rules.count(), 0);
}
