//! Decides when a node reads the whole state of the cluster again. That takes a few keys for each node, so the larger the
//! cluster, the more rarely it is read without a cause (docs/operations/sizing.md#nodes).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Component, Key, Watch, keyspace};
use thetis_types::thread;

use crate::Error;
use crate::local::{LOOK_EVERY, LocalNode};
use crate::records::State;

/// For each node: the time between two reads without a cause. Leaders write their statuses all the time, so those are none.
const PERIOD_PER_NODE: Duration = Duration::from_millis(100);
/// For each node: the least time between two reads in a large cluster, so that a burst of changes shares them.
const PAUSE_PER_NODE: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(crate) struct StateWatch {
    watch: Option<Watch>,
    /// When the last read began, by the monotonic clock. None if there is a cause for the next.
    read_at: Option<Duration>,
}

impl StateWatch {
    /// Brings the state that `local` has seen up to date. Returns the one before it, too.
    pub(crate) fn renew(&mut self, local: &LocalNode) -> Result<(Arc<State>, Arc<State>), Error> {
        if self.watch.is_none() {
            self.watch = local.meta().watch(&keyspace::CLUSTER.key()).ok();
            self.read_at = None;
        }
        let (now, state) = (local.now(), local.state());
        let last = self.read_at.take().filter(|_| is_large(&state));
        if last.is_some_and(|at| now < at + for_nodes(PERIOD_PER_NODE, &state))
            && local.confirm_state()?
        {
            self.read_at = last;
            return Ok((Arc::clone(&state), state));
        }
        // The read covers the changes so far.
        if let Some(watch) = self.watch.as_ref().filter(|_| is_large(&state)) {
            drop(watch.take_keys());
        }
        let renewed = local.renew_state()?;
        self.read_at = Some(now);
        Ok(renewed)
    }

    /// Waits for a change, or until the next look is due. Replicas are brought up, and nodes are missed for a while, without one.
    pub(crate) fn wait(&mut self, local: &LocalNode) {
        let Some(watch) = &self.watch else { return thread::sleep(LOOK_EVERY) };
        let state = local.state();
        if !is_large(&state) {
            _ = watch.wait(LOOK_EVERY);
            return;
        }
        let until = local.now() + LOOK_EVERY;
        loop {
            thread::sleep(for_nodes(PAUSE_PER_NODE, &state).min(LOOK_EVERY));
            let left = until.saturating_sub(local.now());
            let has_woken = watch.wait(left).is_some();
            if !watch.take_keys().is_some_and(|keys| are_statuses(&keys)) {
                self.read_at = None;
                return;
            }
            if !has_woken || left.is_zero() {
                return;
            }
        }
    }
}

fn for_nodes(time: Duration, state: &State) -> Duration {
    time.saturating_mul(u32::try_from(state.nodes.len()).unwrap_or(u32::MAX))
}

/// A small cluster is read at each look and after each change.
fn is_large(state: &State) -> bool {
    for_nodes(PERIOD_PER_NODE, state) > LOOK_EVERY
}

fn are_statuses(keys: &BTreeSet<Key>) -> bool {
    keys.iter()
        .all(|key| matches!(&key.components()[..], [Component::Word(what), _] if what == "status"))
}
