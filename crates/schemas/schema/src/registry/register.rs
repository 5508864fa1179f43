//! Decides on a new version: whether it is taken, and its number, id and GUID.

use md5::{Digest as _, Md5};

use super::RESERVED_IDS;
use super::candidate::{Annotations, Candidate};
use super::commit::{Change, Decision};
use super::index::By;
use super::limits::NUMBER_MAX;
use super::records::{Record, encode};
use super::{Definition, Draft, Error, Guid, Mode, Reference, Subject, Version, View};
use crate::{DEFINITION_BYTES_MAX, Digest};

impl View<'_> {
    /// Adds a version to a subject, unless one has this schema already. Returns either. Blocks.
    ///
    /// # Errors
    /// The schema is invalid or incompatible, the mode or a limit forbids it, or metadata failed.
    pub fn register(&self, subject: &Subject, draft: &Draft) -> Result<Version, Error> {
        if subject.is_context() || subject.name().starts_with(":*:") {
            return Err(Error::InvalidSubject(format!(
                "'{subject}' stands for many subjects; name one"
            )));
        }
        let mut candidate = self.candidate(draft, self.basis(subject, draft)?)?;
        if let Some(why) = self.objection(subject, draft, &candidate)? {
            return Err(Error::Incompatible(why));
        }
        let registered = self.registry.change(|| {
            let basis = self.basis(subject, draft)?;
            if basis != candidate.basis {
                candidate = self.candidate(draft, basis)?;
            }
            let record = self.record(subject);
            match draft.id.filter(|_| self.mode(subject) == Mode::Import) {
                Some(id) => self.import(&record, draft, &candidate, id),
                None => self.append(&record, draft, &mut candidate),
            }
        });
        registered.map_err(Error::overtaken)
    }

    fn append(
        &self,
        record: &Record,
        draft: &Draft,
        candidate: &mut Candidate,
    ) -> Decision<Version> {
        let subject = &record.subject;
        let annotations = self.inherited(record, draft)?;
        for wanted in [Annotations::as_sent(draft)?.digest, annotations.digest] {
            if let Some(known) = known(record, draft, candidate, wanted) {
                return Ok((known.clone(), None));
            }
        }
        self.check_appendable(record, draft, candidate)?;
        let earlier = record.listed(false).filter(|_| !draft.is_unchecked).collect();
        let conflicts = self.conflicts(subject, candidate, &annotations, earlier)?;
        if !conflicts.is_empty() {
            return Err(Error::Incompatible(format!(
                "Schema being registered is incompatible with an earlier schema for subject \"{subject}\", whose level is {}: {}",
                self.config(subject).level().name(),
                conflicts.join("; ")
            )));
        }
        let (mut new, definition) =
            self.new_version(record, draft, candidate, &candidate.text, annotations)?;
        let first_id = thetis_catalog::first_schema_id(self.registry.store())?;
        let index = self.registry.index.read();
        let is_twin =
            |it: &&Version| is_same(it, &new) && it.subject.context() == subject.context();
        if let Some(twin) = index.find(By::Identity(new.identity)).find(is_twin) {
            return added(record, sharing(twin, new), None);
        }
        let retired_id = index.record(&Subject::default()).retired_id;
        new.id = match index.highest_id(subject) {
            // The former source of a link may have begun this context too.
            0 if retired_id >= RESERVED_IDS => retired_id + 1,
            highest => highest + 1,
        }
        .max(first_id);
        // The same text can be another schema: in another language, or with the references of another context.
        while index.find(By::Guid(new.guid)).any(|it| !is_same(it, &new)) {
            new.guid = Guid::from_bytes(Md5::digest(encode(&(new.guid, new.identity))).into());
        }
        added(record, new, Some(definition))
    }

    fn check_appendable(
        &self,
        record: &Record,
        draft: &Draft,
        candidate: &Candidate,
    ) -> Result<(), Error> {
        let subject = &record.subject;
        if !draft.is_unchecked {
            self.check_writable(subject)?;
        }
        if self.mode(subject) == Mode::Import {
            let why = format!(
                "Subject '{subject}' is in mode IMPORT; give the schema's id, or set the mode READWRITE"
            );
            return Err(Error::NotPermitted(why));
        }
        if let Some(id) = draft.id {
            let why = format!(
                "Subject '{subject}' is not in mode IMPORT; set that mode, or leave out the id {id}"
            );
            return Err(Error::NotPermitted(why));
        }
        let next = next_number(record);
        if let Some(number) = draft.version.filter(|number| *number != next) {
            let why = format!(
                "the next version of '{subject}' is {next}, not {number}; leave out the version"
            );
            return Err(Error::Invalid(why));
        }
        match candidate.basis.targets.iter().find(|it| it.is_deleted) {
            Some(Version { subject, number, .. }) => Err(Error::Invalid(format!(
                "it refers to version {number} of '{subject}', which is soft-deleted; refer to another"
            ))),
            None => Ok(()),
        }
    }

    fn import(
        &self,
        record: &Record,
        draft: &Draft,
        candidate: &Candidate,
        id: u32,
    ) -> Decision<Version> {
        let annotations = Annotations::as_sent(draft)?;
        let known = known(record, draft, candidate, annotations.digest);
        // The source computed its GUID from its own text. But readers expect no descriptor in base64.
        let text = if draft.is_descriptor() { &candidate.text } else { draft.unmarked_text() };
        let (mut new, definition) =
            self.new_version(record, draft, candidate, text, annotations)?;
        (new.id, new.guid) = (id, draft.guid.unwrap_or(new.guid));

        let is_other = |it: &Version| {
            !is_same(it, &new) || it.id != id || draft.guid.is_some_and(|guid| guid != it.guid)
        };
        let taken = |what: String| {
            Err(Error::NotPermitted(format!(
                "{what} is taken by another schema, id or GUID; delete that permanently, or import into an empty context"
            )))
        };
        match known.or(record.numbered(new.number)) {
            Some(it) if is_other(it) => {
                return taken(format!("Version {} of '{}'", it.number, it.subject));
            }
            Some(it) => return Ok((it.clone(), None)),
            None => {}
        }
        let index = self.registry.index.read();
        match index.find(By::Id(id)).find(|it| it.subject.context() == record.subject.context()) {
            Some(it) if is_other(it) => taken(format!("The id {id}")),
            Some(twin) => added(record, sharing(twin, new), None),
            None if index.find(By::Guid(new.guid)).any(|it| !is_same(it, &new)) => {
                let why = format!(
                    "The GUID {} is taken by another schema; delete that permanently, or give another",
                    new.guid
                );
                Err(Error::NotPermitted(why))
            }
            None => added(record, new, Some(definition)),
        }
    }

    /// A version that has no id yet, and its encoded definition.
    fn new_version(
        &self,
        record: &Record,
        draft: &Draft,
        candidate: &Candidate,
        text: &str,
        annotations: Annotations,
    ) -> Result<(Version, Vec<u8>), Error> {
        let definition = Definition { text: text.to_owned(), ..annotations.definition };
        let encoded = encode(&definition);
        if encoded.len() > DEFINITION_BYTES_MAX {
            let why = format!(
                "the schema has {} bytes; use at most {DEFINITION_BYTES_MAX}",
                encoded.len()
            );
            return Err(Error::TooLarge(why));
        }
        let version = Version {
            subject: record.subject.clone(),
            number: draft.version.unwrap_or_else(|| next_number(record)),
            id: 0,
            guid: guid_of(&definition, &candidate.basis.references),
            format: draft.format,
            references: candidate.basis.references.clone(),
            is_deleted: draft.is_deleted,
            registered_ms: self.registry.clock.wall_ms(),
            identity: candidate.identity,
            normal_identity: candidate.normal_identity,
            annotations: annotations.digest,
            definition: Digest::of(&encoded),
            definition_bytes: encoded.len(),
        };
        Ok((version, encoded))
    }
}

/// The version that has all that the draft asks for. It is live, unless the draft is soft-deleted from the start.
fn known<'a>(
    record: &'a Record,
    draft: &Draft,
    candidate: &Candidate,
    annotations: Digest,
) -> Option<&'a Version> {
    let equal = record
        .listed(draft.is_deleted)
        .filter(|it| candidate.is_in(it) && it.annotations == annotations);
    equal
        .filter(|it| draft.id.is_none_or(|id| id == it.id))
        .filter(|it| draft.version.is_none_or(|number| number == it.number))
        .max_by_key(|it| it.identity == candidate.identity)
}

fn next_number(record: &Record) -> u32 {
    record.versions.last().map_or(1, |last| last.number + 1)
}

fn is_same(one: &Version, other: &Version) -> bool {
    one.identity == other.identity && one.annotations == other.annotations
}

/// `new` with the id, GUID and definition of `twin`.
fn sharing(twin: &Version, new: Version) -> Version {
    let Version { id, guid, definition, definition_bytes, .. } = *twin;
    Version { id, guid, definition, definition_bytes, ..new }
}

fn added(record: &Record, new: Version, definition: Option<Vec<u8>>) -> Decision<Version> {
    for (what, number, remedy) in [("id", new.id, "context"), ("version", new.number, "subject")] {
        if !(1..=NUMBER_MAX).contains(&number) {
            let why = format!(
                "the {what} {number} is not between 1 and {NUMBER_MAX}; use another {remedy}"
            );
            return Err(Error::TooLarge(why));
        }
    }
    let mut record = record.clone();
    record
        .versions
        .insert(record.versions.partition_point(|it| it.number < new.number), new.clone());
    Ok((new, Some(Change { record, definition })))
}

fn guid_of(definition: &Definition, references: &[Reference]) -> Guid {
    let mut hash = Md5::new_with_prefix(&definition.text);
    for reference in references {
        hash.update(&reference.name);
        hash.update(&reference.subject);
        hash.update(reference.version.to_be_bytes());
    }
    for annotation in definition.metadata.iter().chain(&definition.rule_set) {
        hash.update(annotation.to_string());
    }
    Guid::from_bytes(hash.finalize().into())
}
