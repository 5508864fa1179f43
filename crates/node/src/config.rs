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
use value::{Advertised, OptionalFile, Value, ValueError};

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

/// One thing wrong with the configuration.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Problem {
    /// A name that is none of ours.
    #[error("{origin}: unknown setting {name}{}", Suggestion(nearest.as_deref()))]
    Unknown {
        /// Where it stands.
        origin: Origin,
        /// The name as written.
        name: String,
        /// What was probably meant.
        nearest: Option<String>,
    },
    /// A value its setting does not take.
    #[error("{origin}: {key}: {error}")]
    Value {
        /// Where it stands.
        origin: Origin,
        /// The setting.
        key: &'static str,
        /// What is wrong with it.
        error: ValueError,
    },
    /// A setting has different values under its name and its alias, in one layer.
    #[error(
        "{origin}: {key} has another value under its other name ({other}); remove one of the two"
    )]
    Contradiction {
        /// Where the second value stands.
        origin: Origin,
        /// The setting.
        key: &'static str,
        /// Where the first one stands.
        other: Origin,
    },
    /// A value of a shape that its setting does not have, such as a list or a date.
    #[error("{origin}: {name} cannot be {found}; write one value ({unit})")]
    Shape {
        /// Where it stands.
        origin: Origin,
        /// The name as written.
        name: String,
        /// The TOML type that was found.
        found: &'static str,
        /// What the setting takes.
        unit: &'static str,
    },
    /// The file is not TOML.
    #[error("{}:{line}: {message}", path.display())]
    Syntax {
        /// The file as it was named.
        path: PathBuf,
        /// Line, from one.
        line: usize,
        /// The cause and the remedy.
        message: String,
    },
    /// The file is too large, or no text in an encoding that is read.
    #[error("{}: {error}", path.display())]
    Undecodable {
        /// The file as it was named.
        path: PathBuf,
        /// The cause and the remedy.
        error: String,
    },
    /// The file cannot be read.
    #[error("could not read {}: {error}; name another with --config", path.display())]
    Unreadable {
        /// The file as it was named.
        path: PathBuf,
        /// What the system says.
        error: String,
    },
    /// An environment variable of ours whose value is not text.
    #[error("env {name}: the value is not valid UTF-8")]
    NotText {
        /// The variable.
        name: String,
    },
    /// Listening everywhere without saying where clients come back to.
    #[error(
        "{origin}: kafka.listen {listen} accepts on every interface, which is not an address that clients \
         can connect to; set kafka.advertised to the address clients use, such as broker.example.com:9092"
    )]
    AdvertisedMissing {
        /// Where kafka.listen stands.
        origin: Origin,
        /// Its value.
        listen: String,
    },
    /// Advertising an address that leads nowhere.
    #[error(
        "{origin}: kafka.advertised {advertised} is not an address that clients can connect to; name a host and a port \
         that clients can reach"
    )]
    AdvertisedUseless {
        /// Where kafka.advertised stands.
        origin: Origin,
        /// Its value.
        advertised: String,
    },
    /// Keys without saying whose tokens are meant for this node.
    #[error(
        "{origin}: access.token_keys_file is set and {missing} is not; any token of the provider would be accepted"
    )]
    HalfOfTokens {
        /// Where the file is named.
        origin: Origin,
        /// What is not set.
        missing: &'static str,
    },
    /// Two ways to find a cluster.
    #[error(
        "{origin}: cluster.join and metadata.url are both set; nodes find each other in the store, so leave cluster.join out"
    )]
    JoinWithStore {
        /// Where cluster.join stands.
        origin: Origin,
    },
    /// A restore that cannot happen.
    #[error("{origin}: cluster.restore: {why}")]
    Restore {
        /// Where it stands.
        origin: Origin,
        /// The reason and the remedy.
        why: String,
    },
    /// Two times in the wrong order.
    #[error("{origin}: {low} is too long for {high}; lower the first, or raise the second")]
    Order {
        /// Where one of them stands.
        origin: Origin,
        /// The setting that has to be the shorter one, with its value.
        low: String,
        /// The other one.
        high: String,
    },
    /// A certificate without its key, or the other way round.
    #[error("{origin}: {set} is set and {missing} is not; TLS needs both files")]
    HalfOfTls {
        /// Where the one that is set stands.
        origin: Origin,
        /// It.
        set: &'static str,
        /// The other.
        missing: &'static str,
    },
}

/// Shows a suggestion, or where to find all names.
struct Suggestion<'a>(Option<&'a str>);

impl fmt::Display for Suggestion<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(name) => write!(f, "; did you mean {name}?"),
            None => f.write_str("; `thetis config explain` lists all"),
        }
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
        write!(f, "env {name} is ignored: it is no setting{}", Suggestion(nearest.as_deref()))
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

fn read_file(path: &Path) -> Result<String, ConfigError> {
    encoding::read(path).map_err(|cause| {
        let (path, error) = (path.to_owned(), cause.to_string());
        match cause.kind() {
            ErrorKind::InvalidData | ErrorKind::FileTooLarge => {
                Problem::Undecodable { path, error }
            }
            _ => Problem::Unreadable { path, error },
        }
        .into()
    })
}

/// Checks the times of groups against each other.
fn check_group_times(settings: &Settings, chosen: &[Chosen], problems: &mut Vec<Problem>) {
    let mut check = |is_in_order: bool, low: &str, high: &str| {
        let find = |key: &str| find_chosen(chosen, key);
        if let (false, Some(low), Some(high)) = (is_in_order, find(low), find(high)) {
            let set = if low.origin == Origin::Default { high } else { low };
            let show = |it: &Chosen| format!("{} {}", it.setting.name.key, it.text);
            problems.push(Problem::Order {
                origin: set.origin.clone(),
                low: show(low),
                high: show(high),
            });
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

/// Checks what no single setting can know.
fn check_relations(settings: &Settings, chosen: &[Chosen], problems: &mut Vec<Problem>) {
    check_group_times(settings, chosen, problems);
    let (erase_within, interval) = (settings.objects_erase_within, settings.maintenance_interval);
    let origin = origin_of(chosen, "objects.erase_within");
    // Erasing takes several rounds of maintenance.
    if *origin != Origin::Default && erase_within / 8 < interval {
        problems.push(Problem::Order {
            origin: origin.clone(),
            low: format!("eight times maintenance.interval {interval:?}"),
            high: format!("objects.erase_within {erase_within:?}"),
        });
    }
    match &settings.kafka_advertised {
        Advertised::Listen if settings.kafka_listen.is_unspecified() => {
            problems.push(Problem::AdvertisedMissing {
                origin: origin_of(chosen, "kafka.listen").clone(),
                listen: settings.kafka_listen.to_string(),
            });
        }
        Advertised::At(address) if address.is_unspecified() || address.port == 0 => {
            problems.push(Problem::AdvertisedUseless {
                origin: origin_of(chosen, "kafka.advertised").clone(),
                advertised: address.to_string(),
            });
        }
        Advertised::Listen | Advertised::At(_) => {}
    }
    if settings.metadata_url.is_some() && !settings.cluster_join.0.is_empty() {
        problems.push(Problem::JoinWithStore { origin: origin_of(chosen, "cluster.join").clone() });
    }
    if let Some(why) = crate::storage::restore::refusal(settings) {
        problems
            .push(Problem::Restore { origin: origin_of(chosen, "cluster.restore").clone(), why });
    }
    let client_ca = ("kafka.tls_client_ca_file", &settings.kafka_tls_client_ca_file);
    let certificate = ("kafka.tls_certificate_file", &settings.kafka_tls_certificate_file);
    if client_ca.1.0.is_some() && certificate.1.0.is_none() {
        let origin = origin_of(chosen, client_ca.0).clone();
        problems.push(Problem::HalfOfTls { origin, set: client_ca.0, missing: certificate.0 });
    }
    let issuer = ("access.token_issuer", &settings.access_token_issuer);
    let audience = ("access.token_audience", &settings.access_token_audience);
    let keys = ("access.token_keys_file", &settings.access_token_keys_file);
    for (missing, text) in [issuer, audience] {
        if keys.1.0.is_some() && text.is_empty() {
            let origin = origin_of(chosen, keys.0).clone();
            problems.push(Problem::HalfOfTokens { origin, missing });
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
            problems.push(Problem::HalfOfTls {
                origin: set.origin.clone(),
                set: set.setting.name.key,
                missing: missing.setting.name.key,
            });
        }
    }
}

#[cfg(test)]
mod tests;
