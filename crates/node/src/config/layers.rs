//! The layers of a configuration, lowest first, as texts with origins. Pure: sources are handed in.
//! Owns the naming of unknown keys; the order of the calls is the order of the layers.

use std::ffi::OsString;
use std::mem::discriminant;
use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::settings::{Name, Setting, Settings, TABLE};
use super::{
    ADMIN_VARIABLE, CONFIG_VARIABLE, Config, ConfigError, LOGIN_VARIABLE, Origin, PROFILE_VARIABLE,
    Preset, Problem, SERVER_VARIABLE, UnknownVariable, check_relations, find_chosen, origin_of,
    suggestion, syntax,
};
use thetis_types::spelling::nearest;

/// The text a setting ended up with.
#[derive(Clone)]
pub struct Chosen {
    /// The row of the table.
    pub setting: &'static Setting,
    /// Its text: as written before the layers are resolved, canonical afterwards.
    pub text: String,
    /// Where it stands.
    pub origin: Origin,
}

impl std::fmt::Debug for Chosen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} = {:?} ({})", self.setting.name.key, self.text, self.origin)
    }
}

/// Gathers texts; a later one for the same key wins.
pub(super) struct Layers {
    chosen: Vec<Chosen>,
    problems: Vec<Problem>,
}

impl Default for Layers {
    /// The defaults, which are the lowest layer.
    fn default() -> Self {
        let chosen = TABLE.iter().map(|setting| Chosen {
            setting,
            text: setting.default.to_owned(),
            origin: Origin::Default,
        });
        Layers { chosen: chosen.collect(), problems: Vec::new() }
    }
}

impl Layers {
    /// Values in the place of defaults.
    pub(super) fn presets(&mut self, presets: Vec<Preset>) {
        for Preset { key, text, origin } in presets {
            match Setting::by_key(key) {
                Some((setting, _)) => self.set(setting, text, origin),
                None => self.unknown(key, &origin),
            }
        }
    }

    /// The text of a TOML file.
    pub(super) fn file(&mut self, path: &Path, text: &str) {
        // Old editors end lines with CR alone, which TOML does not take.
        let text = &if text.contains('\n') { text.to_owned() } else { text.replace('\r', "\n") };
        match DeTable::parse(text) {
            Ok(table) => self.table(path, text, "", table.get_ref()),
            Err(error) => {
                let line = error.span().map_or(1, |span| line_of(text, span.start));
                let written = text.lines().nth(line - 1).unwrap_or_default();
                let message =
                    syntax::cause(written, &error.message().replace('\n', ", "), syntax::FORM);
                self.refuse(&Origin::File { path: path.to_owned(), line }, &message);
            }
        }
    }

    /// The names and values of the environment; those that are no setting are passed over.
    pub(super) fn env(&mut self, variables: impl Iterator<Item = (OsString, OsString)>) {
        for (name, value) in ours(variables) {
            let Some((setting, _)) = Setting::all_names().find(|(_, it)| it.env() == name) else {
                continue;
            };
            let Ok(text) = value.into_string() else {
                self.refuse(&Origin::Env { name }, "the value is not valid UTF-8");
                continue;
            };
            self.set(setting, text, Origin::Env { name });
        }
    }

    /// What the command line says, by key.
    pub(super) fn flags(&mut self, flags: &[(&str, String)]) {
        for (key, text) in flags {
            let Some((setting, name)) = Setting::by_key(key) else {
                self.unknown(key, &Origin::Flag { name: (*key).to_owned() });
                continue;
            };
            let origin = Origin::Flag { name: format!("--{}", name.flag) };
            self.set(setting, text.clone(), origin);
        }
    }

    /// Checks every layer's outcome and their relations.
    pub(super) fn resolve(mut self) -> Result<Config, ConfigError> {
        let text_of = |key| find_chosen(&self.chosen, key).map_or("", |it| &it.text);
        // A text that was refused is not in `chosen`, so what is there reads; a problem found here
        // would be a relation between a row's two readings and is reported as such.
        let mut settings = Settings::read(text_of)
            .map_err(|error| Problem::at(&Origin::Default, &format!("settings: {error}")))?;
        if *origin_of(&self.chosen, "clients.memory") == Origin::Default {
            settings.clients_memory =
                settings.clients_memory.min(settings.node_memory.for_requests());
        }
        let is_set = |key| *origin_of(&self.chosen, key) != Origin::Default;
        if is_set("objects.linger") && !is_set("objects.linger_max") {
            settings.objects_linger_max = settings.objects_linger;
        }
        check_relations(&settings, &self.chosen, &mut self.problems);
        if self.problems.is_empty() {
            Ok(Config { settings, chosen: self.chosen, file: None })
        } else {
            Err(ConfigError { problems: self.problems })
        }
    }

    /// Takes a text if its setting does; a refused one is a problem also when a higher layer
    /// would have hidden it, because it is wrong where it stands.
    fn set(&mut self, setting: &'static Setting, text: String, origin: Origin) {
        let key = setting.name.key;
        let text = match (setting.check)(&text) {
            Ok(text) => text,
            Err(error) => return self.refuse(&origin, &format!("{key}: {error}")),
        };
        let Some(chosen) = self.chosen.iter_mut().find(|c| c.setting.name.key == key) else {
            return;
        };
        // One layer has both name and alias. Either choice might, say, switch ACLs off unnoticed.
        let is_same_layer = discriminant(&chosen.origin) == discriminant(&origin);
        // A file can also have one name twice: in a table, and in quotes with its dot.
        let has_two_names = setting.alias.is_some() || matches!(origin, Origin::File { .. });
        if has_two_names && is_same_layer && chosen.text != text {
            let other = &chosen.origin;
            let what = format!(
                "{key} has another value under its other name ({other}); remove one of the two"
            );
            return self.refuse(&origin, &what);
        }
        *chosen = Chosen { setting, text, origin };
    }

    /// Walks a TOML table; nested tables and dotted keys are the same thing.
    fn table(&mut self, path: &Path, text: &str, prefix: &str, table: &DeTable<'_>) {
        for (key, value) in table {
            let name = format!("{prefix}{}", key.get_ref());
            let line = line_of(text, key.span().start);
            let origin = Origin::File { path: path.to_owned(), line };
            match value.get_ref() {
                DeValue::Table(inner) if !inner.is_empty() => {
                    self.table(path, text, &format!("{name}."), inner);
                }
                // An empty table sets nothing and is a remainder of commented lines.
                DeValue::Table(_) => {}
                other => self.file_value(&name, other, origin),
            }
        }
    }

    fn unknown(&mut self, name: &str, origin: &Origin) {
        // The meaning of a setting has its name in Apache Kafka, in brackets.
        let has_name = |it: &&Setting| {
            [format!("(`{name}`"), format!("`{name}`)")]
                .iter()
                .any(|said| it.meaning.contains(said))
        };
        let of_kafka = TABLE.iter().find(has_name).map(|setting| setting.name.key);
        let names = || Setting::all_names().map(|(_, name)| name);
        // Its variable, its flag, or its whole key below the heading of another table.
        let by_other_name = || {
            let is_meant = |it: &Name| {
                it.env() == name || it.flag == name || name.ends_with(&format!(".{}", it.key))
            };
            names().find(is_meant).map(|it| it.key)
        };
        let by_spelling = || nearest(&name.to_ascii_lowercase(), names().map(|it| it.key));
        let nearest = of_kafka.or_else(by_other_name).or_else(by_spelling);
        self.refuse(origin, &format!("unknown setting {name}{}", suggestion(nearest)));
    }

    fn refuse(&mut self, origin: &Origin, what: &str) {
        self.problems.push(Problem::at(origin, what));
    }

    fn file_value(&mut self, name: &str, value: &DeValue<'_>, origin: Origin) {
        let Some((setting, _)) = Setting::by_key(name) else {
            return self.unknown(name, &origin);
        };
        let text = match (value, setting.separator) {
            (DeValue::Array(items), Some(separator)) => {
                let texts = items.iter().map(|item| text_of(item.get_ref()));
                texts.collect::<Result<Vec<_>, _>>().map(|texts| texts.join(separator))
            }
            _ => text_of(value),
        };
        match text {
            Ok(text) => self.set(setting, text, origin),
            Err(found) => {
                let what = format!("{name} cannot be {found}; write one value ({})", setting.unit);
                self.refuse(&origin, &what);
            }
        }
    }
}

/// The text of a single value, or else what it is.
fn text_of(value: &DeValue<'_>) -> Result<String, &'static str> {
    match value {
        DeValue::String(text) => Ok(text.clone().into_owned()),
        DeValue::Boolean(switch) => Ok(switch.to_string()),
        DeValue::Float(number) => Ok(number.as_str().replace('_', "")),
        DeValue::Integer(number) if number.radix() == 10 => Ok(number.as_str().replace('_', "")),
        DeValue::Integer(_) => Err("a number that is not decimal"),
        DeValue::Datetime(_) => Err("a date or a time of day"),
        DeValue::Array(_) => Err("an array"),
        DeValue::Table(_) => Err("a table"),
    }
}

/// The variables that have our prefix, sorted: the environment has no order of its own, and messages
/// shall have one.
fn ours(variables: impl Iterator<Item = (OsString, OsString)>) -> Vec<(String, OsString)> {
    let mut ours: Vec<(String, OsString)> = variables
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value)))
        .filter(|(name, _)| name.starts_with("THETIS_") && !is_service_link(name))
        .collect();
    ours.sort();
    ours
}

/// Those of ours that mean nothing here.
pub(super) fn unknown_variables(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Vec<UnknownVariable> {
    let others =
        [CONFIG_VARIABLE, SERVER_VARIABLE, LOGIN_VARIABLE, ADMIN_VARIABLE, PROFILE_VARIABLE]
            .map(str::to_owned);
    let known: Vec<String> =
        Setting::all_names().map(|(_, name)| name.env()).chain(others).collect();
    let names = ours(variables).into_iter().map(|(name, _)| name);
    let unknown = names.filter(|name| !known.contains(name)).map(|name| {
        let nearest = nearest(&name, known.iter().map(String::as_str)).map(str::to_owned);
        UnknownVariable { name, nearest }
    });
    unknown.collect()
}

/// Whether the variable is one that container platforms put in for every service, after its name:
/// a service called `thetis` brings `THETIS_SERVICE_HOST`, `THETIS_PORT_9092_TCP_ADDR` and so on
/// into its neighbours. They are nobody's mistake.
fn is_service_link(name: &str) -> bool {
    let port_number = name
        .split("_PORT_")
        .skip(1)
        .any(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT")
        || port_number
}

/// Line of a byte position, from one.
fn line_of(text: &str, at: usize) -> usize {
    text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1
}
