//! Whether this node's replicas have caught up, so that a rolling restart may stop the next node. Uses only cached state.

use thetis_catalog::REPLICAS_MAX;
use thetis_types::ShardId;

use crate::records::{Follower, State};
use crate::server::ShardServer;

/// A replica that is yet to be made. Metadata names none on a node that is new, was away for long, or lost its disk.
pub(crate) fn missing_replica(shard: ShardId, me: u32, state: &State) -> Option<String> {
    let address = |node: u32| state.nodes.get(&node).map(|record| &record.copies);
    let is_predecessor = |node: u32| node != me && address(node) == address(me);
    let exists = |node: &u32| state.nodes.contains_key(node) && !is_predecessor(*node);
    let count = state.replica_nodes(shard).into_iter().filter(exists).count();
    let candidates = state.nodes.keys().filter(|node| **node == me || state.may_follow(**node));
    let wanted = candidates.count().min(REPLICAS_MAX);
    (count < wanted).then(|| format!("another replica of {shard}, which has {count} of {wanted}"))
}

pub(crate) fn lagging_replica(
    server: &ShardServer,
    shard: ShardId,
    state: &State,
) -> Option<String> {
    let reported = state.status(shard).and_then(|status| status.followers.get(&server.local.me));
    let has_replica = reported.is_some() || state.replica_nodes(shard).contains(&server.local.me);
    let served = server.served(shard);
    if !has_replica || served.is_some_and(|served| served.is_open()) {
        return None;
    }
    let is_confirmed = reported == Some(&Follower::Follows) || state.has_silent_leader(shard);
    // After a quick restart, the leader's report may still be about the previous process.
    if is_confirmed && server.local.replica_service.follows(shard) {
        return None;
    }
    Some(match reported {
        Some(Follower::CatchesUp { bytes_left }) => {
            format!("its replica of {shard}, which lacks {} MB", bytes_left.div_ceil(1_000_000))
        }
        Some(Follower::Away { why }) => format!("the leader of {shard} to reach it: {why}"),
        Some(Follower::Follows) | None => format!("a leader of {shard}"),
    })
}
