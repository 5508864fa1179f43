//! The records of all subjects in memory, and the ways to find a version in them. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use thetis_types::account::Charge;

use super::records::{Record, encode};
use super::{Guid, Subject, Version};
use crate::Digest;

/// Memory of a subject, a version or a reference in the index, besides its encoded bytes.
const ENTRY_BYTES: usize = 768;

/// Memory for each byte of JSON that is kept parsed, at worst.
const PARSED_JSON_FACTOR: usize = 64;

/// What versions are found by.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum By {
    Id(u32),
    Guid(Guid),
    Identity(Digest),
    Definition(Digest),
    /// A version that they refer to.
    Target(Subject, u32),
}

#[derive(Default)]
pub(super) struct Index {
    /// It has all changes up to this sequence number. `None` until it is loaded.
    pub(super) complete: Option<u64>,
    /// It has all changes that were committed before this time.
    pub(super) confirmed: Option<Duration>,
    /// Bytes of all records and definitions.
    pub(super) stored_bytes: usize,
    pub(super) charge: Charge,
    pub(super) records: BTreeMap<Subject, Arc<Record>>,
    /// How many of them have a version that is not deleted, and how many have any.
    pub(super) listed: [usize; 2],
    entries: BTreeSet<(By, Subject, u32)>,
    /// By context.
    highest_ids: BTreeMap<Subject, u32>,
}

impl Index {
    pub(super) fn record(&self, subject: &Subject) -> Arc<Record> {
        self.records.get(subject).cloned().unwrap_or_else(|| Arc::new(Record::empty(subject)))
    }

    /// Soft-deleted versions are found, too.
    pub(super) fn find(&self, by: By) -> impl Iterator<Item = &Version> {
        self.places(by).filter_map(|(subject, number)| self.records.get(subject)?.numbered(number))
    }

    /// The highest id that the context of `subject` has ever had.
    pub(super) fn highest_id(&self, subject: &Subject) -> u32 {
        self.highest_ids.get(&subject.whole_context()).copied().unwrap_or(0)
    }

    pub(super) fn version_count(&self) -> usize {
        self.records.values().map(|record| record.versions.len()).sum()
    }

    /// Replaces the record of its subject. Returns whether that was another.
    pub(super) fn put(&mut self, new: Record) -> bool {
        let old = self.record(&new.subject);
        if *old == new {
            return false;
        }
        for version in old.versions.iter().filter(|it| new.numbered(it.number) != Some(it)) {
            for entry in entries(version) {
                self.entries.remove(&entry);
            }
            self.stored_bytes -= self.unshared_bytes(version);
        }
        for version in new.versions.iter().filter(|it| old.numbered(it.number) != Some(it)) {
            self.stored_bytes += self.unshared_bytes(version);
            self.entries.extend(entries(version));
        }
        let highest = new.versions.iter().map(|it| it.id).fold(new.retired_id, u32::max);
        if highest > self.highest_id(&new.subject) {
            self.highest_ids.insert(new.subject.whole_context(), highest);
        }
        let (before, after) = (Size::of(&old), Size::of(&new));
        self.stored_bytes = self.stored_bytes + after.stored_bytes - before.stored_bytes;
        self.charge.set(self.charge.bytes() + after.memory_bytes - before.memory_bytes);
        for (count, with_deleted) in self.listed.iter_mut().zip([false, true]) {
            let one = |record: &Record| usize::from(record.listed(with_deleted).next().is_some());
            *count = *count + one(&new) - one(&old);
        }
        match new.is_empty() {
            true => self.records.remove(&new.subject),
            false => self.records.insert(new.subject.clone(), Arc::new(new)),
        };
        true
    }

    pub(super) fn has_definition(&self, digest: Digest) -> bool {
        self.places(By::Definition(digest)).next().is_some()
    }

    fn unshared_bytes(&self, version: &Version) -> usize {
        if self.has_definition(version.definition) { 0 } else { version.definition_bytes }
    }

    fn places(&self, by: By) -> impl Iterator<Item = (&Subject, u32)> {
        let from = self.entries.range((by.clone(), Subject::default(), 0)..);
        from.take_while(move |entry| entry.0 == by).map(|(_, subject, number)| (subject, *number))
    }
}

fn entries(version: &Version) -> impl Iterator<Item = (By, Subject, u32)> {
    let own = [
        By::Id(version.id),
        By::Guid(version.guid),
        By::Identity(version.identity),
        By::Definition(version.definition),
    ];
    let targets = version.targets().map(|(subject, number)| By::Target(subject, number));
    own.into_iter().chain(targets).map(|by| (by, version.subject.clone(), version.number))
}

/// What a record takes.
#[derive(Default)]
pub(super) struct Size {
    pub(super) stored_bytes: usize,
    pub(super) memory_bytes: usize,
}

impl Size {
    pub(super) fn of(record: &Record) -> Size {
        if record.is_empty() {
            return Size::default();
        }
        let stored_bytes = encode(record).len();
        let entries = 1 + record.versions.iter().map(|it| 1 + it.references.len()).sum::<usize>();
        let config_bytes = PARSED_JSON_FACTOR * encode(&record.config).len();
        Size { stored_bytes, memory_bytes: 2 * stored_bytes + entries * ENTRY_BYTES + config_bytes }
    }
}
