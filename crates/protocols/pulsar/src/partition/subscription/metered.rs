//! Counts what a subscription sends and what its consumers respond, for statistics and for limits on rates.

use std::collections::BTreeSet;
use std::time::Duration;

use thetis_cursor::ConsumerId;
use thetis_types::{Offset, OffsetRange, set_of};

use super::{Inner, Subscription};
use crate::acks;
use crate::limits::Dispatcher;
use crate::partition::Partition;
use crate::rates::{Amount, ConsumerActivity};
use crate::wire::{Ack, Redeliver};

impl Subscription {
    pub(crate) fn activity(&self) -> ConsumerActivity {
        self.inner.lock().activity
    }

    pub(crate) fn note_expiry(&self) {
        self.inner.lock().activity.expired_ms = self.clock.wall_ms();
    }

    fn dispatcher(&self, at: Offset) -> Dispatcher<'_> {
        let behind = self.stream.committed_end().0.saturating_sub(at.0);
        Dispatcher { name: &self.name, usage: &self.usage, behind }
    }

    /// How long the entry at this offset has to wait for a limit; none if it may be sent, or is not there yet.
    pub(super) fn dispatch_wait(&self, partition: &Partition, at: Offset) -> Option<Duration> {
        let throttle = Some(&partition.throttle).filter(|it| it.is_limited())?;
        throttle.dispatch_wait(
            &Some(self.dispatcher(at)).filter(|it| it.behind > 0)?,
            self.clock.monotonic(),
        )
    }

    /// Counts an entry of so many bytes, of which the messages `left` go to a consumer.
    pub(super) fn count_sent(
        &self,
        inner: &mut Inner,
        partition: &Partition,
        consumer: ConsumerId,
        left: &[OffsetRange],
        bytes: usize,
    ) {
        let amount = Amount::new(left.iter().map(|it| it.count()).sum(), bytes);
        let (now, now_ms) = (self.clock.monotonic(), self.clock.wall_ms());
        partition.traffic.lock().add(amount, now);
        inner.record(consumer, |activity| {
            activity.sent.add(amount, now);
            activity.sent_at.extend(now_ms);
        });
        if let Some(first) = left.first().filter(|_| partition.throttle.is_limited()) {
            partition.throttle.count_dispatched(&self.dispatcher(first.start), amount, now);
        }
    }

    /// Counts the messages of an acknowledgement that is about to be applied. Those that no consumer has do not count.
    pub(crate) fn count_acknowledged(&self, id: ConsumerId, ack: &Ack) {
        let mut inner = self.inner.lock();
        // One id says all of a cumulative one, and an entry counts once.
        let count = if ack.ack_type == acks::CUMULATIVE { 1 } else { usize::MAX };
        let mut seen = BTreeSet::new();
        let ids = ack.message_id.iter().take(count).filter(|it| seen.insert(it.entry));
        let messages = ids.filter_map(|it| {
            let end = inner.delivery.end_of(Offset(it.entry))?;
            let start = Offset(if ack.ack_type == acks::CUMULATIVE { 0 } else { it.entry });
            let stay: u64 = it.ack_set.iter().map(|bits| u64::from(bits.count_ones())).sum();
            Some(self.unfinished_in(OffsetRange::new(start, end)).saturating_sub(stay))
        });
        let messages = messages.sum();
        self.count_finished(&mut inner, id, messages);
    }

    /// Counts the messages that a consumer is about to give back. Where it names none, each of its entries counts as one.
    pub(crate) fn count_redelivered(&self, id: ConsumerId, redeliver: &Redeliver) {
        let mut inner = self.inner.lock();
        let starts = set_of(redeliver.message_ids.iter().map(|it| Offset(it.entry)));
        let named = starts.into_iter().filter_map(|start| {
            Some(self.unfinished_in(OffsetRange::new(start, inner.delivery.end_of(start)?)))
        });
        let messages = match redeliver.message_ids.is_empty() {
            true => inner.delivery.figures(id).1 as u64,
            false => named.sum(),
        };
        let (amount, now) = (Amount::new(messages, 0), self.clock.monotonic());
        inner.record(id, |activity| activity.redelivered.add(amount, now));
    }

    fn unfinished_in(&self, range: OffsetRange) -> u64 {
        self.with_cursor(|cursor| cursor.unfinished_count(range))
    }

    /// Counts acknowledged messages, and returns the time.
    pub(super) fn count_finished(&self, inner: &mut Inner, id: ConsumerId, messages: u64) -> i64 {
        let (now, now_ms) = (self.clock.monotonic(), self.clock.wall_ms());
        inner.record(id, |activity| {
            activity.acknowledged.add(Amount::new(messages, 0), now);
            activity.acknowledged_ms = now_ms;
        });
        now_ms
    }
}

impl Inner {
    /// Changes the statistics of the subscription and of one consumer.
    pub(super) fn record(&mut self, id: ConsumerId, change: impl Fn(&mut ConsumerActivity)) {
        change(&mut self.activity);
        if let Some(link) = self.links.get_mut(&id) {
            change(&mut link.activity);
        }
    }
}
