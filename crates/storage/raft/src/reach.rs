//! Links that work in one direction only, or to some members only. Raft needs no more than a leader that can call a
//! majority; a node also has to call the leader. Owns three rules, none of which safety rests on:
//!
//! 1. A follower that cannot call the leader, and can call a majority without it, *shuns* it: it refuses its entries and
//!    its candidacy until it can call it again. A leader that most followers shun is replaced. The calls must also work
//!    with large messages: with a wrong MTU, a leader's heartbeats arrive and its entries do not.
//! 2. A leader without a majority pauses its messages now and then. They would keep the followers that it still reaches
//!    from voting for another one.
//! 3. A member that no leader calls keeps no lease. It hears of no change, so the others must take it for lost.

pub(crate) mod probing;

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_meta::AdaptiveTimeout;
use tokio::time::Instant;

use crate::types::MemberId;

/// After how many [`crate::Options::silence`]s without a call of a leader rule 3 applies.
const UNCALLED_SILENCES: u32 = 3;

pub(crate) struct Reach {
    timeout: Arc<AdaptiveTimeout>,
    started_at: Instant,
    called_at: Mutex<Option<Instant>>,
    shunned: Mutex<BTreeSet<MemberId>>,
    /// The term whose messages are paused.
    paused: Mutex<Option<u64>>,
}

impl Reach {
    pub(crate) fn new(timeout: Arc<AdaptiveTimeout>) -> Reach {
        Reach {
            timeout,
            started_at: Instant::now(),
            called_at: Mutex::default(),
            shunned: Mutex::default(),
            paused: Mutex::default(),
        }
    }

    /// Notes a call of the leader.
    pub(crate) fn note_call(&self) {
        *self.called_at.lock() = Some(Instant::now());
    }

    pub(crate) fn was_called(&self) -> bool {
        self.called_at.lock().is_some()
    }

    /// Whether no leader has called for a while.
    pub(crate) fn is_uncalled(&self) -> bool {
        self.called_at.lock().unwrap_or(self.started_at).elapsed()
            > self.timeout.get() * UNCALLED_SILENCES
    }

    pub(crate) fn shuns(&self, member: MemberId) -> bool {
        self.shunned.lock().contains(&member)
    }

    pub(crate) fn is_paused(&self, term: u64) -> bool {
        *self.paused.lock() == Some(term)
    }
}
