//! Finds a client that keeps coming to the wrong node, so that its connection is closed and it asks another one.
//!
//! Java's client and kafka-python ask for metadata over a connection that they have. A node that is cut off then names itself
//! as the leader again and again. They also keep a connection to a node whose advertised address has since been corrected.

use std::time::Duration;

use crate::wire::{ErrorCode, Response};

/// Longer than a usual failover.
const MISDIRECTED_MAX: Duration = Duration::from_secs(5);

/// A client that asks for metadata so often within [`MISDIRECTED_MAX`] does not find its leaders.
const LOOKUPS_MAX: u8 = 3;

#[derive(Default)]
pub(super) struct Misdirected {
    /// Since when all partitions that the connection has asked for were refused as another node's.
    refused_since: Option<Duration>,
    /// The last Metadata requests: when the first came, and how many.
    lookups: (Duration, u8),
}

impl Misdirected {
    /// Notes a Metadata request. Returns whether the client keeps sending them.
    pub(super) fn keeps_looking_up(&mut self, now: Duration) -> bool {
        self.lookups = match self.lookups {
            (first, count @ 1..) if now < first + MISDIRECTED_MAX => {
                (first, count.saturating_add(1))
            }
            _ => (now, 1),
        };
        self.lookups.1 >= LOOKUPS_MAX
    }

    /// Notes a response. Returns whether the connection is to be closed instead. `is_cut_off` tells whether this node is.
    pub(super) fn note(
        &mut self,
        response: &Response,
        now: Duration,
        is_cut_off: impl Fn() -> bool,
    ) -> bool {
        let is_refused = match response {
            Response::Produce(it) => are_all_elsewhere(
                it.responses.iter().flat_map(|it| &it.partition_responses).map(|it| it.error_code),
            ),
            Response::Fetch(it) => are_all_elsewhere(
                it.responses.iter().flat_map(|it| &it.partitions).map(|it| it.error_code),
            ),
            // A consumer fetches nothing until it has found or validated its position.
            Response::ListOffsets(it) => are_all_elsewhere(
                it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code),
            ),
            Response::OffsetForLeaderEpoch(it) => are_all_elsewhere(
                it.topics.iter().flat_map(|it| &it.partitions).map(|it| it.error_code),
            ),
            Response::Metadata(it) => {
                // Such a node knows no new topic either.
                let lacks_topic = || it.topics.iter().any(|it| it.error_code != ErrorCode::None);
                return self.refused_since.is_some_and(|it| now >= it + MISDIRECTED_MAX)
                    || (is_cut_off() && (self.refused_since.is_some() || lacks_topic()));
            }
            _ => return false,
        };
        self.refused_since = is_refused.then(|| self.refused_since.unwrap_or(now));
        false
    }
}

fn are_all_elsewhere(codes: impl Iterator<Item = ErrorCode>) -> bool {
    let mut codes = codes.peekable();
    codes.peek().is_some() && codes.all(|it| it == ErrorCode::NotLeaderOrFollower)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lookups_in_quick_succession_count() {
        let mut connection = Misdirected::default();
        let found = [0, 1, 6, 7, 8].map(|at| connection.keeps_looking_up(Duration::from_secs(at)));
        assert_eq!(found, [false, false, false, false, true]);
    }
}
