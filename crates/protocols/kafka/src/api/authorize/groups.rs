//! What a client may do with consumer groups and the offsets in them.

use thetis_access::Resource;

use super::{Asker, Verdict, denial_code, partly, take_out, whole, without};
use crate::api::groups::unfetched;
use crate::broker::Broker;
use crate::wire::{
    COORDINATOR_TRANSACTION, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest,
    Coordinator, DeleteGroupsRequest, DeletedGroup, DescribeGroupsRequest, DescribedConsumerGroup,
    DescribedGroup, ErrorCode, FindCoordinatorRequest, FindCoordinatorResponse, ListGroupsRequest,
    OffsetFetchGroupResponse, OffsetFetchRequest, OffsetFetchResponse, OffsetFetchTopic,
    OffsetFetchTopicResponse, Uuid,
};

const DENIED: ErrorCode = ErrorCode::GroupAuthorizationFailed;
const TOPIC_DENIED: ErrorCode = ErrorCode::TopicAuthorizationFailed;

pub(super) fn find_coordinator(
    caller: Asker,
    mut request: FindCoordinatorRequest,
    version: i16,
) -> Verdict {
    let resource = match request.key_type {
        COORDINATOR_TRANSACTION => Resource::TransactionalId,
        _ => Resource::Group,
    };
    let code = denial_code(resource);
    if version < 4 && !caller.is_allowed(resource, &request.key) {
        let response = FindCoordinatorResponse { node_id: -1, port: -1, ..code.into() };
        return Verdict::Denied(response.into());
    }
    let refused = take_out(&mut request.coordinator_keys, |key| caller.is_allowed(resource, key));
    let denied = |key| Coordinator { key, node_id: -1, port: -1, ..code.into() };
    without(request, refused.into_iter().map(denied).collect(), |it| &mut it.coordinators)
}

pub(super) fn consume(caller: Asker, request: ConsumerGroupHeartbeatRequest) -> Verdict {
    let topics = request.subscribed_topic_names.iter().flatten();
    whole(caller.require_group_and_topics(&request.group_id, topics), request)
}

/// Groups whose members read topics that the client may not know of are refused as a whole, too.
pub(super) fn describe_consumers(
    caller: Asker,
    mut request: ConsumerGroupDescribeRequest,
) -> Verdict {
    let refused = take_out(&mut request.group_ids, |it| caller.is_allowed(Resource::Group, it));
    partly(request, move |response| {
        let may = |name: &String| caller.is_allowed(Resource::Topic, name);
        for group in &mut response.groups {
            let operations = &mut group.authorized_operations;
            caller.limit_operations(Resource::Group, &group.group_id, operations);
            let may_all = group.members.iter().all(|member| {
                let shares = [&member.assignment, &member.target_assignment];
                let read = shares.into_iter().flat_map(|share| &share.topic_partitions);
                let mut names = read.map(|topic| &topic.topic_name);
                member.subscribed_topic_names.iter().all(may) && names.all(may)
            });
            if !may_all {
                let group_id = std::mem::take(&mut group.group_id);
                *group = DescribedConsumerGroup { group_id, ..TOPIC_DENIED.into() };
            }
        }
        let denied = |group_id| DescribedConsumerGroup { group_id, ..DENIED.into() };
        response.groups.extend(refused.into_iter().map(denied));
    })
}

pub(super) fn fetch_offsets(
    broker: &Broker,
    caller: Asker,
    mut request: OffsetFetchRequest,
    version: i16,
) -> Verdict {
    if version < 8 && !caller.is_allowed(Resource::Group, &request.group_id) {
        // Only from version 2 on there is a place for an error of the group.
        let topics = request.topics.filter(|_| version < 2).unwrap_or_default();
        let topics = unfetched(topics, DENIED).collect();
        return Verdict::Denied(OffsetFetchResponse { topics, ..DENIED.into() }.into());
    }
    let may =
        |topic: &OffsetFetchTopic| caller.is_allowed_topic(broker, &topic.name, topic.topic_id);
    let take = |topics: &mut Option<Vec<OffsetFetchTopic>>| {
        topics.as_mut().map_or_else(Vec::new, |topics| take_out(topics, may))
    };
    let mut refused = vec![(request.group_id.clone(), take(&mut request.topics))];
    let groups =
        take_out(&mut request.groups, |group| caller.is_allowed(Resource::Group, &group.group_id));
    let in_groups = request.groups.iter_mut();
    refused.extend(in_groups.map(|group| (group.group_id.clone(), take(&mut group.topics))));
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
        let denied = |group_id| OffsetFetchGroupResponse { group_id, ..DENIED.into() };
        response.groups.extend(groups.into_iter().map(|group| denied(group.group_id)));
    })
}

pub(super) fn list(caller: Asker, request: ListGroupsRequest) -> Verdict {
    partly(request, move |response| {
        response.groups.retain(|group| caller.sees(Resource::Group, &group.group_id));
    })
}

pub(super) fn describe(caller: Asker, mut request: DescribeGroupsRequest) -> Verdict {
    let refused = take_out(&mut request.groups, |it| caller.is_allowed(Resource::Group, it));
    partly(request, move |response| {
        for group in &mut response.groups {
            let operations = &mut group.authorized_operations;
            caller.limit_operations(Resource::Group, &group.group_id, operations);
        }
        let denied = |group_id| DescribedGroup { group_id, ..DENIED.into() };
        response.groups.extend(refused.into_iter().map(denied));
    })
}

pub(super) fn delete(caller: Asker, mut request: DeleteGroupsRequest) -> Verdict {
    let refused = take_out(&mut request.groups_names, |it| caller.is_allowed(Resource::Group, it));
    let denied = |group_id| DeletedGroup { group_id, ..DENIED.into() };
    without(request, refused.into_iter().map(denied).collect(), |it| &mut it.results)
}
