//! Lets one state at a time change the ACLs of a cluster (docs/formats/topics.md). Two at once could leave one's ALLOW without the
//! DENY that the other has pruned.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use thetis_meta::{Condition, Guard, LeaseId, MetaStore, Write, keyspace};

use crate::api::Error;

/// How long the others wait for a node that has died in its turn.
const TTL: Duration = Duration::from_secs(10);
const RENEW_EVERY: Duration = Duration::from_secs(2);
const TRY_PAUSE: Duration = Duration::from_millis(100);
const TRIES_MAX: usize = 600;

/// Runs `work` while no other call does, on any node. If the node is paused for so long that another call begins, the guard
/// that `work` gets no longer holds. Blocks.
pub(super) fn in_turn<T>(
    meta: &dyn MetaStore,
    work: impl FnOnce(&Guard) -> Result<T, Error>,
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
        take(meta, lease).and_then(|()| work(&fence(meta)?))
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

/// Stops the writes of all earlier turns. The key has no lease, because Oxia removes such a key without cancelling what it guards.
fn fence(meta: &dyn MetaStore) -> Result<Guard, Error> {
    let key = keyspace::APPLY_TURN.key().word("fence");
    let written = meta.write(Write::put(key.clone(), "")).map_err(Error::unavailable)?;
    Ok(Guard { key, version: written.done().expect("the write has no condition") })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_access::rights::text;
    use thetis_access::{
        Access, Caller, Change, ChangeError, Operation, Pattern, Permission, Resource, Rule,
        Settings,
    };
    use thetis_meta::MemoryStore;
    use thetis_types::clock::{ManualClock, SeededEntropy};

    use super::*;

    #[test]
    fn a_node_that_has_lost_its_turn_changes_no_acl() {
        let meta = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
        let entropy = Arc::new(SeededEntropy::new(1));
        let access = Access::open(meta.clone(), entropy, Settings::default()).unwrap();
        let caller = Caller::new(&access, "root", "127.0.0.1".into());
        let allow = |turn: &Guard, name: &str| {
            let rule = Rule {
                resource: Resource::Topic,
                pattern: Pattern::Literal,
                name: name.into(),
                principal: "User:eve".into(),
                host: "*".into(),
                operation: Operation::Read,
                permission: Permission::Allow,
            };
            caller.attempt(text::PUT).change_access_while(Some(turn), vec![Change::AddRule(rule)])
        };
        let late = in_turn(&*meta, |paused| {
            // As the end of its lease would.
            let _ = meta.write(Write::delete(keyspace::APPLY_TURN.key())).unwrap();
            in_turn(&*meta, |next| Ok(allow(next, "public")?))?;
            Ok(allow(paused, "*"))
        });
        assert!(matches!(late, Ok(Err(ChangeError::Overtaken))));
        assert_eq!(Vec::from_iter(access.state().rules.iter().map(|it| &*it.name)), ["public"]);
    }
}
