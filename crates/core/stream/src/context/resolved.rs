//! Remembers the attempts whose outcome was asked for. The append of such an attempt may still be on its way, and its client
//! may send it again, so only the first to arrive gets a place.

use std::collections::VecDeque;
use std::collections::hash_map::{Entry, HashMap};

use thetis_types::sync::quiet::Mutex;
use thetis_types::{AttemptId, Offset, StreamId};

/// Attempts that a store remembers. The oldest is forgotten first.
const ATTEMPTS_MAX: usize = 10_000;

type Key = (StreamId, AttemptId);

#[derive(Default)]
pub(crate) struct ResolvedAttempts {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Where each was placed, if it was.
    places: HashMap<Key, Option<Offset>>,
    by_age: VecDeque<Key>,
}

impl ResolvedAttempts {
    pub(crate) fn remember(&self, stream: StreamId, attempt: AttemptId) {
        let State { places, by_age } = &mut *self.state.lock();
        if let Entry::Vacant(place) = places.entry((stream, attempt)) {
            place.insert(None);
            by_age.push_back((stream, attempt));
        }
        if by_age.len() > ATTEMPTS_MAX {
            by_age.pop_front().inspect(|oldest| _ = places.remove(oldest));
        }
    }

    /// Where the attempt was placed since it was asked about.
    #[inline]
    pub(crate) fn place_of(&self, stream: StreamId, attempt: AttemptId) -> Option<Offset> {
        if attempt == AttemptId::NONE {
            return None;
        }
        *self.state.lock().places.get(&(stream, attempt))?
    }

    #[inline]
    pub(crate) fn note_place(&self, stream: StreamId, attempt: AttemptId, at: Offset) {
        if attempt != AttemptId::NONE
            && let Some(place) = self.state.lock().places.get_mut(&(stream, attempt))
        {
            *place = Some(at);
        }
    }
}
