//! Quotas: how many bytes a second a user or a client id may send and take on this node, and how much time its requests may
//! use. Owns which quota holds for a client, and how long it has to wait; making it wait is the protocol's business.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// How far a client may be ahead of its rate without having to wait.
const AHEAD_MAX: Duration = Duration::from_secs(1);

/// The longest wait for the time that requests have used. One slow request must not cost a consumer its group.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(1);

/// Microseconds in one percent of a second.
const MICROS_PER_PERCENT: f64 = 10_000.0;

/// At this many meters, those that no connection holds are dropped, even if their clients still owe a wait.
const METERS_MAX: usize = 10_000;

thetis_types::named_enum! {
    /// What is limited. The names are those of Apache Kafka.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub enum Limit {
        /// Bytes a second that producers send.
        Produced = "producer_byte_rate",
        /// Bytes a second that consumers take.
        Consumed = "consumer_byte_rate",
        /// Percent of one thread's time that requests use. Its meter counts microseconds.
        RequestTime = "request_percentage",
    }
    /// Its name.
    pub fn name;
}

/// One name, or all that have no quota of their own.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Who {
    /// Each of the others, for itself.
    Default,
    /// This one.
    Named(String),
}

/// For whom a quota is: a user, a client id, or a user with a client id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Entity {
    /// The user; `None` if the quota is for a client id, whichever user has it.
    pub user: Option<Who>,
    /// The client id; `None` if the quota is for a user, with any client id.
    pub client_id: Option<Who>,
}

/// All quotas, each in the unit of its limit.
pub type Quotas = BTreeMap<Entity, BTreeMap<Limit, f64>>;

/// Who is counted together.
type Counted = (Limit, Option<String>, Option<String>);

/// The clients that have quotas.
#[derive(Default)]
pub(crate) struct Meters(Mutex<HashMap<Counted, Arc<Meter>>>);

/// Counts what clients have used that share a quota.
#[derive(Debug)]
pub struct Meter {
    per_second: f64,
    /// What would take longer to pay for is forgiven.
    wait_max: Duration,
    /// The time, on the monotonic clock, at which the rate allows what was counted.
    allowed_at: Mutex<Duration>,
}

impl Meters {
    /// What a client is counted by, if one of `quotas` is for it: the most specific one, as in Apache Kafka.
    pub(crate) fn of(
        &self,
        quotas: &Quotas,
        limit: Limit,
        user: &str,
        client_id: &str,
    ) -> Option<Arc<Meter>> {
        let user_is = || Some(Who::Named(user.to_owned()));
        let client_is = || Some(Who::Named(client_id.to_owned()));
        let default = || Some(Who::Default);
        // The subject of a certificate, as Apache Kafka spells it.
        let subject_is = || Some(Who::Named(crate::subject::canonical(user).into_owned()));
        let entities = [
            (subject_is(), client_is()),
            (user_is(), client_is()),
            (subject_is(), default()),
            (user_is(), default()),
            (subject_is(), None),
            (user_is(), None),
            (default(), client_is()),
            (default(), default()),
            (default(), None),
            (None, client_is()),
            (None, default()),
        ];
        let (entity, rate) = entities.into_iter().find_map(|(user, client_id)| {
            let entity = Entity { user, client_id };
            let rate = *quotas.get(&entity)?.get(&limit)?;
            Some((entity, rate))
        })?;
        let user = entity.user.map(|_| user.to_owned());
        let client_id = entity.client_id.map(|_| client_id.to_owned());
        let (rate, wait_max) = match limit {
            Limit::Produced | Limit::Consumed => (rate, Duration::MAX),
            Limit::RequestTime => (rate * MICROS_PER_PERCENT, REQUEST_WAIT_MAX),
        };
        let new = || Meter::new(rate, wait_max);
        let mut meters = self.0.lock();
        if meters.len() >= METERS_MAX {
            meters.retain(|_, meter| Arc::strong_count(meter) > 1);
        }
        let meter = meters.entry((limit, user, client_id)).or_insert_with(new);
        if meter.per_second.to_bits() != rate.to_bits() {
            *meter = new();
        }
        Some(Arc::clone(meter))
    }
}

impl Meter {
    fn new(per_second: f64, wait_max: Duration) -> Arc<Meter> {
        Arc::new(Meter { per_second, wait_max, allowed_at: Mutex::default() })
    }

    /// Counts `amount`; returns how long the client has to wait before it goes on.
    #[must_use]
    pub fn count(&self, amount: usize, now: Duration) -> Duration {
        #[expect(clippy::cast_precision_loss, reason = "nobody counts bytes that exactly")]
        let seconds = amount as f64 / self.per_second;
        let takes = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX);
        let mut allowed_at = self.allowed_at.lock();
        let from = (*allowed_at).max(now.saturating_sub(AHEAD_MAX));
        *allowed_at = from.saturating_add(takes).min(now.saturating_add(self.wait_max));
        allowed_at.saturating_sub(now)
    }

    /// How much a client can be given now, so that it then waits for about a second at most. 0 if it owes more already.
    #[must_use]
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "it is not negative, and the cast saturates"
    )]
    pub fn allowance(&self, now: Duration) -> usize {
        let owed = self.allowed_at.lock().saturating_sub(now);
        (AHEAD_MAX.saturating_sub(owed).as_secs_f64() * self.per_second).ceil() as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_quota_holds_and_is_shared_by_whom_it_names() {
        let named = |name: &str| Some(Who::Named(name.to_owned()));
        let quota = |user, client_id, rate| {
            (Entity { user, client_id }, BTreeMap::from([(Limit::Produced, rate)]))
        };
        let quotas = Quotas::from([
            quota(named("a"), named("x"), 1.0),
            quota(named("a"), None, 2.0),
            quota(Some(Who::Default), None, 3.0),
            quota(None, named("x"), 4.0),
        ]);
        let meters = Meters::default();
        let of = |user, client| meters.of(&quotas, Limit::Produced, user, client).unwrap();
        assert_eq!(of("a", "x").per_second, 1.0);
        assert!(Arc::ptr_eq(&of("a", "y"), &of("a", "z")));
        assert_eq!(of("b", "x").per_second, 3.0);
        assert!(!Arc::ptr_eq(&of("b", "x"), &of("c", "x")));
        assert!(meters.of(&quotas, Limit::Consumed, "a", "x").is_none());
    }

    #[test]
    fn clients_wait_as_long_as_keeps_them_to_their_rate() {
        let meter = Meter::new(1000.0, Duration::MAX);
        let mut now = Duration::from_secs(100);
        let mut bytes = 0;
        while now < Duration::from_secs(200) {
            now += meter.count(2500, now);
            bytes += 2500;
        }
        assert!((100_000..=105_000).contains(&bytes), "{bytes}");
        // What it did not use long ago is gone.
        now += Duration::from_secs(3_600);
        assert_eq!(meter.count(1000, now), Duration::ZERO);
        assert_eq!(meter.count(1000, now), Duration::from_secs(1));
    }

    /// What took longer than 30 s to pay for was forgiven, so large requests got past any quota.
    #[test]
    fn bytes_are_paid_for_in_full_and_time_for_a_second_at_most() {
        let entity = Entity { user: Some(Who::Default), client_id: None };
        let quotas = Quotas::from([(entity, Limit::ALL.map(|limit| (limit, 10.0)).into())]);
        let meters = Meters::default();
        let of = |limit| meters.of(&quotas, limit, "a", "x").unwrap();
        let (now, seconds) = (Duration::from_secs(100), Duration::from_secs);
        assert_eq!(of(Limit::Consumed).allowance(now), 10);
        assert_eq!(of(Limit::Consumed).count(10_010, now), seconds(1_000));
        assert_eq!(of(Limit::Consumed).allowance(now + seconds(999)), 0);
        assert_eq!(of(Limit::Consumed).allowance(now + seconds(1_000)), 10);
        assert_eq!(of(Limit::RequestTime).count(150_000, now), Duration::from_millis(500));
        assert_eq!(of(Limit::RequestTime).count(10_000_000, now), REQUEST_WAIT_MAX);
    }
}
