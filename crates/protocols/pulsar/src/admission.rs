//! What policies allow the producers and consumers of a partition: how many may connect, and what they may send.
//! Backlog quotas are in `backlog`.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use thetis_records::pulsar::Metadata;
use thetis_types::Offset;
use tokio::sync::MutexGuard;

use crate::bounds::{self, SUBSCRIPTIONS_MAX};
use crate::error::Refused;
use crate::front::Front;
use crate::outbox::Outbox;
use crate::partition::Partition;
use crate::policies::table::{
    DELAYED_DELIVERY, ENCRYPTION_REQUIRED, MAX_CONSUMERS, MAX_CONSUMERS_PER_SUBSCRIPTION,
    MAX_PRODUCERS, MAX_SUBSCRIPTIONS, MAX_UNACKED,
};
use crate::policies::{Policies, number};
use crate::wire::{Producer, ServerError, Subscribe};

/// The policies that are asked for each message.
#[derive(Clone, Copy, Default, PartialEq)]
struct Rules {
    needs_encryption: bool,
    ignores_delays: bool,
    delay_ms_max: Option<i64>,
    unacked_max: Option<usize>,
}

impl Rules {
    fn of(policies: &Policies) -> Rules {
        let delays = policies.get(DELAYED_DELIVERY).unwrap_or(&Value::Null);
        let ignores_delays = delays["active"] == false;
        let longest = ["maxDeliveryDelayInMillis", "maxDelayInMillis"].map(|it| &delays[it]);
        let longest = longest.into_iter().filter_map(number).find(|ms| *ms > 0);
        Rules {
            needs_encryption: is_on(policies, ENCRYPTION_REQUIRED),
            ignores_delays,
            delay_ms_max: longest.filter(|_| !ignores_delays),
            unacked_max: limit(policies, MAX_UNACKED),
        }
    }
}

/// What a partition keeps for its policies.
#[derive(Default)]
pub(crate) struct Admission {
    /// Held from the checks of a client until it is connected, and while anything that such a client needs is deleted.
    turn: tokio::sync::Mutex<()>,
    rules: RwLock<Rules>,
    /// Where the stream ended when the partition was first found inactive, and when that was, in milliseconds since 1970.
    pub(crate) inactive_since: Mutex<Option<(Offset, i64)>>,
}

/// No other client connects to the partition while this exists, and none of its subscriptions expires.
pub(crate) type Turn<'a> = MutexGuard<'a, ()>;

impl Admission {
    pub(crate) async fn turn(&self) -> Turn<'_> {
        self.turn.lock().await
    }

    /// Whether messages are delivered at once, whatever time they name.
    pub(crate) fn ignores_delays(&self) -> bool {
        self.rules.read().ignores_delays
    }

    /// The unacknowledged entries at which a shared subscription gets no more.
    pub(crate) fn unacked_max(&self) -> usize {
        self.rules.read().unacked_max.unwrap_or(usize::MAX)
    }

    /// Refuses a message that a policy forbids.
    pub(crate) fn check_message(&self, metadata: &Metadata) -> Result<(), Refused> {
        let rules = *self.rules.read();
        let delay_ms =
            metadata.deliver_at_time.map(|at| at.saturating_sub_unsigned(metadata.publish_time));
        let why = match rules.delay_ms_max {
            _ if rules.needs_encryption && metadata.encryption_keys.is_empty() => {
                format!("the policy {ENCRYPTION_REQUIRED} allows only encrypted messages")
            }
            // In the words that clients know.
            Some(max) if delay_ms > Some(max) => {
                format!("Exceeds max allowed delivery delay of {max} milliseconds")
            }
            _ => return Ok(()),
        };
        Err(Refused::new(ServerError::NotAllowedError, why))
    }
}

fn is_on(policies: &Policies, name: &str) -> bool {
    policies.get(name).is_some_and(|it| *it == true || it == "true")
}

/// The limit of this name. One of 0 is none.
pub(crate) fn limit(policies: &Policies, name: &str) -> Option<usize> {
    usize::try_from(number(policies.get(name)?)?).ok().filter(|max| *max > 0)
}

/// Refuses one more beside `others` if the limit of this name forbids so many.
pub(crate) fn check_room(
    policies: &Policies,
    name: &str,
    error: ServerError,
    others: impl FnOnce() -> usize,
) -> Result<(), Refused> {
    match limit(policies, name) {
        Some(max) if others() >= max => {
            let message = format!("the limit of {max} is reached; raise the policy {name}");
            Err(Refused::new(error, message))
        }
        _ => Ok(()),
    }
}

fn consumer_count(partition: &Partition, subscription: &str) -> usize {
    partition.subscription(subscription).map_or(0, |it| it.consumer_count())
}

impl Front {
    /// Refuses a subscription that does not exist if there are enough others.
    fn check_subscriptions(
        &self,
        partition: &Partition,
        policies: &Policies,
        name: &str,
        is_durable: bool,
    ) -> Result<(), Refused> {
        if partition.look(name, |_| ()).is_some() {
            return Ok(());
        }
        bounds::check_name("subscription", name)?;
        self.check_new_subscription(partition, is_durable)?;
        let others = || partition.subscription_names().len();
        check_room(policies, MAX_SUBSCRIPTIONS, ServerError::NotAllowedError, others)
    }

    /// Refuses another subscription beyond the limits that hold without any policy.
    pub(crate) fn check_new_subscription(
        &self,
        partition: &Partition,
        is_durable: bool,
    ) -> Result<(), Refused> {
        if partition.has_subscriptions(SUBSCRIPTIONS_MAX) {
            bounds::at_most(
                "subscriptions of a partition",
                SUBSCRIPTIONS_MAX + 1,
                SUBSCRIPTIONS_MAX,
            )?;
        }
        match is_durable && partition.name.is_persistent {
            true => self.check_room_for_subscriptions(0),
            false => Ok(()),
        }
    }

    /// Gives a partition the policies that hold for it, and returns them. During a turn, so that older ones never replace newer.
    pub(crate) fn load_rules(
        &self,
        partition: &Partition,
        _turn: &Turn<'_>,
    ) -> Result<Policies, Refused> {
        let policies = self.applied(&partition.name)?;
        let rules = Rules::of(&policies);
        if std::mem::replace(&mut *partition.admission.rules.write(), rules) != rules {
            let names = partition.subscription_names();
            names.iter().filter_map(|name| partition.subscription(name)).for_each(|it| it.wake());
        }
        Ok(policies)
    }

    /// Waits for the turn of a client, which makes the partition active. Returns the policies, too.
    async fn admit<'a>(&self, partition: &'a Partition) -> Result<(Turn<'a>, Policies), Refused> {
        let turn = partition.admission.turn().await;
        if !self.catalog.serves(&partition.stream) {
            return Err(Refused::elsewhere());
        }
        *partition.admission.inactive_since.lock() = None;
        let policies = self.load_rules(partition, &turn)?;
        Ok((turn, policies))
    }

    /// Refuses a producer that a policy forbids. Keep the turn until it is connected.
    pub(crate) async fn admit_producer<'a>(
        &self,
        partition: &'a Partition,
        producer: &Producer,
        outbox: &Arc<Outbox>,
    ) -> Result<Turn<'a>, Refused> {
        let (turn, policies) = self.admit(partition).await?;
        let name = &partition.name;
        if is_on(&policies, ENCRYPTION_REQUIRED) && !producer.encrypted() {
            let message = format!("{name} requires encryption: give the producer a key");
            return Err(Refused::new(ServerError::MetadataError, message));
        }
        check_room(&policies, MAX_PRODUCERS, ServerError::ProducerBusy, || {
            // It may have come back before the server noticed that it was gone.
            let are_same = partition.show_producers(|seat| {
                Arc::ptr_eq(&seat.outbox, outbox) && seat.id == producer.producer_id
            });
            are_same.into_iter().filter(|is_same| !is_same).count()
        })?;
        if !producer.initial_subscription_name().is_empty() {
            self.check_subscriptions(
                partition,
                &policies,
                producer.initial_subscription_name(),
                true,
            )?;
        }
        Ok(turn)
    }

    /// Refuses a consumer that a policy forbids. Keep the turn until it is connected.
    pub(crate) async fn admit_consumer<'a>(
        &self,
        partition: &'a Partition,
        subscribe: &Subscribe,
    ) -> Result<Turn<'a>, Refused> {
        let (turn, policies) = self.admit(partition).await?;
        let name = &subscribe.subscription;
        check_room(&policies, MAX_CONSUMERS, ServerError::ConsumerBusy, || {
            partition.subscription_names().iter().map(|it| consumer_count(partition, it)).sum()
        })?;
        check_room(&policies, MAX_CONSUMERS_PER_SUBSCRIPTION, ServerError::ConsumerBusy, || {
            consumer_count(partition, name)
        })?;
        self.check_subscriptions(partition, &policies, name, subscribe.durable())?;
        Ok(turn)
    }
}
