//! The clock that a node of a cluster hands to all its services. It shows the time that a majority last agreed on,
//! carried forward by the monotonic clock, so a jump of the system clock has no effect even before the next comparison.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use thetis_types::clock::{Agreement, Clock};
use thetis_types::planted;
use thetis_types::sync::Mutex;

use super::vote::{self, Origin, Reading, Readings, SKEW_MS_MAX};

/// Values of [`ClusterClock::origin`] that are no origin.
const ALONE: i64 = i64::MIN;
const MISSING: i64 = i64::MIN + 1;

pub(crate) struct ClusterClock {
    system: Arc<dyn Clock>,
    /// The agreed origin, [`ALONE`] or [`MISSING`]. Atomic, because every append reads it.
    origin: AtomicI64,
    last: Mutex<Comparison>,
}

#[derive(Default)]
struct Comparison {
    readings: Readings,
    /// The last agreed origin. It stays while the agreement is missing.
    agreed: Option<Origin>,
}

impl ClusterClock {
    pub(crate) fn new(system: Arc<dyn Clock>) -> ClusterClock {
        ClusterClock { system, origin: AtomicI64::new(MISSING), last: Mutex::default() }
    }

    pub(super) fn monotonic_ms(&self) -> i64 {
        i64::try_from(self.monotonic().as_millis()).unwrap_or(i64::MAX)
    }

    /// The origin of a clock that showed `wall_ms` at some moment since the monotonic time `since_ms`.
    pub(super) fn origin_of(&self, wall_ms: i64, since_ms: i64) -> Origin {
        Origin {
            low: wall_ms.saturating_sub(self.monotonic_ms()),
            high: wall_ms.saturating_sub(since_ms),
        }
    }

    /// The time now on the clock that has this origin.
    pub(super) fn time_of(&self, origin: Origin) -> i64 {
        origin.low.saturating_add(self.monotonic_ms())
    }

    pub(super) fn own_reading(&self) -> Reading {
        let since_ms = self.monotonic_ms();
        let system = self.origin_of(self.system.wall_ms(), since_ms);
        Reading { system, agreed: self.last.lock().agreed }
    }

    /// Takes the time from a round's readings, in a cluster of so many `nodes`.
    pub(super) fn set(&self, readings: Readings, me: u32, nodes: usize) {
        let mut last = self.last.lock();
        if nodes <= 1 {
            *last = Comparison::default();
            self.origin.store(ALONE, Ordering::Relaxed);
            return;
        }
        let agreed =
            vote::majority(&readings, me, nodes).or_else(|| vote::remembered(&readings, me));
        *last = Comparison { readings, agreed: agreed.or(last.agreed) };
        self.origin.store(agreed.map_or(MISSING, |it| it.low), Ordering::Relaxed);
    }

    /// How far each node's system clock is ahead of this clock, in milliseconds.
    pub(super) fn skews_ms(&self, me: u32) -> Vec<(u32, i64)> {
        let last = self.last.lock();
        let used = last.agreed.filter(|_| !self.lacks_agreement());
        let Some(used) = used.or(last.readings.get(&me).map(|it| it.system)) else {
            return Vec::new();
        };
        last.readings.iter().map(|(node, it)| (*node, it.system.ahead_of(used))).collect()
    }

    pub(super) fn lacks_agreement(&self) -> bool {
        self.origin.load(Ordering::Relaxed) == MISSING
    }
}

impl Clock for ClusterClock {
    fn wall_ms(&self) -> i64 {
        let system_ms = self.system.wall_ms();
        let agreed_ms = match self.origin.load(Ordering::Relaxed) {
            ALONE | MISSING => return system_ms,
            origin => origin.saturating_add(self.monotonic_ms()),
        };
        // A sound system clock is more precise than a comparison.
        if system_ms.abs_diff(agreed_ms) <= SKEW_MS_MAX { system_ms } else { agreed_ms }
    }

    fn monotonic(&self) -> Duration {
        self.system.monotonic()
    }

    fn agreement(&self) -> Agreement {
        match self.origin.load(Ordering::Relaxed) {
            ALONE => Agreement::Alone,
            MISSING if planted("time: a node without a majority acts alone") => Agreement::Alone,
            MISSING => {
                let own_ms = self.system.wall_ms();
                let last = self.last.lock();
                let times = last.readings.values().map(|it| self.time_of(it.system));
                Agreement::Missing {
                    earliest_ms: times.clone().fold(own_ms, i64::min),
                    latest_ms: times.fold(own_ms, i64::max),
                }
            }
            _ => Agreement::Majority,
        }
    }
}
