//! Notes in a node's record that its machine has rebooted, until the node has caught up or has waited long enough.
//!
//! A disk that ignores flushes loses its last writes with the power, and then looks like a replica that lagged. The
//! floors are seconds old, and cannot tell the two apart. So takeovers do not rely on such a node for a while.

use std::time::Duration;

use crate::caught_up::lagging_replica;
use crate::records::{NodeRecord, State, change_node};
use crate::server::ShardServer;

/// One run of a machine's kernel.
#[derive(Clone, Debug)]
pub struct Boot {
    /// Differs after each reboot.
    pub id: String,
    /// How long after the node's start takeovers wait for replicas that may have more than it kept.
    pub wait: Duration,
}

impl NodeRecord {
    /// Compares this record of a starting node with the one of its last start.
    pub(crate) fn note_reboot(&mut self, before: &NodeRecord) {
        let boots = self.boot.as_ref().zip(before.boot.as_ref());
        self.has_rebooted = before.has_rebooted || boots.is_some_and(|(now, then)| now != then);
    }
}

impl State {
    pub(crate) fn has_rebooted(&self, node: u32) -> bool {
        self.nodes.get(&node).is_some_and(|it| it.has_rebooted)
    }
}

/// Takes the note back when it is due. [`Boot::wait`] has passed at `wait_ends`, by the monotonic clock.
pub(crate) fn settle_reboot(server: &ShardServer, wait_ends: Duration, state: &State) {
    let local = &server.local;
    if !state.has_rebooted(local.me) {
        return;
    }
    let lags = state.terms.keys().any(|&shard| {
        !local.replica_service.has_followed(shard)
            && lagging_replica(server, shard, state).is_some()
    });
    if lags && local.now() < wait_ends {
        return;
    }
    match change_node(local.meta(), local.me, |it| it.has_rebooted = false) {
        Ok(_) if lags => tracing::warn!(
            "cluster.reboot_wait has passed; takeovers now trust that this node's disk kept what it flushed before the reboot"
        ),
        Ok(_) => {}
        Err(error) => tracing::debug!(%error, "the record of this node is not changed yet"),
    }
}
