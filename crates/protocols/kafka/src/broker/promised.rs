//! Counts the connections that producers were just sent to open, for their aliases. Many producers may start together, and would
//! all find room if only the open connections counted.

use std::time::Duration;

/// How long a producer that was sent to aliases may need to connect to them.
const PROMISED_FOR: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(crate) struct PromisedConnections {
    count: usize,
    until: Duration,
}

impl PromisedConnections {
    /// Adds `more`, if they fit into `room` beside the earlier ones.
    pub(crate) fn add(&mut self, more: usize, room: usize, now: Duration) -> bool {
        let count = more + if now < self.until { self.count } else { 0 };
        if count <= room {
            *self = PromisedConnections { count, until: now + PROMISED_FOR };
        }
        count <= room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_that_start_together_share_the_room() {
        let mut promised = PromisedConnections::default();
        let mut adds = |now| promised.add(32, 70, now);
        assert!(adds(Duration::ZERO) && adds(Duration::ZERO) && !adds(Duration::ZERO));
        assert!(adds(PROMISED_FOR));
    }
}
