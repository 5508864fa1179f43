//! The task that probes the other members, and decides whom this member shuns and when it pauses.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use thetis_types::set_of;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::peers::probe;
use crate::run::Run;
use crate::types::MemberId;

/// For how many silences a leader goes on without a majority, and for how many it pauses then: long enough for an election.
const TRY_SILENCES: u32 = 2;

const PAUSE_SILENCES: u32 = 3;

/// Applies [rules 1 and 2](super), for ever.
pub(crate) async fn watch(run: &Run) {
    let mut due = interval(run.silence / 3);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The leaders, present and past, that cannot be called, and since when.
    let mut failing = BTreeMap::new();
    loop {
        due.tick().await;
        pause_without_majority(run).await;
        let others = run.other_voters();
        let mut suspects: BTreeSet<MemberId> = set_of(failing.keys().copied());
        suspects.extend(run.other_leader());
        suspects.retain(|suspect| others.contains(suspect));
        failing.retain(|member, _| suspects.contains(member));
        let probes = suspects.iter().map(|it| probe(&run.links, *it, run.timeout() * 3 / 4));
        for (suspect, response) in suspects.iter().zip(join_all(probes).await) {
            if response.is_ok() {
                failing.remove(suspect);
            } else {
                failing.entry(*suspect).or_insert_with(Instant::now);
            }
        }
        // One failure may be a pause of this process.
        let overdue = failing.iter().filter(|(_, since)| since.elapsed() > run.timeout() / 2);
        let mut shunned: BTreeSet<MemberId> = set_of(overdue.map(|(member, _)| *member));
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
    let responses = join_all(rest.map(|it| probe(&run.links, *it, run.timeout() * 3 / 4))).await;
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
    let is_cut_off = acked.is_some_and(|acked| acked.elapsed() > run.timeout() * TRY_SILENCES);
    // Among three, a leader that reaches any follower has a majority.
    if run.leads() && is_cut_off && run.other_voters().len() > 2 {
        *run.reach.paused.lock() = Some(term);
        sleep(run.timeout() * PAUSE_SILENCES).await;
        *run.reach.paused.lock() = None;
        if run.leads() {
            sleep(run.timeout() * TRY_SILENCES).await;
        }
    }
}
