//! A schema that a client has sent, once it is parsed: which version has it already, and whether it may follow the others.
//! Changes nothing.

use std::collections::HashSet;

use thetis_schema_formats::{ParseError, Parsed};
use thetis_types::{ColdSort, set_of};

use super::config::merged;
use super::index::By;
use super::limits::{CONFIG_BYTES_MAX, DEPENDENCIES_MAX};
use super::load::{parse, too_many_references};
use super::records::{Record, encode};
use super::{
    CompatibilityPolicy, Definition, Draft, Error, Mode, Reference, Subject, Version, View, Which,
};
use crate::{Digest, Direction};

/// What the parsing of a draft depends on. Another change can alter it.
#[derive(PartialEq)]
pub(super) struct Basis {
    /// With numbers in the place of -1.
    pub(super) references: Vec<Reference>,
    pub(super) targets: Vec<Version>,
    normalize: bool,
}

pub(super) struct Candidate {
    pub(super) basis: Basis,
    /// Canonical or normalized.
    pub(super) text: String,
    pub(super) identity: Digest,
    pub(super) normal_identity: Digest,
    pub(super) parsed: Parsed,
    /// Why it is not strictly valid.
    flaw: Option<ParseError>,
    /// Comparisons that need not be repeated when another change comes first.
    passed: HashSet<(Digest, Direction, Option<CompatibilityPolicy>)>,
}

impl Candidate {
    /// Whether the version has this schema, whatever its metadata and rules.
    pub(super) fn is_in(&self, version: &Version) -> bool {
        version.identity == self.identity
            || (self.basis.normalize && version.normal_identity == self.normal_identity)
    }
}

/// The metadata and rules of a schema.
pub(super) struct Annotations {
    /// Without a text.
    pub(super) definition: Definition,
    pub(super) digest: Digest,
}

impl Annotations {
    pub(super) fn as_sent(draft: &Draft) -> Result<Annotations, Error> {
        Annotations::of(merged([&draft.metadata]), merged([&draft.rule_set]))
    }

    fn of(
        metadata: Option<serde_json::Value>,
        rule_set: Option<serde_json::Value>,
    ) -> Result<Annotations, Error> {
        let definition = Definition { text: String::new(), metadata, rule_set };
        let encoded = encode(&definition);
        if encoded.len() > CONFIG_BYTES_MAX {
            let bytes = encoded.len();
            return Err(Error::TooLarge(format!(
                "metadata and rules have {bytes} bytes; use at most {CONFIG_BYTES_MAX}"
            )));
        }
        Ok(Annotations { definition, digest: Digest::of(&encoded) })
    }
}

impl View<'_> {
    /// The version of a subject that has this schema. Blocks.
    ///
    /// # Errors
    /// There is none, it is denied, the schema is invalid, or metadata failed.
    pub fn look_up(
        &self,
        subject: &Subject,
        draft: &Draft,
        with_deleted: bool,
    ) -> Result<Version, Error> {
        let record = self.record(subject);
        if self.first_readable(record.listed(with_deleted)).is_none() {
            self.existing(subject, with_deleted)?;
        }
        let candidate = self.candidate(draft, self.basis(subject, draft)?)?;
        let wanted = [Annotations::as_sent(draft)?.digest, self.inherited(&record, draft)?.digest];
        // A serializer knows only the text, also where others have added rules to it.
        let takes_any = draft.metadata.is_none() && draft.rule_set.is_none();
        let mut found =
            Vec::from_iter(record.listed(with_deleted).rev().filter(|it| candidate.is_in(it)));
        found.retain(|it| takes_any || wanted.contains(&it.annotations));
        found.cold_sort_by_key(|it| {
            (it.is_deleted, it.annotations != wanted[0], it.identity != candidate.identity)
        });
        match self.first_readable(found) {
            Some(version) => Ok(version.clone()),
            None => self.check_listing(subject).and(Err(Error::NoSchema(None))),
        }
    }

    /// Why the schema may not follow one version, or those that the subject's level names. Nothing if it may. Blocks.
    ///
    /// # Errors
    /// There is no such version, it is denied, the schema is invalid, or metadata failed.
    pub fn check(
        &self,
        subject: &Subject,
        draft: &Draft,
        against: Option<Which>,
    ) -> Result<Vec<String>, Error> {
        self.check_listing(subject)?;
        let record = self.record(subject);
        let earlier = match against {
            None => Vec::from_iter(record.listed(false)),
            Some(Which::Latest) => Vec::from_iter(record.listed(false).next_back()),
            Some(which @ Which::Number(number)) => {
                vec![
                    record
                        .numbered(number)
                        .filter(|it| !it.is_deleted)
                        .ok_or(Error::NoVersion(which))?,
                ]
            }
        };
        let mut candidate = self.candidate(draft, self.basis(subject, draft)?)?;
        let mut conflicts =
            self.conflicts(subject, &mut candidate, &self.inherited(&record, draft)?, earlier)?;
        if conflicts.is_empty() && !matches!(against, Some(Which::Number(_))) {
            conflicts.extend(self.objection(subject, draft, &candidate)?);
        }
        Ok(conflicts)
    }

    pub(super) fn basis(&self, subject: &Subject, draft: &Draft) -> Result<Basis, Error> {
        if draft.references.len() > DEPENDENCIES_MAX {
            return Err(too_many_references());
        }
        let is_import = draft.id.is_some() && self.mode(subject) == Mode::Import;
        let normalize =
            !is_import && (draft.normalize || self.config(subject).normalize == Some(true));
        let mut references = draft.references.clone();
        if normalize {
            references.sort();
            references.dedup();
        }
        let mut targets = Vec::new();
        for Reference { name, subject: named, version } in &mut references {
            let invalid = |why: &str| {
                Error::Invalid(format!(
                    "the reference {name:?} names version {version} of '{named}', which {why}"
                ))
            };
            let which = match *version {
                -1 => Which::Latest,
                number => Which::Number(u32::try_from(number).unwrap_or(0)),
            };
            let target = match self.version(&subject.resolve(named)?, which, which != Which::Latest)
            {
                Err(error) if error.is_not_found() => {
                    Err(invalid("does not exist; register it first"))
                }
                Ok(it) if it.format != draft.format => Err(invalid(&format!(
                    "is {}; refer to a schema of type {}",
                    it.format, draft.format
                ))),
                other => other,
            }?;
            *version = target.number.cast_signed();
            targets.push(target);
        }
        Ok(Basis { references, targets, normalize })
    }

    pub(super) fn candidate(&self, draft: &Draft, basis: Basis) -> Result<Candidate, Error> {
        let follow = || self.follow(&basis.references, basis.targets.clone());
        let dependencies =
            self.with_targets_of(&basis.targets, follow).map_err(Error::overtaken)?;
        let (parsed, flaw) = parse(draft.format, draft.unmarked_text(), &dependencies)?;
        let flaw = flaw.filter(|_| !draft.is_unchecked);
        let normalized = parsed.normalized();
        let text = if basis.normalize { normalized.clone() } else { parsed.canonical() };
        let format = draft.format.to_string();
        let referred =
            Vec::from_iter(basis.references.iter().zip(basis.targets.iter().map(|it| it.identity)));
        let identity = Digest::of(&encode(&(&format, &text, &referred)));
        let normal_identity = Digest::of(&encode(&(&format, normalized, set_of(referred))));
        // Stored identities have the options in the order of their numbers, so only the text changes.
        let text = match &parsed {
            Parsed::Protobuf(file) if basis.normalize => file.normalized_with_options(),
            _ => text,
        };
        let is_known = self.registry.index.read().find(By::Identity(identity)).next().is_some();
        // Printing can take a text beyond a limit. What is stored has to be readable.
        let parsed = if is_known || text == draft.text {
            parsed
        } else {
            parse(draft.format, &text, &dependencies)?.0
        };
        Ok(Candidate {
            basis,
            text,
            identity,
            normal_identity,
            parsed,
            flaw,
            passed: HashSet::new(),
        })
    }

    /// The metadata and rules that a new version gets from the draft, the latest version and the settings.
    pub(super) fn inherited(&self, record: &Record, draft: &Draft) -> Result<Annotations, Error> {
        let none = Annotations::of(None, None)?;
        let latest = match record.listed(false).next_back() {
            Some(latest) if latest.annotations != none.digest => self.definition(latest)?,
            _ => none.definition,
        };
        let config = self.config(&record.subject);
        let metadata = draft.metadata.clone().or(latest.metadata);
        let rule_set = draft.rule_set.clone().or(latest.rule_set);
        Annotations::of(
            merged([&config.default_metadata, &metadata, &config.override_metadata]),
            merged([&config.default_rule_set, &rule_set, &config.override_rule_set]),
        )
    }

    /// The reasons of the first comparison with `earlier` versions that fails.
    pub(super) fn conflicts(
        &self,
        subject: &Subject,
        candidate: &mut Candidate,
        annotations: &Annotations,
        mut earlier: Vec<&Version>,
    ) -> Result<Vec<String>, Error> {
        let config = self.config(subject);
        if let Some(flaw) = &candidate.flaw
            && config.validate_new_schemas != Some(false)
        {
            return Err(Error::Invalid(format!("{flaw}; or set validateNewSchemas to false")));
        }
        let check_time = self.time_limit(subject);
        if let Some(name) = &config.compatibility_group
            && let Some(group) = annotations.definition.property(name)
        {
            for version in std::mem::take(&mut earlier) {
                check_time()?;
                if version.annotations == annotations.digest
                    || self.definition(version)?.property(name) == Some(group)
                {
                    earlier.push(version);
                }
            }
        }
        for (version, direction) in config.level().comparisons(&earlier) {
            let comparison = (version.identity, direction, config.compatibility_policy);
            if candidate.passed.contains(&comparison) {
                continue;
            }
            check_time()?;
            let (old, new, number) = (&self.parsed(version)?, &candidate.parsed, version.number);
            let (reader, writer) = direction.reader_and_writer(new, old);
            let reasons = reader.reads(writer, config.policy());
            if !reasons.is_empty() {
                if self.is_excused(config.level(), old, new) {
                    continue;
                }
                let old_name = format!("version {number}");
                let (reader, writer) = direction.reader_and_writer("the new schema", &old_name);
                let explain = |reason| format!("{reader} cannot read {writer}: {reason}");
                return Ok(reasons.iter().map(explain).collect());
            }
            candidate.passed.insert(comparison);
        }
        Ok(Vec::new())
    }
}
