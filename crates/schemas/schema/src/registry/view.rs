//! What the registry answers from memory, and which of that a client may see.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_types::ColdSort;

use super::index::{By, Index};
use super::records::Record;
use super::{Config, Error, Guid, Mode, Registry, Subject, Version, Which};

/// The registry for one request. It is no snapshot: a later call may see later changes. A function blocks only if it says so.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub(super) registry: &'a Registry,
    may_describe: &'a (dyn Fn(&str) -> bool + Sync),
}

impl<'a> View<'a> {
    pub(super) fn of(registry: &'a Registry) -> View<'a> {
        View { registry, may_describe: &|_| true }
    }

    /// The view of a client that may describe only some topics. It reads the subjects that those [guard](Subject::topic), and
    /// the versions that these refer to. By id or GUID it also finds the schemas of `TOPIC-RECORD_NAME`. The caller checks the
    /// rights for changes and for settings.
    #[must_use]
    pub fn restricted(self, may_describe: &'a (dyn Fn(&str) -> bool + Sync)) -> View<'a> {
        View { may_describe, ..self }
    }

    /// The subjects of all contexts, in order.
    #[must_use]
    pub fn subjects(&self, with_deleted: bool) -> Vec<Subject> {
        self.some_subjects(with_deleted, usize::MAX).0
    }

    /// The same with only the first `count` of the default context, and the number of all subjects, also of those that it may not list.
    #[must_use]
    pub fn some_subjects(&self, with_deleted: bool, count: usize) -> (Vec<Subject>, usize) {
        let (index, others) = (self.registry.index.read(), Subject::first_of_other_contexts());
        let listed = |(subject, record): (&Subject, &Arc<Record>)| {
            let is_listed = record.listed(with_deleted).next().is_some() && self.may_list(subject);
            is_listed.then(|| subject.clone())
        };
        let first = index.records.range(..&others).filter_map(listed).take(count);
        let some = first.chain(index.records.range(&others..).filter_map(listed)).collect();
        (some, index.listed[usize::from(with_deleted)])
    }

    /// The versions of a subject, oldest first.
    ///
    /// # Errors
    /// It has none, or is denied.
    pub fn versions(&self, subject: &Subject, with_deleted: bool) -> Result<Vec<Version>, Error> {
        Ok(self.existing(subject, with_deleted)?.listed(with_deleted).cloned().collect())
    }

    /// One version of a subject.
    ///
    /// # Errors
    /// There is no such version, or it is denied.
    pub fn version(
        &self,
        subject: &Subject,
        which: Which,
        with_deleted: bool,
    ) -> Result<Version, Error> {
        let record = self.record(subject);
        let found = match which {
            Which::Latest => {
                record.listed(with_deleted).next_back().filter(|_| self.may_list(subject))
            }
            Which::Number(number) => record
                .numbered(number)
                .filter(|it| (with_deleted || !it.is_deleted) && self.may_read(it)),
        };
        match found {
            Some(version) => Ok(version.clone()),
            None => self.existing(subject, with_deleted).and(Err(Error::NoVersion(which))),
        }
    }

    /// A version that has the schema with this id in the context of `hint`. If that is the default context and `hint`
    /// lacks the id, a subject of the same name in another context comes first. Blocks before a denial.
    ///
    /// # Errors
    /// There is none, or it is denied.
    pub fn by_id(&self, id: u32, hint: &Subject) -> Result<Version, Error> {
        let index = self.registry.index.read();
        let namesake = index.find(By::Id(id)).find(|it| it.subject.name() == hint.name());
        let scope = namesake.filter(|_| hint.context().is_empty()).map_or(hint, |it| &it.subject);
        let holders = index.find(By::Id(id)).filter(|it| it.subject.context() == scope.context());
        let chosen = self.choose(&index, holders.collect(), hint);
        drop(index);
        chosen
            .or_else(|denied| self.named_after_record(denied))?
            .ok_or_else(|| Error::NoSchema(Some(id.to_string())))
    }

    /// A version that has the schema with this GUID; one of `hint` if there is one. Blocks before a denial.
    ///
    /// # Errors
    /// There is none, or it is denied.
    pub fn by_guid(&self, guid: Guid, hint: &Subject) -> Result<Version, Error> {
        let index = self.registry.index.read();
        let chosen = self.choose(&index, index.find(By::Guid(guid)).collect(), hint);
        drop(index);
        chosen
            .or_else(|denied| self.named_after_record(denied))?
            .ok_or_else(|| Error::NoSchema(Some(guid.to_string())))
    }

    /// All versions with the same id in the same context, also soft-deleted ones.
    #[must_use]
    pub fn holders(&self, version: &Version) -> Vec<Version> {
        self.list(By::Id(version.id), |it| it.subject.context() == version.subject.context())
    }

    /// All versions with the same GUID, in all contexts, also soft-deleted ones.
    #[must_use]
    pub fn guid_holders(&self, version: &Version) -> Vec<Version> {
        self.list(By::Guid(version.guid), |_| true)
    }

    /// The highest id that the context of `subject` has ever had.
    #[must_use]
    pub fn highest_id(&self, subject: &Subject) -> u32 {
        self.registry.index.read().highest_id(subject)
    }

    /// The versions that refer to this one directly.
    #[must_use]
    pub fn referrers(&self, version: &Version, with_deleted: bool) -> Vec<Version> {
        self.list(By::Target(version.subject.clone(), version.number), |it| {
            with_deleted || !it.is_deleted
        })
    }

    /// The settings that apply to a subject or a context.
    #[must_use]
    pub fn config(&self, subject: &Subject) -> Config {
        subject
            .scopes()
            .iter()
            .filter_map(|it| self.own_config(it))
            .fold(Config::default(), Config::or)
    }

    /// Those of them that it does not inherit.
    #[must_use]
    pub fn own_config(&self, subject: &Subject) -> Option<Config> {
        self.record(subject).config.as_deref().cloned()
    }

    /// The mode that applies to a subject or a context.
    #[must_use]
    pub fn mode(&self, subject: &Subject) -> Mode {
        let modes = subject.scopes().map(|it| self.own_mode(&it));
        if modes.contains(&Some(Mode::ReadOnlyOverride)) {
            return Mode::ReadOnlyOverride;
        }
        modes.into_iter().flatten().next().unwrap_or_default()
    }

    /// The mode that was set for it.
    #[must_use]
    pub fn own_mode(&self, subject: &Subject) -> Option<Mode> {
        self.record(subject).mode
    }

    pub(super) fn record(&self, subject: &Subject) -> Arc<Record> {
        self.registry.index.read().record(subject)
    }

    /// The record of a subject that has versions and may be listed.
    pub(super) fn existing(
        &self,
        subject: &Subject,
        with_deleted: bool,
    ) -> Result<Arc<Record>, Error> {
        self.check_listing(subject)?;
        let record = self.record(subject);
        let has_versions = record.listed(with_deleted).next().is_some();
        if has_versions { Ok(record) } else { Err(Error::NoSubject(subject.clone())) }
    }

    pub(super) fn may_list(&self, subject: &Subject) -> bool {
        (self.may_describe)(subject.topic())
    }

    pub(super) fn check_listing(&self, subject: &Subject) -> Result<(), Error> {
        if self.may_list(subject) { Ok(()) } else { Err(Error::Denied(subject.topic().to_owned())) }
    }

    fn may_read(&self, version: &Version) -> bool {
        self.first_readable([version]).is_some()
    }

    pub(super) fn first_readable<'v>(
        &self,
        versions: impl IntoIterator<Item = &'v Version>,
    ) -> Option<&'v Version> {
        self.first_readable_in(&self.registry.index.read(), versions)
    }

    /// Follows references backwards to a subject that may be listed. Visits each version once.
    fn first_readable_in<'v>(
        &self,
        index: &Index,
        versions: impl IntoIterator<Item = &'v Version>,
    ) -> Option<&'v Version> {
        let mut seen = BTreeSet::new();
        versions.into_iter().find(|version| {
            let mut due = vec![*version];
            while let Some(next) = due.pop() {
                if self.may_list(&next.subject) {
                    return true;
                }
                let referrers = index.find(By::Target(next.subject.clone(), next.number));
                due.extend(referrers.filter(|it| seen.insert((&it.subject, it.number))));
            }
            false
        })
    }

    /// The best of `holders` that is readable. The error has them all, if none is.
    fn choose(
        &self,
        index: &Index,
        mut holders: Vec<&Version>,
        hint: &Subject,
    ) -> Result<Option<Version>, Vec<Version>> {
        holders.cold_sort_by_key(|it| {
            (it.subject != *hint, it.subject.context() != hint.context(), it.is_deleted)
        });
        match self.first_readable_in(index, holders.iter().copied()) {
            None if !holders.is_empty() => Err(holders.into_iter().cloned().collect()),
            chosen => Ok(chosen.cloned()),
        }
    }

    /// One of `holders` whose subject is the name of a topic that may be described, a hyphen, and the name of its own record.
    fn named_after_record(&self, holders: Vec<Version>) -> Result<Option<Version>, Error> {
        for version in holders.iter().filter(|it| it.subject.topic() == it.subject.name()) {
            let name = version.subject.name();
            for (at, _) in name.match_indices('-') {
                if (self.may_describe)(&name[..at])
                    && self.parsed(version)?.has_record_name(&name[at + 1..])
                {
                    return Ok(Some(version.clone()));
                }
            }
        }
        // The error must not name a topic that the client may not know of.
        Err(Error::Denied("(any that has this schema)".to_owned()))
    }

    fn list(&self, by: By, is_wanted: impl Fn(&Version) -> bool) -> Vec<Version> {
        let index = self.registry.index.read();
        index.find(by).filter(|it| is_wanted(it) && self.may_list(&it.subject)).cloned().collect()
    }
}
