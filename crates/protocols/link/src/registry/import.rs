//! Adds the source's versions to this registry, with their ids, numbers and GUIDs. An id never gets a second meaning.

use std::collections::BTreeMap;

use thetis_schema::registry::{Draft, Error, Mode, RESERVED_IDS, Subject, Version, View, Which};
use thetis_types::{ColdSort, set_of};

use super::listing::{SourceSchema, Versions};
use crate::fault::Fault;
use crate::here::Here;
use crate::reconcile::checksum;
use crate::records::RESCUED;

/// What this process has imported.
#[derive(Default)]
pub(super) struct Imported {
    /// By subject and number: the id, and the checksum of the text. They are here, or never can be.
    done: BTreeMap<(String, u32), (u32, u64)>,
    /// Why versions are not valid here.
    pub(super) refused: BTreeMap<(String, u32), String>,
}

impl SourceSchema {
    fn content(&self) -> (u32, u64) {
        (self.id, checksum(self.schema.as_bytes()))
    }

    /// The version of its subject and number here.
    pub(super) fn namesake(&self, view: &View<'_>) -> Option<Version> {
        view.version(&Subject::parse(&self.subject).ok()?, Which::Number(self.version), true).ok()
    }

    /// Whether its id means this schema here; `None` if it means none.
    pub(super) fn has_same_id(&self, view: &View<'_>) -> Option<bool> {
        let (subject, draft) = self.draft().ok()?;
        let holder = view.by_id(self.id, &subject.whole_context()).ok()?;
        let draft = Draft { id: None, version: None, guid: None, ..draft };
        Some(view.look_up(&holder.subject, &draft, true).is_ok())
    }

    /// The version here that has its number with another id, unless the source has that id too, as after a rescue.
    pub(super) fn obstacle(&self, view: &View<'_>, all: &Versions) -> Option<Version> {
        self.namesake(view)
            .filter(|ours| ours.id != self.id && !all.values().any(|it| it.has_id_of(ours)))
    }

    pub(super) fn has_id_of(&self, ours: &Version) -> bool {
        self.id == ours.id
            && Subject::parse(&self.subject).is_ok_and(|it| it.context() == ours.subject.context())
    }

    pub(super) fn register(&self, view: &View<'_>) -> Result<Version, Error> {
        self.draft().and_then(|(subject, draft)| view.register(&subject, &draft))
    }
}

/// Deletes a version permanently, and first those that refer to it and `may_go`.
pub(super) fn remove(
    view: &View<'_>,
    ours: &Version,
    may_go: &dyn Fn(&Version) -> bool,
) -> Result<(), Error> {
    for referrer in view.referrers(ours, true).iter().filter(|it| may_go(it)) {
        remove(view, referrer, may_go)?;
    }
    let which = Which::Number(ours.number);
    // It may have gone as a referrer.
    let Ok(ours) = view.version(&ours.subject, which, true) else { return Ok(()) };
    if !ours.is_deleted {
        view.delete(&ours.subject, Some(which), false)?;
    }
    view.delete(&ours.subject, Some(which), true).map(drop)
}

fn rescued_subject(subject: &Subject) -> Result<Subject, Error> {
    let (topic, ending) = subject.name().split_at(subject.topic().len());
    subject.resolve(&format!("{topic}{RESCUED}{ending}"))
}

/// The versions here that the source has only as rescued ones, as on the way back after a failover.
pub(super) fn rescued_originals(view: &View<'_>, all: &Versions) -> Vec<Version> {
    let originals = |told: &SourceSchema| {
        let subject = Subject::parse(&told.subject).ok()?;
        let holders = view.holders(&view.by_id(told.id, &subject.whole_context()).ok()?);
        holders
            .iter()
            .any(|it| rescued_subject(&it.subject).is_ok_and(|it| it == subject))
            .then_some(holders)
    };
    let rescued = all.values().filter(|it| it.subject.contains(RESCUED));
    let is_listed = |ours: &Version| {
        all.get(&(ours.subject.to_string(), ours.number)).is_some_and(|it| it.id == ours.id)
    };
    rescued.filter_map(|it| originals(it)).flatten().filter(|it| !is_listed(it)).collect()
}

impl Imported {
    /// Removes the versions that the source has rescued, or has deleted permanently and given their numbers to others.
    fn make_room(
        &self,
        view: &View<'_>,
        all: &Versions,
        was_copied: &dyn Fn(&Version) -> bool,
    ) -> Result<(), Error> {
        let may_go = |ours: &Version| {
            self.done.contains_key(&(ours.subject.to_string(), ours.number))
                || all.values().any(|it| it.has_id_of(ours))
                || was_copied(ours)
        };
        let replaced = all.values().filter_map(|told| {
            // An emptied registry gives out ids again, which no deletion does.
            told.namesake(view).filter(|ours| {
                ours.id != told.id && told.has_same_id(view) != Some(false) && may_go(ours)
            })
        });
        rescued_originals(view, all)
            .into_iter()
            .chain(replaced)
            .try_for_each(|it| remove(view, &it, &may_go))
    }

    /// Fails if a record could be decoded with the wrong schema. `was_copied` says whether an earlier process has copied a version.
    pub(super) fn import(
        &mut self,
        view: &View<'_>,
        all: &Versions,
        was_copied: &dyn Fn(&Version) -> bool,
    ) -> Result<(), Fault> {
        self.make_room(view, all, was_copied)?;
        self.done.retain(|name, _| {
            let versions = |subject| view.versions(&subject, true).unwrap_or_default();
            let is_here = |subject| versions(subject).iter().any(|it| it.number == name.1);
            all.contains_key(name) || Subject::parse(&name.0).is_ok_and(is_here)
        });
        let mut left = Vec::from_iter(all.values().filter(|it| {
            let is_here = it.namesake(view).is_some() || self.refused.contains_key(&it.name());
            !is_here || self.done.get(&it.name()) != Some(&it.content())
        }));
        // This mostly has references before those that use them.
        left.cold_sort_by_key(|it| it.id);
        loop {
            let (count, mut invalid) = (left.len(), Vec::new());
            for told in left {
                match told.register(view) {
                    Ok(_) => drop(self.refused.remove(&told.name())),
                    Err(
                        why @ (Error::Invalid(_) | Error::InvalidSubject(_) | Error::TooLarge(_)),
                    ) => {
                        self.refused.insert(told.name(), format!("{told} is not copied: {why}"));
                        invalid.push(told);
                    }
                    Err(error) => return Err(format!("{told} cannot be copied: {error}").into()),
                }
                self.done.insert(told.name(), told.content());
            }
            // Some may have lacked only a reference.
            if invalid.is_empty() || invalid.len() == count {
                self.refused.retain(|name, _| all.contains_key(name));
                return Ok(());
            }
            left = invalid;
        }
    }
}

/// Makes the ids resolve that the source has given out since the link finished. Their subjects may have other versions here by
/// now, so they get subjects of their own. Returns what is not rescued.
pub(super) fn rescue(view: &View<'_>, all: &Versions) -> Result<Vec<String>, Fault> {
    let (mut left, mut notes) = (Vec::from_iter(all.values()), Vec::new());
    left.cold_sort_by_key(|it| it.id);
    for told in left {
        match rescue_one(view, told, all) {
            Ok(()) => {}
            Err(
                why @ (Error::Invalid(_)
                | Error::InvalidSubject(_)
                | Error::TooLarge(_)
                | Error::NotPermitted(_)),
            ) => {
                notes.push(format!(
                    "{told} is not rescued, so decode its records with the source's registry: {why}"
                ));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(notes)
}

fn rescue_one(view: &View<'_>, told: &SourceSchema, all: &Versions) -> Result<(), Error> {
    let (subject, mut draft) = told.draft()?;
    for reference in &mut draft.references {
        let target = subject.resolve(&reference.subject)?;
        let theirs =
            u32::try_from(reference.version).ok().and_then(|it| all.get(&(target.to_string(), it)));
        if let Some(theirs) =
            theirs.filter(|it| it.namesake(view).is_none_or(|ours| ours.id != it.id))
        {
            let ours = view.by_id(theirs.id, &target)?;
            // It covers the references.
            draft.guid = None;
            (reference.subject, reference.version) =
                (ours.subject.to_string(), ours.number.cast_signed());
        }
    }
    if let Ok(holder) = view.by_id(told.id, &subject.whole_context()) {
        let found = view.look_up(
            &holder.subject,
            &Draft { id: None, version: None, guid: None, ..draft },
            true,
        );
        return found
            .map(drop)
            .map_err(|_| Error::NotPermitted("its id means another schema here".to_owned()));
    }
    let rescued = rescued_subject(&subject)?;
    view.set_mode(&rescued, Some(Mode::Import), true)?;
    let registered = view.register(&rescued, &Draft { version: None, ..draft });
    view.set_mode(&rescued, None, true).and(registered.map(drop))
}

/// Keeps this registry from giving out ids while a link copies schemas, and lets it again after the last. `was_copying` says
/// that a link did until now.
pub(crate) fn set_mode(here: &Here, was_copying: bool) -> Result<(), Fault> {
    here.records.catch_up()?;
    let links = here.records.definitions();
    let copies = links.values().any(|(it, _)| !it.is_finished && !it.registry_url.is_empty());
    if !copies && !was_copying {
        return Ok(());
    }
    let (view, all) = (here.registry.view()?, Subject::default());
    if copies {
        view.set_mode(&all, Some(Mode::Import), true)?;
    } else if view.own_mode(&all) == Some(Mode::Import) {
        let contexts = view.subjects(true).into_iter().map(|it| it.whole_context());
        for context in set_of(contexts.chain([all.clone()])) {
            let id = view.highest_id(&context).saturating_add(RESERVED_IDS);
            // Clients have signed ids, and some must be left.
            if id < i32::MAX.unsigned_abs() - RESERVED_IDS {
                view.retire_ids(&context, id)?;
            }
        }
        view.set_mode(&all, None, true)?;
    }
    Ok(())
}
