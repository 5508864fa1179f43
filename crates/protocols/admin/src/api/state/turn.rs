//! Lets one state at a time change a cluster (docs/formats/topics.md). Two at once could leave one's ALLOW
//! without the DENY that the other has pruned, or delete what the other lists.

use std::cmp::Reverse;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use thetis_meta::{
    Guard, Key, LeaseId, MetaError, MetaStore, Version, Write, keyspace, read_under,
};
use thetis_net::Presence;
use thetis_types::ColdSort;
use thetis_types::retry::retry_while;

use crate::api::{Error, Outcome};

/// How long the others wait for a node that has died in its turn.
const TTL: Duration = Duration::from_secs(10);
const RENEW_EVERY: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Between two looks at the queue, for each run ahead.
const PAUSE_PER_RUN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How often a step towards the turn is sent if its outcome is unknown, as when the metadata's leader hangs.
const SENDS_MAX: usize = 3;

const HELD_UP: &str = "this node was held up, and another state may have been applied since; check which one is meant, and apply that again";

/// The right to apply a state. It ends if the node is paused for so long that another turn begins.
pub(super) struct ApplyTurn<'a> {
    meta: &'a dyn MetaStore,
    fence: Guard,
    /// The [`ApplyTurn::id`] of the turn before it.
    pub(super) previous: Option<Version>,
}

impl ApplyTurn<'_> {
    pub(super) fn id(&self) -> Version {
        self.fence.version
    }

    /// Runs `steps`, whose writes the metadata store refuses once the turn has ended. Their errors then say so.
    pub(super) fn guard(
        &self,
        steps: impl FnOnce() -> Vec<Result<(), Error>>,
    ) -> Vec<Result<(), Error>> {
        let mut outcomes = self.fence.clone().over(steps);
        if outcomes.iter().any(Result::is_err) && self.has_ended() {
            for error in outcomes.iter_mut().filter_map(|it| it.as_mut().err()) {
                *error = held_up().with_outcome(Outcome::Unknown);
            }
        }
        outcomes
    }

    fn has_ended(&self) -> bool {
        let stored = self.meta.get(&self.fence.key);
        stored.is_ok_and(|it| it.is_none_or(|it| it.version != self.fence.version))
    }
}

/// Runs `work` while no other call does, on any node, and in the order of the calls. Blocks.
pub(super) fn in_turn<T>(
    meta: &dyn MetaStore,
    work: impl FnOnce(&ApplyTurn<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let lease = until_known(|| meta.grant_lease(TTL))?;
    let (done, working) = mpsc::channel::<()>();
    let outcome = std::thread::scope(|scope| {
        scope.spawn(move || {
            while working.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                let _ = meta.renew_lease(lease);
            }
        });
        let _done = done;
        let place = queue_up(meta, lease)?;
        // Without its place, later runs may have come first. The first check spares them the fence.
        let check_place = || meta.get(&place).map_err(not_begun)?.ok_or_else(held_up);
        check_place()?;
        let turn = begin(meta)?;
        check_place()?;
        work(&turn)
    });
    // If this fails, the lease lapses.
    let _ = meta.revoke_lease(lease);
    outcome
}

/// Each step may happen twice: a spare lease lapses, and a late write can only end this turn.
fn until_known<T>(step: impl Fn() -> Result<T, MetaError>) -> Result<T, Error> {
    let mut resends = 1..SENDS_MAX;
    let again =
        |error: &MetaError| matches!(error, MetaError::Unknown { .. }) && resends.next().is_some();
    retry_while(Duration::ZERO, step, again).map_err(not_begun)
}

/// The metadata's own message would say that a write may have happened, which is none of the state's.
fn not_begun(error: MetaError) -> Error {
    tracing::warn!(%error, "the turn to apply a state was not taken");
    Error::unavailable("the metadata is unavailable; try again")
}

fn queue() -> Key {
    keyspace::APPLY_TURN.key().word("queue")
}

/// Joins the queue, and waits until all earlier runs have left it. Returns its place.
fn queue_up(meta: &dyn MetaStore, lease: LeaseId) -> Result<Key, Error> {
    let place = queue().number(lease.0);
    let written = until_known(|| meta.write(Write::put(place.clone(), "").with_lease(lease)))?;
    let joined = written.done().ok_or_else(held_up)?;
    let mut earlier = read_under(meta, queue()).map_err(not_begun)?;
    earlier.retain(|it| it.stored.version < joined);
    earlier.cold_sort_by_key(|it| Reverse(it.stored.version));
    let mut waited = Duration::ZERO;
    // Its user may have given up, and sent another state since.
    while Presence::current().is_connected() {
        let Some(first) = earlier.last() else { return Ok(place) };
        if meta.get(&first.key).map_err(not_begun)?.is_none() {
            earlier.pop();
        } else if waited < WAIT_MAX {
            let pause = PAUSE_PER_RUN * u32::try_from(earlier.len()).unwrap_or(u32::MAX);
            std::thread::sleep(pause.min(PAUSE_MAX));
            waited += pause.min(PAUSE_MAX);
        } else {
            return Err(Error::unavailable(
                "other states have been in progress for a minute; try again",
            ));
        }
    }
    Err(Error::unavailable("the client has left before its turn"))
}

/// A conflict, so that nobody repeats it unasked.
pub(super) fn held_up() -> Error {
    Error::conflict(HELD_UP)
}

/// Whether a run has ended with `error` because it has lost its turn.
pub(super) fn is_held_up(error: &Error) -> bool {
    error.error == HELD_UP
}

/// Stops the writes of all earlier turns. The key has no lease, because Oxia removes such a key without cancelling what it guards.
fn begin(meta: &dyn MetaStore) -> Result<ApplyTurn<'_>, Error> {
    let key = keyspace::APPLY_TURN.key().word("fence");
    let previous = meta.get(&key).map_err(not_begun)?.map(|it| it.version);
    let written = until_known(|| meta.write(Write::put(key.clone(), "")))?;
    let fence = Guard { key, version: written.done().expect("the write has no condition") };
    Ok(ApplyTurn { meta, fence, previous })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use thetis_access::{Access, Change, Operation, Pattern, Permission, Resource, Rule, Settings};
    use thetis_catalog::{Catalog, Defaults, Format, TopicSpec};
    use thetis_meta::MemoryStore;
    use thetis_meta::faults::{FaultRates, FaultyStore};
    use thetis_stream::{Engines, Limits, Store};
    use thetis_types::clock::{ManualClock, SeededEntropy};
    use thetis_types::testing::eventually;
    use thetis_wal::memory::MemoryWal;

    use super::*;

    fn spec(name: &str) -> TopicSpec {
        TopicSpec {
            name: name.into(),
            partitions: 1,
            format: Format::Kafka,
            configs: BTreeMap::new(),
        }
    }

    #[test]
    fn waiting_runs_keep_their_order_and_one_that_has_lost_its_place_is_not_made() {
        let meta = &MemoryStore::new(Arc::new(ManualClock::default()));
        let made = &std::sync::Mutex::new(Vec::new());
        let places = || read_under(meta, queue()).unwrap();
        std::thread::scope(|scope| {
            let queued = in_turn(meta, |_| {
                for run in 1..=6 {
                    let note = move |_: &ApplyTurn<'_>| {
                        made.lock().unwrap().push(run);
                        Ok(())
                    };
                    scope.spawn(move || in_turn(meta, note).is_ok());
                    eventually("it waits", || places().len() == run + 1);
                }
                let _ = meta.write(places()[6].removal()).unwrap();
                Ok(())
            });
            assert!(queued.is_ok());
        });
        assert_eq!(*made.lock().unwrap(), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn a_turn_is_taken_although_responses_are_lost() {
        let rates = FaultRates { lose_answer: 100, lose_request: 100, ..FaultRates::default() };
        let is_taken = |seed: &u64| {
            let memory = Arc::new(MemoryStore::new(Arc::new(ManualClock::default())));
            let meta = FaultyStore::new(memory, Arc::new(SeededEntropy::new(*seed)), rates);
            in_turn(&meta, |_| Ok(())).is_ok()
        };
        // Without repeats, half of them would fail.
        assert!((0..100).filter(is_taken).count() > 90);
    }

    #[test]
    fn a_node_that_loses_its_turn_in_a_step_changes_nothing() {
        let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
        let engines = Engines::new(Arc::new(MemoryWal::default()), None);
        let meta = Arc::new(MemoryStore::new(clock.clone()));
        let store =
            Store::open(engines, meta, clock, entropy.clone(), Limits::default()).unwrap().0;
        let catalog = Catalog::open(Arc::new(store), Defaults::default()).unwrap();
        let meta = &catalog.environment().meta;
        let access = Access::open(meta.clone(), entropy, Settings::default()).unwrap();
        let topic = catalog.create(spec("kept")).unwrap();
        let rule = Rule {
            resource: Resource::Topic,
            pattern: Pattern::Literal,
            name: "*".into(),
            principal: "User:eve".into(),
            host: "*".into(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        let steps = || {
            // As the end of its lease would.
            thetis_meta::delete_under(&**meta, queue(), |_| true).unwrap();
            std::thread::scope(|it| drop(it.spawn(|| in_turn(&**meta, |_| Ok(())).ok().unwrap())));
            let shorter = |_| Ok::<_, ()>([("retention.ms".into(), "1".into())].into());
            let outcomes = [
                catalog.delete_all(&["kept"]).remove(0).map(drop),
                catalog.change_configs(topic.id, &[("retention.ms", Some("1"))]).map(drop),
                catalog.update_defaults(&shorter).map(drop),
                catalog.create(spec("new")).map(drop),
            ];
            let mut outcomes = Vec::from(outcomes.map(|it| Ok(it?)));
            outcomes.push(access.change(vec![Change::AddRule(rule)]).map_err(Error::from));
            outcomes
        };
        for outcome in in_turn(&**meta, |turn| Ok(turn.guard(steps))).ok().unwrap() {
            assert!(outcome.is_err_and(|it| is_held_up(&it)));
        }
        assert!(catalog.get("kept").unwrap().configs().set().is_empty());
        assert!(catalog.get("new").is_none() && catalog.cluster_defaults().is_empty());
        assert!(access.state().rules.iter().next().is_none());
        catalog.create(spec("new")).unwrap();
    }
}
