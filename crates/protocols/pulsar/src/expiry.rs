//! Policies that delete what nobody uses: subscriptions without consumers, and inactive topics. `upkeep` applies them at
//! intervals, on the partition's leader. The time counts from the first round that finds them unused.

use std::sync::Arc;

use serde_json::json;
use thetis_catalog::{Format, Topic};
use thetis_stream::Stream;
use tokio::runtime::Handle;

use crate::configuration::{Configuration, DELETES_INACTIVE};
use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::notes;
use crate::partition::Partition;
use crate::policies::table::{CAUGHT_UP, INACTIVE_TOPICS, SUBSCRIPTION_EXPIRY};
use crate::policies::{Policies, number};
use crate::topics::partition_count;

const MINUTE_MS: i64 = 60_000;

/// After how many milliseconds without consumers a subscription goes, if it does.
pub(crate) fn subscription_ms(policies: &Policies) -> Option<i64> {
    let minutes = number(policies.get(SUBSCRIPTION_EXPIRY)?).filter(|minutes| *minutes > 0)?;
    Some(minutes.saturating_mul(MINUTE_MS))
}

/// When an inactive topic goes.
#[derive(Clone, Copy, PartialEq)]
struct Inactivity {
    after_ms: i64,
    /// Whether it goes although it has subscriptions.
    ignores_subscriptions: bool,
}

impl Inactivity {
    /// None if it stays.
    fn of(policies: &Policies, configuration: &Configuration) -> Option<Inactivity> {
        let policy = policies.get(INACTIVE_TOPICS).cloned().unwrap_or_else(|| {
            json!({
                "deleteWhileInactive": configuration.get::<bool>(DELETES_INACTIVE),
                "inactiveTopicDeleteMode": configuration.get::<String>("brokerDeleteInactiveTopicsMode"),
                "maxInactiveDurationSeconds":
                    configuration.get::<i64>("brokerDeleteInactiveTopicsMaxInactiveDurationSeconds"),
            })
        });
        let seconds = number(&policy["maxInactiveDurationSeconds"])?;
        (policy["deleteWhileInactive"] == true).then(|| Inactivity {
            after_ms: seconds.saturating_mul(1_000),
            ignores_subscriptions: policy["inactiveTopicDeleteMode"] == CAUGHT_UP,
        })
    }
}

fn is_empty(stream: &Stream) -> bool {
    stream.trim_offset() >= stream.committed_end()
}

/// Deletes the subscriptions of a partition that have had no consumer for too long. Blocks, outside any task.
pub(crate) fn expire_subscriptions(
    partition: &Arc<Partition>,
    policies: &Policies,
) -> Result<(), Refused> {
    // A leader of 0.2.0 would not note that a consumer came.
    let after_ms =
        subscription_ms(policies).filter(|_| !partition.context.topics.may_have_released_leaders());
    // The subscriptions of a copy are used at its source.
    let after_ms = after_ms.filter(|_| partition.check_not_copy("expired").is_ok());
    // Without its subscriptions, retention would delete their backlog.
    let topic = partition.context.topics.catalog.get(&partition.topic);
    let after_ms = after_ms.filter(|_| topic.is_some_and(|it| !it.config().is_protected));
    let Some(after_ms) = after_ms else { return Ok(()) };
    for name in partition.durable_names() {
        Handle::current().block_on(expire_subscription(partition, &name, after_ms))?;
    }
    Ok(())
}

async fn expire_subscription(
    partition: &Arc<Partition>,
    name: &str,
    after_ms: i64,
) -> Result<(), Refused> {
    let turn = partition.admission.turn().await;
    if partition.subscription(name).is_some_and(|it| !it.is_idle()) {
        return Ok(());
    }
    let now_ms = partition.stream.believed_ms();
    let stamp_ms = partition.stream.stamp_ms();
    // A time that was noted while the clock was ahead is replaced.
    let since_ms = notes::of(partition, name)?.idle_since_ms;
    let Some(since_ms) = since_ms.filter(|ms| *ms <= stamp_ms.saturating_add(MINUTE_MS)) else {
        let noted = notes::change(partition, name, &turn, |notes| {
            notes.idle_since_ms = Some(stamp_ms);
        });
        return noted.await;
    };
    // SUBTLE: the policy may have been old by any time. It counts only if it still holds.
    if now_ms.saturating_sub(since_ms) < after_ms
        || subscription_ms(&partition.context.policies.applied(&partition.name)?) != Some(after_ms)
        || !partition.stream.allows_expiry()
    {
        return Ok(());
    }
    partition.context.topics.confirm(&partition.stream)?;
    // Loaded, so that what open transactions have acknowledged goes with it.
    partition.subscribe(name, true, || Err(Refused::subscription(name))).await?;
    partition.unsubscribe(name).await?;
    tracing::info!(topic = %partition.name, name, "a subscription has expired");
    Ok(())
}

/// Deletes a topic if it has been inactive for too long. Blocks, outside any task.
///
/// The clients of other protocols are not seen here. So only a topic that Pulsar created goes, and only without messages.
pub(crate) fn expire_topic(
    front: &Front,
    topic: &Topic,
    name: &TopicName,
    policies: &Policies,
    configuration: &Configuration,
) -> Result<(), Refused> {
    let Some(rule) = Inactivity::of(policies, configuration) else { return Ok(()) };
    let is_candidate = topic.format == Format::Pulsar
        && partition_count(topic) == 0
        && topic.origin().is_none()
        && !topic.config().is_protected;
    if !is_candidate || !topic.here().any(is_empty) || front.topics.may_have_released_leaders() {
        return Ok(());
    }
    let partition = front.partitions.open(name, false)?;
    let _turn = Handle::current().block_on(partition.admission.turn());
    if !has_been_inactive(&partition, rule) {
        return Ok(());
    }
    // The policy may have been old by any time.
    if Inactivity::of(&front.policies.applied(name)?, &front.configurations.of_cluster()?)
        != Some(rule)
    {
        return Ok(());
    }
    front.topics.confirm(&partition.stream)?;
    delete_if_empty(front, topic, &partition)
}

fn delete_if_empty(front: &Front, topic: &Topic, partition: &Partition) -> Result<(), Refused> {
    let stream = &partition.stream;
    // Its compacted view may have messages that retention has taken from it.
    if front.compactor.compacted(stream)?.start() < stream.committed_end()
        || !stream.hidden_trims().list().is_empty()
        || !stream.allows_expiry()
    {
        return Ok(());
    }
    // So that no acknowledged record is deleted.
    let delete =
        || Ok(is_empty(stream).then(|| front.catalog.delete_unchanged(topic)).transpose()?);
    if partition.without_writers(delete)?.is_some() {
        tracing::info!(topic = %partition.name, "an inactive topic is deleted");
    }
    Ok(())
}

/// Whether a partition is inactive, and was at each look for long enough.
fn has_been_inactive(partition: &Partition, rule: Inactivity) -> bool {
    let is_kept = partition.is_used()
        || !(rule.ignores_subscriptions || partition.subscription_names().is_empty());
    let (end, now_ms) = (partition.stream.committed_end(), partition.stream.believed_ms());
    let mut since = partition.admission.inactive_since.lock();
    match *since {
        _ if is_kept => *since = None,
        Some((at, since_ms)) if at == end => return now_ms - since_ms >= rule.after_ms,
        _ => *since = Some((end, partition.stream.stamp_ms())),
    }
    false
}
