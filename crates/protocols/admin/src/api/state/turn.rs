//! Lets one state at a time change the ACLs of a cluster (docs/formats/topics.md). Two at once could leave one's ALLOW without the
//! DENY that the other has pruned.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use thetis_meta::{Condition, LeaseId, MetaStore, Write, keyspace};

use crate::api::Error;

/// How long the others wait for a node that has died in its turn.
const TTL: Duration = Duration::from_secs(10);
const RENEW_EVERY: Duration = Duration::from_secs(2);
const TRY_PAUSE: Duration = Duration::from_millis(100);
const TRIES_MAX: usize = 600;

/// Runs `work` while no other call does, on any node. Blocks.
pub(super) fn in_turn<T>(
    meta: &dyn MetaStore,
    work: impl FnOnce() -> Result<T, Error>,
) -> Result<T, Error> {
    let lease = meta.grant_lease(TTL).map_err(Error::unavailable)?;
    let (done, working) = mpsc::channel::<()>();
    let outcome = std::thread::scope(|scope| {
        scope.spawn(move || {
            while working.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                let _ = meta.renew_lease(lease);
            }
        });
        let _done = done;
        take(meta, lease).and_then(|()| work())
    });
    // If this fails, the lease lapses.
    let _ = meta.revoke_lease(lease);
    outcome
}

fn take(meta: &dyn MetaStore, lease: LeaseId) -> Result<(), Error> {
    let claim = Write::put(keyspace::APPLY_TURN.key(), "").with_lease(lease);
    for _ in 0..TRIES_MAX {
        let written = meta.write(claim.clone().only_if(Condition::Absent));
        if written.map_err(Error::unavailable)?.done().is_some() {
            return Ok(());
        }
        std::thread::sleep(TRY_PAUSE);
    }
    Err(Error::unavailable("another state has been in progress for a minute; try again"))
}
