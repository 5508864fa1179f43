//! Lets one state at a time prune, or change the ACLs of a cluster (docs/formats/topics.md). Two at once could leave one's ALLOW
//! without the DENY that the other has pruned, or delete what the other lists.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use thetis_access::ChangeError;
use thetis_meta::{Condition, Guard, LeaseId, MetaError, MetaStore, Write, keyspace};

use crate::api::Error;

/// How long the others wait for a node that has died in its turn.
const TTL: Duration = Duration::from_secs(10);
const RENEW_EVERY: Duration = Duration::from_secs(2);
const TRY_PAUSE: Duration = Duration::from_millis(100);
const TRIES_MAX: usize = 600;

/// The right to apply a state. It ends if the node is paused for so long that another turn begins.
pub(super) struct Turn<'a> {
    meta: &'a dyn MetaStore,
    pub(super) guard: Guard,
}

impl Turn<'_> {
    /// For writes that cannot have the guard.
    pub(super) fn check(&self) -> Result<(), Error> {
        let stored = self.meta.get(&self.guard.key).map_err(Error::unavailable)?;
        match stored.is_some_and(|it| it.version == self.guard.version) {
            true => Ok(()),
            false => Err(Error::unavailable(ChangeError::Overtaken)),
        }
    }
}

/// Runs `work` while no other call does, on any node. Blocks.
pub(super) fn in_turn<T>(
    meta: &dyn MetaStore,
    work: impl FnOnce(&Turn<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let lease = meta.grant_lease(TTL).map_err(not_begun)?;
    let (done, working) = mpsc::channel::<()>();
    let outcome = std::thread::scope(|scope| {
        scope.spawn(move || {
            while working.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                let _ = meta.renew_lease(lease);
            }
        });
        let _done = done;
        take(meta, lease).and_then(|()| work(&Turn { meta, guard: fence(meta)? }))
    });
    // If this fails, the lease lapses.
    let _ = meta.revoke_lease(lease);
    outcome
}

/// The metadata's own message would say that a write may have happened, which is none of the state's.
fn not_begun(error: MetaError) -> Error {
    tracing::warn!(%error, "the turn to apply a state was not taken");
    Error::unavailable("the metadata is unavailable; try again")
}

fn take(meta: &dyn MetaStore, lease: LeaseId) -> Result<(), Error> {
    let claim = Write::put(keyspace::APPLY_TURN.key(), "").with_lease(lease);
    for _ in 0..TRIES_MAX {
        let written = meta.write(claim.clone().only_if(Condition::Absent));
        if written.map_err(not_begun)?.done().is_some() {
            return Ok(());
        }
        std::thread::sleep(TRY_PAUSE);
    }
    Err(Error::unavailable("another state has been in progress for a minute; try again"))
}

/// Stops the writes of all earlier turns. The key has no lease, because Oxia removes such a key without cancelling what it guards.
fn fence(meta: &dyn MetaStore) -> Result<Guard, Error> {
    let key = keyspace::APPLY_TURN.key().word("fence");
    let written = meta.write(Write::put(key.clone(), "")).map_err(not_begun)?;
    Ok(Guard { key, version: written.done().expect("the write has no condition") })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_access::rights::text;
    use thetis_access::{
        Access, Caller, Change, Operation, Pattern, Permission, Resource, Rule, Settings,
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
        let allow = |turn: &Turn<'_>, name: &str| {
            let rule = Rule {
                resource: Resource::Topic,
                pattern: Pattern::Literal,
                name: name.into(),
                principal: "User:eve".into(),
                host: "*".into(),
                operation: Operation::Read,
                permission: Permission::Allow,
            };
            caller
                .attempt(text::PUT)
                .change_access_while(Some(&turn.guard), vec![Change::AddRule(rule)])
        };
        let late = in_turn(&*meta, |paused| {
            assert!(paused.check().is_ok());
            // As the end of its lease would.
            let _ = meta.write(Write::delete(keyspace::APPLY_TURN.key())).unwrap();
            in_turn(&*meta, |next| Ok(allow(next, "public")?))?;
            assert!(paused.check().is_err());
            Ok(allow(paused, "*"))
        });
        assert!(matches!(late, Ok(Err(ChangeError::Overtaken))));
        assert_eq!(Vec::from_iter(access.state().rules.iter().map(|it| &*it.name)), ["public"]);
    }
}
