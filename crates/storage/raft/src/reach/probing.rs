//! The task that probes the other members, and decides whom this member shuns and when it pauses.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use futures_util::future::join_all;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use thetis_types::set_of;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use crate::message::Request;
use crate::peers::probe;
use crate::run::Run;
use crate::types::MemberId;

/// For how many silences a leader goes on without a majority, and for how many it pauses then: long enough for an election.
const TRY_SILENCES: u32 = 2;

const PAUSE_SILENCES: u32 = 3;

/// More than a jumbo frame.
static LARGE_MESSAGE: [u8; 10 << 10] = [0; 10 << 10];

/// Silences between two large messages to a leader that responds.
const LARGE_EVERY_SILENCES: u32 = 2;

/// Applies [rules 1 and 2](super), for ever.
pub(crate) async fn watch(run: &Run) {
    let mut due = interval(run.silence / 3);
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The leaders, present and past, that cannot be called, and since when.
    let mut failing = BTreeMap::new();
    let mut large_due = Instant::now();
    loop {
        let now = due.tick().await;
        pause_without_majority(run).await;
        let others = run.other_voters();
        let mut suspects: BTreeSet<MemberId> = set_of(failing.keys().copied());
        suspects.extend(run.other_leader());
        suspects.retain(|suspect| others.contains(suspect));
        failing.retain(|member, _| suspects.contains(member));
        // Only voters shun, so the leader of many nodes gets few large messages.
        let is_large = (now >= large_due || !failing.is_empty()) && is_voter(run);
        if is_large {
            large_due = now + run.silence * LARGE_EVERY_SILENCES;
        }
        let probes = suspects.iter().map(|it| async move {
            probe(&run.links, *it, run.timeout() * 3 / 4).await.is_ok()
                && !(is_large && loses_large_messages(run, *it).await)
        });
        for (suspect, responds) in suspects.iter().zip(join_all(probes).await) {
            if responds {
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

fn is_voter(run: &Run) -> bool {
    run.members().voter_ids().any(|it| it == run.member.0)
}

/// Only silence counts: an older member closes the connection.
async fn loses_large_messages(run: &Run, member: MemberId) -> bool {
    let request = Request::Echo(Bytes::from_static(&LARGE_MESSAGE));
    let echo = run.links.ask::<Bytes>(member, &request, run.timeout() * 3 / 4).await;
    echo.is_err_and(|it| it.kind() == io::ErrorKind::TimedOut)
}

async fn reaches_majority(run: &Run, others: &[MemberId], without: &BTreeSet<MemberId>) -> bool {
    let voters = run.members().voter_ids().count();
    let rest = others.iter().filter(|other| !without.contains(other));
    let probes = rest.map(|it| async move {
        matches!(probe(&run.links, *it, run.timeout() * 3 / 4).await, Ok(Ok(_)))
            && !loses_large_messages(run, *it).await
    });
    let reached = join_all(probes).await.into_iter().filter(|responds| *responds).count();
    is_voter(run) && (reached + 1) * 2 > voters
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
