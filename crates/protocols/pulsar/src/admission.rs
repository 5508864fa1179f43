//! Which producers and consumers may connect to a partition, by its policies and limits. `rules` says what they may send,
//! and backlog quotas are in `backlog`.

use std::sync::Arc;

use crate::bounds::{self, SUBSCRIPTIONS_MAX};
use crate::configuration::{LOST_SUBSCRIPTIONS, SKIPS_DAMAGE};
use crate::error::Refused;
use crate::outbox::Outbox;
use crate::partition::Partition;
use crate::policies::Policies;
use crate::policies::table::{
    ENCRYPTION_REQUIRED, MAX_CONSUMERS, MAX_CONSUMERS_PER_SUBSCRIPTION, MAX_PRODUCERS,
    MAX_SUBSCRIPTIONS,
};
use crate::rules::{Turn, check_room, is_on};
use crate::wire::{Producer, ServerError, Subscribe};

/// Refuses a durable subscription that nobody has created, unless it may be created on first use.
pub(crate) fn check_subscription(partition: &Partition, name: &str) -> Result<(), Refused> {
    if partition.with_cursor(name, |_| ()).is_some()
        || partition
            .context
            .configurations
            .of(&partition.name)?
            .get("allowAutoSubscriptionCreation")
    {
        return Ok(());
    }
    Err(Refused::subscription(name))
}

/// Refuses to create a durable subscription behind the earliest position if an earlier one of that name may have been lost.
pub(crate) fn check_not_lost(partition: &Partition, name: &str) -> Result<(), Refused> {
    let configurations = &partition.context.configurations;
    let has_records = partition.stream.trim_offset() < partition.stream.committed_end();
    if !has_records || partition.with_cursor(name, |_| ()).is_some() {
        return Ok(());
    }
    let remedy = if partition.may_lack_subscriptions() {
        "restore the damaged records"
    } else if configurations.has_lost_subscriptions()? {
        &format!("delete the dynamic setting {LOST_SUBSCRIPTIONS} once all subscriptions are back")
    } else {
        return Ok(());
    };
    if configurations.of_cluster()?.get(SKIPS_DAMAGE) {
        return Ok(());
    }
    Err(Refused::not_allowed(format!(
        "the subscription {name:?} was not created: damage may have destroyed it, and it would lose its backlog. Begin at the \
         earliest position, create it with the admin API, {remedy}, or set {SKIPS_DAMAGE}"
    )))
}

/// Refuses a subscription that does not exist if there are enough others.
fn check_subscriptions(
    partition: &Partition,
    policies: &Policies,
    name: &str,
    is_durable: bool,
) -> Result<(), Refused> {
    if partition.with_cursor(name, |_| ()).is_some() {
        return Ok(());
    }
    bounds::check_name("subscription", name)?;
    check_new_subscription(partition, is_durable)?;
    let others = || partition.subscription_names().len();
    check_room(policies, MAX_SUBSCRIPTIONS, ServerError::NotAllowedError, others)
}

/// Refuses another subscription beyond the limits that hold without any policy.
pub(crate) fn check_new_subscription(
    partition: &Partition,
    is_durable: bool,
) -> Result<(), Refused> {
    if partition.has_subscriptions(SUBSCRIPTIONS_MAX) {
        bounds::at_most("subscriptions of a partition", SUBSCRIPTIONS_MAX + 1, SUBSCRIPTIONS_MAX)?;
    }
    match is_durable && partition.name.is_persistent {
        true => partition.context.cursors.check_room(0),
        false => Ok(()),
    }
}

/// Gives a partition the policies that hold for it, and returns them. During a turn, so that older ones never replace newer.
pub(crate) fn load_rules(partition: &Partition, _turn: &Turn<'_>) -> Result<Policies, Refused> {
    let policies = partition.context.policies.applied(&partition.name)?;
    if partition.admission.set_rules(&policies) {
        partition.open_subscriptions().iter().for_each(|it| it.wake());
    }
    Ok(policies)
}

/// Waits for the turn of a client, which makes the partition active. Returns the policies, too.
async fn admit(partition: &Partition) -> Result<(Turn<'_>, Policies), Refused> {
    let turn = partition.admission.turn().await;
    if !partition.context.topics.catalog.serves(&partition.stream) {
        return Err(Refused::elsewhere());
    }
    *partition.admission.inactive_since.lock() = None;
    let policies = load_rules(partition, &turn)?;
    Ok((turn, policies))
}

/// Refuses a producer that a policy forbids. Keep the turn until it is connected.
pub(crate) async fn admit_producer<'a>(
    partition: &'a Partition,
    producer: &Producer,
    outbox: &Arc<Outbox>,
) -> Result<Turn<'a>, Refused> {
    let (turn, policies) = admit(partition).await?;
    let name = &partition.name;
    if is_on(&policies, ENCRYPTION_REQUIRED) && !producer.encrypted() {
        let message = format!("{name} requires encryption: give the producer a key");
        return Err(Refused::new(ServerError::MetadataError, message));
    }
    check_room(&policies, MAX_PRODUCERS, ServerError::ProducerBusy, || {
        // It may have come back before the server noticed that it was gone.
        let are_same = partition.show_producers(|it| it.is(outbox, producer.producer_id));
        are_same.into_iter().filter(|is_same| !is_same).count()
    })?;
    let subscription = producer.initial_subscription_name();
    if !subscription.is_empty() {
        check_subscriptions(partition, &policies, subscription, true)?;
    }
    Ok(turn)
}

/// Refuses a consumer that a policy forbids. Keep the turn until it is connected.
pub(crate) async fn admit_consumer<'a>(
    partition: &'a Partition,
    subscribe: &Subscribe,
) -> Result<Turn<'a>, Refused> {
    let (turn, policies) = admit(partition).await?;
    let name = &subscribe.subscription;
    check_room(&policies, MAX_CONSUMERS, ServerError::ConsumerBusy, || {
        partition.open_subscriptions().iter().map(|it| it.consumer_count()).sum()
    })?;
    check_room(&policies, MAX_CONSUMERS_PER_SUBSCRIPTION, ServerError::ConsumerBusy, || {
        partition.subscription(name).map_or(0, |it| it.consumer_count())
    })?;
    check_subscriptions(partition, &policies, name, subscribe.durable())?;
    Ok(turn)
}
