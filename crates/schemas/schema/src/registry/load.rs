//! Reads definitions, follows their references, and caches what is parsed from them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use thetis_schema_formats::{Dependency, Format, ParseError, Parsed, avro};
use thetis_types::{map_of, turn};

use super::limits::{
    CACHED_BYTES_MAX, CHECK_TIME_MAX, DEPENDENCIES_MAX, DEPENDENCY_BYTES_MAX,
    PARALLEL_PARSE_BYTES_MAX,
};
use super::{Definition, Error, Reference, Subject, Version, View, Which, parser};
use crate::Digest;
use crate::definitions::damaged;

/// What a cached schema counts besides its own estimate.
const CACHE_ENTRY_BYTES: usize = 64 << 10;

/// Parsed schemas by their identity, so none is ever stale. The oldest goes first.
#[derive(Default)]
pub(super) struct Cache {
    parsed: BTreeMap<Digest, Parsed>,
    sizes: VecDeque<(Digest, usize)>,
    bytes: usize,
}

impl Cache {
    fn insert(&mut self, identity: Digest, parsed: Parsed, bytes: usize) {
        if self.parsed.insert(identity, parsed).is_some() {
            return;
        }
        self.bytes += bytes;
        while self.bytes > CACHED_BYTES_MAX
            && let Some((oldest, its_bytes)) = self.sizes.pop_front()
        {
            self.parsed.remove(&oldest);
            self.bytes -= its_bytes;
        }
        self.sizes.push_back((identity, bytes));
    }
}

/// A step of the walk through references.
enum Step {
    Enter(String, Version),
    /// All that the version refers to has been read.
    Read(String, Version),
}

impl View<'_> {
    /// The text, metadata and rules of a version. Blocks.
    ///
    /// # Errors
    /// Metadata failed, or the version was deleted permanently meanwhile.
    pub fn definition(&self, version: &Version) -> Result<Definition, Error> {
        let stored = self.registry.definitions().get(version.definition)?;
        let stored = stored.ok_or_else(|| Error::NoSchema(Some(version.id.to_string())))?;
        Ok(postcard::from_bytes(&stored).map_err(|why| damaged(version.definition, why))?)
    }

    /// The names and texts of all that a version refers to, each after those that it needs itself. Blocks.
    ///
    /// # Errors
    /// As [`View::definition`].
    pub fn dependencies(&self, version: &Version) -> Result<Vec<(String, String)>, Error> {
        self.with_targets_of(std::slice::from_ref(version), || {
            self.follow(&version.references, self.targets(version)?)
        })
    }

    /// Calls `read` while the index has exactly what `versions` refer to, directly or not. Blocks if they refer to any.
    ///
    /// Subjects are not read at one moment, so the index may have a version before its target, or still have it when its
    /// target has been replaced. But a target cannot change while the version exists:
    ///
    /// 1. The first refresh brings all that is older than the versions.
    /// 2. The second one shows that they still existed after `read`.
    pub(super) fn with_targets_of<T>(
        &self,
        versions: &[Version],
        read: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, Error> {
        if versions.iter().all(|it| it.references.is_empty()) {
            return read();
        }
        self.registry.refresh()?;
        let outcome = read();
        self.registry.refresh()?;
        let is_gone = |version: &&Version| {
            let record = self.record(&version.subject);
            record.numbered(version.number).is_none_or(|it| it.identity != version.identity)
        };
        match versions.iter().find(is_gone) {
            Some(gone) => Err(Error::NoSchema(Some(gone.id.to_string()))),
            None => outcome,
        }
    }

    /// The schema of a version. Blocks unless it is cached.
    ///
    /// # Errors
    /// As [`View::definition`].
    pub fn parsed(&self, version: &Version) -> Result<Parsed, Error> {
        if let Some(parsed) = self.registry.cache.lock().parsed.get(&version.identity) {
            return Ok(parsed.clone());
        }
        let text = self.definition(version)?.text;
        let dependencies = self.dependencies(version)?;
        let (parsed, _) = parse(version.format, &text, &dependencies)?;
        self.registry.cache.lock().insert(
            version.identity,
            parsed.clone(),
            CACHE_ENTRY_BYTES + parsed.memory_bytes(),
        );
        Ok(parsed)
    }

    /// The latest version whose metadata has all these properties. Blocks.
    ///
    /// # Errors
    /// There is none, it is denied, or metadata failed.
    pub fn latest_with(
        &self,
        subject: &Subject,
        properties: &[(&str, &str)],
        with_deleted: bool,
    ) -> Result<Version, Error> {
        let check_time = self.time_limit(subject);
        for version in self.existing(subject, with_deleted)?.listed(with_deleted).rev() {
            check_time()?;
            let definition = self.definition(version)?;
            if properties.iter().all(|(name, value)| definition.property(name) == Some(value)) {
                return Ok(version.clone());
            }
        }
        Err(Error::NoSchema(None))
    }

    /// A function that fails once going through the versions of `subject` has taken too long.
    pub(super) fn time_limit(&self, subject: &Subject) -> impl Fn() -> Result<(), Error> {
        // Readers of records must not wait that long for a turn.
        turn::end_if(|| true);
        let clock = &self.registry.clock;
        let deadline = clock.monotonic() + CHECK_TIME_MAX;
        move || match clock.monotonic() < deadline {
            true => Ok(()),
            false => Err(Error::TooLarge(format!(
                "comparing the versions of '{subject}' takes more than {CHECK_TIME_MAX:?}; delete old versions, or use a \
                 level that is not transitive"
            ))),
        }
    }

    /// As [`View::dependencies`], for `references` that name the versions `targets`. Of several versions under one name,
    /// a direct reference counts, or else the first.
    pub(super) fn follow(
        &self,
        references: &[Reference],
        targets: Vec<Version>,
    ) -> Result<Vec<(String, String)>, Error> {
        let steps = |references: &[Reference], targets: Vec<Version>| {
            let named = references.iter().zip(targets).rev();
            Vec::from_iter(
                named.map(|(reference, target)| Step::Enter(reference.name.clone(), target)),
            )
        };
        let direct = map_of(references.iter().map(|it| &it.name).zip(targets.clone()));
        let mut due = steps(references, targets);
        let (mut names, mut avro_texts) = (BTreeSet::new(), BTreeSet::new());
        let (mut found, mut bytes) = (Vec::new(), 0);
        while let Some(step) = due.pop() {
            match step {
                Step::Enter(name, version) if names.insert(name.clone()) => {
                    let version = direct.get(&name).cloned().unwrap_or(version);
                    bytes +=
                        version.definition_bytes + size_of::<Step>() * version.references.len();
                    if names.len() > DEPENDENCIES_MAX || bytes > DEPENDENCY_BYTES_MAX {
                        return Err(too_many_references());
                    }
                    let further = steps(&version.references, self.targets(&version)?);
                    due.push(Step::Read(name, version));
                    due.extend(further);
                }
                // One Avro schema may define the types of several names.
                Step::Read(name, it)
                    if it.format != Format::Avro || avro_texts.insert(it.identity) =>
                {
                    found.push((name, self.definition(&it)?.text));
                }
                Step::Enter(..) | Step::Read(..) => {}
            }
        }
        Ok(found)
    }

    fn targets(&self, version: &Version) -> Result<Vec<Version>, Error> {
        let all = View::of(self.registry);
        version
            .targets()
            .map(|(subject, number)| all.version(&subject, Which::Number(number), true))
            .collect()
    }
}

pub(super) fn too_many_references() -> Error {
    Error::TooLarge(format!(
        "the schema refers to more than {DEPENDENCIES_MAX} schemas or {DEPENDENCY_BYTES_MAX} bytes, directly or not; refer \
         to fewer"
    ))
}

/// Other registries and Pulsar accept Avro with flaws, such as a default of the wrong type. What they have must stay
/// readable, so a flaw is returned with the schema.
pub(super) fn parse(
    format: Format,
    text: &str,
    dependencies: &[(String, String)],
) -> Result<(Parsed, Option<ParseError>), Error> {
    let imported_bytes: usize = dependencies.iter().map(|(_, text)| text.len()).sum();
    if text.len() + imported_bytes <= PARALLEL_PARSE_BYTES_MAX {
        return parse_here(format, text, dependencies);
    }
    let (text, dependencies) = (text.to_owned(), dependencies.to_vec());
    parser::run(move || parse_here(format, &text, &dependencies))
}

fn parse_here(
    format: Format,
    text: &str,
    dependencies: &[(String, String)],
) -> Result<(Parsed, Option<ParseError>), Error> {
    let dependencies =
        Vec::from_iter(dependencies.iter().map(|(name, text)| Dependency { name, text }));
    match Parsed::parse(format, text, &dependencies) {
        Err(flaw @ ParseError::Invalid(_)) if format == Format::Avro => {
            match avro::Schema::parse_lenient_with(text, &dependencies) {
                Ok(schema) => Ok((Parsed::Avro(schema.into()), Some(flaw))),
                Err(_) => Err(flaw.into()),
            }
        }
        parsed => Ok((parsed?, None)),
    }
}
