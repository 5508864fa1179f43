//! What is kept with a subscription besides its cursor: its properties, since when it has no consumers, and how it has cut
//! batches. All are in the cursor log and in its handover, so they move with the partition and end with the subscription.

use std::collections::BTreeMap;

use thetis_cursor::{Cutting, Notes, Position};
use thetis_types::map_of;

use crate::append::place;
use crate::bounds;
use crate::cursor_log;
use crate::error::Refused;
use crate::moves;
use crate::partition::Partition;
use crate::partition::subscription::Subscription;
use crate::rules::Turn;
use crate::wire::{Subscribe, SubscriptionType};

pub(crate) type Properties = BTreeMap<String, String>;

/// What a consumer says about its subscription.
fn properties_of(subscribe: &Subscribe) -> Properties {
    map_of(subscribe.subscription_properties.iter().map(|it| (it.key.clone(), it.value.clone())))
}

fn set_used(notes: &mut Notes, properties: Properties) {
    notes.idle_since_ms = None;
    if notes.properties.is_empty() {
        notes.properties = properties;
    }
}

/// Refuses properties that are too large to keep.
pub(crate) fn check_properties(all: &Properties) -> Result<(), Refused> {
    let lengths = all.iter().map(|(key, value)| key.len() + value.len());
    bounds::check_pairs("properties of a subscription", lengths).map(drop)
}

/// The cursor of a subscription, also of one that nobody uses.
fn position_of(partition: &Partition, name: &str) -> Result<Position, Refused> {
    if let Some(subscription) = partition.subscription(name) {
        return Ok(subscription.position());
    }
    let cursors = partition.context.cursors.of(&partition.stream)?;
    cursors.get(partition.stream.part(), name).ok_or_else(|| Refused::subscription(name))
}

/// The notes of a subscription.
pub(crate) fn of(partition: &Partition, name: &str) -> Result<Notes, Refused> {
    Ok(position_of(partition, name)?.notes())
}

/// Changes the notes of a subscription durably. The turn keeps the records in order.
pub(crate) async fn change(
    partition: &Partition,
    name: &str,
    _turn: &Turn<'_>,
    change: impl FnOnce(&mut Notes),
) -> Result<(), Refused> {
    write(partition, name, None, change).await
}

/// [`change`]. With `joined`, the caller waits for [`Subscription::saved`].
async fn write(
    partition: &Partition,
    name: &str,
    joined: Option<&Subscription>,
    change: impl FnOnce(&mut Notes),
) -> Result<(), Refused> {
    let position = position_of(partition, name)?;
    let before = position.notes();
    let mut notes = before.clone();
    change(&mut notes);
    if notes == before {
        return Ok(());
    }
    if position.is_durable() && notes.bytes() > before.bytes() {
        partition.context.cursors.check_room(notes.bytes() - before.bytes())?;
    }
    if partition.context.topics.may_have_released_leaders() {
        let message = "subscriptions keep properties once all nodes are upgraded";
        return Err(Refused::not_ready(message));
    }
    let held = moves::hold(&partition.stream).await?;
    let record = position.set_notes(notes);
    drop(held);
    let (Some(record), Some(log)) = (record, position.log()) else { return Ok(()) };
    let written = match joined {
        Some(subscription) => subscription.append(Some(record)).await.map(drop),
        None => match place(log, &record).await {
            Ok(it) => cursor_log::committed(&position, &partition.stream, Some(it)).await,
            Err(error) => Err(error.into()),
        },
    };
    if written.is_err() {
        // Otherwise the next attempt would find nothing to write.
        drop(position.set_notes(before));
    }
    written
}

/// A subscription is used or created. It gets these properties, unless it has some.
pub(crate) async fn note_use(
    partition: &Partition,
    name: &str,
    properties: Properties,
    turn: &Turn<'_>,
) -> Result<(), Refused> {
    if partition.context.topics.may_have_released_leaders() {
        return Ok(());
    }
    change(partition, name, turn, |notes| set_used(notes, properties)).await
}

/// A consumer is about to join `subscription`. If that `is_new`, it has sent nothing yet.
pub(crate) async fn note_consumer(
    partition: &Partition,
    subscription: &Subscription,
    is_new: bool,
    subscribe: &Subscribe,
    _turn: &Turn<'_>,
) -> Result<(), Refused> {
    if partition.context.topics.may_have_released_leaders() {
        return Ok(());
    }
    let used = |notes: &mut Notes| set_used(notes, properties_of(subscribe));
    write(partition, &subscription.name, Some(subscription), used).await?;
    if !subscription.is_durable() {
        return Ok(());
    }
    // In this order: without consumers nothing is sent, and the turn keeps new ones away.
    let is_idle = subscription.is_idle();
    let end = partition.stream.committed_end().0;
    let bytes_max = partition.context.message_bytes_max as u64;
    let change = |Notes { cutting, .. }: &mut Notes| {
        if is_new {
            *cutting = Cutting::at(bytes_max);
        }
        cutting.resize(bytes_max, end);
        if subscribe.sub_type() == SubscriptionType::KeyShared {
            cutting.by_key_until = u64::MAX;
        } else if is_idle {
            cutting.by_key_until = cutting.by_key_until.min(end);
        }
    };
    write(partition, &subscription.name, Some(subscription), change).await
}
