//! Loads and stores the progress of a share group in a partition. It is kept as the group's committed offset
//! (docs/formats/consumer-offsets.md), with the group's coordinator, which may be on another node.

use std::sync::Arc;

use thetis_catalog::Catalog;
use thetis_types::StreamId;

use crate::cluster::Cluster;
use crate::coordinator::partition_of;
use crate::group::message::{Commit, CommitPartition, FetchOffsets};
use crate::group::{Groups, OFFSETS_TOPIC, Request, Response, SHARE_LEADER};
use crate::peers::Peers;
use crate::wire::{
    ErrorCode, OffsetCommitPartition, OffsetCommitRequest, OffsetCommitTopic, OffsetFetchRequest,
    OffsetFetchTopic,
};

/// Version of OffsetFetch and OffsetCommit between nodes.
pub(crate) const OFFSETS_VERSION: i16 = 7;

/// Progress as the coordinator has it.
pub(super) struct Stored {
    /// The first unfinished offset; negative if nothing is stored.
    pub(super) start: i64,
    pub(super) revision: i32,
    /// The state of the records from `start` on.
    pub(super) text: String,
}

/// Reaches the coordinators of share groups.
pub(crate) struct ProgressStore {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) peers: Arc<Peers>,
}

/// A number that tells stored progress from what was stored before.
pub(crate) fn new_revision(catalog: &Catalog) -> i32 {
    i32::try_from(catalog.environment().entropy.next_u64() >> 33).unwrap_or(1).max(1)
}

impl ProgressStore {
    /// `None` if the coordinator is not available.
    pub(super) async fn load(&self, group: &str, topic: &str, index: i32) -> Option<Stored> {
        let group_id = group.to_owned();
        let name = topic.to_owned();
        let Some(stream) = self.remote_coordinator(group) else {
            let topics = Some(vec![(name, vec![index])]);
            let fetch = FetchOffsets { group_id, topics, requires_stable: false, member: None };
            let response = self.groups.ask(Request::FetchOffsets(fetch)).await.ok()?;
            let Response::FetchOffsets(mut topics) = response else { return None };
            let found = topics.pop()?.1.pop().filter(|it| it.code == ErrorCode::None)?;
            return Some(Stored {
                start: found.offset,
                revision: found.leader_epoch,
                text: found.metadata,
            });
        };
        let topic = OffsetFetchTopic { name, partition_indexes: vec![index], ..Default::default() };
        let request =
            OffsetFetchRequest { group_id, topics: Some(vec![topic]), ..Default::default() };
        let mut response = self.peers.ask(stream, OFFSETS_VERSION, &request).await.ok()?;
        let found = response.topics.pop()?.partitions.pop()?;
        ([response.error_code, found.error_code] == [ErrorCode::None; 2]).then(|| Stored {
            start: found.committed_offset,
            revision: found.committed_leader_epoch,
            text: found.metadata.unwrap_or_default(),
        })
    }

    /// Stores `next` if the stored progress has this revision. After `None` it may or may not be stored.
    pub(super) async fn replace(
        &self,
        group: &str,
        topic: &str,
        index: i32,
        revision: i32,
        next: Stored,
    ) -> Option<()> {
        let Some(stream) = self.remote_coordinator(group) else {
            // The coordinator does not know topics, and would keep progress in one that is deleted.
            self.cluster.topic(topic)?;
            let partition = CommitPartition {
                partition: index,
                offset: next.start,
                leader_epoch: next.revision,
                metadata: next.text,
                timestamp_ms: None,
            };
            let commit = Commit {
                group_id: group.to_owned(),
                member_id: SHARE_LEADER.to_owned(),
                group_instance_id: None,
                generation: revision,
                retention_ms: None,
                topics: vec![(topic.to_owned(), vec![partition])],
                transaction: None,
            };
            let response = self.groups.ask(Request::Commit(commit)).await.ok()?;
            let Response::Commit(topics) = response else { return None };
            return (topics.first()?.1.first()?.1 == ErrorCode::None).then_some(());
        };
        let partition = OffsetCommitPartition {
            partition_index: index,
            committed_offset: next.start,
            committed_leader_epoch: next.revision,
            committed_metadata: Some(next.text),
        };
        let topic = OffsetCommitTopic {
            name: topic.to_owned(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = OffsetCommitRequest {
            group_id: group.to_owned(),
            member_id: SHARE_LEADER.to_owned(),
            generation_id_or_member_epoch: revision,
            topics: vec![topic],
            ..Default::default()
        };
        let response = self.peers.ask(stream, OFFSETS_VERSION, &request).await.ok()?;
        (response.topics.first()?.partitions.first()?.error_code == ErrorCode::None).then_some(())
    }

    /// The stream of the group's coordinator, unless this node leads it.
    fn remote_coordinator(&self, group: &str) -> Option<StreamId> {
        let topic = self.cluster.topic(OFFSETS_TOPIC)?;
        let partition = &topic.partitions[partition_of(group, topic.partitions.len())];
        partition.here().is_none().then(|| partition.id())
    }
}
