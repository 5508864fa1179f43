//! Notices that another process runs as this node, on a copy of its directory (docs/design/peer-port.md#two-processes-of-one-node).
//! The process in the node's record is the node. Any other one leads nothing, lets its replicas count for nothing, and then
//! either ends, or takes the record back as a restart would.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_types::sync::quiet::Mutex;

use crate::Error;
use crate::identity::CLONE_WAIT_MAX;
use crate::local::LocalNode;
use crate::presence::Control;
use crate::records::{NodeRecord, State};
use crate::registration::register;
use crate::server::ShardServer;
use crate::takeover::fence_own;

/// How long the lease of a process that cannot be called must last to show that it runs. Longer than any lease.
const LEASE_OUTLASTED: Duration = Duration::from_secs(60);

/// A time for which this process is the node. Another begins when it takes its record back.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tenure(Option<u64>);

/// What this process has written into the node's record.
struct Claimed {
    record: NodeRecord,
    /// Since when another process is in the record, by the monotonic clock.
    displaced_at: Option<Duration>,
    /// The address of that process, once it is known to run.
    twin: Option<String>,
}

/// Which process has written a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Writer {
    This,
    /// One that came before: its write was late, or the metadata is from a backup.
    Earlier,
    Other,
}

fn writer(stored: &NodeRecord, own: &NodeRecord) -> Writer {
    // Releases before 0.6.0 write no generation, and drop it when they change the record of another node.
    let generation = stored.generation.or(own.generation);
    if generation < own.generation {
        Writer::Earlier
    } else if generation == own.generation && stored.copies == own.copies {
        Writer::This
    } else {
        Writer::Other
    }
}

/// Checks that this process is the one in the node's record.
pub struct TwinWatch {
    local: Arc<LocalNode>,
    server: Arc<ShardServer>,
    presence: Arc<Control>,
    claimed: Mutex<Claimed>,
}

impl TwinWatch {
    pub(crate) fn new(
        local: &Arc<LocalNode>,
        server: &Arc<ShardServer>,
        presence: &Arc<Control>,
        record: NodeRecord,
    ) -> Arc<Self> {
        Arc::new(Self {
            local: local.clone(),
            server: server.clone(),
            presence: presence.clone(),
            claimed: Mutex::new(Claimed { record, displaced_at: None, twin: None }),
        })
    }

    /// The present tenure of this process. Does not block.
    ///
    /// # Errors
    /// [`Error::Displaced`]: the process serves nothing any more, and has to end.
    pub fn tenure(&self) -> Result<Tenure, Error> {
        let Claimed { record, twin, .. } = &*self.claimed.lock();
        match twin.clone() {
            Some(other) => {
                Err(Error::Displaced { node: self.local.me, other, own: record.copies.clone() })
            }
            None => Ok(Tenure(record.generation)),
        }
    }

    pub(crate) fn is_displaced(&self) -> bool {
        self.presence.is_displaced.load(Ordering::Relaxed)
    }

    fn set_displaced(&self, is_displaced: bool) {
        self.presence.is_displaced.store(is_displaced, Ordering::Relaxed);
        self.local.replica_service.set_suspended(is_displaced);
    }

    /// Steps back if `state` has another process in this node's record. Call it before acting on the terms of `state`,
    /// which may have been given to that process.
    pub(crate) fn note_twin(&self, state: &State) {
        let Some(stored) = state.nodes.get(&self.local.me) else { return };
        let mut claimed = self.claimed.lock();
        if claimed.displaced_at.is_none() && writer(stored, &claimed.record) == Writer::Other {
            claimed.displaced_at = Some(self.local.now());
            self.set_displaced(true);
            tracing::error!(
                other = stored.copies,
                own = claimed.record.copies,
                "another process has started as this node; this one serves nothing until that one is gone"
            );
        }
    }

    /// Gives up if the other process runs, and takes the record back if it is gone. May call that process.
    pub(crate) fn settle_twin(&self, state: &State) {
        let Some(stored) = state.nodes.get(&self.local.me) else { return };
        let claimed = self.claimed.lock();
        let is_own =
            claimed.displaced_at.is_none() && writer(stored, &claimed.record) == Writer::This;
        if is_own || claimed.twin.is_some() {
            return;
        }
        let (own, displaced_at) = (claimed.record.clone(), claimed.displaced_at);
        drop(claimed);
        if let Some(since) = displaced_at {
            // At its own address, this process would find itself.
            let responds = stored.copies != own.copies
                && self.local.replica_service.is_running(&stored.peer(), CLONE_WAIT_MAX);
            let has_lease = state.alive.contains(&self.local.me);
            let waited = self.local.now().saturating_sub(since);
            if responds || (has_lease && waited >= LEASE_OUTLASTED) {
                self.claimed.lock().twin = Some(stored.copies.clone());
            }
            if responds || has_lease {
                return;
            }
        }
        if let Err(error) = self.take_record_back(own) {
            tracing::warn!(%error, "could not write the record of this node again");
        }
    }

    fn take_record_back(&self, own: NodeRecord) -> Result<(), Error> {
        let meta = self.local.meta();
        let record = register(meta, own, false)?;
        if self.is_displaced() {
            // As at a start: the other process may have begun terms, obeyed fences and acknowledged records.
            let state = State::read(meta)?;
            self.server.note_past_terms(&state);
            fence_own(&self.local, &state);
            tracing::warn!("the other process of this node is gone; this one takes part again");
        }
        *self.claimed.lock() = Claimed { record, displaced_at: None, twin: None };
        self.set_displaced(false);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use thetis_catalog::Node;

    use super::*;

    #[test]
    fn a_record_without_a_generation_is_judged_by_its_address() {
        let record = |generation, address: &str| NodeRecord {
            generation,
            ..NodeRecord::new(Node::default(), 7, address.to_owned())
        };
        let of = |generation, address| writer(&record(generation, address), &record(Some(5), "a"));
        assert_eq!([of(Some(5), "a"), of(None, "a")], [Writer::This; 2]);
        assert_eq!([of(Some(4), "a"), of(Some(4), "b")], [Writer::Earlier; 2]);
        assert_eq!([of(Some(6), "a"), of(Some(5), "b"), of(None, "b")], [Writer::Other; 3]);
    }
}
