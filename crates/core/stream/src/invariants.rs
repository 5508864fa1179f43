//! One predicate for each invariant of ARCHITECTURE.md that can be checked on a single stream's
//! state. Debug builds check them after every event. The predicates that guard an acknowledgement
//! are checked in all builds.

use thetis_types::{Durability, Head, Offset};

use crate::state::StreamState;

/// ONE-HEAD: a head advances by exactly one version per entry, never backwards, never under a
/// lower epoch.
#[must_use]
pub fn one_head(old: &Head, new: &Head) -> bool {
    new.version >= old.version
        && new.epoch >= old.epoch
        && new.end >= old.end
        && (new.version == old.version) == (new.end == old.end)
}

/// DENSE: the appends in flight continue the committed head in order and without a gap, and end at
/// the accepted head.
#[must_use]
pub fn dense(state: &StreamState) -> bool {
    let mut at = state.head;
    for flight in state.in_flight() {
        if !one_head(&at, &flight.head) || flight.head.version != at.version.next() {
            return false;
        }
        at = flight.head;
    }
    at == state.accepted
}

/// The order of a stream's offsets: `trim <= committed <= accepted`.
#[must_use]
pub fn ruler(state: &StreamState) -> bool {
    state.trim <= state.head.end && state.head.end <= state.accepted.end
}

/// ACK-DURABLE: a receipt is returned only when the head covers the receipt's range, at the
/// requested durability or a stronger one.
#[must_use]
pub fn ack_durable(committed: Offset, made: &Head, reached: Durability, asked: Durability) -> bool {
    committed >= made.end && reached >= asked
}
