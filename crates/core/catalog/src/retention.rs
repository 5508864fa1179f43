//! The one retention of a topic. Owns how its settings, the server's defaults and a protocol's policies combine; `retain`
//! applies the result. The rules are in docs/concepts/topics.md.

use std::collections::BTreeMap;

use thetis_stream::Stream;
use thetis_types::Offset;

use crate::config::{Configs, RETENTION_BYTES, RETENTION_MS};
use crate::hooks::HookError;
use crate::{Format, Topic};

/// How much of each partition is kept. A record goes when it is beyond either limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// The age up to which records are kept; none for no limit.
    pub age_ms: Option<u64>,
    /// The bytes that are kept; none for no limit.
    pub bytes: Option<u64>,
}

impl Retention {
    /// Keeps everything.
    pub const FOREVER: Retention = Retention { age_ms: None, bytes: None };

    /// From numbers of which a negative one means no limit.
    #[must_use]
    pub fn of(age_ms: i64, bytes: i64) -> Retention {
        Retention { age_ms: age_ms.try_into().ok(), bytes: bytes.try_into().ok() }
    }

    /// Keeps all that one of the two keeps.
    pub(crate) fn or(self, other: Retention) -> Retention {
        let larger = |a: Option<u64>, b: Option<u64>| Some(a?.max(b?));
        Retention {
            age_ms: larger(self.age_ms, other.age_ms),
            bytes: larger(self.bytes, other.bytes),
        }
    }
}

/// What a protocol's policies say about the retention of one topic.
#[derive(Clone, Copy, Default, Debug)]
pub struct RetentionPolicy {
    /// A policy of the topic that is not in its settings, because an earlier release stored it.
    pub of_topic: Option<Retention>,
    /// The policy of its namespace.
    pub of_namespace: Option<Retention>,
    /// Whether the protocol has set the topic's retention. Its clients expect unacknowledged records to stay.
    pub keeps_backlog: bool,
}

/// A protocol's policies for all topics, at one moment.
pub trait RetentionPolicies {
    /// Those of `topic`.
    fn of(&self, topic: &Topic) -> RetentionPolicy;

    /// The first record of `stream` that a subscription has not acknowledged; none without subscriptions.
    ///
    /// # Errors
    /// The subscriptions cannot be read.
    fn backlog_from(&self, stream: &Stream) -> Result<Option<Offset>, HookError>;

    /// The subscriptions that have not acknowledged a record of `stream` before an offset, the furthest behind first.
    ///
    /// # Errors
    /// The subscriptions cannot be read.
    fn holders(&self, _stream: &Stream, _before: Offset) -> Result<Vec<String>, HookError> {
        Ok(Vec::new())
    }

    /// The limits beyond which the protocol itself drops unacknowledged records of `topic`.
    fn expiry(&self, _topic: &Topic) -> Retention {
        Retention::FOREVER
    }

    /// Copies what is to outlive the retention of the records before `cut`. Returns how far `stream` may be trimmed now.
    ///
    /// # Errors
    /// Nothing may be trimmed.
    fn release(&self, _topic: &Topic, _stream: &Stream, cut: Offset) -> Result<Offset, HookError> {
        Ok(cut)
    }
}

/// Whether `retention.ms` is the -1 that an earlier release gave each topic created through Pulsar. It yields to policies.
/// A -1 that a user chose comes with `retention.bytes`: see [`mark_as_chosen`].
fn is_placeholder(format: Format, set: &BTreeMap<String, String>) -> bool {
    format == Format::Pulsar
        && set.get(RETENTION_MS).is_some_and(|ms| ms == "-1")
        && !set.contains_key(RETENTION_BYTES)
}

/// Keeps a -1 that a user chooses in `wanted` from looking like the placeholder. A placeholder stays one while other settings
/// change; a request that changes nothing can only have meant it.
pub(crate) fn mark_as_chosen(topic: &Topic, wanted: &mut BTreeMap<String, String>) {
    let configs = topic.configs();
    let is_carried_over = is_placeholder(topic.format, configs.set()) && wanted != configs.set();
    if is_placeholder(topic.format, wanted) && !is_carried_over {
        wanted.insert(RETENTION_BYTES.to_owned(), "-1".to_owned());
    }
}

pub(crate) fn combine(format: Format, configs: &Configs, policy: &RetentionPolicy) -> Retention {
    let config = configs.typed();
    if !config.cleanup.deletes {
        return Retention::FOREVER;
    }
    let configured = Retention::of(config.retention_ms, config.retention_bytes);
    let inherited = match policy.of_topic.or(policy.of_namespace) {
        None => return configured,
        Some(inherited) if format == Format::Pulsar => inherited,
        // The clients of another protocol count on the server's default.
        Some(inherited) => inherited.or(configured),
    };
    let set = configs.set();
    let sets = |key| set.contains_key(key) && !is_placeholder(format, set);
    let own = Retention {
        age_ms: if sets(RETENTION_MS) { configured.age_ms } else { inherited.age_ms },
        bytes: if sets(RETENTION_BYTES) { configured.bytes } else { inherited.bytes },
    };
    policy.of_topic.map_or(own, |of_topic| own.or(of_topic))
}

/// Only limits that are set on the topic count, never the server's defaults. Pulsar's clients expect that even a size spares
/// the backlog.
fn of_backlog(format: Format, configs: &Configs, policy: &RetentionPolicy) -> Retention {
    if policy.keeps_backlog || configs.typed().is_protected {
        return Retention::FOREVER;
    }
    let sets = |key| configs.set().contains_key(key);
    let sets_age = sets(RETENTION_MS) && configs.typed().retention_ms >= 0;
    let is_pulsars = format == Format::Pulsar || policy.of_namespace.is_some();
    let Retention { age_ms, bytes } = combine(format, configs, policy);
    Retention {
        age_ms: age_ms.filter(|_| sets_age),
        bytes: bytes.filter(|_| sets(RETENTION_BYTES) && (sets_age || !is_pulsars)),
    }
}

impl Topic {
    /// The retention that holds for it.
    #[must_use]
    pub fn retention(&self, policy: &RetentionPolicy) -> Retention {
        combine(self.format, self.configs(), policy)
    }

    /// Whether its own settings say how long records stay.
    #[must_use]
    pub fn sets_retention(&self) -> bool {
        let set = self.configs().set();
        let has_limit = set.contains_key(RETENTION_MS) || set.contains_key(RETENTION_BYTES);
        has_limit && !is_placeholder(self.format, set)
    }

    /// The limits that also delete records which a subscription has not acknowledged.
    #[must_use]
    pub fn backlog_retention(&self, policy: &RetentionPolicy) -> Retention {
        of_backlog(self.format, self.configs(), policy)
    }
}

#[cfg(test)]
mod tests;
