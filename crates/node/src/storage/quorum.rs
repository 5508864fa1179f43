//! The members of the built-in metadata, as Kafka's DescribeQuorum shows them.

use std::sync::{Arc, Weak};

use thetis_kafka::Quorum;
use thetis_kafka::wire::{QuorumPartition, ReplicaOfQuorum};
use thetis_raft::{MemberId, Peer};
use thetis_types::ColdSort;

use super::clustered::Clustered;
use super::metadata::Metadata;

/// Weak, so that the broker does not keep the node's files open.
#[derive(Debug)]
struct Members(Weak<Clustered>);

/// `None` with an external store.
pub(crate) fn of(node: &Arc<Clustered>) -> Option<Arc<dyn Quorum>> {
    let Metadata::BuiltIn(_) = &*node.metadata else { return None };
    Some(Arc::new(Members(Arc::downgrade(node))))
}

impl Quorum for Members {
    fn describe(&self) -> Result<QuorumPartition, Option<u32>> {
        let node = self.0.upgrade().ok_or(None)?;
        let Metadata::BuiltIn(member) = &*node.metadata else { return Err(None) };
        let (status, nodes) = (member.status(), node.cluster().overview.nodes());
        let id_of =
            |member: MemberId| nodes.iter().find(|it| it.name == member.0).map(|it| it.node.id);
        let Some(progress) = member.progress() else {
            return Err(status.leader.filter(|it| *it != status.member).and_then(id_of));
        };
        // A member that is still joining has no number yet.
        let replica = |peer: &Peer| {
            let known = progress.members.get(&peer.member).copied().unwrap_or_default();
            Some(ReplicaOfQuorum {
                replica_id: id_of(peer.member)?.cast_signed(),
                log_end_offset: known.end.map_or(-1, u64::cast_signed),
                last_fetch_timestamp: known.heard_ms.unwrap_or(-1),
                last_caught_up_timestamp: known.caught_up_ms.unwrap_or(-1),
                ..ReplicaOfQuorum::default()
            })
        };
        let [current_voters, observers] = [true, false].map(|votes| {
            let peers = status.members.iter().filter(|it| it.votes == votes);
            let mut replicas = Vec::from_iter(peers.filter_map(replica));
            replicas.cold_sort_by_key(|it| it.replica_id);
            replicas
        });
        Ok(QuorumPartition {
            leader_id: node.cluster().node().cast_signed(),
            leader_epoch: i32::try_from(status.term).unwrap_or(i32::MAX),
            high_watermark: progress.committed_end.cast_signed(),
            current_voters,
            observers,
            ..QuorumPartition::default()
        })
    }
}
