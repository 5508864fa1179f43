//! Links that work in one direction only, or to some members only. Raft needs no more than a leader that can call a
//! majority; a node also has to call the leader. Owns three rules, none of which safety rests on:
//!
//! 1. A follower that cannot call the leader, and can call a majority without it, *shuns* it: it refuses its entries and
//!    its candidacy until it can call it again. A leader that most followers shun is replaced.
//! 2. A leader without a majority pauses its messages now and then. They would keep the followers that it still reaches
//!    from voting for another one.
//! 3. A member that no leader calls keeps no lease. It hears of no change, so the others must take it for lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::peers::probe;
use crate::run::Run;
use crate::types::MemberId;

/// After how many [`crate::Options::silence`]s without a call of a leader rule 3 applies.
const UNCALLED_SILENCES: u32 = 3;

/// For how many a leader goes on without a majority, and for how many it pauses then: long enough for an election.
const TRY_SILENCES: u32 = 2;
const PAUSE_SILENCES: u32 = 3;

pub(crate) struct Reach {
    silence: Duration,
    started_at: Instant,
    called_at: Mutex<Option<Instant>>,
    shunned: Mutex<BTreeSet<MemberId>>,
    /// The term whose messages are paused.
    paused: Mutex<Option<u64>>,
}

impl Reach {
    pub(crate) fn new(silence: Duration) -> Reach {
        Reach {
            silence,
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
            > self.silence * UNCALLED_SILENCES
    }

    pub(crate) fn shuns(&self, member: MemberId) -> bool {
        self.shunned.lock().contains(&member)
    }

    pub(crate) fn is_paused(&self, term: u64) -> bool {
        *self.paused.lock() == Some(term)
    }
}

/// Applies rules 1 and 2, for ever.
pub(crate) async fn watch(run: &Run) {
    let mut due = interval(run.silence / 3);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The leaders, present and past, that cannot be called, and since when.
    let mut failing = BTreeMap::new();
    loop {
        due.tick().await;
        pause_without_majority(run).await;
        let others = run.other_voters();
        let mut suspects: BTreeSet<MemberId> = failing.keys().copied().collect();
        suspects.extend(run.other_leader());
        suspects.retain(|suspect| others.contains(suspect));
        failing.retain(|member, _| suspects.contains(member));
        let probes = suspects.iter().map(|it| probe(&run.links, *it, run.silence * 3 / 4));
        for (suspect, response) in suspects.iter().zip(join_all(probes).await) {
            if response.is_ok() {
                failing.remove(suspect);
            } else {
                failing.entry(*suspect).or_insert_with(Instant::now);
            }
        }
        // One failure may be a pause of this process.
        let overdue = failing.iter().filter(|(_, since)| since.elapsed() > run.silence / 2);
        let mut shunned: BTreeSet<MemberId> = overdue.map(|(member, _)| *member).collect();
        if !shunned.is_empty() && !reaches_majority(run, &others, &shunned).await {
            shunned.clear();
        }
        let before = std::mem::replace(&mut *run.reach.shunned.lock(), shunned.clone());
        for member in shunned.difference(&before) {
            tracing::warn!(%member, "this node cannot call a leader of the metadata, and no longer follows it");
        }
    }
}

async fn reaches_majority(run: &Run, others: &[MemberId], without: &BTreeSet<MemberId>) -> bool {
    let voters = run.members().voter_ids().count();
    let rest = others.iter().filter(|other| !without.contains(other));
    let responses = join_all(rest.map(|it| probe(&run.links, *it, run.silence * 3 / 4))).await;
    let reached = responses.iter().filter(|response| matches!(response, Ok(Ok(_)))).count();
    let is_voter = voters > others.len();
    is_voter && (reached + 1) * 2 > voters
}

async fn pause_without_majority(run: &Run) {
    let (term, acked) = {
        let metrics = run.leader.raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_term, metrics.last_quorum_acked)
    };
    let is_cut_off = acked.is_some_and(|acked| acked.elapsed() > run.silence * TRY_SILENCES);
    // Among three, a leader that reaches any follower has a majority.
    if run.leads() && is_cut_off && run.other_voters().len() > 2 {
        *run.reach.paused.lock() = Some(term);
        sleep(run.silence * PAUSE_SILENCES).await;
        *run.reach.paused.lock() = None;
        if run.leads() {
            sleep(run.silence * TRY_SILENCES).await;
        }
    }
}
