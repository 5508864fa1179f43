//! Settings of the node and where each came from: flags over environment over file over defaults.
//! Owns the layers' order, the relations between settings and the loading of real sources. Values
//! are read in `value`, the table is in `settings`, the documentation in `explain`.

pub mod explain;
mod layers;
pub mod listeners;
pub mod memory;
pub mod price;
#[cfg(test)]
mod reference;
pub mod seeds;
pub mod settings;
pub(crate) mod shared;
pub mod sites;
pub mod syntax;
pub mod table_location;
pub mod value;

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::encoding;
pub use layers::Chosen;
use layers::Layers;
use settings::Settings;
use value::{Advertised, OptionalFile, Value};

/// Names the configuration file when no `--config` does.
pub const CONFIG_VARIABLE: &str = "THETIS_CONFIG";
/// Names the server that the client commands talk to when no `--server` does.
pub const SERVER_VARIABLE: &str = "THETIS_SERVER";
/// Names the admin listener that commands talk to when no `--admin` does.
pub const ADMIN_VARIABLE: &str = "THETIS_ADMIN";
/// Names the saved profile of commands when no `--profile` does.
pub const PROFILE_VARIABLE: &str = "THETIS_PROFILE";
/// Names the file with a user and a password when no `--login` does.
pub const LOGIN_VARIABLE: &str = "THETIS_LOGIN";
/// Read from the working directory when it is there and nothing else is named.
const DEFAULT_FILE: &str = "thetis.toml";

/// Which layer a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Nobody set it.
    Default,
    /// A line of the configuration file.
    File {
        /// The file as it was named.
        path: PathBuf,
        /// Line, from one.
        line: usize,
    },
    /// An environment variable.
    Env {
        /// Its name.
        name: String,
    },
    /// A flag of this command line.
    Flag {
        /// Its name, with dashes.
        name: String,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Env { name } => write!(f, "env {name}"),
            Origin::Flag { name } => write!(f, "flag {name}"),
        }
    }
}

/// A value that replaces the default of a setting.
#[derive(Clone, Debug)]
pub struct Preset {
    /// The setting.
    pub key: &'static str,
    /// Its text.
    pub text: String,
    /// Where it comes from.
    pub origin: Origin,
}

/// One thing wrong with the configuration: where it stands, the cause and the remedy.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Problem(String);

impl Problem {
    fn at(origin: &Origin, what: &str) -> Problem {
        Problem(format!("{origin}: {what}"))
    }

    /// Two times in the wrong order. `low` is the setting that has to be the shorter one; both come with their values.
    fn order(origin: &Origin, low: &str, high: &str) -> Problem {
        let what = format!("{low} is too long for {high}; lower the first, or raise the second");
        Problem::at(origin, &what)
    }

    /// A certificate without its key, or the other way round.
    fn half_of_tls(origin: &Origin, set: &str, missing: &str) -> Problem {
        Problem::at(origin, &format!("{set} is set and {missing} is not; TLS needs both files"))
    }
}

/// Shows a suggestion, or where to find all names.
fn suggestion(nearest: Option<&str>) -> String {
    match nearest {
        Some(name) => format!("; did you mean {name}?"),
        None => "; `thetis config explain` lists all".to_owned(),
    }
}

/// Everything wrong with the configuration, all layers at once.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub struct ConfigError {
    /// At least one, in the order of the layers.
    pub problems: Vec<Problem>,
}

impl From<Problem> for ConfigError {
    fn from(problem: Problem) -> Self {
        ConfigError { problems: vec![problem] }
    }
}

/// Checked settings and the origin of each.
#[derive(Debug)]
pub struct Config {
    /// The values.
    pub settings: Settings,
    /// Text and origin of each, in the order of the table.
    pub chosen: Vec<Chosen>,
    /// The configuration file, if there is one.
    pub file: Option<PathBuf>,
}

/// A variable of the environment that has the prefix of ours and is none.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownVariable {
    name: String,
    /// What was probably meant.
    pub nearest: Option<String>,
}

impl fmt::Display for UnknownVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UnknownVariable { name, nearest } = self;
        write!(f, "env {name} is ignored: it is no setting{}", suggestion(nearest.as_deref()))
    }
}

/// Variables that may be misspelt settings. They are no problem: images and platforms set variables
/// such as THETIS_VERSION for purposes of their own.
pub fn unknown_variables() -> Vec<UnknownVariable> {
    layers::unknown_variables(std::env::vars_os())
}

/// The file that a variable names; none if it is not set, or empty.
pub fn path_variable(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name)?;
    match value.to_str().map(OptionalFile::parse) {
        Some(Ok(OptionalFile(file))) => file,
        // Opening it fails with a message that shows it.
        _ => Some(value.into()),
    }
}

impl Config {
    /// Reads the file named by `file`, else by `THETIS_CONFIG`, else `thetis.toml` when the working
    /// directory has one; then the environment; then `flags`, each a key and its text.
    ///
    /// # Errors
    /// Everything that is wrong with any of them.
    pub fn load(file: Option<&Path>, flags: &[(&str, String)]) -> Result<Config, ConfigError> {
        Config::load_over(Vec::new(), file, flags)
    }

    /// [`Config::load`] with a further layer between the defaults and the file.
    ///
    /// # Errors
    /// Everything that is wrong with any layer.
    pub fn load_over(
        presets: Vec<Preset>,
        file: Option<&Path>,
        flags: &[(&str, String)],
    ) -> Result<Config, ConfigError> {
        let mut layers = Layers::default();
        layers.presets(presets);
        let from_env = || path_variable(CONFIG_VARIABLE);
        let found = || Some(PathBuf::from(DEFAULT_FILE)).filter(|path| path.exists());
        let file = file.map(Path::to_owned).or_else(from_env).or_else(found);
        if let Some(path) = &file {
            layers.file(path, &read_file(path)?);
        }
        layers.env(std::env::vars_os());
        layers.flags(flags);
        Ok(Config { file, ..layers.resolve()? })
    }
}

impl Settings {
    /// The defaults, changed by `values`: each a key and its text. Reads neither a file nor the environment.
    ///
    /// # Errors
    /// Everything that is wrong with `values`.
    pub fn with(values: &[(&str, String)]) -> Result<Settings, ConfigError> {
        let mut layers = Layers::default();
        layers.flags(values);
        Ok(layers.resolve()?.settings)
    }
}

fn origin_of<'a>(chosen: &'a [Chosen], key: &str) -> &'a Origin {
    find_chosen(chosen, key).map_or(&Origin::Default, |it| &it.origin)
}

pub(crate) fn find_chosen<'a>(chosen: &'a [Chosen], key: &str) -> Option<&'a Chosen> {
    chosen.iter().find(|it| it.setting.name.key == key)
}

fn read_file(path: &Path) -> Result<String, Problem> {
    encoding::read(path).map_err(|error| match error.kind() {
        // The file is too large, or no text in an encoding that is read.
        ErrorKind::InvalidData | ErrorKind::FileTooLarge => {
            Problem(format!("{}: {error}", path.display()))
        }
        _ => Problem(format!(
            "could not read {}: {error}; name another with --config",
            path.display()
        )),
    })
}

/// Checks the times of groups against each other.
fn check_group_times(settings: &Settings, chosen: &[Chosen], problems: &mut Vec<Problem>) {
    let mut check = |is_in_order: bool, low: &str, high: &str| {
        let find = |key: &str| find_chosen(chosen, key);
        if let (false, Some(low), Some(high)) = (is_in_order, find(low), find(high)) {
            let set = if low.origin == Origin::Default { high } else { low };
            let show = |it: &Chosen| format!("{} {}", it.setting.name.key, it.text);
            problems.push(Problem::order(&set.origin, &show(low), &show(high)));
        }
    };
    check(
        settings.group_session_timeout_min <= settings.group_session_timeout_max,
        "group.session_timeout_min",
        "group.session_timeout_max",
    );
    check(
        settings.group_consumer_session_timeout_min <= settings.group_consumer_session_timeout_max,
        "group.consumer_session_timeout_min",
        "group.consumer_session_timeout_max",
    );
    check(
        settings.group_consumer_heartbeat_interval < settings.group_consumer_session_timeout,
        "group.consumer_heartbeat_interval",
        "group.consumer_session_timeout",
    );
}

fn check_object_times(settings: &Settings, chosen: &[Chosen], problems: &mut Vec<Problem>) {
    let (linger, linger_max) = (settings.objects_linger, settings.objects_linger_max);
    if linger > linger_max {
        let low = format!("objects.linger {linger:?}");
        let high = format!("objects.linger_max {linger_max:?}");
        problems.push(Problem::order(origin_of(chosen, "objects.linger_max"), &low, &high));
    }
    let (erase_within, interval) = (settings.objects_erase_within, settings.maintenance_interval);
    let origin = origin_of(chosen, "objects.erase_within");
    // Erasing takes several rounds of maintenance.
    if *origin != Origin::Default && erase_within / 8 < interval {
        let low = format!("eight times maintenance.interval {interval:?}");
        let high = format!("objects.erase_within {erase_within:?}");
        problems.push(Problem::order(origin, &low, &high));
    }
}

/// Checks what no single setting can know.
fn check_relations(settings: &Settings, chosen: &[Chosen], problems: &mut Vec<Problem>) {
    check_group_times(settings, chosen, problems);
    check_object_times(settings, chosen, problems);
    let mut refuse = |key, what: &str| problems.push(Problem::at(origin_of(chosen, key), what));
    let listen = &settings.kafka_listen;
    match &settings.kafka_advertised {
        Advertised::Listen if listen.is_unspecified() => {
            let what = format!(
                "kafka.listen {listen} accepts on every interface, which is not an address that clients can connect \
                 to; set kafka.advertised to the address clients use, such as broker.example.com:9092"
            );
            refuse("kafka.listen", &what);
        }
        Advertised::At(address) if address.is_unspecified() || address.port == 0 => {
            let what = format!(
                "kafka.advertised {address} is not an address that clients can connect to; name a host and a port \
                 that clients can reach"
            );
            refuse("kafka.advertised", &what);
        }
        Advertised::Listen | Advertised::At(_) => {}
    }
    if settings.metadata_url.is_some() && !settings.cluster_join.0.is_empty() {
        let what = "cluster.join and metadata.url are both set; nodes find each other in the store, so leave \
                    cluster.join out";
        refuse("cluster.join", what);
    }
    if let Some(why) = crate::storage::restore::refusal(settings) {
        refuse("cluster.restore", &format!("cluster.restore: {why}"));
    }
    let (client_ca, certificate) = ("kafka.tls_client_ca_file", "kafka.tls_certificate_file");
    if settings.kafka_tls_client_ca_file.0.is_some()
        && settings.kafka_tls_certificate_file.0.is_none()
    {
        problems.push(Problem::half_of_tls(origin_of(chosen, client_ca), client_ca, certificate));
    }
    let issuer = ("access.token_issuer", &settings.access_token_issuer);
    let audience = ("access.token_audience", &settings.access_token_audience);
    let keys = "access.token_keys_file";
    for (missing, text) in [issuer, audience] {
        if settings.access_token_keys_file.0.is_some() && text.is_empty() {
            let what = format!(
                "{keys} is set and {missing} is not; any token of the provider would be accepted"
            );
            problems.push(Problem::at(origin_of(chosen, keys), &what));
        }
    }
    check_tls_files(chosen, problems);
}

/// Files that are needed together.
fn check_tls_files(chosen: &[Chosen], problems: &mut Vec<Problem>) {
    for section in ["kafka", "text", "pulsar", "admin", "registry", "cluster"] {
        // Only the cluster has the third.
        let keys = ["certificate", "key", "ca"].map(|file| format!("{section}.tls_{file}_file"));
        let files = || keys.iter().filter_map(|key| find_chosen(chosen, key));
        if let Some(set) = files().find(|it| !it.text.is_empty())
            && let Some(missing) = files().find(|it| it.text.is_empty())
        {
            let missing = missing.setting.name.key;
            problems.push(Problem::half_of_tls(&set.origin, set.setting.name.key, missing));
        }
    }
}

#[cfg(test)]
mod tests;
