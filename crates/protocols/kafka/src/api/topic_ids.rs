//! Offsets of groups for clients that name topics by their ids (OffsetCommit and OffsetFetch from version 10 on,
//! TxnOffsetCommit from 6 on). Groups know topics by name.

use super::groups;
use crate::broker::Broker;
use crate::cluster::wire_id;
use crate::wire::{
    ErrorCode, OffsetCommitPartitionResponse, OffsetCommitRequest, OffsetCommitResponse,
    OffsetCommitTopic, OffsetCommitTopicResponse, OffsetFetchGroupResponse,
    OffsetFetchPartitionResponse, OffsetFetchRequest, OffsetFetchResponse, OffsetFetchTopic,
    OffsetFetchTopicResponse, Uuid,
};

/// The first version with ids.
const VERSION_MIN: i16 = 10;

pub(super) async fn commit(
    broker: &Broker,
    request: OffsetCommitRequest,
    version: i16,
) -> OffsetCommitResponse {
    commit_within(broker, request, version >= VERSION_MIN, None).await
}

pub(super) async fn commit_within(
    broker: &Broker,
    mut request: OffsetCommitRequest,
    has_ids: bool,
    transaction: Option<groups::OfTransaction<'_>>,
) -> OffsetCommitResponse {
    if !has_ids {
        return groups::commit_within(broker, request, transaction).await;
    }
    let (mut known, mut unknown) = (Vec::new(), Vec::new());
    for topic in request.topics {
        match broker.cluster.topic_by_id(topic.topic_id) {
            Some(found) => known.push(OffsetCommitTopic { name: found.name.clone(), ..topic }),
            None => unknown.push(topic),
        }
    }
    let ids: Vec<Uuid> = known.iter().map(|topic| topic.topic_id).collect();
    request.topics = known;
    let mut response = groups::commit_within(broker, request, transaction).await;
    response.topics.iter_mut().zip(ids).for_each(|(topic, id)| topic.topic_id = id);
    response.topics.extend(unknown.into_iter().map(|topic| {
        let refused = |index| OffsetCommitPartitionResponse {
            partition_index: index,
            error_code: ErrorCode::UnknownTopicId,
        };
        let partitions = topic.partitions.iter().map(|it| refused(it.partition_index)).collect();
        OffsetCommitTopicResponse { partitions, name: topic.name, topic_id: topic.topic_id }
    }));
    response
}

pub(super) async fn fetch(
    broker: &Broker,
    mut request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    if version < VERSION_MIN {
        return groups::fetch_offsets(broker, request, version).await;
    }
    let mut unknown = Vec::new();
    for group in &mut request.groups {
        let (mut named, mut without_name) = (Vec::new(), Vec::new());
        for topic in group.topics.iter_mut().flat_map(std::mem::take) {
            match broker.cluster.topic_by_id(topic.topic_id) {
                Some(found) => named.push(OffsetFetchTopic { name: found.name.clone(), ..topic }),
                None => without_name.push(topic),
            }
        }
        if let Some(topics) = &mut group.topics {
            *topics = named;
        }
        unknown.push(without_name);
    }
    let mut response = groups::fetch_offsets(broker, request, version).await;
    for (group, unknown) in response.groups.iter_mut().zip(unknown) {
        name_by_ids(broker, group);
        group.topics.extend(unknown.into_iter().map(nothing_of));
    }
    response
}

/// Offsets of topics that were deleted meanwhile have no id to be told under.
fn name_by_ids(broker: &Broker, group: &mut OffsetFetchGroupResponse) {
    group.topics.retain_mut(|topic| {
        let found = broker.cluster.topic(&topic.name);
        topic.topic_id = found.as_ref().map_or(Uuid::ZERO, |topic| wire_id(topic.id));
        found.is_some()
    });
}

fn nothing_of(topic: OffsetFetchTopic) -> OffsetFetchTopicResponse {
    let refused = |partition_index| OffsetFetchPartitionResponse {
        partition_index,
        committed_offset: -1,
        metadata: Some(String::new()),
        error_code: ErrorCode::UnknownTopicId,
        ..OffsetFetchPartitionResponse::default()
    };
    let partitions = topic.partition_indexes.into_iter().map(refused).collect();
    OffsetFetchTopicResponse { partitions, name: topic.name, topic_id: topic.topic_id }
}
