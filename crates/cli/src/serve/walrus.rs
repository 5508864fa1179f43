//! The command line and the variables of the Walrus node, as settings (docs/reference/walrus.md). Owns only that
//! translation: the node is the one of `thetis serve`.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use clap::{CommandFactory as _, Parser};
use thetis_node::config::value::Address;
use thetis_node::config::{Config, Origin, Preset};
use thetis_types::map_of;

use crate::exit::{Exit, Failure};

/// What the Walrus node keeps in its directory.
const WALRUS_DIRECTORIES: [&str; 2] = ["user_data", "raft_meta"];

/// Not Kafka's usual port: in Walrus's example, the second node has that one for text clients.
const KAFKA_LISTEN: &str = "127.0.0.1:0";

/// The levels of `log.level`, the least verbose first.
const LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// The bounds of `maintenance.interval`.
const INTERVAL_MS_MIN: u64 = 100;
const INTERVAL_MS_MAX: u64 = 3_600_000;

/// Run a node with the flags of the Walrus node. `thetis --help` shows all other commands.
#[derive(Parser, Debug)]
#[command(name = "thetis", max_term_width = 100)]
pub(crate) struct WalrusArgs {
    /// The node's number in its cluster; node 1 creates the cluster.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u16).range(1..))]
    node_id: u16,
    /// The node keeps its data in the subdirectory node_NUMBER.
    #[arg(long, default_value = "./data")]
    data_dir: PathBuf,
    /// Raft address of a node whose cluster this one joins.
    #[arg(long, value_name = "HOST:PORT")]
    join: Vec<String>,
    /// Raft address of another node that has to respond before this one founds a cluster.
    #[arg(long, value_name = "HOST:PORT")]
    initial_peer: Vec<String>,
    /// Host to listen on for other nodes.
    #[arg(long, default_value = "127.0.0.1")]
    raft_host: String,
    /// Port for other nodes.
    #[arg(long, default_value = "6000", value_parser = clap::value_parser!(u16).range(1..))]
    raft_port: u16,
    /// Host at which other nodes reach this one [default: that of --raft-host].
    #[arg(long)]
    raft_advertise_host: Option<String>,
    /// Host to listen on for text clients.
    #[arg(long, default_value = "127.0.0.1")]
    client_host: String,
    /// Port for text clients.
    #[arg(long, visible_alias = "port", default_value = "8080")]
    client_port: u16,
    /// File that log lines are appended to instead of stderr.
    #[arg(long)]
    log_file: Option<PathBuf>,
}

/// Whether a command line that begins with this argument is one of the Walrus node.
pub(crate) fn begins_with(first: &OsStr) -> bool {
    let Some(flag) = first.to_str().and_then(|it| it.strip_prefix("--")) else { return false };
    let flag = flag.split_once('=').map_or(flag, |(name, _)| name);
    let command = WalrusArgs::command();
    let mut names = command.get_arguments().filter_map(clap::Arg::get_long_and_visible_aliases);
    names.any(|names| names.contains(&flag))
}

/// Runs a node until it is told to stop.
pub(crate) fn run(args: &WalrusArgs) -> Result<Exit, Failure> {
    let text = |it: &OsStr| it.to_string_lossy().into_owned();
    let variables = std::env::vars_os().map(|(name, value)| (text(&name), text(&value)));
    let (presets, mut warnings) = presets(&map_of(variables))?;
    check_no_walrus_data(&args.directory())?;
    let mut flags = args.flags();
    let config = Config::load_over(presets.clone(), None, &flags)?;
    // The container image sets Kafka's usual port.
    let kafka = config.settings.kafka_listen.clone();
    if kafka.is_unspecified() && kafka.port == args.client_port {
        warnings.push(format!("kafka.listen {kafka} is ignored: --client-port has that port"));
        flags.push(("kafka.listen", KAFKA_LISTEN.to_owned()));
        flags.push(("kafka.advertised", "listen".to_owned()));
    }
    let load = move || Config::load_over(presets.clone(), None, &flags);
    super::run_with(Box::new(load), false, &warnings)
}

impl WalrusArgs {
    fn directory(&self) -> PathBuf {
        self.data_dir.join(format!("node_{}", self.node_id))
    }

    /// The settings that the flags stand for, by key.
    fn flags(&self) -> Vec<(&'static str, String)> {
        let address = |host: &str, port| {
            Address { host: host.trim_matches(['[', ']']).to_owned(), port }.to_string()
        };
        let listen = address(&self.raft_host, self.raft_port);
        let advertised = self.raft_advertise_host.as_ref().map(|it| address(it, self.raft_port));
        let mut seeds = [&self.join[..], &self.initial_peer].concat();
        if self.join.is_empty() && !seeds.is_empty() {
            // Only a node that is among its seeds founds a cluster.
            seeds.push(advertised.clone().unwrap_or_else(|| listen.clone()));
        }
        let mut flags = vec![
            ("data.dir", self.directory().display().to_string()),
            ("cluster.node_id", self.node_id.to_string()),
            ("cluster.listen", listen),
            ("text.listen", address(&self.client_host, self.client_port)),
        ];
        flags.extend(advertised.map(|it| ("cluster.advertised", it)));
        flags.extend((!seeds.is_empty()).then(|| ("cluster.join", seeds.join(","))));
        flags.extend(self.log_file.as_ref().map(|it| ("log.file", it.display().to_string())));
        flags
    }
}

/// The settings that the variables stand for, and a warning for each variable without effect.
fn presets(variables: &BTreeMap<String, String>) -> Result<(Vec<Preset>, Vec<String>), Failure> {
    let default = |key, text: &str| Preset { key, text: text.to_owned(), origin: Origin::Default };
    let mut presets =
        vec![default("kafka.listen", KAFKA_LISTEN), default("text.segment_records", "1000000")];
    let mut ignored = Vec::new();
    for (name, value) in variables {
        let number = || {
            value
                .parse::<u64>()
                .map_err(|_| Failure::usage(format!("env {name}: {value:?} is not a whole number")))
        };
        let (key, text) = match name.as_str() {
            "WALRUS_MAX_SEGMENT_ENTRIES" => ("text.segment_records", number()?.max(1).to_string()),
            "WALRUS_MONITOR_CHECK_MS" => {
                let interval_ms = number()?.clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX);
                ("maintenance.interval", format!("{interval_ms}ms"))
            }
            "WALRUS_DISABLE_IO_URING" => ("journal.io_uring", "false".to_owned()),
            "RUST_LOG" => ("log.level", log_level(value, &mut ignored)?.to_owned()),
            // It silences output that Thetis does not have.
            "WALRUS_QUIET" => continue,
            _ => {
                if name.starts_with("WALRUS_") {
                    ignored.push(format!("env {name} is ignored, as it is by the Walrus node"));
                }
                continue;
            }
        };
        presets.push(Preset { key, text, origin: Origin::Env { name: name.clone() } });
    }
    Ok((presets, ignored))
}

/// The most verbose level that a filter such as `warn,distributed_walrus=debug` gives the node itself.
fn log_level(filter: &str, ignored: &mut Vec<String>) -> Result<&'static str, Failure> {
    let rank = |level: &str| match level.to_ascii_lowercase().as_str() {
        "off" => Some(0),
        level => LEVELS.iter().position(|it| *it == level),
    };
    let mut highest = 0;
    for directive in filter.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let (target, level) = match directive.rsplit_once('=') {
            Some(both) => both,
            None if rank(directive).is_some() => ("", directive),
            None => (directive, "trace"),
        };
        let Some(level) = rank(level) else {
            let why = format!("env RUST_LOG: {level:?} is not one of off|{}", LEVELS.join("|"));
            return Err(Failure::usage(why));
        };
        if target.is_empty() || target.contains("walrus") || target.starts_with("thetis") {
            highest = highest.max(level);
        } else {
            ignored.push(format!("env RUST_LOG: {directive} is ignored; the log has one level"));
        }
    }
    Ok(LEVELS[highest])
}

/// A node that started beside those files would seem to have lost their topics.
fn check_no_walrus_data(directory: &Path) -> Result<(), Failure> {
    let has_files = |it: &PathBuf| std::fs::read_dir(it).is_ok_and(|mut it| it.next().is_some());
    let found = WALRUS_DIRECTORIES.iter().map(|name| directory.join(name)).find(has_files);
    let Some(found) = found else { return Ok(()) };
    let why = format!("{} has data of the Walrus node, which Thetis cannot read", found.display());
    Err(Failure::usage(why).hint(
        "drain its topics with the Walrus node; then move that data away, or name another --data-dir",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(line: &str) -> BTreeMap<&'static str, String> {
        let words = line.split(' ');
        assert!(begins_with(words.clone().next().unwrap().as_ref()), "{line}");
        WalrusArgs::parse_from(std::iter::once("thetis").chain(words)).flags().into_iter().collect()
    }

    #[test]
    fn flags_become_settings() {
        let second = flags(
            "--node-id 2 --data-dir /data --raft-host 0.0.0.0 --raft-advertise-host node2 --raft-port 6002 \
             --client-host :: --client-port 9092 --join node1:6001",
        );
        assert_eq!(second["data.dir"], "/data/node_2");
        assert_eq!(second["cluster.listen"], "0.0.0.0:6002");
        assert_eq!(second["cluster.advertised"], "node2:6002");
        assert_eq!(second["text.listen"], "[::]:9092");
        assert_eq!(second["cluster.join"], "node1:6001");
        let first = flags("--port=7 --initial-peer a:1 --initial-peer b:2");
        assert_eq!(first["text.listen"], "127.0.0.1:7");
        assert_eq!(first["cluster.join"], "a:1,b:2,127.0.0.1:6000");
        assert!(["serve", "--help", "--config"].iter().all(|it| !begins_with(it.as_ref())));
    }

    #[test]
    fn variables_take_effect_or_are_named() {
        let read = |name: &str, value: &str| {
            presets(&BTreeMap::from([(name.to_owned(), value.to_owned())]))
        };
        for (name, value, key, text) in [
            ("WALRUS_MAX_SEGMENT_ENTRIES", "0", "text.segment_records", "1"),
            ("WALRUS_MONITOR_CHECK_MS", "10", "maintenance.interval", "100ms"),
            ("WALRUS_DISABLE_IO_URING", "", "journal.io_uring", "false"),
            ("RUST_LOG", "INFO", "log.level", "info"),
            ("RUST_LOG", "warn,distributed_walrus=debug,openraft=trace", "log.level", "debug"),
        ] {
            let last = read(name, value).unwrap().0.pop().unwrap();
            assert_eq!((last.key, last.text.as_str()), (key, text));
        }
        assert!(read("WALRUS_RPC_TIMEOUT_MS", "1").unwrap().1[0].contains("is ignored"));
        assert!(read("WALRUS_MAX_SEGMENT_ENTRIES", "many").is_err());
        assert!(read("RUST_LOG", "walrus=loud").is_err());
    }

    #[test]
    fn data_of_the_walrus_node_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir(directory.path().join("user_data")).unwrap();
        assert!(check_no_walrus_data(directory.path()).is_ok());
        std::fs::create_dir(directory.path().join("user_data/data_plane")).unwrap();
        assert!(check_no_walrus_data(directory.path()).is_err());
    }
}
