//! Reads a state file and its password files. Owns the line numbers in errors.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use serde_json::Value;
use thetis_admin::api::state::{OfflineSpaces, State, StateProblem};
use thetis_input::{encoding, secret};
use thetis_node::config::settings::Settings;
use thetis_node::config::syntax;
use thetis_node::config::value::Value as _;
use thetis_types::quantity::bare;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::exit::Failure;
use crate::topic::doubt;

/// Bytes of a state file.
const FILE_BYTES_MAX: u64 = 16 << 20;

const FORM: &str = "the file is TOML, with lines such as [[topic]] and name = \"orders\"";

/// A file that has no problem of its own. A cluster may still refuse it.
pub(crate) struct StateFile {
    pub(crate) state: State,
    path: PathBuf,
    text: String,
    /// Where each value is in the text, by names such as `topic.0.settings.retention.ms`.
    places: BTreeMap<String, usize>,
}

impl StateFile {
    pub(crate) fn read(path: &Path, warn: fn(String)) -> Result<StateFile, Failure> {
        StateFile::parse(path, warn).map_err(|why| Failure::usage(why).hint("nothing was changed"))
    }

    /// Reads `apply.file`, if it is set. Warnings go to the log.
    pub(crate) fn of_node(settings: &Settings) -> Result<Option<StateFile>, Failure> {
        let read = |path| StateFile::for_start(path, |warning| tracing::warn!("{warning}"));
        settings.apply_file.0.as_deref().map(read).transpose()
    }

    /// A node may be the first of a new cluster, so it refuses all that such a cluster would.
    fn for_start(path: &Path, warn: fn(String)) -> Result<StateFile, Failure> {
        let file = StateFile::read(path, warn)?;
        let pulsar = OfflineSpaces {
            check_name: thetis_pulsar::check_name,
            check_policy: thetis_pulsar::check_policy,
        };
        match file.state.problems_on_new_cluster(&pulsar).first() {
            Some(problem) => Err(Failure::usage(file.locate(problem)).hint("nothing was changed")),
            None => Ok(file),
        }
    }

    /// Why a node with these settings would refuse its ACLs.
    pub(crate) fn unenforced_acl(&self, settings: &Settings) -> Option<String> {
        let why = "ACLs have no effect without access.enforce_acls; set it, or remove them";
        (!self.state.acl.is_empty() && !settings.access_enforce_acls)
            .then(|| self.at_field("acl.0", "", why))
    }

    /// The file as it is now, if it has another valid state.
    pub(super) fn changed(&self) -> Option<StateFile> {
        StateFile::for_start(&self.path, drop).ok().filter(|it| it.state != self.state)
    }

    fn parse(path: &Path, warn: fn(String)) -> Result<StateFile, String> {
        let text = encoding::read_bytes(path, FILE_BYTES_MAX).and_then(|it| encoding::decode(&it));
        let text = text.map_err(|error| format!("could not read {}: {error}", path.display()))?;
        // Old editors end lines with CR alone, which TOML does not take.
        let text = if text.contains('\n') { text } else { text.replace('\r', "\n") };
        let (state, places) = Default::default();
        let mut file = StateFile { state, path: path.to_owned(), text: text.clone(), places };
        let start = |error: &toml::de::Error| error.span().map_or(0, |it| it.start);
        let table = DeTable::parse(&text).map_err(|error| {
            let line = text.lines().nth(file.line(start(&error)) - 1).unwrap_or_default();
            file.at(start(&error), syntax::cause(line, error.message(), FORM))
        })?;
        for (kind, entries) in table.get_ref() {
            if entries.get_ref().is_table() {
                return Err(
                    file.at(kind.span().start, format!("an entry needs two brackets; {FORM}"))
                );
            }
            file.add_places(kind.get_ref(), entries)?;
        }
        let mut state: State =
            toml::from_str(&text).map_err(|it| file.at(start(&it), it.message()))?;
        for (index, topic) in state.topic.iter_mut().enumerate() {
            for (name, value) in std::mem::take(&mut topic.settings) {
                flatten(name, value, &mut topic.settings);
            }
            for (name, value) in &topic.settings {
                if let Some(doubt) = doubt(name, bare(&value.to_string())) {
                    warn(file.at_field(
                        &format!("topic.{index}"),
                        &format!("settings.{name}"),
                        doubt,
                    ));
                }
            }
        }
        for (index, user) in state.user.iter_mut().enumerate() {
            let Some(named) = &user.password_file else { continue };
            let refuse = |why| file.at_field(&format!("user.{index}"), "password_file", why);
            let named = PathBuf::parse(named).map_err(|it| refuse(it.to_string()))?;
            let password = secret::password(&path.parent().unwrap_or(path).join(named), warn);
            user.password = Some(password.map_err(|it| refuse(it.to_string()))?);
        }
        match state.problems().first() {
            Some(problem) => Err(file.locate(problem)),
            None => Ok(StateFile { state, ..file }),
        }
    }

    fn add_places(&mut self, name: &str, value: &Spanned<DeValue<'_>>) -> Result<(), String> {
        let start = value.span().start;
        if name.starts_with("user.") && name.ends_with(".password") {
            return Err(self.at(start, "a password does not belong here; write password_file"));
        }
        match value.get_ref() {
            DeValue::Table(fields) => {
                self.places.insert(format!("{name}."), start);
                let mut fields = fields.iter();
                return fields.try_for_each(|(key, it)| {
                    self.add_places(&format!("{name}.{}", key.get_ref()), it)
                });
            }
            // TOML would read 600.000 as 600.
            DeValue::Float(_)
                if [".ms", "bytes", "_byte_rate", "TTL", "InMinutes", "InMB"]
                    .iter()
                    .any(|it| name.ends_with(it)) =>
            {
                return Err(self.at(start, "write a whole number, or quote the value with a unit"));
            }
            DeValue::Array(items) => {
                let mut items = items.iter().enumerate();
                items
                    .try_for_each(|(index, it)| self.add_places(&format!("{name}.{index}"), it))?;
            }
            _ => {}
        }
        // To TOML, a key with dots is another one if it has quotes.
        match self.places.insert(name.to_owned(), start) {
            Some(other) => Err(self.at(start.max(other), "this key is listed twice; keep one")),
            None => Ok(()),
        }
    }

    /// A problem with its file and line.
    pub(crate) fn locate(
        &self,
        StateProblem { kind, index, field, error }: &StateProblem,
    ) -> String {
        match index {
            Some(index) => self.at_field(&format!("{kind}.{index}"), field, error),
            None => format!("--prune {kind}s: {error}"),
        }
    }

    fn at_field(&self, entry: &str, field: &str, why: impl Display) -> String {
        let names = [format!("{entry}.{field}"), format!("{entry}.{field}."), format!("{entry}.")];
        self.at(names.iter().find_map(|it| self.places.get(it).copied()).unwrap_or(0), why)
    }

    fn at(&self, offset: usize, why: impl Display) -> String {
        format!("{}:{}: {why}", self.path.display(), self.line(offset))
    }

    fn line(&self, offset: usize) -> usize {
        self.text.bytes().take(offset).filter(|it| *it == b'\n').count() + 1
    }
}

/// Joins the parts of a key such as `retention.ms`, which TOML reads as nested tables unless it has quotes.
fn flatten(name: String, value: Value, into: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            fields.into_iter().for_each(|(key, it)| flatten(format!("{name}.{key}"), it, into));
        }
        value => drop(into.insert(name, value)),
    }
}
