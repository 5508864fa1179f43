//! Groups of the consumer protocol: from the wire to the coordinator and back. The rules are in [`crate::group`].

use std::collections::{BTreeMap, BTreeSet};

use thetis_access::{Operation, Resource};
use thetis_catalog::TopicId;
use thetis_pattern::with_pattern;

use super::Client;
use super::blocking;
use super::metadata::operations;
use crate::broker::Broker;
use crate::cluster::wire_id;
use crate::error_codes::{Fault, invalid_request};
use crate::group::message::{ConsumerHeartbeat, Matches};
use crate::group::{ASSIGNORS, LEAVING, LEAVING_FOR_NOW, Request, Response, Share};
use crate::wire::{
    ConsumerAssignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ConsumerPartitions,
    DescribedAssignment, DescribedConsumer, DescribedConsumerGroup, DescribedPartitions, ErrorCode,
};

/// Time between heartbeats of a member that waits for partitions: it learns by the next one that they are free.
const WAITING_INTERVAL_MS: i32 = 1_000;

pub(super) async fn heartbeat(
    broker: &Broker,
    request: ConsumerGroupHeartbeatRequest,
    client: Client,
    is_share: bool,
) -> Result<ConsumerGroupHeartbeatResponse, Fault> {
    check(&request)?;
    let config = blocking(|| broker.group_configs.get(&request.group_id));
    let times = if is_share { config.share } else { config.consumer };
    let owned = |topics: Vec<ConsumerPartitions>| -> Share {
        let of_topic = |topic: ConsumerPartitions| {
            let id = TopicId::from_bytes(topic.topic_id.0);
            topic.partitions.into_iter().map(move |partition| (id, partition))
        };
        topics.into_iter().flat_map(of_topic).collect()
    };
    // Another node may have made them a moment ago.
    for name in request.subscribed_topic_names.iter().flatten() {
        broker.cluster.topic(name);
    }
    let limited = client.caller.as_ref().filter(|caller| !caller.is_free());
    let mut beat = ConsumerHeartbeat {
        group_id: request.group_id,
        member_id: request.member_id,
        epoch: request.member_epoch,
        group_instance_id: request.instance_id,
        rack_id: request.rack_id,
        client_id: client.id.clone(),
        client_host: client.host.clone(),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms != -1),
        topics: request.subscribed_topic_names,
        pattern: request.subscribed_topic_regex,
        matches: None,
        acl_generation: limited.map_or(0, |caller| caller.generation()),
        assignor: request.server_assignor,
        owned: request.topic_partitions.map(owned),
        session_timeout: times.session_timeout,
        is_share,
    };
    let response = loop {
        match broker.groups.ask(Request::Consume(beat.clone())).await {
            Ok(Response::Match(pattern, before)) => {
                beat.matches = Some(matches(broker, &client, &pattern, before).await?);
            }
            Ok(Response::Consume(response)) => break response,
            Ok(_) => return Err((ErrorCode::UnknownServerError, "no response".to_owned())),
            Err(why) => return Err((why.into(), why.to_string())),
        }
    };
    let response = response.map_err(|code| (code, refusal(code, &beat)))?;
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: Some(response.member_id),
        member_epoch: response.epoch,
        heartbeat_interval_ms: match response.waits {
            true => times.heartbeat_interval_ms.min(WAITING_INTERVAL_MS),
            false => times.heartbeat_interval_ms,
        },
        assignment: response.share.map(|share| ConsumerAssignment {
            topic_partitions: by_topic(&share)
                .map(|(id, partitions)| ConsumerPartitions { topic_id: wire_id(id), partitions })
                .collect(),
        }),
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Checks what can be said of a heartbeat without its group.
fn check(request: &ConsumerGroupHeartbeatRequest) -> Result<(), Fault> {
    let invalid = |why: &str| Err(invalid_request(why));
    let is_empty = |text: &Option<String>| text.as_deref() == Some("");
    if request.group_id.is_empty() {
        return invalid("group_id is empty");
    }
    if is_empty(&request.instance_id) || is_empty(&request.rack_id) {
        return invalid("instance_id and rack_id are null or have a value, and are not empty");
    }
    let texts = [&request.instance_id, &request.rack_id, &request.subscribed_topic_regex];
    let texts = texts.into_iter().flatten().chain([&request.group_id, &request.member_id]);
    if texts.into_iter().any(|text| text.len() > i16::MAX as usize) {
        return invalid("a name has more than 32767 bytes");
    }
    match request.member_epoch {
        0 => {
            if request.rebalance_timeout_ms == -1 {
                return invalid("a joining member must set rebalance_timeout_ms");
            }
            if request.topic_partitions.as_ref().is_none_or(|it| !it.is_empty()) {
                return invalid("a member that joins has no partitions: topic_partitions is empty");
            }
            if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none()
            {
                return invalid("a joining member must list the topics that it subscribes to");
            }
        }
        LEAVING_FOR_NOW if request.instance_id.is_none() => {
            return invalid("only static members leave with epoch -2: instance_id is null");
        }
        LEAVING_FOR_NOW | LEAVING | 1.. if request.member_id.is_empty() => {
            return invalid("member_id is empty");
        }
        LEAVING_FOR_NOW | LEAVING | 1.. => {}
        other => return invalid(&format!("no member has epoch {other}")),
    }
    match &request.server_assignor {
        Some(name) if !ASSIGNORS.contains(&name.as_str()) => {
            let why = format!("no assignor is named {name:?}; there are {}", ASSIGNORS.join(", "));
            Err((ErrorCode::UnsupportedAssignor, why))
        }
        _ => Ok(()),
    }
}

fn refusal(code: ErrorCode, beat: &ConsumerHeartbeat) -> String {
    let ConsumerHeartbeat { group_id, member_id, epoch, .. } = beat;
    match code {
        ErrorCode::CoordinatorLoadInProgress => {
            "the coordinator is busy, or at the limit of kafka.coordinator_memory or node.memory; try again"
                .to_owned()
        }
        ErrorCode::GroupIdNotFound => {
            format!(
                "there is no group {group_id:?}, or it is of another type, or its classic members need their own assignor"
            )
        }
        ErrorCode::UnknownMemberId => {
            format!("group {group_id:?} has no member {member_id:?}; join again")
        }
        ErrorCode::FencedMemberEpoch => {
            format!(
                "member {member_id:?} is not in epoch {epoch}; release all partitions, and join again"
            )
        }
        ErrorCode::UnreleasedInstanceId | ErrorCode::FencedInstanceId => {
            let instance = beat.group_instance_id.as_deref().unwrap_or_default();
            format!("another member is instance {instance:?} of group {group_id:?}")
        }
        ErrorCode::GroupMaxSizeReached => format!("group {group_id:?} is full"),
        code => format!("{code:?}; try again"),
    }
}

/// The topics that a regular expression matches as a whole and that the client may know of.
/// With those that it matched `before`, only the topics that have changed are looked at.
async fn matches(
    broker: &Broker,
    client: &Client,
    pattern: &str,
    before: Option<Matches>,
) -> Result<Matches, Fault> {
    let catalog = &broker.catalog;
    let found = with_pattern(&broker.settings.clients, pattern, |pattern| {
        let seen = catalog.changes();
        let changed = before.and_then(|it| Some((catalog.changed_since(it.seen)?, it.topics)));
        let (candidates, mut topics) = match changed {
            Some((names, mut topics)) => {
                topics.retain(|name| !names.contains(name));
                (names.iter().filter_map(|name| catalog.get(name)).collect(), topics)
            }
            None => (catalog.list(), BTreeSet::new()),
        };
        for topic in candidates {
            let name = &topic.name;
            if pattern.matches(name)? && client.may(Operation::Describe, Resource::Topic, name) {
                topics.insert(name.clone());
            }
        }
        Ok(Matches { seen, topics })
    });
    found.await.map_err(|error| (ErrorCode::InvalidRegularExpression, error.to_string()))
}

fn by_topic(share: &Share) -> impl Iterator<Item = (TopicId, Vec<i32>)> + use<> {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    share.iter().for_each(|(topic, partition)| topics.entry(*topic).or_default().push(*partition));
    topics.into_iter()
}

pub(super) async fn describe(
    broker: &Broker,
    request: ConsumerGroupDescribeRequest,
    is_share: bool,
) -> ConsumerGroupDescribeResponse {
    let mut groups = Vec::new();
    for group_id in request.group_ids {
        let mut group = describe_one(broker, group_id, is_share).await;
        if request.include_authorized_operations && group.error_code == ErrorCode::None {
            group.authorized_operations = operations::GROUP;
        }
        groups.push(group);
    }
    ConsumerGroupDescribeResponse { groups, ..ConsumerGroupDescribeResponse::default() }
}

pub(super) async fn describe_one(
    broker: &Broker,
    group_id: String,
    is_share: bool,
) -> DescribedConsumerGroup {
    let refused =
        |code, why| DescribedConsumerGroup { group_id: group_id.clone(), ..(code, why).into() };
    if group_id.is_empty() {
        return refused(ErrorCode::InvalidGroupId, "the group has no name".to_owned());
    }
    let ask = Request::DescribeConsumers { group_id: group_id.clone() };
    let described = match broker.groups.ask(ask).await {
        Ok(Response::DescribeConsumers(Some(described))) if described.is_share == is_share => {
            described
        }
        Ok(_) => {
            let kind = if is_share { "share" } else { "consumer" };
            let why = format!("there is no group {group_id:?} of the type {kind}");
            return refused(ErrorCode::GroupIdNotFound, why);
        }
        Err(why) => return refused(why.into(), why.to_string()),
    };
    let assignment = |share: &Share| DescribedAssignment {
        topic_partitions: by_topic(share)
            .filter_map(|(id, partitions)| {
                let topic_name = broker.catalog.get_by_id(id)?.name.clone();
                Some(DescribedPartitions { topic_id: wire_id(id), topic_name, partitions })
            })
            .collect(),
    };
    let members = described.members.iter().map(|(id, member, target)| DescribedConsumer {
        member_id: id.clone(),
        instance_id: member.group_instance_id.clone(),
        rack_id: member.rack_id.clone(),
        member_epoch: member.epoch,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscribed_topic_names: member.topics.iter().cloned().collect(),
        subscribed_topic_regex: member.pattern.clone(),
        assignment: assignment(&member.assigned),
        target_assignment: assignment(target),
        member_type: i8::from(member.classic.is_none()),
    });
    DescribedConsumerGroup {
        group_state: described.state.to_owned(),
        group_epoch: described.epoch,
        assignment_epoch: described.target_epoch,
        assignor_name: described.assignor.to_owned(),
        members: members.collect(),
        group_id,
        ..DescribedConsumerGroup::default()
    }
}
