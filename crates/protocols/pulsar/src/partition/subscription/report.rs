//! The consumers of a subscription as operators see them, and which limit keeps messages from them.

use std::sync::atomic::Ordering;

use thetis_cursor::ConsumerId;
use thetis_report::{Obstacle, Position, Reader, ReaderMember, StuckReason, some_of};
use thetis_types::Offset;

use super::{Inner, Subscription};

/// Deliveries of one message from which on it counts as tried again and again.
const ATTEMPTS_MIN: u32 = 3;

/// How often the first unacknowledged message was sent, and since when.
#[derive(Default)]
pub(super) struct Attempts {
    at: Offset,
    count: u32,
    since_ms: i64,
}

impl Attempts {
    pub(super) fn count(&mut self, at: Offset, now_ms: i64) {
        if self.at != at || self.count == 0 {
            *self = Attempts { at, count: 0, since_ms: now_ms };
        }
        self.count = self.count.saturating_add(1);
    }
}

impl Subscription {
    /// Adds what only an open subscription knows. `unacked_max` is the limit for all of them together.
    pub(crate) fn report(&self, reader: &mut Reader, position: &mut Position, unacked_max: usize) {
        let inner = self.inner.lock();
        let Attempts { at, count, since_ms } = inner.attempts;
        if Some(at.0) == position.offset && count >= ATTEMPTS_MIN {
            position.retrying_ms = u64::try_from(self.clock.wall_ms() - since_ms).ok();
        }
        let Some(joined_ms) = inner.links.values().map(|it| it.peer.since_ms).min() else { return };
        let active_ms = joined_ms.max(self.acknowledged_ms.load(Ordering::Relaxed));
        position.idle_ms = u64::try_from(self.clock.wall_ms() - active_ms).unwrap_or(0);
        let holder = inner.holder_of(Offset(position.offset.unwrap_or(0)));
        // A reader need not acknowledge.
        let holder = holder.filter(|_| self.is_durable()).and_then(|id| inner.links.get(&id));
        position.member = holder.map(|link| link.name.clone());
        "Active".clone_into(&mut reader.state);
        reader.mode = Some(inner.kind.name().to_owned());
        reader.members = inner.members();
        let (end, delayed) = (self.stream.committed_end(), inner.delivery.delayed_count());
        let limit = match self.with_cursor(|cursor| cursor.admits(end, delayed)) {
            true => inner.limit(&reader.members, unacked_max),
            false => Some((
                StuckReason::UnackedLimit,
                "its acknowledgements have too many gaps; acknowledge the messages in the gaps"
                    .to_owned(),
            )),
        };
        let asked_ms =
            inner.links.values().map(|it| it.activity.asked_at.last_ms).fold(active_ms, i64::max);
        let age_ms = u64::try_from(self.clock.wall_ms() - asked_ms).unwrap_or(0);
        reader.obstacle = limit.map(|(reason, message)| Obstacle { reason, message, age_ms });
    }
}

impl Inner {
    fn members(&self) -> Vec<ReaderMember> {
        let members = self.links.iter().map(|(id, link)| {
            let (permits, unacked) = self.delivery.figures(*id);
            ReaderMember {
                id: link.name.clone(),
                instance: None,
                client: link.peer.version.clone(),
                host: link.peer.host.clone(),
                partitions: self.delivery.active().is_none_or(|active| active == *id).into(),
                unacked: Some(unacked),
                permits: Some(permits),
            }
        });
        members.collect()
    }

    /// The consumer that has the message at `offset`; if none has, any that owes an acknowledgement.
    fn holder_of(&self, offset: Offset) -> Option<ConsumerId> {
        let any = || self.links.keys().copied().find(|id| self.delivery.figures(*id).1 > 0);
        self.delivery.active().or(self.delivery.consumer_of(offset)).or_else(any)
    }

    /// Why none of `members` gets a message, if none does.
    fn limit(&self, members: &[ReaderMember], unacked_max: usize) -> Option<(StuckReason, String)> {
        let is_shared = self.delivery.active().is_none();
        let at_limit = |who: String, policy: &str| {
            let message = format!(
                "the unacknowledged messages of {who} are at the limit; acknowledge them, or raise {policy}"
            );
            Some((StuckReason::UnackedLimit, message))
        };
        if is_shared && members.iter().filter_map(|it| it.unacked).sum::<usize>() >= unacked_max {
            let holders = members.iter().filter(|it| it.unacked > Some(0));
            return at_limit(some_of(holders), "maxUnackedMessagesPerSubscription");
        }
        let (mut full, mut silent) = (Vec::new(), Vec::new());
        for (member, link) in members.iter().zip(self.links.values()) {
            match member {
                ReaderMember { partitions: 0, .. } => {}
                _ if is_shared && member.unacked >= Some(link.unacked_max) => full.push(member),
                _ if member.permits <= Some(0) || link.outbox.is_full() => silent.push(member),
                _ => return None,
            }
        }
        if !full.is_empty() {
            return at_limit(some_of(full), "maxUnackedMessagesPerConsumer");
        }
        let who = some_of(silent);
        let message =
            format!("the receiver queue of {who} is full; check that the application receives");
        Some((StuckReason::NoPermits, message))
    }
}
