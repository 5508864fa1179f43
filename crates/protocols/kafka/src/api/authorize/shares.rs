//! What a client may do with share groups. The topics of a share session are not in its requests, so `share` asks for each
//! of them whenever it is used.

use thetis_access::Resource;
use thetis_catalog::{Catalog, TopicId};

use super::{Asker, Verdict, partly, take_out, whole};
use crate::broker::Broker;
use crate::wire::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, DescribedShareGroup, ErrorCode, GroupProgress,
    ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupDescribeRequest,
    ShareGroupHeartbeatRequest, Uuid,
};

const DENIED: ErrorCode = ErrorCode::GroupAuthorizationFailed;

pub(super) fn heartbeat(caller: Asker, request: ShareGroupHeartbeatRequest) -> Verdict {
    let topics = request.subscribed_topic_names.iter().flatten();
    whole(caller.require_group_and_topics(&request.group_id, topics), request)
}

pub(super) fn alter_offsets(caller: Asker, request: AlterShareGroupOffsetsRequest) -> Verdict {
    let topics = request.topics.iter().map(|topic| &topic.topic_name);
    whole(caller.require_group_and_topics(&request.group_id, topics), request)
}

pub(super) fn delete_offsets(caller: Asker, request: DeleteShareGroupOffsetsRequest) -> Verdict {
    let topics = request.topics.iter().map(|topic| &topic.topic_name);
    whole(caller.require_group_and_topics(&request.group_id, topics), request)
}

pub(super) fn fetch(broker: &Broker, caller: Asker, request: ShareFetchRequest) -> Verdict {
    let group = request.group_id.clone().unwrap_or_default();
    if !caller.is_allowed(Resource::Group, &group) {
        return whole(Err(DENIED), request);
    }
    let catalog = broker.catalog.clone();
    partly(request, move |response| {
        // The right may have been revoked while the request waited. Others get its records when their locks end.
        if !caller.is_allowed(Resource::Group, &group) {
            *response = DENIED.into();
        } else if caller.attempt(caller.row).check_informed().is_err() {
            for partition in response.responses.iter_mut().flat_map(|it| &mut it.partitions) {
                partition.error_code = ErrorCode::NotLeaderOrFollower;
                (partition.records, partition.acquired_records) = Default::default();
            }
        }
        for topic in &response.responses {
            let codes = topic.partitions.iter();
            let codes = codes.flat_map(|it| [it.error_code, it.acknowledge_error_code]);
            record_denial(&catalog, &caller, topic.topic_id, codes);
        }
    })
}

pub(super) fn acknowledge(
    broker: &Broker,
    caller: Asker,
    request: ShareAcknowledgeRequest,
) -> Verdict {
    if !caller.is_allowed(Resource::Group, request.group_id.as_deref().unwrap_or_default()) {
        return whole(Err(DENIED), request);
    }
    let catalog = broker.catalog.clone();
    partly(request, move |response| {
        for topic in &response.responses {
            let codes = topic.partitions.iter().map(|it| it.error_code);
            record_denial(&catalog, &caller, topic.topic_id, codes);
        }
    })
}

/// Writes it to the audit trail if `share` has refused a topic.
fn record_denial(
    catalog: &Catalog,
    caller: &Asker,
    id: Uuid,
    mut codes: impl Iterator<Item = ErrorCode>,
) {
    if codes.any(|code| code == ErrorCode::TopicAuthorizationFailed)
        && let Some(topic) = catalog.get_by_id(TopicId::from_bytes(id.0))
    {
        caller.is_allowed(Resource::Topic, &topic.name);
    }
}

pub(super) fn describe(caller: Asker, mut request: ShareGroupDescribeRequest) -> Verdict {
    let refused = take_out(&mut request.group_ids, |it| caller.is_allowed(Resource::Group, it));
    partly(request, move |response| {
        for group in &mut response.groups {
            let topics = group.members.iter().flat_map(|member| &member.subscribed_topic_names);
            if let Err(code) = caller.require_group_and_topics(&group.group_id, topics) {
                *group = DescribedShareGroup { group_id: group.group_id.clone(), ..code.into() };
            } else {
                let operations = &mut group.authorized_operations;
                caller.limit_operations(Resource::Group, &group.group_id, operations);
            }
        }
        let denied = |group_id| DescribedShareGroup { group_id, ..DENIED.into() };
        response.groups.extend(refused.into_iter().map(denied));
    })
}

/// Topics that the client may not describe are left out.
pub(super) fn describe_offsets(
    caller: Asker,
    mut request: DescribeShareGroupOffsetsRequest,
) -> Verdict {
    let refused =
        take_out(&mut request.groups, |it| caller.is_allowed(Resource::Group, &it.group_id));
    partly(request, move |response| {
        for group in &mut response.groups {
            group.topics.retain(|it| caller.sees(Resource::Topic, &it.topic_name));
        }
        let denied = |group_id| GroupProgress { group_id, ..DENIED.into() };
        response.groups.extend(refused.into_iter().map(|group| denied(group.group_id)));
    })
}
