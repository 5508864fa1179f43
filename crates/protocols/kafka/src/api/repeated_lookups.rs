//! Notices a consumer of librdkafka that cannot use the coordinator which it is told, so that it gets one error instead.
//!
//! The client takes a coordinator's address only when the coordinator's id changes. If a node comes back at another address, the
//! client calls the old one for ever, and asks for the coordinator after each failure. `COORDINATOR_NOT_AVAILABLE` makes it
//! forget both.

use std::time::Duration;

/// Lookups in a row of which the last gets the error.
const REPEATS_MAX: u32 = 5;

/// The longest time between two of them. A client that has its coordinator asks every ten minutes.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The last lookups of one connection, which were for the same group and had the same result.
#[derive(Debug, Default)]
pub(super) struct RepeatedLookups {
    group: String,
    node_id: i32,
    count: u32,
    last_at: Duration,
}

impl RepeatedLookups {
    /// Notes a lookup. Returns whether it is to fail.
    pub(super) fn note(&mut self, group: &str, node_id: i32, now: Duration) -> bool {
        if (group, node_id) != (&self.group, self.node_id) || now > self.last_at + PAUSE_MAX {
            *self = RepeatedLookups { group: group.to_owned(), node_id, count: 0, last_at: now };
        }
        (self.count, self.last_at) = ((self.count + 1) % REPEATS_MAX, now);
        self.count == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quick_repetitions_fail_now_and_then() {
        let failures = |pause_s: u64, nodes: u64| {
            let mut lookups = RepeatedLookups::default();
            let node = |it: u64| i32::try_from(it % nodes).unwrap();
            (0..20)
                .filter(|it| lookups.note("g", node(*it), Duration::from_secs(it * pause_s)))
                .count()
        };
        assert_eq!([failures(1, 1), failures(600, 1), failures(1, 2)], [4, 0, 0]);
    }
}
