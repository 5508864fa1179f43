//! Limits on rates: how much may be published to a partition and dispatched from it, and how often a consumer may subscribe.
//! Owns how long a producer or consumer waits. `policy` says which limits hold, and `reload` reads them.
//!
//! A limit allows an amount in each period. An entry is never split: one that exceeds what is left passes, and the excess
//! is taken from the following periods.

pub(crate) mod policy;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::error::Refused;
use crate::rates::{Amount, Reading};
use policy::{Limit, Limits};

/// The longest wait before the limit is looked at again: it may have been raised.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Messages that a subscription may be behind without counting as having a backlog.
const CAUGHT_UP_MESSAGES_MAX: u64 = 1_000;

/// Consumers of one partition whose subscribe requests are counted at a time.
const SUBSCRIBERS_MAX: usize = 10_000;

/// How much of a limit is used.
#[derive(Default)]
pub(crate) struct Usage {
    /// When the current period began, on the monotonic clock.
    began: Duration,
    used: Amount,
}

impl Usage {
    fn move_on(&mut self, limit: &Limit, now: Duration) {
        let periods = now.saturating_sub(self.began).as_secs() / limit.period.as_secs();
        self.used = self.used.minus(limit.allowed.times(periods));
        self.began += Duration::from_secs(limit.period.as_secs() * periods);
        if self.used == Amount::default() {
            self.began = now;
        }
    }

    /// How long nothing more may pass; none if something may.
    fn wait(&mut self, limit: Option<Limit>, now: Duration) -> Option<Duration> {
        let limit = limit?;
        self.move_on(&limit, now);
        let left = limit.allowed.minus(self.used);
        (left.messages == 0 || left.bytes == 0)
            .then(|| (self.began + limit.period).saturating_sub(now).min(WAIT_MAX))
    }

    fn add(&mut self, limit: Option<Limit>, amount: Amount, now: Duration) {
        if let Some(limit) = limit {
            self.move_on(&limit, now);
            self.used = self.used.plus(amount);
        }
    }
}

/// What all partitions of the node have used together.
#[derive(Default)]
pub(crate) struct NodeUsage {
    published: Mutex<Usage>,
    dispatched: Mutex<Usage>,
}

/// The limits of one partition, and how much of them is used.
pub(crate) struct Throttle {
    /// Spares the lock where there are no limits.
    is_limited: AtomicBool,
    state: Mutex<State>,
    node: Arc<NodeUsage>,
}

#[derive(Default)]
struct State {
    limits: Limits,
    /// Rises with the time at which the limits were read; 0 if they never were.
    ticket: u64,
    /// What enters the partition in a second.
    inflow: Amount,
    published: Usage,
    dispatched: Usage,
    subscribers: HashMap<Subscriber, Usage>,
}

/// A consumer, as it stays the same when it reconnects.
#[derive(PartialEq, Eq, Hash)]
pub(crate) struct Subscriber {
    pub(crate) host: String,
    pub(crate) name: String,
    pub(crate) id: u64,
}

/// A subscription that is about to send an entry.
pub(crate) struct Dispatcher<'a> {
    pub(crate) name: &'a str,
    pub(crate) usage: &'a Mutex<Usage>,
    /// Messages from that entry to the end of the partition.
    pub(crate) behind: u64,
}

impl State {
    /// The limits of the node, of the partition and of the subscription.
    fn dispatch_limits(&self, by: &Dispatcher<'_>) -> [Option<Limit>; 3] {
        let limits = &self.limits;
        if limits.spares_caught_up && by.behind <= CAUGHT_UP_MESSAGES_MAX {
            return [None; 3];
        }
        let own = limits.of_subscriptions.get(by.name).copied().or(limits.subscription_dispatch);
        [limits.node_dispatch, limits.dispatch, own].map(|limit| Some(limit?.above(self.inflow)))
    }
}

impl Throttle {
    pub(crate) fn new(node: Arc<NodeUsage>) -> Throttle {
        Throttle { is_limited: AtomicBool::new(false), state: Mutex::default(), node }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.is_limited.load(Ordering::Relaxed)
    }

    /// Takes over limits, unless it has some that were read later.
    pub(crate) fn set(&self, limits: Limits, ticket: u64) {
        let mut state = self.state.lock();
        if ticket > state.ticket {
            self.is_limited.store(limits.are_any(), Ordering::Relaxed);
            state.limits = limits;
            state.ticket = ticket;
        }
    }

    /// Notes the rate at which messages enter, for limits that are relative to it.
    #[expect(clippy::cast_possible_truncation, reason = "fractions of a message do not matter")]
    pub(crate) fn note_inflow(&self, inflow: Reading) {
        let messages = inflow.messages_per_second as u64;
        self.state.lock().inflow = Amount { messages, bytes: inflow.bytes_per_second as u64 };
    }

    /// How long a producer has to wait before it asks again; none if its message may pass.
    pub(crate) fn publish_wait(&self, now: Duration) -> Option<Duration> {
        let mut state = self.is_limited().then(|| self.state.lock())?;
        let Limits { publish, node_publish, .. } = state.limits;
        state.published.wait(publish, now).max(self.node.published.lock().wait(node_publish, now))
    }

    pub(crate) fn count_published(&self, amount: Amount, now: Duration) {
        let Some(mut state) = self.is_limited().then(|| self.state.lock()) else { return };
        let Limits { publish, node_publish, .. } = state.limits;
        state.published.add(publish, amount, now);
        self.node.published.lock().add(node_publish, amount, now);
    }

    /// How long a subscription has to wait before it asks again; none if it may send an entry.
    pub(crate) fn dispatch_wait(&self, by: &Dispatcher<'_>, now: Duration) -> Option<Duration> {
        let mut state = self.is_limited().then(|| self.state.lock())?;
        let [of_node, of_topic, of_subscription] = state.dispatch_limits(by);
        let shared = self.node.dispatched.lock().wait(of_node, now);
        shared
            .max(state.dispatched.wait(of_topic, now))
            .max(by.usage.lock().wait(of_subscription, now))
    }

    /// Counts an entry that a subscription has sent.
    pub(crate) fn count_dispatched(&self, by: &Dispatcher<'_>, mut amount: Amount, now: Duration) {
        let Some(mut state) = self.is_limited().then(|| self.state.lock()) else { return };
        if state.limits.counts_entries {
            amount.messages = 1;
        }
        let [of_node, of_topic, of_subscription] = state.dispatch_limits(by);
        self.node.dispatched.lock().add(of_node, amount, now);
        state.dispatched.add(of_topic, amount, now);
        by.usage.lock().add(of_subscription, amount, now);
    }

    /// Counts a subscribe request, or refuses it.
    pub(crate) fn count_subscribe(&self, who: Subscriber, now: Duration) -> Result<(), Refused> {
        let mut state = self.state.lock();
        let Some(limit) = state.limits.subscribe else { return Ok(()) };
        if state.subscribers.len() >= SUBSCRIBERS_MAX {
            state.subscribers.clear();
        }
        let usage = state.subscribers.entry(who).or_default();
        if usage.wait(Some(limit), now).is_some() {
            let message = format!(
                "subscribeRate allows a consumer to subscribe {} times in {} s: wait, or raise it",
                limit.allowed.messages,
                limit.period.as_secs()
            );
            return Err(Refused::not_allowed(message));
        }
        usage.add(Some(limit), Amount::new(1, 0), now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(messages: u64, bytes: u64, seconds: u64) -> Option<Limit> {
        let allowed = Amount { messages, bytes };
        Some(Limit { allowed, period: Duration::from_secs(seconds), is_relative: false })
    }

    /// Entries of this size that pass within 100 s.
    fn passed(limit: Option<Limit>, entry: Amount) -> u64 {
        let start = Duration::from_millis(7_777);
        let (mut usage, mut now, mut count) = (Usage::default(), start, 0);
        while now < start + Duration::from_secs(100) {
            match usage.wait(limit, now) {
                Some(wait) => now += wait,
                None => {
                    usage.add(limit, entry, now);
                    count += 1;
                }
            }
        }
        count
    }

    #[test]
    fn the_stricter_of_messages_and_bytes_holds_in_each_period() {
        assert_eq!(passed(limit(10, u64::MAX, 1), Amount::new(1, 100)), 1_000);
        assert_eq!(passed(limit(10, 500, 1), Amount::new(1, 100)), 500);
        assert_eq!(passed(limit(10, 5_000, 20), Amount::new(1, 100)), 50);
    }

    #[test]
    fn a_batch_above_the_limit_passes_and_is_paid_for() {
        assert_eq!(passed(limit(10, u64::MAX, 1), Amount::new(250, 100)), 4);
    }

    #[test]
    fn unused_periods_are_not_saved_up() {
        let (limit, mut usage) = (limit(2, u64::MAX, 1), Usage::default());
        usage.add(limit, Amount::new(1, 0), Duration::ZERO);
        let later = Duration::from_secs(3_600);
        assert_eq!(usage.wait(limit, later), None);
        usage.add(limit, Amount::new(2, 0), later);
        assert_eq!(usage.wait(limit, later), Some(Duration::from_secs(1)));
    }
}
