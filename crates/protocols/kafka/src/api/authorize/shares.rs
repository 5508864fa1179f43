//! What a client may do with share groups. The topics of a share session are not in its requests, so `share` asks for each
//! of them whenever it is used.

use thetis_access::Resource;
use thetis_catalog::{Catalog, TopicId};

use super::{Asker, Verdict, partly, take_out, whole};
use crate::broker::Broker;
use crate::wire::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, DescribedShareGroup,
    ErrorCode, GroupProgress, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
    ShareFetchResponse, ShareGroupDescribeRequest, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse, Uuid,
};

const DENIED: ErrorCode = ErrorCode::GroupAuthorizationFailed;

/// The code for a client that asks for a group and all these topics.
fn judge<'a>(
    caller: &Asker,
    group: &str,
    mut topics: impl Iterator<Item = &'a String>,
) -> ErrorCode {
    if !caller.is_allowed(Resource::Group, group) {
        DENIED
    } else if topics.all(|topic| caller.is_allowed(Resource::Topic, topic)) {
        ErrorCode::None
    } else {
        ErrorCode::TopicAuthorizationFailed
    }
}

pub(super) fn heartbeat(caller: &Asker, request: ShareGroupHeartbeatRequest) -> Verdict {
    let topics = request.subscribed_topic_names.iter().flatten();
    let error_code = judge(caller, &request.group_id, topics);
    whole(error_code == ErrorCode::None, request, |_| ShareGroupHeartbeatResponse {
        error_code,
        ..Default::default()
    })
}

pub(super) fn alter_offsets(caller: &Asker, request: AlterShareGroupOffsetsRequest) -> Verdict {
    let topics = request.topics.iter().map(|topic| &topic.topic_name);
    let error_code = judge(caller, &request.group_id, topics);
    whole(error_code == ErrorCode::None, request, |_| AlterShareGroupOffsetsResponse {
        error_code,
        ..Default::default()
    })
}

pub(super) fn delete_offsets(caller: &Asker, request: DeleteShareGroupOffsetsRequest) -> Verdict {
    let topics = request.topics.iter().map(|topic| &topic.topic_name);
    let error_code = judge(caller, &request.group_id, topics);
    whole(error_code == ErrorCode::None, request, |_| DeleteShareGroupOffsetsResponse {
        error_code,
        ..Default::default()
    })
}

pub(super) fn fetch(broker: &Broker, caller: &Asker, request: ShareFetchRequest) -> Verdict {
    let denial = || ShareFetchResponse { error_code: DENIED, ..Default::default() };
    let group = request.group_id.clone().unwrap_or_default();
    if !caller.is_allowed(Resource::Group, &group) {
        return Verdict::Denied(denial().into());
    }
    let (caller, catalog) = (caller.clone(), broker.catalog.clone());
    partly(request, move |response| {
        // The right may have been revoked while the request waited. Others get its records when their locks end.
        if !caller.is_allowed(Resource::Group, &group) {
            *response = denial();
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
    caller: &Asker,
    request: ShareAcknowledgeRequest,
) -> Verdict {
    if !caller.is_allowed(Resource::Group, request.group_id.as_deref().unwrap_or_default()) {
        let response = ShareAcknowledgeResponse { error_code: DENIED, ..Default::default() };
        return Verdict::Denied(response.into());
    }
    let (caller, catalog) = (caller.clone(), broker.catalog.clone());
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

pub(super) fn describe(caller: &Asker, mut request: ShareGroupDescribeRequest) -> Verdict {
    let refused = take_out(&mut request.group_ids, |it| caller.is_allowed(Resource::Group, it));
    let caller = caller.clone();
    partly(request, move |response| {
        for group in &mut response.groups {
            let topics = group.members.iter().flat_map(|member| &member.subscribed_topic_names);
            let error_code = judge(&caller, &group.group_id, topics);
            if error_code != ErrorCode::None {
                *group = DescribedShareGroup {
                    error_code,
                    group_id: group.group_id.clone(),
                    ..Default::default()
                };
            } else if group.authorized_operations > 0 {
                group.authorized_operations &=
                    caller.operations(Resource::Group, &group.group_id).0.cast_signed();
            }
        }
        response.groups.extend(refused.into_iter().map(|group_id| DescribedShareGroup {
            error_code: DENIED,
            group_id,
            ..Default::default()
        }));
    })
}

/// Topics that the client may not describe are left out.
pub(super) fn describe_offsets(
    caller: &Asker,
    mut request: DescribeShareGroupOffsetsRequest,
) -> Verdict {
    let refused =
        take_out(&mut request.groups, |it| caller.is_allowed(Resource::Group, &it.group_id));
    let caller = caller.clone();
    partly(request, move |response| {
        for group in &mut response.groups {
            group.topics.retain(|it| caller.sees(Resource::Topic, &it.topic_name));
        }
        response.groups.extend(refused.into_iter().map(|it| GroupProgress {
            group_id: it.group_id,
            error_code: DENIED,
            ..Default::default()
        }));
    })
}
