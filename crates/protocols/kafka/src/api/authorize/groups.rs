//! What a client may do with consumer groups and the offsets in them.

use thetis_access::Resource;

use super::{Asker, Verdict, partly, take_out, whole, without};
use crate::broker::Broker;
use crate::wire::{
    COORDINATOR_TRANSACTION, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, Coordinator, DeleteGroupsRequest, DeletedGroup,
    DescribeGroupsRequest, DescribedConsumerGroup, DescribedGroup, ErrorCode,
    FindCoordinatorRequest, FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, ListGroupsRequest,
    OffsetCommitPartitionResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetCommitTopic,
    OffsetCommitTopicResponse, OffsetDeletePartitionResponse, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteTopicResponse, OffsetFetchGroupResponse,
    OffsetFetchPartitionResponse, OffsetFetchRequest, OffsetFetchResponse, OffsetFetchTopic,
    OffsetFetchTopicResponse, SyncGroupRequest, SyncGroupResponse, Uuid,
};

const DENIED: ErrorCode = ErrorCode::GroupAuthorizationFailed;
const TOPIC_DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

fn may_group(caller: &Asker, group: &str) -> bool {
    caller.is_allowed(Resource::Group, group)
}

pub(super) fn find_coordinator(
    caller: &Asker,
    mut request: FindCoordinatorRequest,
    version: i16,
) -> Verdict {
    let (resource, error_code) = match request.key_type {
        COORDINATOR_TRANSACTION => {
            (Resource::TransactionalId, ErrorCode::TransactionalIdAuthorizationFailed)
        }
        _ => (Resource::Group, DENIED),
    };
    let may = |key: &String| caller.is_allowed(resource, key);
    if version < 4 {
        return whole(may(&request.key), request, |_| FindCoordinatorResponse {
            error_code,
            node_id: -1,
            port: -1,
            ..FindCoordinatorResponse::default()
        });
    }
    let refused = take_out(&mut request.coordinator_keys, may);
    without(request, refused, move |response, refused| {
        response.coordinators.extend(refused.into_iter().map(|key| Coordinator {
            key,
            error_code,
            node_id: -1,
            port: -1,
            ..Coordinator::default()
        }));
    })
}

pub(super) fn join(caller: &Asker, request: JoinGroupRequest) -> Verdict {
    whole(may_group(caller, &request.group_id), request, |_| JoinGroupResponse {
        error_code: DENIED,
        ..JoinGroupResponse::default()
    })
}

pub(super) fn sync(caller: &Asker, request: SyncGroupRequest) -> Verdict {
    whole(may_group(caller, &request.group_id), request, |_| SyncGroupResponse {
        error_code: DENIED,
        ..SyncGroupResponse::default()
    })
}

pub(super) fn heartbeat(caller: &Asker, request: HeartbeatRequest) -> Verdict {
    whole(may_group(caller, &request.group_id), request, |_| HeartbeatResponse {
        error_code: DENIED,
        ..HeartbeatResponse::default()
    })
}

pub(super) fn leave(caller: &Asker, request: LeaveGroupRequest) -> Verdict {
    whole(may_group(caller, &request.group_id), request, |_| LeaveGroupResponse {
        error_code: DENIED,
        ..LeaveGroupResponse::default()
    })
}

pub(super) fn consume(caller: &Asker, request: ConsumerGroupHeartbeatRequest) -> Verdict {
    let may = |name: &String| caller.is_allowed(Resource::Topic, name);
    let error_code = match may_group(caller, &request.group_id) {
        false => DENIED,
        true => TOPIC_DENIED,
    };
    let may = error_code != DENIED && request.subscribed_topic_names.iter().flatten().all(may);
    whole(may, request, |_| ConsumerGroupHeartbeatResponse {
        error_code,
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Groups whose members read topics that the client may not know of are refused as a whole, too.
pub(super) fn describe_consumers(
    caller: &Asker,
    mut request: ConsumerGroupDescribeRequest,
) -> Verdict {
    let refused = take_out(&mut request.group_ids, |group| may_group(caller, group));
    let caller = caller.clone();
    partly(request, move |response| {
        let may = |name: &String| caller.is_allowed(Resource::Topic, name);
        for group in &mut response.groups {
            if group.authorized_operations > 0 {
                let allowed = caller.operations(Resource::Group, &group.group_id);
                group.authorized_operations &= allowed.0.cast_signed();
            }
            let may_all = group.members.iter().all(|member| {
                let shares = [&member.assignment, &member.target_assignment];
                let read = shares.into_iter().flat_map(|share| &share.topic_partitions);
                let mut names = read.map(|topic| &topic.topic_name);
                member.subscribed_topic_names.iter().all(may) && names.all(may)
            });
            if !may_all {
                *group = DescribedConsumerGroup {
                    error_code: TOPIC_DENIED,
                    group_id: std::mem::take(&mut group.group_id),
                    ..DescribedConsumerGroup::default()
                };
            }
        }
        response.groups.extend(refused.into_iter().map(|group_id| DescribedConsumerGroup {
            group_id,
            error_code: DENIED,
            ..DescribedConsumerGroup::default()
        }));
    })
}

fn uncommitted(
    topics: Vec<OffsetCommitTopic>,
    error_code: ErrorCode,
) -> impl Iterator<Item = OffsetCommitTopicResponse> {
    topics.into_iter().map(move |topic| OffsetCommitTopicResponse {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: Vec::from_iter(topic.partitions.iter().map(|it| {
            OffsetCommitPartitionResponse { partition_index: it.partition_index, error_code }
        })),
    })
}

/// Whether a client has the right to a topic, which later versions name by its id. An id that no topic has hides nothing.
pub(super) fn may_topic(broker: &Broker, caller: &Asker, name: &str, id: Uuid) -> bool {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    match id {
        Uuid::ZERO => may(name),
        id => broker.cluster.topic_by_id(id).is_none_or(|topic| may(&topic.name)),
    }
}

pub(super) fn commit(broker: &Broker, caller: &Asker, mut request: OffsetCommitRequest) -> Verdict {
    if !may_group(caller, &request.group_id) {
        let topics = uncommitted(request.topics, DENIED).collect();
        return Verdict::Denied(OffsetCommitResponse { topics, ..Default::default() }.into());
    }
    let refused = take_out(&mut request.topics, |topic| {
        may_topic(broker, caller, &topic.name, topic.topic_id)
    });
    without(request, refused, |response, refused| {
        response.topics.extend(uncommitted(refused, TOPIC_DENIED));
    })
}

fn unfetched(
    topics: Vec<OffsetFetchTopic>,
    error_code: ErrorCode,
) -> impl Iterator<Item = OffsetFetchTopicResponse> {
    topics.into_iter().map(move |topic| OffsetFetchTopicResponse {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: Vec::from_iter(topic.partition_indexes.iter().map(|index| {
            OffsetFetchPartitionResponse {
                partition_index: *index,
                committed_offset: -1,
                metadata: Some(String::new()),
                error_code,
                ..OffsetFetchPartitionResponse::default()
            }
        })),
    })
}

pub(super) fn fetch_offsets(
    broker: &Broker,
    caller: &Asker,
    mut request: OffsetFetchRequest,
    version: i16,
) -> Verdict {
    if version < 8 && !may_group(caller, &request.group_id) {
        // Only from version 2 on there is a place for an error of the group.
        let topics = request.topics.filter(|_| version < 2).unwrap_or_default();
        let topics = unfetched(topics, DENIED).collect();
        let response = OffsetFetchResponse { topics, error_code: DENIED, ..Default::default() };
        return Verdict::Denied(response.into());
    }
    let may = |topic: &OffsetFetchTopic| may_topic(broker, caller, &topic.name, topic.topic_id);
    let take = |topics: &mut Option<Vec<OffsetFetchTopic>>| {
        topics.as_mut().map_or_else(Vec::new, |topics| take_out(topics, may))
    };
    let mut refused = vec![(request.group_id.clone(), take(&mut request.topics))];
    let groups = take_out(&mut request.groups, |group| may_group(caller, &group.group_id));
    let in_groups = request.groups.iter_mut();
    refused.extend(in_groups.map(|group| (group.group_id.clone(), take(&mut group.topics))));
    let caller = caller.clone();
    partly(request, move |response| {
        // A client that asked for all topics does not hear of the others.
        let may = |topic: &OffsetFetchTopicResponse| {
            // An id that no topic has comes back without a name.
            topic.name.is_empty() && topic.topic_id != Uuid::ZERO
                || caller.sees(Resource::Topic, &topic.name)
        };
        response.topics.retain(may);
        response.groups.iter_mut().for_each(|group| group.topics.retain(may));
        for (name, topics) in refused {
            let rows = unfetched(topics, TOPIC_DENIED);
            match response.groups.iter_mut().find(|group| group.group_id == name) {
                Some(group) => group.topics.extend(rows),
                None => response.topics.extend(rows),
            }
        }
        response.groups.extend(groups.into_iter().map(|group| OffsetFetchGroupResponse {
            group_id: group.group_id,
            error_code: DENIED,
            ..OffsetFetchGroupResponse::default()
        }));
    })
}

pub(super) fn list(caller: &Asker, request: ListGroupsRequest) -> Verdict {
    let caller = caller.clone();
    partly(request, move |response| {
        response.groups.retain(|group| caller.sees(Resource::Group, &group.group_id));
    })
}

pub(super) fn describe(caller: &Asker, mut request: DescribeGroupsRequest) -> Verdict {
    let refused = take_out(&mut request.groups, |group| may_group(caller, group));
    let caller = caller.clone();
    partly(request, move |response| {
        for group in &mut response.groups {
            // Where nobody asked, only the highest bit is set.
            if group.authorized_operations > 0 {
                let allowed = caller.operations(Resource::Group, &group.group_id);
                group.authorized_operations &= allowed.0.cast_signed();
            }
        }
        response.groups.extend(refused.into_iter().map(|group_id| DescribedGroup {
            group_id,
            error_code: DENIED,
            ..DescribedGroup::default()
        }));
    })
}

pub(super) fn delete(caller: &Asker, mut request: DeleteGroupsRequest) -> Verdict {
    let may = |group: &String| caller.is_allowed(Resource::Group, group);
    let refused = take_out(&mut request.groups_names, may);
    without(request, refused, |response, refused| {
        let row =
            |group_id| DeletedGroup { group_id, error_code: DENIED, ..DeletedGroup::default() };
        response.results.extend(refused.into_iter().map(row));
    })
}

pub(super) fn delete_offsets(caller: &Asker, mut request: OffsetDeleteRequest) -> Verdict {
    if !caller.is_allowed(Resource::Group, &request.group_id) {
        let response = OffsetDeleteResponse { error_code: DENIED, ..Default::default() };
        return Verdict::Denied(response.into());
    }
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let refused = take_out(&mut request.topics, |topic| may(&topic.name));
    without(request, refused, |response, refused| {
        response.topics.extend(refused.into_iter().map(|topic| OffsetDeleteTopicResponse {
            name: topic.name,
            partitions: Vec::from_iter(topic.partitions.iter().map(|it| {
                let partition_index = it.partition_index;
                OffsetDeletePartitionResponse { partition_index, error_code: TOPIC_DENIED }
            })),
        }));
    })
}
