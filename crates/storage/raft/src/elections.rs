//! When a member sends heartbeats, stands for election, and helps to replace a leader. Safety rests on none of this: the
//! library still decides every real vote.
//!
//! The library's timers are not used, because they are also its time limits: it drops the response to a heartbeat after
//! one interval, and a vote after one election timeout. Members that are slower than that would never have a leader. So
//! the library has very long times, and the timers here follow [`Run::timeout`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::VoteOf;
use openraft::{Instant as _, Vote};
use thetis_types::set_of;
use tokio::time::{Instant, sleep, timeout};

use crate::message::{Broken, Candidacy, Request};
use crate::peers::probe_request;
use crate::run::Run;
use crate::types::{MemberId, Types};

/// Heartbeats in one [`crate::Options::silence`].
pub(crate) const HEARTBEATS: u32 = 5;
/// Each election that yields no leader doubles the wait for the next one, at most so many times.
const DOUBLINGS_MAX: u64 = 3;
/// Timeouts for which a pre-vote is repeated, and stays valid once it is granted.
const PRE_VOTE_TIMEOUTS: u32 = 3;
/// Further timeouts that a member with a slow disk leaves to the other candidates.
const UNFIT_TIMEOUTS: u32 = 2;

/// Silences between two terms that an unfit member hands over.
const HANDOVER_SILENCES: u32 = 5;

/// The last time that this member handed a term over.
#[derive(Clone, Copy)]
struct Handover {
    term: u64,
    to: u64,
    at: Instant,
}

/// Sends the heartbeats of a leader, and measures how slow this member is. Returns when the library has stopped.
pub(crate) async fn send_heartbeats(run: &Run) -> Result<(), Fatal<Types>> {
    let raft = &run.leader.raft;
    let interval = run.silence / HEARTBEATS;
    let mut beats_since_removal = 0;
    let mut handover = None;
    loop {
        let due = Instant::now() + interval;
        sleep(interval).await;
        if run.leads() {
            run.learners.follow(&run.members());
            match successor(run, &mut handover) {
                Some(successor) => raft.trigger().transfer_leader(successor).await?,
                None => raft.trigger().heartbeat().await?,
            }
        }
        // The library hands a removed leader's role over at once, but it would step down only after its long interval.
        beats_since_removal = if is_removed_leader(run) { beats_since_removal + 1 } else { 0 };
        if beats_since_removal > HEARTBEATS / 2 {
            raft.trigger().refresh_server_state(None, None).await?;
        }
        // Like every message, this waits for a processor, and for a flush of the log. Only the member's own delays count,
        // so sound followers replace a starved leader.
        raft.with_raft_state(|_| ()).await?;
        run.links.timeout.observe(due.elapsed());
    }
}

fn is_removed_leader(run: &Run) -> bool {
    let members = run.leader.raft.metrics().borrow_watched().committed_membership_config.clone();
    run.leads() && members.get_node(&run.member.0).is_none()
}

/// The voter to which an unfit leader hands over: one that responds, and has all committed entries. That voter may be
/// unfit too and hand back, so the next handover comes after a pause, and prefers another voter.
fn successor(run: &Run, last: &mut Option<Handover>) -> Option<u64> {
    if !run.is_unfit.load(Ordering::Relaxed) {
        return None;
    }
    let metrics = run.leader.raft.metrics().borrow_watched().clone();
    let term = metrics.current_term;
    if last.is_some_and(|it| it.term != term && it.at.elapsed() < run.silence * HANDOVER_SILENCES) {
        return None;
    }
    let is_preferred = |voter| last.is_some_and(|it| (it.to == voter) == (it.term == term));
    let progress = |voter: MemberId| {
        let heard = (*metrics.heartbeat.as_ref()?.get(&voter.0)?)?;
        let matched = *metrics.replication.as_ref()?.get(&voter.0)?;
        let is_ready = heard.elapsed() < run.timeout() && matched >= metrics.local_committed;
        is_ready.then_some((is_preferred(voter.0), matched, voter.0))
    };
    let (.., to) = run.other_voters().into_iter().filter_map(progress).max()?;
    *last = Some(Handover { term, to, at: Instant::now() });
    Some(to)
}

/// Stands for election whenever there is no leader. Returns when the library has stopped.
pub(crate) async fn campaign(run: &Run) -> Result<(), Fatal<Types>> {
    let mut led_term = run.leader.raft.metrics().borrow_watched().current_term;
    loop {
        let left = time_left(run, &mut led_term).await?;
        if !left.is_zero() {
            sleep(left.min(run.silence)).await;
            continue;
        }
        let is_supported = timeout(run.timeout() * PRE_VOTE_TIMEOUTS, gather_pre_votes(run)).await;
        // A leader or another candidate may have called meanwhile.
        if is_supported.is_ok() && time_left(run, &mut led_term).await?.is_zero() {
            run.leader.raft.trigger().elect(false).await?;
            sleep(run.silence / HEARTBEATS).await;
        }
    }
}

/// The time until this member stands. `led_term` is the last term in which it knew a leader.
async fn time_left(run: &Run, led_term: &mut u64) -> Result<Duration, Fatal<Types>> {
    let (vote, age) = last_vote(run).await?;
    let term = vote.leader_id.term;
    if vote.committed {
        *led_term = term;
    }
    let (voters, was_voter) = {
        let metrics = run.leader.raft.metrics();
        let metrics = metrics.borrow_watched();
        let mut before = metrics.committed_membership_config.voter_ids();
        (Vec::from_iter(metrics.membership_config.voter_ids()), before.any(|it| it == run.member.0))
    };
    // A member whose removal is not committed may be the only one that has the entry.
    if run.leads() || !(was_voter || voters.contains(&run.member.0)) {
        return Ok(Duration::MAX);
    }
    // Members take turns, the highest id first: of two candidates in one term, that one wins.
    let ahead = voters.iter().filter(|voter| **voter > run.member.0).count();
    let timeout = run.timeout();
    let mut wait = timeout * (6 + u32::try_from(ahead).unwrap_or(0)) / 10;
    wait *= 1 << term.saturating_sub(*led_term + 1).min(DOUBLINGS_MAX);
    if vote.committed && run.reach.was_called() {
        wait += timeout;
    }
    if run.is_unfit.load(Ordering::Relaxed) {
        wait += timeout * UNFIT_TIMEOUTS;
    }
    Ok(wait.saturating_sub(age))
}

/// This member's vote, and the time since it was cast or since its leader last called.
async fn last_vote(run: &Run) -> Result<(VoteOf<Types>, Duration), Fatal<Types>> {
    let read = run.leader.raft.with_raft_state(|state| {
        (*state.vote_ref(), state.vote_last_modified().map_or(Duration::MAX, |at| at.elapsed()))
    });
    read.await
}

/// Returns once a majority would vote for this member. So one that was away does not end the term of a working leader.
async fn gather_pre_votes(run: &Run) {
    let ask = |voter: MemberId| async move {
        loop {
            // The highest term, because a member whose term is behind learns that only from a real election.
            let request = VoteRequest::new(Vote::new(u64::MAX, run.member.0), run.log.last());
            let response: Result<Result<VoteResponse<Types>, Broken>, _> =
                run.links.ask(voter, &Request::PreVote(request.into()), Duration::MAX).await;
            if matches!(response, Ok(Ok(response)) if response.vote_granted) {
                return voter.0;
            }
            sleep(run.timeout() / HEARTBEATS).await;
        }
    };
    let mut grants = FuturesUnordered::from_iter(run.other_voters().into_iter().map(ask));
    let mut granted = set_of([run.member.0]);
    let members = run.members();
    let sets = members.membership().get_joint_config();
    while sets.iter().any(|voters| voters.intersection(&granted).count() * 2 <= voters.len()) {
        match grants.next().await {
            Some(voter) => granted.insert(voter),
            None => std::future::pending().await,
        };
    }
}

/// Whether this member has a working leader, or is one.
async fn has_leader(run: &Run) -> Result<bool, Fatal<Types>> {
    let (vote, age) = last_vote(run).await?;
    let is_following = vote.committed && run.reach.was_called() && age < run.timeout();
    Ok(is_following || (run.leads() && run.leader.has_quorum()))
}

/// Tells a member whether this one would vote for it. Changes nothing.
pub(crate) async fn pre_vote(
    run: &Run,
    rpc: Candidacy,
) -> Result<VoteResponse<Types>, RaftError<Types>> {
    let mut response = run.leader.raft.pre_vote(probe_request()).await?;
    response.vote_granted = rpc.vote > response.vote
        && rpc.last_log_id >= response.last_log_id
        && !has_leader(run).await?;
    Ok(response)
}

/// Has the library decide about a candidate, unless there is a working leader.
pub(crate) async fn vote(
    run: &Run,
    rpc: Candidacy,
) -> Result<VoteResponse<Types>, RaftError<Types>> {
    let raft = &run.leader.raft;
    if !rpc.is_transfer && has_leader(run).await? {
        return raft.pre_vote(probe_request()).await;
    }
    // This only skips the library's own, much longer wait for the leader. No read relies on that wait.
    let leadership_transfer_from = Some(last_vote(run).await?.0);
    raft.vote(VoteRequest {
        vote: rpc.vote,
        last_log_id: rpc.last_log_id,
        leadership_transfer_from,
    })
    .await
}
