//! The durable record of what a link has written of one kind of state, and the order of writes that keeps it true after any
//! crash (docs/formats/links.md). Items are named within *scopes*, each of which is one record.

use std::collections::BTreeMap;

use thetis_meta::{Key, MetaStore, Table, TableRow, Version, batches, keyspace};

use crate::fault::Fault;
use crate::here::Here;
use crate::reconcile::{self, ABSENT, Item, Memo, Verdict};

pub(crate) const BASELINE: Table<(String, BTreeMap<String, Memo>)> =
    Table::json(&keyspace::LINK_BASELINES);

/// By scope and name.
type Memos = BTreeMap<String, BTreeMap<String, Memo>>;

/// Another round has written first. This one may have read the source earlier, and has to begin again.
#[derive(Debug, thiserror::Error)]
#[error("another node is copying the same state; try again")]
pub(crate) struct Overtaken;

/// An item with its name, and what its kind needs to write it.
pub(crate) struct Named<T> {
    pub(crate) scope: String,
    pub(crate) name: String,
    pub(crate) item: Item,
    pub(crate) value: T,
}

/// How the write of an item has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Written {
    Yes,
    No,
    Unknown,
}

impl Written {
    /// Moves an error into `failure`, so that the other items are still written.
    pub(crate) fn of(outcome: Result<bool, Fault>, failure: &mut Option<Fault>) -> Written {
        match outcome {
            Ok(true) => Written::Yes,
            Ok(false) => Written::No,
            Err(fault) => {
                *failure = Some(fault);
                Written::Unknown
            }
        }
    }
}

/// Read it before the source is asked. All functions that can fail block.
pub(crate) struct Baseline<'a> {
    meta: &'a dyn MetaStore,
    key: Key,
    /// Otherwise it only compares.
    writes: bool,
    memos: Memos,
    stored: Memos,
    versions: BTreeMap<String, Version>,
}

impl<'a> Baseline<'a> {
    pub(crate) fn read(
        here: &'a Here,
        (link, id): (&str, u64),
        kind: &'static str,
        writes: bool,
    ) -> Result<Baseline<'a>, Fault> {
        Baseline::read_under(here.meta(), BASELINE.key().text(link).number(id).word(kind), writes)
    }

    fn read_under(meta: &'a dyn MetaStore, key: Key, writes: bool) -> Result<Baseline<'a>, Fault> {
        let (mut memos, mut versions) = (Memos::new(), BTreeMap::new());
        for row in BASELINE.scan(meta, key.clone()) {
            let TableRow { record: (scope, its), version, .. } = row?;
            versions.insert(scope.clone(), version);
            memos.insert(scope, its);
        }
        Ok(Baseline { meta, key, writes, stored: memos.clone(), memos, versions })
    }

    pub(crate) fn scopes(&self) -> impl Iterator<Item = &str> {
        self.memos.keys().map(String::as_str)
    }

    pub(crate) fn memos(&self, scope: &str) -> impl Iterator<Item = (&String, &Memo)> + use<'_> {
        self.memos.get(scope).into_iter().flatten()
    }

    pub(crate) fn get(&self, scope: &str, name: &str) -> Option<Memo> {
        self.memos.get(scope)?.get(name).copied()
    }

    pub(crate) fn set(&mut self, scope: &str, name: &str, memo: Option<Memo>) {
        let its = self.memos.entry(scope.to_owned()).or_default();
        match memo {
            Some(memo) => its.insert(name.to_owned(), memo),
            None => its.remove(name),
        };
    }

    /// Forgets the items for whose scope and name `stays` is false.
    pub(crate) fn retain(&mut self, stays: impl Fn(&str, &str) -> bool) {
        self.memos.iter_mut().for_each(|(scope, its)| its.retain(|name, _| stays(scope, name)));
    }

    /// Decides on each item, and has `write` write those that are due. It says for each whether it did. Returns the values
    /// that still differ: with [`Verdict::Write`] if they were due.
    pub(crate) fn reconcile<T>(
        &mut self,
        items: Vec<Named<T>>,
        write: impl FnOnce(&[&T]) -> Result<Vec<Written>, Fault>,
    ) -> Result<Vec<(T, Verdict)>, Fault> {
        let (mut due, mut different) = (Vec::new(), Vec::new());
        for it in items {
            let (verdict, memo) = reconcile::decide(&it.item, self.get(&it.scope, &it.name));
            let is_due = verdict == Verdict::Write && self.writes;
            self.set(&it.scope, &it.name, if is_due { Some(Memo::Writing) } else { memo });
            match verdict {
                _ if is_due => {
                    // The scope takes a new version in any case, so that an earlier round notices this one.
                    self.stored.remove(&it.scope);
                    due.push((it, memo));
                }
                Verdict::Equal => {}
                _ => different.push((it.value, verdict)),
            }
        }
        self.save()?;
        if due.is_empty() {
            return Ok(different);
        }
        let done = write(&Vec::from_iter(due.iter().map(|(it, _)| &it.value)))?;
        let mut written = Vec::new();
        for ((Named { scope, name, item, value }, memo), done) in due.into_iter().zip(done) {
            match done {
                Written::Yes => {
                    self.set(&scope, &name, reconcile::written(item.wanted));
                    written.push((scope, name));
                }
                Written::No => {
                    // What is in use here does not go later either.
                    let own = Memo::Own { theirs: ABSENT, ours: item.ours, resume_at: None };
                    self.set(&scope, &name, if item.theirs == ABSENT { Some(own) } else { memo });
                    different.push((value, Verdict::Write));
                }
                Written::Unknown => written.push((scope, name)),
            }
        }
        match self.save() {
            Err(fault) if fault.is::<Overtaken>() => self.claim(&written).and(Err(fault)),
            saved => saved.map(|()| different),
        }
    }

    /// SUBTLE: 1. Another round writes a newer value, and records it. 2. This round's older value arrives. It would count as set
    /// here, and stay.
    fn claim(&self, written: &[(String, String)]) -> Result<(), Fault> {
        let mut now = Baseline::read_under(self.meta, self.key.clone(), true)?;
        written.iter().for_each(|(scope, name)| now.set(scope, name, Some(Memo::Writing)));
        now.save()
    }

    pub(crate) fn save(&mut self) -> Result<(), Fault> {
        let none = BTreeMap::new();
        let is_new =
            |(scope, its): &(&String, &_)| *its != self.stored.get(*scope).unwrap_or(&none);
        let changed = Vec::from_iter(self.memos.iter().filter(|it| self.writes && is_new(it)));
        let writes = changed.iter().map(|&(scope, its)| {
            let key = self.key.clone().number(reconcile::checksum(scope.as_bytes()));
            let record = (!its.is_empty()).then(|| (scope.clone(), its.clone()));
            BASELINE
                .put_or_delete(key, record.as_ref())
                .if_unchanged(self.versions.get(scope).copied())
        });
        let mut outcomes = Vec::new();
        for batch in batches(writes.collect()) {
            outcomes.extend(self.meta.batch(batch)?);
        }
        for ((scope, its), outcome) in changed.into_iter().zip(outcomes) {
            self.versions.insert(scope.clone(), outcome.done().ok_or(Overtaken)?);
            self.stored.insert(scope.clone(), its.clone());
        }
        Ok(())
    }
}
