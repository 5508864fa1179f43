//! What `thetis serve` says when it is up: by which configuration, how durable, by which I/O path, where,
//! and what to paste next. Owns the words.

use std::net::SocketAddr;
use std::path::Path;

use thetis_node::config::Config;
use thetis_node::config::settings::Settings;
use thetis_node::config::value::{Address, Listen};
use thetis_node::{Node, Protocol};
use thetis_types::Durability;

use super::trust::{AUTHORITY, trusted};

/// What the node found out while starting, for the banner and the ready line.
pub(super) struct Facts {
    /// The address the Kafka listener is bound to, with the port the kernel chose.
    pub(super) kafka: SocketAddr,
    /// The address clients are told to come back to.
    pub(super) advertised: Address,
    /// The addresses of further Kafka listeners, by name.
    pub(super) listeners: Vec<(String, SocketAddr)>,
    /// The address the text listener is bound to, if there is one.
    pub(super) text: Option<SocketAddr>,
    /// The addresses of the listeners for Pulsar, by how clients write them.
    pub(super) pulsar: Vec<String>,
    /// The URL of the schema registry, if there is one.
    pub(super) registry: Option<String>,
    /// The address the admin listener is bound to, if there is one.
    pub(super) admin: Option<SocketAddr>,
    /// How the journal writes, and why so.
    pub(super) io_path: String,
}

impl Facts {
    pub(super) fn of(node: &Node) -> Facts {
        let listeners = node.listeners();
        let of = |protocol| listeners.iter().filter(move |it| it.protocol == protocol);
        Facts {
            kafka: node.address(Protocol::Kafka).expect("every node has a Kafka listener"),
            advertised: node.advertised().clone(),
            listeners: of(Protocol::Kafka).skip(1).map(|it| (it.name.clone(), it.bound)).collect(),
            text: node.address(Protocol::Text),
            pulsar: of(Protocol::Pulsar).map(|it| format!("{}{}", it.name, it.bound)).collect(),
            registry: of(Protocol::Registry).next().map(|it| format!("{}{}", it.name, it.bound)),
            admin: node.address(Protocol::Admin),
            io_path: node.io_path(),
        }
    }
}

/// The banner for people, every line ended.
pub(super) fn text(config: &Config, facts: &Facts) -> String {
    let settings = &config.settings;
    let survives = match settings.durability {
        Durability::Disk => "an acknowledged record survives loss of power".to_owned(),
        Durability::Os => format!(
            "an acknowledged record survives the process; flushed every {} ms",
            settings.journal_os_flush_interval.as_millis()
        ),
        Durability::Memory => "an acknowledged record is lost when the process ends".to_owned(),
    };
    let mut text = format!("thetis {}\n", env!("CARGO_PKG_VERSION"));
    let mut row = |name: &str, value: String| text += &format!("  {name:12}{value}\n");
    if let Some(path) = file(config) {
        row("config", path);
    }
    row("data", settings.data_dir.display().to_string());
    if let Some(url) = &settings.metadata_url {
        row("metadata", url.place().to_owned());
    }
    row("durability", format!("{}: {survives}", settings.durability));
    row("i/o", facts.io_path.clone());
    row("kafka", format!("{}, advertised as {}", facts.kafka, facts.advertised));
    for (name, at) in &facts.listeners {
        row("", format!("{at}, as {name}"));
    }
    if let Some(at) = facts.text {
        row("text", format!("{at}, such as {}", repl(settings, facts, at)));
    }
    for url in &facts.pulsar {
        row("pulsar", link(url, facts));
    }
    if let Some(url) = &facts.registry {
        row("registry", link(url, facts));
    }
    if let Some(at) = facts.admin {
        row("admin", format!("{at}, such as {}", curl(settings, facts, at)));
    }
    format!("{text}\n{}\n", next(settings, facts))
}

/// The same as one log line, for programs.
pub(super) fn log(config: &Config, facts: &Facts) {
    let settings = &config.settings;
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        config = file(config),
        data = %settings.data_dir.display(),
        durability = settings.durability.name(),
        io = facts.io_path,
        kafka = %facts.kafka,
        advertised = %facts.advertised,
        text = facts.text.map(|at| at.to_string()),
        pulsar = facts.pulsar.join(" "),
        registry = facts.registry,
        admin = facts.admin.map(|at| at.to_string()),
        "accepting clients"
    );
}

/// The configuration file; a whole path, because it may have been found and not named.
fn file(config: &Config) -> Option<String> {
    let whole = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    config.file.as_deref().map(|path| whole(path).display().to_string())
}

/// A listener's host by the name that the operator gave: a certificate may have no other.
fn host<'a>(listen: &'a Listen, facts: &'a Facts) -> &'a String {
    match listen {
        Listen::At(address) if !address.is_unspecified() => &address.host,
        _ => &facts.advertised.host,
    }
}

/// An address at which clients reach the listener that is bound to `at`.
fn reachable(at: SocketAddr, facts: &Facts) -> String {
    match at.ip().is_unspecified() {
        true => Address { port: at.port(), ..facts.advertised.clone() }.to_string(),
        false => at.to_string(),
    }
}

/// The URL of a bound address. For all interfaces, the address and a URL that can be opened.
fn link(url: &str, facts: &Facts) -> String {
    match url.split_once("://").map(|(scheme, at)| (scheme, at.parse::<SocketAddr>())) {
        Some((scheme, Ok(at))) if at.ip().is_unspecified() => {
            format!("{at}, such as {scheme}://{}", reachable(at, facts))
        }
        _ => url.to_owned(),
    }
}

/// The command that asks the admin listener, which is bound to `at`, for the node's health.
fn curl(settings: &Settings, facts: &Facts, at: SocketAddr) -> String {
    let host = host(&settings.admin_listen, facts);
    match trusted(&settings.admin_tls_certificate_file, &settings.admin_tls_key_file, host) {
        Some(authority) => {
            let address = Address { host: host.clone(), port: at.port() };
            format!("curl --cacert {} https://{address}/health", quoted(&authority))
        }
        None => format!("curl http://{}/health", reachable(at, facts)),
    }
}

/// The command that talks to the text listener, which is bound to `at`.
fn repl(settings: &Settings, facts: &Facts, at: SocketAddr) -> String {
    let host = host(&settings.text_listen, facts);
    let address = Address { host: host.clone(), port: at.port() };
    let authority = trusted(&settings.text_tls_certificate_file, &settings.text_tls_key_file, host);
    let token = settings.text_token_file.0.as_ref().map(|path| path.display().to_string());
    let flag = |name, file: Option<String>| {
        file.map_or_else(String::new, |file| format!(" --{name} {}", quoted(&file)))
    };
    let flags = flag("tls-ca", authority) + &flag("token-file", token);
    format!("thetis repl --addr {address}{flags}")
}

/// Commands that write and read the first record.
fn next(settings: &Settings, facts: &Facts) -> String {
    let at = &facts.advertised;
    let authority =
        trusted(&settings.kafka_tls_certificate_file, &settings.kafka_tls_key_file, &at.host);
    let (mut kcat, mut python, mut own) = (String::new(), String::new(), String::new());
    if let Some(file) = &authority {
        let location = quoted(&format!("ssl.ca.location={file}"));
        kcat = format!(" -X security.protocol=ssl -X {location}");
        python = format!(",\n    'security.protocol': 'ssl', 'ssl.ca.location': '{file}'");
        own = format!(" --tls-ca {}", quoted(file));
    }
    if settings.kafka_authenticate {
        let admin = settings.access_admin_file.0.as_deref().unwrap_or(Path::new("FILE"));
        let login = quoted(&admin.display().to_string());
        return format!(
            "Next:\n  thetis user add NAME --password-file FILE --server {at}{own} --login {login}\n"
        );
    }
    let mut next = "Next:\n".to_owned();
    if !settings.topic_auto_create {
        next += &format!("  thetis topic create greetings --server {at}{own}\n");
    }
    next += &format!(
        "  echo hello | kcat -P -b {at}{kcat} -t greetings
  kcat -C -b {at}{kcat} -t greetings -o beginning -e
  python3 -c \"from confluent_kafka import Producer as P; \\
    p = P({{'bootstrap.servers': '{at}'{python}}}); p.produce('greetings', 'hi'); p.flush()\"
"
    );
    if authority.as_deref() == Some(AUTHORITY) {
        next += &format!(
            "{AUTHORITY} stands for the certificate of the authority that signed this node's.\n"
        );
    }
    next
}

/// A word as a shell takes it; none has an apostrophe.
fn quoted(word: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+=:,@%".contains(c);
    if word.chars().all(is_plain) { word.to_owned() } else { format!("'{word}'") }
}
