//! Finds the kinds of request that the node keeps refusing or failing for its own reasons, whatever the cause. Each protocol
//! decides which of its errors are the node's own.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::{Fault, FaultCode};
use tokio::time::Instant;

/// Failures without a success are a fault after this time. They are forgotten after as long without one.
const FAILING_MAX: Duration = Duration::from_secs(20);

/// A protocol, and one of its requests.
pub type RequestKind = (&'static str, &'static str);

/// The kinds of request that have failed since they last succeeded.
#[derive(Debug, Default)]
pub struct Outcomes {
    failing: Mutex<BTreeMap<RequestKind, Failures>>,
    /// Spares successes the lock.
    has_failing: AtomicBool,
}

#[derive(Debug)]
struct Failures {
    first_at: Instant,
    last_at: Instant,
    last_error: String,
}

impl Outcomes {
    /// Notes a request that was served.
    #[inline]
    pub fn succeeded(&self, kind: RequestKind) {
        if self.has_failing.load(Ordering::Relaxed) {
            self.change(|failing| drop(failing.remove(&kind)));
        }
    }

    /// Notes a request that was refused or has failed, through no mistake of its client.
    pub fn failed(&self, kind: RequestKind, error: &dyn Display) {
        self.failed_at(kind, error.to_string(), Instant::now());
    }

    fn failed_at(&self, kind: RequestKind, last_error: String, now: Instant) {
        self.change(|failing| {
            let before = failing.get(&kind).filter(|it| now < it.last_at + FAILING_MAX);
            let first_at = before.map_or(now, |it| it.first_at);
            failing.insert(kind, Failures { first_at, last_at: now, last_error });
        });
    }

    /// A fault for each kind that has only failed for 20 s.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        self.faults_at(Instant::now())
    }

    fn faults_at(&self, now: Instant) -> Vec<Fault> {
        let fault = |((protocol, request), it): (&RequestKind, &Failures)| {
            let age = now - it.first_at;
            let what = format!(
                "for {} s, this node has served no {protocol} {request}; the last error: {}",
                age.as_secs(),
                it.last_error
            );
            let subject = format_args!("{protocol} {request}");
            Fault::new(FaultCode::RequestsFailing, subject, what).aged(age)
        };
        self.change(|failing| {
            failing.retain(|_, it| now < it.last_at + FAILING_MAX);
            let lasting = failing.iter().filter(|(_, it)| it.last_at - it.first_at >= FAILING_MAX);
            lasting.map(fault).collect()
        })
    }

    fn change<T>(&self, change: impl FnOnce(&mut BTreeMap<RequestKind, Failures>) -> T) -> T {
        let mut failing = self.failing.lock();
        let changed = change(&mut failing);
        self.has_failing.store(!failing.is_empty(), Ordering::Relaxed);
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_that_last_without_a_success_are_a_fault() {
        let (outcomes, start) = (Outcomes::default(), Instant::now());
        let at = |second| start + Duration::from_secs(second);
        let fail =
            |second| outcomes.failed_at(("kafka", "EndTxn"), format!("{second}"), at(second));
        let faults = |second| outcomes.faults_at(at(second));
        // Two that are far apart, and then a run of them.
        [0, 30, 40].into_iter().for_each(fail);
        assert_eq!(faults(55), []);
        fail(56);
        outcomes.succeeded(("kafka", "Metadata"));
        assert!(
            faults(57)[0]
                .what
                .ends_with("27 s, this node has served no kafka EndTxn; the last error: 56")
        );
        outcomes.succeeded(("kafka", "EndTxn"));
        assert_eq!(faults(58), []);
        [60, 70, 80].into_iter().for_each(fail);
        assert_eq!((faults(99).len(), faults(100).len()), (1, 0));
    }
}
