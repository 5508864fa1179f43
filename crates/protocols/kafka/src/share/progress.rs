//! Loads and stores the progress of a share group in a partition. It is kept as the group's committed offset
//! (docs/formats/consumer-offsets.md), with the group's coordinator, which may be on another node.

use std::sync::Arc;

use thetis_catalog::Catalog;
use thetis_types::StreamId;

use crate::cluster::Cluster;
use crate::coordinator::partition_of;
use crate::group::{Groups, OFFSETS_TOPIC, Request, Response, SHARE_LEADER};
use crate::peers::Peers;
use crate::wire::{
    ErrorCode, OffsetCommitPartition, OffsetCommitRequest, OffsetCommitTopic, OffsetFetchGroup,
    OffsetFetchRequest, OffsetFetchTopic,
};

/// Version of OffsetFetch and OffsetCommit between nodes.
const OFFSETS_VERSION: i16 = 7;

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
        let topic = OffsetFetchTopic { name, partition_indexes: vec![index], ..Default::default() };
        let topics = Some(vec![topic]);
        let mut topics = if let Some(stream) = self.remote_coordinator(group) {
            let request = OffsetFetchRequest { group_id, topics, ..Default::default() };
            let response = self.peers.ask(stream, OFFSETS_VERSION, &request).await.ok()?;
            (response.error_code == ErrorCode::None).then_some(response.topics)?
        } else {
            let group = OffsetFetchGroup { group_id, topics, ..Default::default() };
            let request = Request::FetchOffsets { group, requires_stable: false };
            let response = self.groups.ask(request).await.ok()?;
            let Response::FetchOffsets(topics) = response else { return None };
            topics
        };
        let found = topics.pop()?.partitions.pop()?;
        (found.error_code == ErrorCode::None).then(|| Stored {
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
        let partition = OffsetCommitPartition {
            partition_index: index,
            committed_offset: next.start,
            committed_leader_epoch: next.revision,
            committed_metadata: Some(next.text),
        };
        let request = OffsetCommitRequest {
            group_id: group.to_owned(),
            member_id: SHARE_LEADER.to_owned(),
            generation_id_or_member_epoch: revision,
            topics: vec![OffsetCommitTopic::named(topic.to_owned(), [partition])],
            ..Default::default()
        };
        let Some(stream) = self.remote_coordinator(group) else {
            // The coordinator does not know topics, and would keep progress in one that is deleted.
            self.cluster.topic(topic)?;
            let response = self.groups.ask(Request::Commit(request.into())).await.ok()?;
            let Response::Commit(topics) = response else { return None };
            return (topics.first()?.1.first()?.1 == ErrorCode::None).then_some(());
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
