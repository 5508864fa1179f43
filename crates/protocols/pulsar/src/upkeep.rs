//! Maintenance at intervals: forgets partitions and transactions that are gone, limits
//! backlogs, and deletes what has expired. The catalog trims.

use std::sync::Arc;

use thetis_catalog::{Cut, Loss, Partition as CatalogPartition, Topic};
use thetis_cursor::Cursor;
use thetis_report::{ReaderKind, Source as _};
use thetis_types::clock::Agreement;
use thetis_types::{Offset, OffsetRange, StreamId, jobs};
use tokio::runtime::Handle;

use crate::backlog;
use crate::error::Refused;
use crate::expiry;
use crate::front::Front;
use crate::names::TopicName;
use crate::non_persistent;
use crate::partition::Partition;
use crate::partition::subscription::leaving::{reader_of, save_start};
use crate::policies::{Kind, Policies, merged};
use crate::resumption::Reader;
use crate::topics::{is_visible, partition_count};
use crate::transactions::Part;

/// Blocks. [`Front::shorten_cursor_logs`] runs apart from it, because that may wait for an object store.
pub(crate) fn keep_up(front: &Front) {
    front.partitions.let_go();
    front.cursors.forget_former_parts();
    front.transactions.compacted_until.lock().retain(|it, _| front.catalog.stream(*it).is_some());
    non_persistent::trim_non_persistent(front);
    if let Err(refused) = apply_policies(front) {
        jobs::failed("policies", &refused.message);
    }
    if let Err(refused) = front.transactions.sweep(|part| place_of_part(front, part)) {
        jobs::failed("aborted transactions", &refused.message);
    }
    let (environment, resumptions) =
        (front.catalog.environment(), &front.partitions.context.resumptions);
    let reader = |stream, name: &str, start| reader(front, stream, name, start);
    if !matches!(environment.clock.agreement(), Agreement::Missing { .. })
        && let Err(refused) = resumptions.sweep(environment.clock.wall_ms(), reader)
    {
        jobs::delayed("old positions of readers", &refused.message);
    }
}

/// What became of the client of a subscription that began at `start`. Only the leader can miss it.
fn reader(front: &Front, stream: StreamId, subscription: &str, start: Offset) -> Reader {
    let Some(stream) = front.catalog.stream(stream) else { return Reader::MayNeedStart };
    let subscription = front.partitions.of(&stream).and_then(|it| it.subscription(subscription));
    let Some(subscription) = subscription else { return Reader::Missing };
    let reader = reader_of(&subscription, start);
    // Otherwise a consumer that stays idle would set the others back by ever more.
    if matches!(reader, Reader::MayNeedStart)
        && subscription.consumer_count() > 1
        && subscription.with_cursor(Cursor::mark) > start
        && let Err(refused) = save_start(&subscription, "", 0)
    {
        jobs::delayed("positions of readers", &refused.message);
    }
    reader
}

/// Where the partition is that a part of a transaction names.
fn place_of_part(front: &Front, part: &Part) -> Result<Option<CatalogPartition>, Refused> {
    let Some(name) = TopicName::parse(&part.topic) else { return Ok(None) };
    match front.topics.place_of(&name)? {
        // The topic that is known here may be a predecessor of the transaction's.
        Some(place) if place.id().0 != part.stream => {
            front.topics.refresh(&name)?;
            front.topics.place_of(&name)
        }
        place => Ok(place),
    }
}

fn apply_policies(front: &Front) -> Result<(), Refused> {
    let mut of_topics = front.policies.all(Kind::Topic)?;
    let of_namespaces = front.policies.all(Kind::Namespace)?;
    let configuration = front.configurations.of_cluster()?;
    for topic in front.catalog.list().iter().filter(|topic| is_visible(topic)) {
        let Some(name) = TopicName::of_stored(&topic.name) else { continue };
        let policies = merged(
            of_topics.remove(&name.to_string()),
            of_namespaces.get(&name.namespace).cloned(),
        );
        jobs::work_on(format_args!("topic {:?}", topic.name));
        let applied = apply(front, topic, &name, &policies);
        let expired = expiry::expire_topic(front, topic, &name, &policies, &configuration);
        if let Err(refused) = applied.and(expired) {
            jobs::failed(format_args!("topic {:?}", topic.name), &refused.message);
        }
    }
    Ok(())
}

fn apply(
    front: &Front,
    topic: &Topic,
    name: &TopicName,
    policies: &Policies,
) -> Result<(), Refused> {
    let expires = expiry::subscription_ms(policies).is_some();
    if !backlog::is_limited(policies) && !expires {
        return Ok(());
    }
    let mut outcome = Ok(());
    for (index, place) in (0..).zip(&topic.partitions) {
        let stream = place.here().filter(|it| expires || it.trim_offset() < it.committed_end());
        let Some(stream) = stream else { continue };
        if front.cursors.of(stream)?.needed_from(stream.part()).is_none() {
            continue;
        }
        let name = name.of_stream(partition_count(topic) > 0, index);
        let partition = front.partitions.open(&name, false)?;
        // Otherwise a topic hides the partition, and has policies of its own.
        if partition.topic == topic.name {
            let expired = expiry::expire_subscriptions(&partition, policies);
            outcome = outcome.and(expired).and(enforce_backlog(front, &partition, policies));
        }
    }
    outcome
}

/// Expires messages, and disconnects producers while a quota is exceeded. Blocks, outside any task.
pub(crate) fn enforce_backlog(
    front: &Front,
    partition: &Arc<Partition>,
    policies: &Policies,
) -> Result<(), Refused> {
    // The policies of a copy may be out of date. Its messages expire when its source deletes them.
    if partition.needed_from().is_none_or(|it| it >= partition.stream.committed_end())
        || partition.check_not_copy("expired").is_err()
    {
        return Ok(());
    }
    let Some(topic) = front.catalog.get(&partition.topic) else { return Ok(()) };
    let limits = front.catalog.trimmer.backlog_limits(&topic, backlog::expiry(policies))?;
    let first = backlog::first_within(&partition.stream, limits)?;
    // SUBTLE: the policies may have been old when `first` was computed, by any time. They count only if they still hold.
    if partition.needed_from().is_some_and(|needed| needed < first)
        && front.policies.applied(&partition.name)? == *policies
        && partition.stream.allows_expiry()
    {
        expire_unread(front, partition, first, backlog::cause(policies))?;
    }
    if partition.over_quota(policies)?.is_some() {
        // The quota may be gone by now. No producer connects during the turn.
        let _turn = Handle::current().block_on(partition.admission.turn());
        if partition.over_quota(&front.policies.applied(&partition.name)?)?.is_some() {
            partition.close_for_quota();
        }
    }
    Ok(())
}

/// Acknowledges everything before `end` in all durable subscriptions, and reports what they lose.
fn expire_unread(
    front: &Front,
    partition: &Arc<Partition>,
    end: Offset,
    cause: &str,
) -> Result<(), Refused> {
    let stream = &partition.stream;
    let topic = partition.current_topic()?;
    let mut losses = Vec::new();
    let expired = partition.durable_names().into_iter().try_for_each(|name| {
        let first = partition.with_cursor(&name, |it| it.first_unfinished(stream.trim_offset()));
        let Some(first) = first else { return Ok(()) };
        // Markers and aborted messages are no loss.
        let first = front.transactions.committed.peek(stream, first).offset;
        let records = front.unfinished(stream, &name, OffsetRange::new(first.min(end), end));
        Handle::current().block_on(partition.expire_in(&name, end))?;
        let (kind, last_ms) =
            (ReaderKind::Subscription.name().to_owned(), partition.context.clock.wall_ms());
        let loss = Loss { kind, name, records, cause: cause.to_owned(), last_ms };
        losses.extend((records > 0).then_some((Cut { topic: &topic, stream, before: end }, loss)));
        Ok(())
    });
    front.catalog.losses.note(&losses);
    expired
}
