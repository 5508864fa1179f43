//! The clockwork of leases: which are alive and until when. Owns deadlines, in memory, by the
//! monotonic clock; engines own which keys a lease holds and what of a lease is durable.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{LEASE_TTL_MAX, LEASES_MAX, MetaError, Refusal};

/// A lease. Never given twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct LeaseId(pub u64);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "l{}", self.0)
    }
}

/// The answer to a renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[must_use]
pub enum Renewal {
    /// Another time to live has begun.
    Renewed,
    /// The lease is over, and so are its keys.
    Lapsed,
}

struct Term {
    ttl: Duration,
    deadline: Duration,
    /// How far the deadline was postponed since the last renewal.
    postponed: Duration,
}

/// Leases that have not been removed, the lapsed among them until an engine has deleted their
/// keys.
///
/// For engines.
#[derive(Default)]
pub struct Leases {
    terms: BTreeMap<LeaseId, Term>,
}

impl Leases {
    /// Refuses a lease that must not be granted beside `pending` others that are about to be.
    ///
    /// # Errors
    /// [`Refusal::BadTtl`], [`Refusal::TooManyLeases`].
    pub fn check_grant(&self, ttl: Duration, pending: usize) -> Result<(), MetaError> {
        if ttl.is_zero() || ttl > LEASE_TTL_MAX {
            return Err(Refusal::BadTtl { ttl }.into());
        }
        if self.terms.len() + pending >= LEASES_MAX {
            return Err(Refusal::TooManyLeases.into());
        }
        Ok(())
    }

    /// Begins the time of a lease.
    pub fn begin(&mut self, lease: LeaseId, ttl: Duration, now: Duration) {
        self.terms.insert(
            lease,
            Term { ttl, deadline: now.saturating_add(ttl), postponed: Duration::ZERO },
        );
    }

    /// Takes over what a medium holds: forgets leases that are not there and begins those that are
    /// new; the others run on.
    pub fn reset(&mut self, durable: Vec<(LeaseId, Duration)>, now: Duration) {
        let mut known = std::mem::take(&mut self.terms);
        for (lease, ttl) in durable {
            match known.remove(&lease) {
                Some(term) => {
                    self.terms.insert(lease, term);
                }
                None => self.begin(lease, ttl, now),
            }
        }
    }

    /// Begins the time of every lease anew: the store that kept it until now may have renewed any of them.
    pub fn restart(&mut self, now: Duration) {
        for term in self.terms.values_mut() {
            term.deadline = now.saturating_add(term.ttl);
        }
    }

    /// Renews a lease unless it has lapsed: what readers may have seen gone must not come back.
    pub fn renew(&mut self, lease: LeaseId, now: Duration) -> Renewal {
        match self.terms.get_mut(&lease) {
            Some(term) if now < term.deadline => {
                term.deadline = now.saturating_add(term.ttl);
                term.postponed = Duration::ZERO;
                Renewal::Renewed
            }
            _ => Renewal::Lapsed,
        }
    }

    /// Gives the leases that are alive more time, but at most `total_max` between two renewals.
    pub fn postpone(&mut self, by: Duration, total_max: Duration, now: Duration) {
        for term in self.terms.values_mut().filter(|term| now < term.deadline) {
            let by = by.min(total_max.saturating_sub(term.postponed));
            term.postponed += by;
            term.deadline = term.deadline.saturating_add(by);
        }
    }

    /// Forgets a lease.
    pub fn end(&mut self, lease: LeaseId) {
        self.terms.remove(&lease);
    }

    /// Whether a lease's time is not over.
    #[must_use]
    pub fn is_alive(&self, lease: LeaseId, now: Duration) -> bool {
        self.terms.get(&lease).is_some_and(|term| now < term.deadline)
    }

    /// Leases whose time is over, oldest first.
    #[must_use]
    pub fn lapsed(&self, now: Duration) -> Vec<LeaseId> {
        let over = self.terms.iter().filter(|(_, term)| now >= term.deadline);
        over.map(|(lease, _)| *lease).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn postponing_is_limited_and_revives_no_lease() {
        let (mut leases, seconds) = (Leases::default(), Duration::from_secs);
        leases.begin(LeaseId(1), seconds(1), seconds(0));
        leases.begin(LeaseId(2), seconds(3), seconds(0));
        (0..9).for_each(|_| leases.postpone(seconds(2), seconds(5), seconds(1)));
        assert_eq!([1, 7, 8].map(|now| leases.lapsed(seconds(now)).len()), [1, 1, 2]);
    }
}
