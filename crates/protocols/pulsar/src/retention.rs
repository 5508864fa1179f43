//! Pulsar's retention policies in the catalog's terms. A topic's policy is its settings `retention.ms` and `retention.bytes`;
//! the catalog combines them with the namespace's policy and trims.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use serde_json::{Value, json};
use thetis_catalog::config::{RETENTION_BYTES, RETENTION_MS};
use thetis_catalog::{HookError, Retention, RetentionPolicies, RetentionPolicy, Topic};
use thetis_cursor::Cursors;
use thetis_stream::Stream;
use thetis_types::{Offset, ShardId, StreamId, set_of};
use tokio::task::block_in_place;

use crate::backlog;
use crate::compaction::Wanted;
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::policies::{Kind, Policies, PolicyStore, merged, number};
use crate::topics::is_visible;

/// The name of the policy.
pub(crate) const RETENTION: &str = "retention";

/// The policy as it was last put into the topic's settings. One that differs from this was stored by an earlier release.
pub(crate) const IN_SETTINGS: &str = "retentionInSettings";

const MINUTES: &str = "retentionTimeInMinutes";
const MEGABYTES: &str = "retentionSizeInMB";
const MINUTE_MS: u32 = 60_000;
const MEGABYTE_BYTES: u32 = 1 << 20;

/// The age in milliseconds and the bytes that a policy names; -1 for no limit.
fn limits(policy: &Value) -> [i64; 2] {
    [(MINUTES, MINUTE_MS), (MEGABYTES, MEGABYTE_BYTES)].map(|(field, unit)| {
        number(&policy[field]).unwrap_or(-1).saturating_mul(unit.into()).max(-1)
    })
}

fn parse(policy: &Value) -> Retention {
    let [age_ms, bytes] = limits(policy);
    Retention::of(age_ms, bytes)
}

fn policy_of(topic: Option<&Policies>, namespace: Option<&Policies>) -> RetentionPolicy {
    let own = topic.and_then(|it| it.get(RETENTION));
    let in_settings = topic.and_then(|it| it.get(IN_SETTINGS));
    RetentionPolicy {
        of_topic: own.filter(|_| own != in_settings).map(parse),
        of_namespace: namespace.and_then(|it| it.get(RETENTION)).map(parse),
        keeps_backlog: own.or(in_settings).is_some(),
    }
}

/// The policies of all topics and namespaces.
pub(crate) struct AllPolicies<'a> {
    front: &'a Front,
    of_topics: BTreeMap<String, Policies>,
    of_namespaces: BTreeMap<String, Policies>,
    /// A compacted view stays although no policy asks for it any more.
    viewed: HashSet<StreamId>,
    /// For [`crate::cursors::CursorLogs::among`].
    shards: RefCell<BTreeMap<ShardId, bool>>,
}

impl AllPolicies<'_> {
    /// Blocks.
    pub(crate) fn read(front: &Front) -> Result<AllPolicies<'_>, Refused> {
        Ok(AllPolicies {
            front,
            of_topics: front.policies.all(Kind::Topic)?,
            of_namespaces: front.policies.all(Kind::Namespace)?,
            viewed: block_in_place(|| front.compactor.viewed())?,
            shards: RefCell::default(),
        })
    }

    fn cursors(&self, stream: &Stream) -> Result<Option<Arc<Cursors>>, Refused> {
        self.front.cursors.among(&mut self.shards.borrow_mut(), stream)
    }
}

impl RetentionPolicies for AllPolicies<'_> {
    fn of(&self, topic: &Topic) -> RetentionPolicy {
        let has_any = !self.of_topics.is_empty() || !self.of_namespaces.is_empty();
        let name = (has_any && is_visible(topic)).then(|| TopicName::of_stored(&topic.name));
        let Some(name) = name.flatten() else { return RetentionPolicy::default() };
        policy_of(self.of_topics.get(&name.to_string()), self.of_namespaces.get(&name.namespace))
    }

    fn backlog_from(&self, stream: &Stream) -> Result<Option<Offset>, HookError> {
        Ok(self.cursors(stream)?.and_then(|it| it.backlog_from(stream)))
    }

    fn holders(&self, stream: &Stream, before: Offset) -> Result<Vec<String>, HookError> {
        let Some(cursors) = self.cursors(stream)? else { return Ok(Vec::new()) };
        let behind = cursors.names(stream.part()).into_iter().filter_map(|name| {
            let position = cursors.get(stream.part(), &name)?;
            let first = position.with_cursor(|it| it.first_unfinished(stream.trim_offset()));
            (first < before).then_some((first, name))
        });
        Ok(set_of(behind).into_iter().map(|(_, name)| name).collect())
    }

    fn expiry(&self, topic: &Topic) -> Retention {
        let Some(name) = TopicName::of_stored(&topic.name) else { return Retention::FOREVER };
        let own = self.of_topics.get(&name.to_string()).cloned();
        backlog::expiry(&merged(own, self.of_namespaces.get(&name.namespace).cloned()))
    }

    fn release(&self, topic: &Topic, stream: &Stream, cut: Offset) -> Result<Offset, HookError> {
        let is_wanted =
            || Wanted::of(topic, stream, &self.of_topics, &self.of_namespaces).is_some();
        // It may have come with a view since they were listed.
        let has_view = self.viewed.contains(&stream.part())
            || (stream.part() != stream.id()
                && self.front.compactor.view_horizon(stream)?.is_some());
        match has_view || is_wanted() {
            true => Ok(self.front.compactor.release(stream, cut)?),
            false => Ok(cut),
        }
    }
}

/// The retention of a topic as a policy, rounded up; none if it has none of its own. With `inherits`, also if it has that
/// of its namespace or the server.
pub(crate) fn retention_of(
    store: &PolicyStore,
    topic: &Topic,
    name: &TopicName,
    inherits: bool,
) -> Result<Option<Value>, Refused> {
    let policy = policy_of(
        store.get(Kind::Topic, &name.to_string())?.as_ref(),
        store.get(Kind::Namespace, &name.namespace)?.as_ref(),
    );
    let is_own = topic.sets_retention() || policy.of_topic.is_some();
    let is_shown = is_own || inherits;
    let Retention { age_ms, bytes } = topic.retention(&policy);
    let shown = |limit: Option<u64>, unit: u32| {
        limit.map_or(json!(-1), |limit| json!(limit.div_ceil(unit.into())))
    };
    Ok(is_shown.then(
        || json!({ MINUTES: shown(age_ms, MINUTE_MS), MEGABYTES: shown(bytes, MEGABYTE_BYTES) }),
    ))
}

/// Sets the retention of a topic, or removes it.
pub(crate) fn set_retention(
    store: &PolicyStore,
    topic: &Topic,
    name: &TopicName,
    policy: Option<&Value>,
) -> Result<(), Refused> {
    let limited = policy.filter(|policy| parse(policy) != Retention::FOREVER);
    if let Some(policy) = limited.filter(|_| store.topics.may_have_released_leaders()) {
        return store.change(Kind::Topic, &name.to_string(), |all| {
            all.remove(IN_SETTINGS);
            all.insert(RETENTION.into(), policy.clone());
        });
    }
    let values = policy.map(|policy| limits(policy).map(|limit| limit.to_string()));
    let value = |index: usize| values.as_ref().map(|values| values[index].as_str());
    let changes = [(RETENTION_MS, value(0)), (RETENTION_BYTES, value(1))];
    if topic.config().is_protected {
        store.topics.catalog.check_changes(topic, &changes)?;
    }
    // First, so that the backlog is protected before a short retention counts.
    store.change(Kind::Topic, &name.to_string(), |all| match policy {
        Some(policy) => all.extend([RETENTION, IN_SETTINGS].map(|it| (it.into(), policy.clone()))),
        None => drop(all.remove(RETENTION)),
    })?;
    block_in_place(|| store.topics.catalog.change_configs(topic.id, &changes))?;
    Ok(())
}
