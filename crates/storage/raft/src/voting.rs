//! When a member may vote and stand for election. Raft is safe only if no member forgets an entry that it acknowledged,
//! so a member that may have forgotten one supports no candidate that could lack it.
//!
//! Its *floor* is a position in the log that covers all it may have acknowledged. It votes only for candidates that reach
//! the floor, for none while it knows no floor, and does not stand. That ends when its own log reaches the floor, or when
//! it has applied an entry that a leader committed after its start.
//!
//! | the member | its floor |
//! |---|---|
//! | has lost entries up to a known one | that entry |
//! | has lost its log | the end of the longest log, once all other voters have responded |
//! | has just started | the same, for `DOUBT_SILENCES` at most: nothing in a directory shows that all of it is an old copy |

pub(crate) mod regain;

use openraft::type_config::alias::LogIdOf;
use parking_lot::Mutex;

use crate::log::Gap;
use crate::types::Types;

/// The end of a log; `None` for an empty one.
type End = Option<LogIdOf<Types>>;

pub(crate) struct Voting {
    state: Mutex<State>,
}

#[derive(Clone, Copy)]
struct State {
    gap: Option<Gap>,
    floor: Option<End>,
}

impl Voting {
    pub(crate) fn new(gap: Option<Gap>) -> Voting {
        let floor = match gap {
            Some(Gap::UpTo(last)) => Some(Some(last)),
            Some(Gap::Unknown) | None => None,
        };
        Voting { state: Mutex::new(State { gap, floor }) }
    }

    /// What the member is known to have lost.
    pub(crate) fn gap(&self) -> Option<Gap> {
        self.state.lock().gap
    }

    /// Whether a log that ends here reaches the floor.
    pub(crate) fn admits(&self, end: End) -> bool {
        self.state.lock().floor.is_some_and(|floor| end >= floor)
    }
}
