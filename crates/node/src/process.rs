//! What the program around a node knows, and the API shows: where each setting came from, and the recent lines of the log.

use std::sync::{Arc, Mutex, PoisonError};

use thetis_admin::api::events::Events;
use thetis_admin::api::settings::NodeSetting;
use thetis_kafka::{Loggers, ROOT_LOGGER};
use thetis_types::Fault;

use crate::config::shared::omitted_guards;
use crate::config::{Chosen, Config, Origin, find_chosen};

/// `THETIS_KAFKA_LISTEN` in the container image.
const IMAGE_KAFKA_LISTEN: &str = "0.0.0.0:9092";

/// Where the program's log lines go.
pub trait LogOutput: Send + Sync {
    /// The lines that were not written, since the start.
    fn dropped_lines(&self) -> u64;

    /// A warning if lines wait or are dropped.
    fn fault(&self) -> Option<Fault>;
}

/// The program that a node runs in. Clones share it. The default has neither settings nor events to show.
#[derive(Clone, Default)]
pub struct Process {
    settings: Arc<Mutex<Vec<NodeSetting>>>,
    pub(crate) events: Events,
    pub(crate) loggers: Option<Arc<dyn Loggers>>,
    pub(crate) log_output: Option<Arc<dyn LogOutput>>,
    /// Whether the program applies `apply.file`, for which clients and `/ready` have to wait.
    pub(crate) applies_state_file: bool,
    /// See [`omitted_guards`].
    pub(crate) omitted_guards: Vec<&'static str>,
    /// Whether the admin listener may take its default address.
    pub(crate) has_default_admin: bool,
    /// The same for the schema registry.
    #[cfg(feature = "registry")]
    pub(crate) has_default_registry: bool,
}

impl Process {
    /// A program with this configuration, whose log adds to `events`.
    #[must_use]
    pub fn of(config: &Config, events: Events) -> Process {
        let chosen = |key: &str| find_chosen(&config.chosen, key);
        let is_unset = |key| chosen(key).is_none_or(|it| it.origin == Origin::Default);
        // The image cannot set `admin.listen` too: its variable would override a mounted configuration file.
        let is_from_image = chosen("kafka.listen").is_some_and(|it| {
            matches!(it.origin, Origin::Env { .. }) && it.text == IMAGE_KAFKA_LISTEN
        });
        let takes_port =
            |it: &Chosen| it.setting.name.key.contains("listen") && it.text.contains(":9600");
        Process {
            omitted_guards: omitted_guards(config),
            settings: Arc::new(Mutex::new(config.chosen.iter().map(shown).collect())),
            events,
            loggers: None,
            log_output: None,
            applies_state_file: config.settings.apply_file.0.is_some(),
            #[cfg(feature = "registry")]
            has_default_registry: ["kafka.listen", "admin.listen", "registry.listen"]
                .into_iter()
                .all(is_unset),
            has_default_admin: is_unset("admin.listen")
                && !config.chosen.iter().any(takes_port)
                && (is_unset("kafka.listen") || is_from_image),
        }
    }

    /// The same, with log levels that Kafka's admin tools can change.
    #[must_use]
    pub fn with_loggers(self, loggers: Arc<dyn Loggers>) -> Process {
        Process { loggers: Some(loggers), ..self }
    }

    /// The same, with an output of the log that the node reports on.
    #[must_use]
    pub fn with_log_output(self, output: Arc<dyn LogOutput>) -> Process {
        Process { log_output: Some(output), ..self }
    }

    /// A setting has changed while the node runs.
    pub fn update(&self, chosen: &Chosen) {
        let mut settings = self.settings.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(setting) = settings.iter_mut().find(|it| it.key == chosen.setting.name.key) {
            *setting = shown(chosen);
        }
    }

    pub(crate) fn settings(&self) -> Vec<NodeSetting> {
        let mut settings = self.settings.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(level) = self.loggers.as_ref().and_then(|it| it.levels().remove(ROOT_LOGGER))
            && let Some(shown) = settings.iter_mut().find(|it| it.key == "log.level")
            && !shown.value.eq_ignore_ascii_case(&level.to_string())
        {
            (shown.value, shown.origin) = (level.to_string(), "Kafka's broker-loggers".to_owned());
        }
        settings
    }
}

fn shown(Chosen { setting, text, origin }: &Chosen) -> NodeSetting {
    let is_url = setting.name.key.ends_with("url");
    NodeSetting {
        key: setting.name.key.to_owned(),
        value: if is_url { without_secrets(text) } else { text.clone() },
        origin: origin.to_string(),
        default: setting.default.to_owned(),
        meaning: setting.meaning.trim().to_owned(),
    }
}

/// A URL may have a password before its host, and a signature in its query.
fn without_secrets(url: &str) -> String {
    let (address, query) = url.split_once('?').map_or((url, ""), |(it, _)| (it, "?(hidden)"));
    match address.split_once("://").zip(address.rsplit_once('@')) {
        Some(((scheme, _), (_, rest))) => format!("{scheme}://(hidden)@{rest}{query}"),
        None => format!("{address}{query}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_what_may_be_secret() {
        assert_eq!(without_secrets("s3://bucket/prefix"), "s3://bucket/prefix");
        assert_eq!(
            without_secrets("https://a:b@host/keys?sig=c"),
            "https://(hidden)@host/keys?(hidden)"
        );
    }
}
