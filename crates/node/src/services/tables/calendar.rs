//! The time of tables' snapshots. It follows the time that retention trusts, so a clock that jumps ahead expires no snapshot.

use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_catalog::{Catalog, Registry};
use thetis_types::clock::{Agreement, Clock};

/// How far ahead of the trusted time a snapshot may be dated. A history never goes back, so a wrong date would last; but the
/// trusted time is also behind after a downtime.
const AHEAD_MS_MAX: i64 = 7 * 24 * 60 * 60 * 1000;

pub(super) struct TableCalendar {
    clock: Arc<dyn Clock>,
    registry: Weak<Registry>,
}

impl TableCalendar {
    pub(super) fn new(catalog: &Catalog) -> TableCalendar {
        TableCalendar {
            clock: catalog.environment().clock.clone(),
            registry: Arc::downgrade(&catalog.registry),
        }
    }

    fn trusted_ms(&self) -> Option<i64> {
        self.registry.upgrade()?.stores().iter().map(|it| it.believed_ms()).min()
    }
}

fn date_ms(now_ms: i64, trusted_ms: Option<i64>) -> i64 {
    // A store that knows no time yet has 0.
    trusted_ms.filter(|it| *it > 0 && now_ms.saturating_sub(*it) > AHEAD_MS_MAX).unwrap_or(now_ms)
}

impl Clock for TableCalendar {
    fn wall_ms(&self) -> i64 {
        date_ms(self.clock.wall_ms(), self.trusted_ms())
    }

    fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }

    fn agreement(&self) -> Agreement {
        self.clock.agreement()
    }

    fn expiry_ms(&self) -> i64 {
        self.clock.expiry_ms().min(self.trusted_ms().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_that_is_far_ahead_of_a_known_time_is_ignored() {
        let (near, far) = (5 + AHEAD_MS_MAX, 6 + AHEAD_MS_MAX);
        assert_eq!([near, far].map(|it| date_ms(it, Some(5))), [near, 5]);
        assert_eq!([Some(0), None].map(|it| date_ms(far, it)), [far, far]);
    }
}
