//! Spares the members without a vote the heartbeats that confirm reads. The library sends one to every member for each read
//! of any node, so each would get as many as there are nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::type_config::alias::StoredMembershipOf;
use parking_lot::Mutex;
use thetis_types::set_of;

use crate::types::{MemberId, Types};

pub(crate) struct Learners {
    ids: Mutex<BTreeSet<u64>>,
    interval: Duration,
}

impl Learners {
    /// Each is to get one heartbeat in an `interval`.
    pub(crate) fn new(interval: Duration) -> Learners {
        Learners { ids: Mutex::default(), interval }
    }

    pub(crate) fn follow(&self, members: &StoredMembershipOf<Types>) {
        *self.ids.lock() = set_of(members.membership().non_write_voter_ids());
    }

    /// Holds back a learner's response to a heartbeat that said nothing new; the library sends no further one meanwhile. If the
    /// member has just got a vote, that only delays a read.
    pub(crate) async fn pause(&self, member: MemberId) {
        let is_learner = self.ids.lock().contains(&member.0);
        if is_learner {
            tokio::time::sleep(self.interval).await;
        }
    }
}
