//! Tells an outage of the metadata from this node's own loss of it (docs/design/peer-port.md#catching-up). A node that cannot
//! renew its lease asks others how long ago they have renewed theirs.

use std::sync::Arc;
use std::time::Duration;

use thetis_types::thread;

use crate::calls::{self, LeaseAge};
use crate::local::{LocalNode, sample};
use crate::presence::TTL;
use crate::standing::{Others, Standing};

const PAUSE: Duration = Duration::from_millis(250);
/// More than two renewals, and much less than a lease.
const OVERDUE: Duration = Duration::from_millis(1_200);

pub(crate) struct OutageWatch {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) standing: Arc<Standing>,
}

impl OutageWatch {
    /// Runs until the node leaves.
    pub(crate) fn run(&self) {
        let standing = Arc::clone(&self.standing);
        calls::LEASE_AGE.serve(&self.local.replica_service, move |()| {
            let age_ms = u64::try_from(standing.lease_age().as_millis()).unwrap_or(u64::MAX);
            Some(LeaseAge { age_ms })
        });
        while !self.local.is_over() {
            let age = self.standing.lease_age();
            if age > OVERDUE {
                self.ask(age).into_iter().for_each(|it| self.standing.note_others(it));
            }
            thread::sleep(OVERDUE.saturating_sub(age).max(PAUSE));
        }
    }

    /// `None` unless a majority responds.
    fn ask(&self, own_age: Duration) -> Option<Others> {
        let state = self.local.state();
        let others = sample(state.nodes.values().filter(|it| it.node.id != self.local.me));
        // Releases before 0.6.0 have no generation, and cannot say.
        let (asked, older): (Vec<_>, Vec<_>) = others.partition(|it| it.generation.is_some());
        let (all, mut agreeing) = (1 + asked.len() + older.len(), 1 + older.len());
        let responses =
            self.local.ask_each("cluster-outage", asked.into_iter(), |service, peer| {
                calls::LEASE_AGE.send(service, peer, ())
            });
        for (_, LeaseAge { age_ms }) in self.local.timely(responses) {
            // It has metadata now, or had it when this node's lease ran out.
            let age = Duration::from_millis(age_ms);
            if (age < OVERDUE && age + OVERDUE < own_age) || age.saturating_add(TTL) < own_age {
                return Some(Others::GoOn);
            }
            agreeing += 1;
        }
        (2 * agreeing > all).then_some(Others::LackMetadataToo)
    }
}
