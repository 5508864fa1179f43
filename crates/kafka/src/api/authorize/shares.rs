//! What a client may do with share groups. The topics of a share session are not in its requests, so `share` asks for each
//! of them whenever it is used.

use std::sync::Arc;

use thetis_access::{Caller, Operation, Resource};

use super::{Verdict, partly, take_out, whole};
use crate::wire::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse, DescribeShareGroupOffsetsRequest, DescribedShareGroup,
    ErrorCode, GroupProgress, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest,
    ShareFetchResponse, ShareGroupDescribeRequest, ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
};

const DENIED: ErrorCode = ErrorCode::GroupAuthorizationFailed;

/// The code for a client that wants to do one thing with a group and another with all these topics.
fn judge<'a>(
    caller: &Caller,
    (with_group, group): (Operation, &str),
    with_topics: Operation,
    mut topics: impl Iterator<Item = &'a String>,
) -> ErrorCode {
    if !caller.may(with_group, Resource::Group, group) {
        DENIED
    } else if topics.all(|topic| caller.may(with_topics, Resource::Topic, topic)) {
        ErrorCode::None
    } else {
        ErrorCode::TopicAuthorizationFailed
    }
}

pub(super) fn heartbeat(caller: &Caller, request: ShareGroupHeartbeatRequest) -> Verdict {
    let topics = request.subscribed_topic_names.iter().flatten();
    let error_code =
        judge(caller, (Operation::Read, &request.group_id), Operation::Describe, topics);
    whole(error_code == ErrorCode::None, request, |_| ShareGroupHeartbeatResponse {
        error_code,
        ..Default::default()
    })
}

pub(super) fn alter_offsets(caller: &Caller, request: AlterShareGroupOffsetsRequest) -> Verdict {
    let topics = request.topics.iter().map(|topic| &topic.topic_name);
    let error_code = judge(caller, (Operation::Read, &request.group_id), Operation::Read, topics);
    whole(error_code == ErrorCode::None, request, |_| AlterShareGroupOffsetsResponse {
        error_code,
        ..Default::default()
    })
}

pub(super) fn delete_offsets(caller: &Caller, request: DeleteShareGroupOffsetsRequest) -> Verdict {
    let topics = request.topics.iter().map(|topic| &topic.topic_name);
    let error_code = judge(caller, (Operation::Delete, &request.group_id), Operation::Read, topics);
    whole(error_code == ErrorCode::None, request, |_| DeleteShareGroupOffsetsResponse {
        error_code,
        ..Default::default()
    })
}

pub(super) fn fetch(caller: &Caller, request: ShareFetchRequest) -> Verdict {
    let may = caller.may(
        Operation::Read,
        Resource::Group,
        request.group_id.as_deref().unwrap_or_default(),
    );
    whole(may, request, |_| ShareFetchResponse { error_code: DENIED, ..Default::default() })
}

pub(super) fn acknowledge(caller: &Caller, request: ShareAcknowledgeRequest) -> Verdict {
    let may = caller.may(
        Operation::Read,
        Resource::Group,
        request.group_id.as_deref().unwrap_or_default(),
    );
    whole(may, request, |_| ShareAcknowledgeResponse { error_code: DENIED, ..Default::default() })
}

pub(super) fn describe(caller: &Arc<Caller>, request: ShareGroupDescribeRequest) -> Verdict {
    let caller = Arc::clone(caller);
    partly(request, move |response| {
        for group in &mut response.groups {
            let topics = group.members.iter().flat_map(|member| &member.subscribed_topic_names);
            let error_code =
                judge(&caller, (Operation::Describe, &group.group_id), Operation::Describe, topics);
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
    })
}

/// Topics that the client may not describe are left out.
pub(super) fn describe_offsets(
    caller: &Arc<Caller>,
    mut request: DescribeShareGroupOffsetsRequest,
) -> Verdict {
    let refused = take_out(&mut request.groups, |it| {
        caller.may(Operation::Describe, Resource::Group, &it.group_id)
    });
    let caller = Arc::clone(caller);
    partly(request, move |response| {
        for group in &mut response.groups {
            group
                .topics
                .retain(|it| caller.may(Operation::Describe, Resource::Topic, &it.topic_name));
        }
        response.groups.extend(refused.into_iter().map(|it| GroupProgress {
            group_id: it.group_id,
            error_code: DENIED,
            ..Default::default()
        }));
    })
}
