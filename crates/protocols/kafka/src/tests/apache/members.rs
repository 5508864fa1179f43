//! The life of a group member, step by step: its ids are the server's, so that generated requests cannot know them.

use bytes::Bytes;

use super::Server;
use super::response::Value;
use crate::wire::*;

/// The responses to a member that joins, works and leaves, in `version` of JoinGroup and what belongs to it.
pub(super) fn live(server: &mut Server, version: i16) -> Vec<Value> {
    let group_id = format!("members-{version}");
    let mut responses = Vec::new();
    let mut join = JoinGroupRequest {
        group_id: group_id.clone(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        protocol_type: "consumer".to_owned(),
        protocols: vec![JoinGroupProtocol { name: "range".to_owned(), ..Default::default() }],
        ..JoinGroupRequest::default()
    };
    let mut joined = server.ask(version, &join).expect("an answer");
    responses.push(format!("{joined:#?}"));
    if joined.error_code == ErrorCode::MemberIdRequired {
        join.member_id = joined.member_id.clone();
        joined = server.ask(version, &join).expect("an answer");
        responses.push(format!("{joined:#?}"));
    }
    let JoinGroupResponse { member_id, generation_id, .. } = joined;
    let sync = SyncGroupRequest {
        group_id: group_id.clone(),
        generation_id,
        member_id: member_id.clone(),
        protocol_type: Some("consumer".to_owned()),
        protocol_name: Some("range".to_owned()),
        assignments: vec![SyncGroupAssignment {
            member_id: member_id.clone(),
            assignment: Bytes::from_static(b"all"),
        }],
        ..SyncGroupRequest::default()
    };
    responses.push(format!("{:#?}", server.ask(version.min(5), &sync)));
    let beat = HeartbeatRequest {
        group_id: group_id.clone(),
        generation_id,
        member_id: member_id.clone(),
        ..HeartbeatRequest::default()
    };
    responses.push(format!("{:#?}", server.ask(version.min(4), &beat)));
    let described = DescribeGroupsRequest { groups: vec![group_id.clone()], ..Default::default() };
    responses.push(format!("{:#?}", server.ask(version.min(5), &described)));
    let leave = LeaveGroupRequest {
        group_id,
        member_id: member_id.clone(),
        members: vec![LeavingMember { member_id: member_id.clone(), ..Default::default() }],
    };
    responses.push(format!("{:#?}", server.ask(version.min(5), &leave)));
    responses.push(format!("{:#?}", server.ask(version.min(5), &described)));
    let named = |response: String| match member_id.is_empty() {
        true => response,
        false => response.replace(&member_id, "the member"),
    };
    responses.into_iter().map(|response| Value::parse(&named(response))).collect()
}
