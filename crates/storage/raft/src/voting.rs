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
//! | has just started | the same, for [`DOUBT_SILENCES`] at most: nothing in a directory shows that all of it is an old copy |

use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::type_config::alias::LogIdOf;
use parking_lot::Mutex;
use thetis_meta::replica::Command;
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::log::Gap;
use crate::message::{Call, Reply};
use crate::peers::probe;
use crate::router::Router;
use crate::run::Run;
use crate::types::Types;

/// How long a member with sound files waits for all other voters, in [`crate::Options::silence`]s.
const DOUBT_SILENCES: u32 = 3;

/// How long another voter may take to say where its log ends, and the pause before it is asked again.
const PROBE_MAX: Duration = Duration::from_secs(1);
const ASK_AGAIN: Duration = Duration::from_millis(100);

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

/// Returns when the member votes and stands like any other.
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
    run.leader.raft.runtime_config().elect(true);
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
    let responses = join_all(others.into_iter().map(|it| probe(&run.links, it, PROBE_MAX))).await;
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
