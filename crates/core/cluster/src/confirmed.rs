//! Which shards have confirmed their counter of stream ids since this node started
//! (docs/design/cluster.md#restored-metadata).
//!
//! An external store may have been restored from a backup. A leader raises the counter above the logs in its journal
//! before it writes a status, so any status that is newer than this process confirms the counter.

use std::collections::{BTreeMap, BTreeSet};

use thetis_catalog::View;
use thetis_meta::Version;
use thetis_types::ShardId;
use thetis_types::sync::Mutex;

use crate::records::State;

pub(crate) struct Confirmed {
    /// The versions of the statuses that may be from a backup.
    at_start: BTreeMap<ShardId, Version>,
    shards: Mutex<BTreeSet<ShardId>>,
}

impl Confirmed {
    /// `state` must be read before the node registers, because leaders respond to that only once.
    pub(crate) fn since(state: State) -> Confirmed {
        Confirmed { at_start: state.status_versions, shards: Mutex::default() }
    }

    pub(crate) fn mark(&self, view: &mut View, state: &State) {
        let mut confirmed = self.shards.lock();
        confirmed.retain(|shard| !state.retired.contains_key(shard));
        for (id, shard) in &mut view.shards {
            let status = state.status_versions.get(id);
            if status.is_some() && status != self.at_start.get(id) {
                confirmed.insert(*id);
            }
            shard.is_unconfirmed = !confirmed.contains(id);
        }
    }
}
