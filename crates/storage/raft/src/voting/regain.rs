//! How a member gets its vote back: it finds its floor, and waits until its log reaches it.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use thetis_meta::replica::Command;
use tokio::task::block_in_place;
use tokio::time::sleep;

use super::{End, State};
use crate::message::{Call, Reply};
use crate::peers::probe;
use crate::router::Router;
use crate::run::Run;

/// How long a member with sound files waits for all other voters, in [`crate::Options::silence`]s.
const DOUBT_SILENCES: u32 = 3;

/// The pause before another voter is asked again where its log ends.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// Returns when the member votes, and may stand, like any other.
pub(crate) async fn regain(run: &Run, router: &Router) -> io::Result<()> {
    if run.voting.gap().is_some() {
        tokio::select! {
            () = reach_floor(run) => {}
            () = catch_up(run, router) => {}
        }
        block_in_place(|| run.log.close_gap())?;
    } else {
        tokio::select! {
            () = reach_floor(run) => {}
            () = sleep(run.silence * DOUBT_SILENCES) => {}
        }
    }
    *run.voting.state.lock() = State { gap: None, floor: Some(None) };
    Ok(())
}

async fn reach_floor(run: &Run) {
    let mut have_all_responded = false;
    while !run.voting.admits(run.log.last()) {
        if !have_all_responded && let Some(longest) = longest_log(run).await {
            have_all_responded = true;
            let floor = &mut run.voting.state.lock().floor;
            *floor = Some(floor.map_or(longest, |known| known.min(longest)));
            continue;
        }
        sleep(ASK_AGAIN).await;
    }
}

/// The end of the longest log of the other voters, if all respond. One that has a gap itself does not.
async fn longest_log(run: &Run) -> Option<End> {
    let others = run.other_voters();
    if others.is_empty() {
        return run.voting.gap().is_none().then_some(None);
    }
    let responses =
        join_all(others.into_iter().map(|it| probe(&run.links, it, run.links.response_max())))
            .await;
    responses.into_iter().try_fold(None, |longest: End, end| Some(longest.max(end.ok()?.ok()?)))
}

/// A read would not do: the leader may still count what this member acknowledged before towards a later commit.
async fn catch_up(run: &Run, router: &Router) {
    loop {
        let nothing = Call::Change(Command::End(Vec::new()));
        if let Ok(Reply::Changed(_, index)) = router.call(nothing).await {
            let mut applied = run.leader.applied.index.subscribe();
            if applied.wait_for(|applied| *applied >= index).await.is_ok() {
                return;
            }
        }
        sleep(ASK_AGAIN).await;
    }
}
