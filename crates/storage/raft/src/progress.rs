//! How far each member has followed the leader, for monitoring. No decision rests on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use thetis_types::clock::Clock;
use thetis_types::map_of;

use crate::{Member, MemberId};

/// The log as its leader sees it.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The index after the last committed entry.
    pub committed_end: u64,
    /// All members, with the leader.
    pub members: BTreeMap<MemberId, MemberProgress>,
}

/// What the leader knows of one member. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberProgress {
    /// The index after its last entry.
    pub end: Option<u64>,
    /// When it last responded.
    pub heard_ms: Option<i64>,
    /// When it last had all committed entries.
    pub caught_up_ms: Option<i64>,
}

/// The times of the members' responses.
pub(crate) struct Responses {
    clock: Arc<dyn Clock>,
    members: Mutex<BTreeMap<MemberId, MemberProgress>>,
}

impl Responses {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Responses {
        Responses { clock, members: Mutex::default() }
    }

    pub(crate) fn note(&self, member: MemberId, has_caught_up: bool) {
        let mut members = self.members.lock();
        let times = members.entry(member).or_default();
        times.heard_ms = Some(self.clock.wall_ms());
        if has_caught_up {
            times.caught_up_ms = times.heard_ms;
        }
    }
}

impl Member {
    /// `None` unless this member leads and a quorum responds to it.
    #[must_use]
    pub fn progress(&self) -> Option<Progress> {
        let run = self.host.run();
        if !run.leads() || !(run.leader.has_quorum() || run.other_voters().is_empty()) {
            return None;
        }
        run.responses.note(run.member, true);
        let metrics = run.leader.raft.metrics().borrow_watched().clone();
        let times = run.responses.members.lock();
        let members = metrics.replication?.into_iter().map(|(id, matched)| {
            let member = MemberId(id);
            // A follower may flush an entry before the leader does.
            let last = if member == run.member {
                metrics.last_log_index
            } else {
                matched.map(|it| it.index())
            };
            let times = times.get(&member).copied().unwrap_or_default();
            (member, MemberProgress { end: last.map(|it| it + 1), ..times })
        });
        Some(Progress {
            committed_end: metrics.local_committed.map_or(0, |it| it.index() + 1),
            members: map_of(members),
        })
    }
}
