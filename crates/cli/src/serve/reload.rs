//! What SIGHUP does: the log's file and level, then the node's certificates and keys. Owns which settings change while the
//! node runs, and names the others.

use std::sync::Arc;

use thetis_node::Process;
use thetis_node::config::{Config, ConfigError};
use thetis_node::reload::{Reloads, TARGET};
use tokio::signal::unix::Signal;
use tokio::sync::watch;

use super::logging::Log;

/// The one setting that takes effect without a restart.
const LOG_LEVEL: &str = "log.level";

/// Reads the settings from where the start read them.
pub(super) type Load = Box<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

/// The part of a reload that is the program's and not the node's.
pub(super) struct Reload {
    pub(super) process: Process,
    log: Log,
    load: Load,
    /// Key and text of each setting at the start.
    started_with: Vec<(&'static str, String)>,
}

impl Reload {
    pub(super) fn new(config: &Config, load: Load, log: Log, process: Process) -> Reload {
        let process = process.with_loggers(log.levels.clone());
        Reload { process, log, load, started_with: texts(config) }
    }

    /// Reloads at each signal, one reload at a time. Never ends.
    pub(super) async fn at_each(self, mut hangups: Signal, files: watch::Receiver<Reloads>) {
        let reload = Arc::new(self);
        while hangups.recv().await.is_some() {
            let (reload, files) = (reload.clone(), files.borrow().clone());
            // The log has the message of a panic, and the node goes on with what it has.
            let _ = tokio::task::spawn_blocking(move || reload.once(&files)).await;
        }
    }

    fn once(&self, files: &Reloads) {
        if let Err(failure) = self.log.reopen() {
            tracing::warn!(target: TARGET, "did not reopen the log: {}", failure.into_message());
        }
        tracing::info!(target: TARGET, signal = "SIGHUP", "reloading");
        match (self.load)() {
            Ok(config) => self.apply(&config),
            Err(error) => {
                for problem in error.problems {
                    tracing::warn!(target: TARGET, "did not reload the settings: {problem}");
                }
            }
        }
        files.reload();
        tracing::info!(target: TARGET, "the reload has ended");
    }

    fn apply(&self, config: &Config) {
        self.log.levels.reset(config.settings.log_level);
        for chosen in &config.chosen {
            let (key, origin) = (chosen.setting.name.key, &chosen.origin);
            if key == LOG_LEVEL {
                self.process.update(chosen);
                tracing::info!(target: TARGET, "{key} is {} ({origin})", chosen.text);
            } else if !self.started_with.contains(&(key, chosen.text.clone())) {
                tracing::warn!(target: TARGET, "{key} has changed ({origin}), and that needs a restart");
            }
        }
    }
}

fn texts(config: &Config) -> Vec<(&'static str, String)> {
    config.chosen.iter().map(|chosen| (chosen.setting.name.key, chosen.text.clone())).collect()
}
