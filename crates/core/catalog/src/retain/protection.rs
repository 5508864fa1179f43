//! The limits of protected topics. Whatever changes around a protected topic, its records stay at least as long as they would
//! have at any time since it was protected. Owns the record of those limits (docs/formats/topics.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thetis_meta::{Key, MetaStore, Table, Write, keyspace};
use thetis_stream::Stream;
use thetis_types::{Offset, jobs, map_of};

use super::Policies;
use super::limits::Limits;
use crate::retention::combine;
use crate::{
    CatalogError, Configs, Format, HookError, Retention, RetentionPolicy, Topic, TopicId, Trimmer,
};

const LIMITS: Table<RemovalLimits, CatalogError> = Table::json(&keyspace::PROTECTED_LIMITS);

/// The names of the numbers in the record of a protected topic, in its order.
pub const HELD_LIMITS: [&str; 9] = [
    "retention_ms",
    "retention_bytes",
    "backlog_ms",
    "backlog_bytes",
    "min_compaction_lag_ms",
    "segment_ms",
    "segment_bytes",
    "delete_retention_ms",
    "dirty_ratio_bits",
];

/// Some of the [`HELD_LIMITS`]; -1 is no limit.
pub type HeldLimits = BTreeMap<String, i64>;

/// What a protected copy keeps if its retention keeps nothing. Its subscriptions follow its source's, also when those skip.
const COPY_AGE_MS: u64 = 7 * 24 * 60 * 60 * 1_000;

/// Under one of these limits, records may be gone before anybody notices that their subscription is.
const BRIEF_AGE_MS: u64 = 24 * 60 * 60 * 1_000;
const BRIEF_BYTES: u64 = 1 << 30;

/// What decides when the records of a topic go. A larger number keeps more, and [`u64::MAX`] is no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RemovalLimits {
    /// Milliseconds and bytes.
    retention: [u64; 2],
    /// The same for messages that a Pulsar subscription has not acknowledged.
    backlog: [u64; 2],
    compaction: [u64; 5],
}

fn numbers(Retention { age_ms, bytes }: Retention) -> [u64; 2] {
    [age_ms, bytes].map(|limit| limit.unwrap_or(u64::MAX))
}

fn retention([age_ms, bytes]: [u64; 2]) -> Retention {
    let limit = |number: u64| (number < u64::MAX).then_some(number);
    Retention { age_ms: limit(age_ms), bytes: limit(bytes) }
}

fn larger<const N: usize>(a: [u64; N], b: [u64; N]) -> [u64; N] {
    std::array::from_fn(|index| a[index].max(b[index]))
}

fn of_compaction(configs: &Configs) -> [u64; 5] {
    let it = configs.typed();
    // The bits of positive numbers have the order of their values.
    let dirty = it.min_cleanable_dirty_ratio.abs().to_bits().cast_signed();
    let spared_ms = it.segment_ms.min(it.max_compaction_lag_ms);
    [it.min_compaction_lag_ms, spared_ms, it.segment_bytes, it.delete_retention_ms, dirty]
        .map(|limit| if it.cleanup.compacts { limit.unsigned_abs() } else { u64::MAX })
}

impl RemovalLimits {
    pub(crate) fn of(
        format: Format,
        configs: &Configs,
        policy: &RetentionPolicy,
        backlog: Retention,
    ) -> RemovalLimits {
        RemovalLimits {
            retention: numbers(combine(format, configs, policy)),
            backlog: numbers(backlog),
            compaction: of_compaction(configs),
        }
    }

    fn all(self) -> impl Iterator<Item = u64> {
        self.retention.into_iter().chain(self.backlog).chain(self.compaction)
    }

    /// Those that are not named keep nothing.
    fn named(limits: &HeldLimits) -> RemovalLimits {
        let [age, bytes, backlog_age, backlog_bytes, compaction @ ..] =
            HELD_LIMITS.map(|name| limits.get(name).map_or(0, |it| it.cast_unsigned()));
        RemovalLimits { retention: [age, bytes], backlog: [backlog_age, backlog_bytes], compaction }
    }

    /// Keeps all that one of the two keeps.
    pub(crate) fn or(self, other: RemovalLimits) -> RemovalLimits {
        RemovalLimits {
            retention: larger(self.retention, other.retention),
            backlog: larger(self.backlog, other.backlog),
            compaction: larger(self.compaction, other.compaction),
        }
    }
}

fn key(topic: TopicId) -> Key {
    LIMITS.key().text(&topic.to_string())
}

/// The recorded limits of all protected topics.
pub(super) type Recorded = BTreeMap<Key, RemovalLimits>;

fn read_all(meta: &dyn MetaStore) -> Result<Recorded, CatalogError> {
    LIMITS.scan(meta, LIMITS.key()).map(|row| row.map(|it| (it.key, it.record))).collect()
}

fn keeps_nothing(Retention { age_ms, bytes }: Retention) -> bool {
    age_ms == Some(0) || bytes == Some(0)
}

fn is_brief(Retention { age_ms, bytes }: Retention) -> bool {
    age_ms.is_some_and(|it| it < BRIEF_AGE_MS) || bytes.is_some_and(|it| it < BRIEF_BYTES)
}

fn present_retention(topic: &Topic, policy: &RetentionPolicy) -> Retention {
    let retention = topic.retention(policy);
    match topic.config().is_protected && topic.origin().is_some() && keeps_nothing(retention) {
        true => Retention { age_ms: Some(COPY_AGE_MS), bytes: None },
        false => retention,
    }
}

impl Policies<'_> {
    fn recorded(&self, topic: &Topic) -> Result<Option<RemovalLimits>, CatalogError> {
        let all = self.protected.get_or_init(|| read_all(&*self.meta));
        Ok(all.as_ref().map_err(CatalogError::clone)?.get(&key(topic.id)).copied())
    }

    /// The limits that a topic's settings and policies give it now. None if they cannot be known here.
    fn present(&self, topic: &Topic) -> Option<RemovalLimits> {
        let policy = match topic.origin() {
            Some(_) => self.known_of(topic),
            None => self.of(topic)?,
        };
        let limits =
            RemovalLimits::of(topic.format, topic.configs(), &policy, self.present_expiry(topic));
        Some(RemovalLimits { retention: numbers(present_retention(topic, &policy)), ..limits })
    }

    fn present_expiry(&self, topic: &Topic) -> Retention {
        self.known.as_ref().map_or(Retention::FOREVER, |it| it.expiry(topic))
    }

    /// `present`, raised to a recorded limit if the topic is protected. In doubt, everything stays.
    fn raised(
        &self,
        topic: &Topic,
        present: Retention,
        limit: fn(RemovalLimits) -> [u64; 2],
    ) -> Retention {
        match topic.config().is_protected.then(|| self.recorded(topic)) {
            None | Some(Ok(None)) => present,
            Some(Ok(Some(recorded))) => present.or(retention(limit(recorded))),
            Some(Err(error)) => {
                jobs::failed("the limits of protected topics", error);
                Retention::FOREVER
            }
        }
    }

    fn held_limits(&self, topic: &Topic) -> Result<HeldLimits, CatalogError> {
        let recorded = topic.config().is_protected.then(|| self.recorded(topic)).transpose()?;
        let Some(recorded) = recorded.flatten() else { return Ok(HeldLimits::new()) };
        let present = self.present(topic).unwrap_or_default();
        let limits = HELD_LIMITS.into_iter().zip(recorded.all()).zip(present.all());
        let held = limits.filter(|((_, recorded), present)| recorded > present);
        Ok(map_of(held.map(|((name, limit), _)| (name.to_owned(), limit.cast_signed()))))
    }

    /// The retention by which a topic is trimmed.
    pub(crate) fn retention_of(&self, topic: &Topic, policy: &RetentionPolicy) -> Retention {
        self.raised(topic, present_retention(topic, policy), |it| it.retention)
    }

    /// The limits beyond which a protocol drops the unacknowledged records of a topic.
    pub(super) fn expiry_of(&self, topic: &Topic) -> Retention {
        self.raised(topic, self.present_expiry(topic), |it| it.backlog)
    }
}

impl Trimmer {
    /// The limits beyond which unacknowledged messages of `topic` may be dropped, if its policies have `present`. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn backlog_limits(
        &self,
        topic: &Topic,
        present: Retention,
    ) -> Result<Retention, CatalogError> {
        let recorded = self.recorded_limits(topic)?;
        Ok(recorded.map_or(present, |it| present.or(retention(it.backlog))))
    }

    /// Why a subscription of `topic` must not be deleted, or give up its `backlog`, which begins at an offset; none if it may.
    /// Clients change partition by partition. So with a brief retention, all partitions refuse whatever their backlog. Blocks.
    ///
    /// # Errors
    /// The policies or the record cannot be read.
    pub fn why_subscription_stays(
        &self,
        topic: &Topic,
        backlog: Option<(&Stream, Offset)>,
    ) -> Result<Option<String>, HookError> {
        if !topic.config().is_protected {
            return Ok(None);
        }
        let hooks = self.hooks.all();
        let policies = self.policies(&hooks)?;
        let retention = policies.retention_of(topic, &policies.known_of(topic));
        let is_overdue = |(stream, at)| Limits::now(retention, stream).reach(stream, at);
        let is_partitioned = topic.partition_count() > 1;
        let why = if is_partitioned && is_brief(retention) {
            "is too short to do without it; first raise it to at least a day, and any size limit to at least 1 GiB"
        } else if keeps_nothing(retention) {
            "keeps nothing without it; first raise the retention"
        } else if !backlog.map_or(Ok(false), is_overdue)? {
            return Ok(None);
        } else if is_partitioned {
            "does not keep that backlog; consume it, or first raise the retention (each partition decides for itself)"
        } else {
            "does not keep that backlog; consume it, or first raise the retention"
        };
        Ok(Some(format!(
            "the subscription cannot skip records or be deleted: {} is protected, and its retention {why}",
            topic.name
        )))
    }

    /// The retention of `topic`, if its settings and policies have `present`. In doubt, everything stays. Blocks if it is protected.
    pub(crate) fn protected_retention(&self, topic: &Topic, present: Retention) -> Retention {
        self.recorded_limits(topic).map_or(Retention::FOREVER, |recorded| {
            recorded.map_or(present, |it| present.or(retention(it.retention)))
        })
    }

    /// For each of `topics`, the limits that only its protection holds. Blocks.
    ///
    /// # Errors
    /// The policies cannot be read.
    pub fn held_limits(&self, topics: &[Arc<Topic>]) -> Result<Vec<HeldLimits>, HookError> {
        let hooks = self.hooks.all();
        let policies = self.policies(&hooks)?;
        topics.iter().map(|topic| Ok(policies.held_limits(topic)?)).collect()
    }

    /// Whether the protection of `topic` holds at least these limits. Blocks.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn holds_limits(&self, topic: &Topic, limits: &HeldLimits) -> Result<bool, CatalogError> {
        Ok(self.recorded_limits(topic)?.is_some_and(|it| it.or(RemovalLimits::named(limits)) == it))
    }

    /// Has the protection of the topic of this name hold at least these limits, also if it is only about to be protected. Blocks.
    ///
    /// # Errors
    /// Metadata failed, or the topic has changed meanwhile.
    pub fn hold_limits(&self, name: &str, limits: &HeldLimits) -> Result<(), HookError> {
        let topic = self.registry.look(name)?.ok_or("the topic was deleted meanwhile")?;
        let (recorded, version) =
            LIMITS.get_versioned(&*self.registry.environment().meta, &key(topic.id))?.unzip();
        let held = recorded.unwrap_or_default().or(RemovalLimits::named(limits));
        let put = LIMITS.put(key(topic.id), &held).guarded_by(topic.guard());
        self.write_limits(put.if_unchanged(version))
    }

    /// [`Trimmer::hold_limits`] for topics that are about to be created, so that no record comes before its limits. Blocks.
    pub(crate) fn hold_limits_of_new(
        &self,
        topics: &[(TopicId, &HeldLimits)],
    ) -> Result<(), CatalogError> {
        let put = |(id, limits): &(TopicId, &HeldLimits)| {
            LIMITS.put(key(*id), &RemovalLimits::named(limits))
        };
        let written = self.registry.environment().write_all(topics.iter().map(put).collect());
        Ok(written.into_iter().try_for_each(|it| it.map(drop))?)
    }

    /// Has the protection of a topic that was just created hold only these limits and its present ones. It has got its policies
    /// after its creation, and would hold those of its namespace for ever. Blocks.
    ///
    /// # Errors
    /// Metadata failed, or the topic has changed meanwhile.
    pub fn settle_limits_of_new(&self, name: &str, limits: &HeldLimits) -> Result<(), HookError> {
        let topic = self.registry.look(name)?.ok_or("the topic was deleted meanwhile")?;
        let version = self.registry.environment().meta.get(&key(topic.id))?.map(|it| it.version);
        let hooks = self.hooks.all();
        let present = self.policies(&hooks)?.present(&topic);
        let Some(present) = present.filter(|_| topic.config().is_protected) else { return Ok(()) };
        // This lowers limits, so the topic's guard must not take the place of the caller's.
        let put = LIMITS.put(key(topic.id), &present.or(RemovalLimits::named(limits)));
        self.write_limits(put.if_unchanged(version))
    }

    fn write_limits(&self, write: Write) -> Result<(), HookError> {
        let outcome = self.registry.environment().meta.write(write)?;
        Ok(outcome.done().map(drop).ok_or("the topic has changed meanwhile; try again")?)
    }

    /// Takes [`Trimmer::hold_limits_of_new`] back for a topic that was not created. A record that stays has no effect, since no id is used twice. Blocks.
    pub(crate) fn drop_limits_of_new(&self, topic: TopicId) {
        self.registry.environment().write_all(vec![LIMITS.put_or_delete(key(topic), None)]);
    }

    /// Whether `topic` may be compacted by its present settings. Blocks if it is protected.
    #[must_use]
    pub fn allows_compaction(&self, topic: &Topic) -> bool {
        let present = of_compaction(topic.configs());
        let keeps_as_much = |it: RemovalLimits| larger(present, it.compaction) == present;
        self.recorded_limits(topic).is_ok_and(|recorded| recorded.is_none_or(keeps_as_much))
    }

    fn recorded_limits(&self, topic: &Topic) -> Result<Option<RemovalLimits>, CatalogError> {
        match topic.config().is_protected {
            true => LIMITS.get(&*self.registry.environment().meta, &key(topic.id)),
            false => Ok(None),
        }
    }

    /// Raises the recorded limits of the protected ones among `topics`, and removes those of the others. The next round of
    /// retention repeats a raise that fails; a record that is left over only keeps more after the next protection. Blocks.
    pub(crate) fn record_limits(&self, topics: &[Arc<Topic>]) {
        if let Err(error) = self.try_record_limits(topics) {
            jobs::delayed("the limits of protected topics", error);
        }
    }

    fn try_record_limits(&self, topics: &[Arc<Topic>]) -> Result<(), HookError> {
        let (hooks, environment) = (self.hooks.all(), self.registry.environment());
        let policies = self.policies(&hooks)?;
        let mut writes = Vec::new();
        for topic in topics {
            let recorded = policies.recorded(topic)?;
            let wanted = match topic.config().is_protected {
                true => {
                    recorded.into_iter().chain(policies.present(topic)).reduce(RemovalLimits::or)
                }
                false => None,
            };
            if wanted != recorded {
                // The guard stops a node that has not heard of a change of the protection.
                writes.push(
                    LIMITS.put_or_delete(key(topic.id), wanted.as_ref()).guarded_by(topic.guard()),
                );
            }
        }
        // A refused guard only means that the topic has changed, and the node that changed it records its limits.
        environment.write_all(writes).into_iter().try_for_each(|written| written.map(drop))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_format_is_read_and_written() {
        let text = include_str!("../../golden/protected-limits-v1.json").trim_end();
        let policy = RetentionPolicy::default();
        let limits = RemovalLimits::of(
            Format::Kafka,
            &Configs::default(),
            &policy,
            Retention::of(1_000, -1),
        );
        assert_eq!(serde_json::to_string(&limits).unwrap(), text);
        assert_eq!(serde_json::from_str::<RemovalLimits>(text).unwrap(), limits);
    }
}
