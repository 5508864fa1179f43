//! Adds the source's versions to this registry, with their ids, numbers and GUIDs. An id never gets a second meaning.

use std::collections::{BTreeMap, BTreeSet};

use thetis_schema::registry::{Draft, Error, Mode, Subject, Version, View, Which};

use super::listing::{SourceSchema, Versions};
use crate::fault::Fault;
use crate::here::Here;
use crate::reconcile::checksum;
use crate::records::RESCUED;

/// Ids that a switch leaves to the source, which may have given them out unseen.
const RESERVED_IDS: u32 = 100_000;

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
            .filter(|ours| ours.id != self.id && !all.values().any(|it| it.id == ours.id))
    }

    /// Imports it in place of the version that has its number here.
    pub(super) fn replace(&self, view: &View<'_>, ours: &Version) -> Result<Version, Error> {
        let ((subject, draft), which) = (self.draft()?, Some(Which::Number(ours.number)));
        if !ours.is_deleted {
            view.delete(&subject, which, false)?;
        }
        view.delete(&subject, which, true)?;
        view.register(&subject, &draft)
    }
}

impl Imported {
    /// Fails if a record could be decoded with the wrong schema. `was_copied` says whether an earlier process has copied a
    /// version. If the source has given the number of such a one to another schema, it has deleted the first permanently.
    pub(super) fn import(
        &mut self,
        view: &View<'_>,
        all: &Versions,
        was_copied: &dyn Fn(&SourceSchema) -> bool,
    ) -> Result<(), Fault> {
        let mut left = Vec::from_iter(all.values().filter(|it| {
            let is_here = it.namesake(view).is_some() || self.refused.contains_key(&it.name());
            !is_here || self.done.get(&it.name()) != Some(&it.content())
        }));
        // This mostly has references before those that use them.
        left.sort_by_key(|it| it.id);
        loop {
            let (count, mut invalid) = (left.len(), Vec::new());
            for told in left {
                let replaced = told.namesake(view).filter(|ours| {
                    ours.id != told.id
                        && told.has_same_id(view) != Some(false)
                        && (told.obstacle(view, all).is_none()
                            || self.done.contains_key(&told.name())
                            || was_copied(told))
                });
                let imported = match replaced {
                    Some(ours) => told.replace(view, &ours),
                    None => {
                        told.draft().and_then(|(subject, draft)| view.register(&subject, &draft))
                    }
                };
                match imported {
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
    left.sort_by_key(|it| it.id);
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
    let (topic, ending) = subject.name().split_at(subject.topic().len());
    let rescued = subject.resolve(&format!("{topic}{RESCUED}{ending}"))?;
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
        for context in BTreeSet::from_iter(contexts.chain([all.clone()])) {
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
