//! Offsets of groups for clients that name topics by their ids (OffsetCommit and OffsetFetch from version 10 on,
//! TxnOffsetCommit from 6 on). Groups know topics by name.

use super::by_partition::ByPartition;
use super::groups;
use crate::broker::Broker;
use crate::cluster::wire_id;
use crate::wire::{
    ErrorCode, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchGroupResponse,
    OffsetFetchRequest, OffsetFetchResponse, Uuid,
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
    for topic in &mut request.topics {
        topic.name = name_of(broker, topic.topic_id);
    }
    let unknown = request.refuse_topics(ErrorCode::UnknownTopicId, &|name, _| name.is_empty());
    let ids: Vec<Uuid> = request.topics.iter().map(|topic| topic.topic_id).collect();
    let mut response = groups::commit_within(broker, request, transaction).await;
    response.topics.iter_mut().zip(ids).for_each(|(topic, id)| topic.topic_id = id);
    response.topics.extend(unknown);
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
        for topic in group.topics.iter_mut().flatten() {
            topic.name = name_of(broker, topic.topic_id);
        }
        let topics = group.topics.iter_mut();
        unknown.push(topics.flat_map(|all| all.extract_if(.., |it| it.name.is_empty())).collect());
    }
    let mut response = groups::fetch_offsets(broker, request, version).await;
    for (group, unknown) in response.groups.iter_mut().zip(unknown) {
        name_by_ids(broker, group);
        group.topics.extend(groups::unfetched(unknown, ErrorCode::UnknownTopicId));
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

/// Empty if no topic has this id.
fn name_of(broker: &Broker, id: Uuid) -> String {
    broker.cluster.topic_by_id(id).map_or_else(String::new, |topic| topic.name.clone())
}
