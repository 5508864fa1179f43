//! Which log lines are written: the level of `log.level`, and the levels that are set while the node runs.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use thetis_kafka::{Loggers, ROOT_LOGGER};
use thetis_node::config::value::LogLevel;
use thetis_types::map_of;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::{Registry, reload};

/// Targets that are written at every level: the audit trail, and the report of a reload.
const ALWAYS: [&str; 2] = [thetis_access::audit::TARGET, thetis_node::reload::TARGET];

/// The crates that can have a level of their own. Each name is a prefix of targets.
const CRATES: &str = "thetis_access thetis_admin thetis_bookkeeper thetis_catalog thetis_cluster thetis_cursor \
    thetis_iceberg thetis_isolation thetis_journal thetis_kafka thetis_link thetis_meta thetis_net thetis_node thetis_object \
    thetis_pulsar thetis_raft thetis_replication thetis_schema thetis_stream thetis_table thetis_text thetis_types thetis_wal";

#[derive(Debug)]
pub(in crate::serve) struct Levels {
    filter: reload::Handle<Targets, Registry>,
    chosen: Mutex<Chosen>,
}

#[derive(Debug)]
struct Chosen {
    root: LevelFilter,
    of_crates: BTreeMap<&'static str, LevelFilter>,
}

impl Levels {
    /// The filter, and the handle that changes it.
    pub(super) fn new(level: LogLevel) -> (reload::Layer<Targets, Registry>, Levels) {
        let chosen = Chosen::only(level);
        let (layer, filter) = reload::Layer::new(chosen.targets());
        (layer, Levels { filter, chosen: Mutex::new(chosen) })
    }

    /// Gives all loggers this level.
    pub(in crate::serve) fn reset(&self, level: LogLevel) {
        self.change(|chosen| *chosen = Chosen::only(level));
    }

    fn change(&self, change: impl FnOnce(&mut Chosen)) {
        let mut chosen = self.chosen.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut chosen);
        self.filter.reload(chosen.targets()).expect("the subscriber lives as long as the process");
    }
}

impl Loggers for Levels {
    fn levels(&self) -> BTreeMap<&'static str, LevelFilter> {
        let chosen = self.chosen.lock().unwrap_or_else(PoisonError::into_inner);
        let inherited = CRATES.split(' ').chain([ROOT_LOGGER]).map(|name| (name, chosen.root));
        map_of(inherited.chain(chosen.of_crates.clone()))
    }

    fn set(&self, logger: &'static str, level: Option<LevelFilter>) {
        self.change(|chosen| match level {
            Some(level) if logger == ROOT_LOGGER => chosen.root = level,
            Some(level) => drop(chosen.of_crates.insert(logger, level)),
            None => drop(chosen.of_crates.remove(logger)),
        });
    }
}

impl Chosen {
    fn only(level: LogLevel) -> Chosen {
        let root = match level {
            LogLevel::Error => LevelFilter::ERROR,
            LogLevel::Warn => LevelFilter::WARN,
            LogLevel::Info => LevelFilter::INFO,
            LogLevel::Debug => LevelFilter::DEBUG,
            LogLevel::Trace => LevelFilter::TRACE,
        };
        Chosen { root, of_crates: BTreeMap::new() }
    }

    fn targets(&self) -> Targets {
        // This library reports each election, and calls a clean stop an error. The node reports any other stop itself.
        let library = match self.root {
            LevelFilter::TRACE => self.root,
            LevelFilter::DEBUG => LevelFilter::ERROR,
            _ => LevelFilter::OFF,
        };
        Targets::new()
            .with_default(self.root)
            .with_target("openraft", library)
            .with_targets(self.of_crates.clone())
            .with_targets(ALWAYS.map(|target| (target, self.root.max(LevelFilter::INFO))))
    }
}
