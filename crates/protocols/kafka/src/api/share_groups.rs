//! Members and progress of share groups, as requests about groups of the consumer protocol and their offsets.

use thetis_types::{Offset, map_of, set_of};

use super::Client;
use super::{consumer_groups, groups};
use crate::broker::{Broker, ask_ends};
use crate::cluster::wire_id;
use crate::error_codes::{Fault, invalid_request};
use crate::group::{LEAVING, SHARE_TOOL};
use crate::share::deliveries::Deliveries;
use crate::share::progress::new_revision;
use crate::wire::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlteredShareStart,
    AlteredShareTopic, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest,
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse, DeletedShareTopic,
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, DescribedConsumer,
    DescribedShareGroup, DescribedShareMember, ErrorCode, GroupProgress, OffsetCommitPartition,
    OffsetCommitRequest, OffsetCommitTopic, OffsetDeleteRequest, OffsetDeleteTopic,
    OffsetFetchGroup, OffsetFetchPartitionResponse, OffsetFetchTopic, PartitionOutcome,
    PartitionProgress, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, ShareOffsetsGroup, ShareOffsetsTopic,
    ShareStart, ShareTopicName, TopicProgress, Uuid,
};

pub(super) async fn heartbeat(
    broker: &Broker,
    request: ShareGroupHeartbeatRequest,
    client: Client,
) -> Result<ShareGroupHeartbeatResponse, Fault> {
    let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
    let has_no_topics = request.member_epoch == 0 && topics.is_empty();
    if request.member_id.is_empty() || has_no_topics && request.member_id != SHARE_TOOL {
        return Err(invalid_request("a member needs an id, and topics to join"));
    }
    if let Some(why) = super::zones::share_refusal(broker, &client, topics) {
        return Err(invalid_request(why));
    }
    let request = ConsumerGroupHeartbeatRequest {
        group_id: request.group_id,
        member_id: request.member_id,
        member_epoch: request.member_epoch,
        rack_id: request.rack_id,
        subscribed_topic_names: request.subscribed_topic_names,
        // Its members never have to give partitions up.
        rebalance_timeout_ms: 0,
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    let response = consumer_groups::heartbeat(broker, request, client, true).await?;
    Ok(ShareGroupHeartbeatResponse {
        member_id: response.member_id,
        member_epoch: response.member_epoch,
        heartbeat_interval_ms: response.heartbeat_interval_ms,
        assignment: response.assignment,
        ..Default::default()
    })
}

pub(super) async fn describe(
    broker: &Broker,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let ShareGroupDescribeRequest { group_ids, include_authorized_operations } = request;
    let request = ConsumerGroupDescribeRequest { group_ids, include_authorized_operations };
    let groups = consumer_groups::describe(broker, request, true).await.groups;
    let member = |it: DescribedConsumer| DescribedShareMember {
        member_id: it.member_id,
        rack_id: it.rack_id,
        member_epoch: it.member_epoch,
        client_id: it.client_id,
        client_host: it.client_host,
        subscribed_topic_names: it.subscribed_topic_names,
        assignment: it.assignment,
    };
    let groups = groups.into_iter().map(|it| DescribedShareGroup {
        error_code: it.error_code,
        error_message: it.error_message,
        group_id: it.group_id,
        group_state: it.group_state,
        group_epoch: it.group_epoch,
        assignment_epoch: it.assignment_epoch,
        assignor_name: it.assignor_name,
        authorized_operations: it.authorized_operations,
        members: it.members.into_iter().map(member).collect(),
    });
    ShareGroupDescribeResponse { groups: groups.collect(), ..Default::default() }
}

fn id_of(broker: &Broker, topic: &str) -> Uuid {
    broker.cluster.topic(topic).map_or(Uuid::ZERO, |topic| wire_id(topic.id))
}

pub(super) async fn describe_offsets(
    broker: &Broker,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let mut described = Vec::new();
    for ShareOffsetsGroup { group_id, topics } in request.groups {
        let named = |it: ShareOffsetsTopic| OffsetFetchTopic {
            name: it.topic_name,
            partition_indexes: it.partitions,
            ..Default::default()
        };
        let topics = topics.map(|topics| topics.into_iter().map(named).collect());
        let group = OffsetFetchGroup { group_id, topics, ..Default::default() };
        let stored = groups::fetch_group(broker, group, false).await;
        let mut topics = Vec::new();
        for topic in stored.topics {
            let mut partitions = Vec::new();
            for stored in topic.partitions {
                let lag = lag(broker, &topic.name, &stored).await.map_or(-1, u64::cast_signed);
                partitions.push(PartitionProgress {
                    partition_index: stored.partition_index,
                    start_offset: stored.committed_offset,
                    lag,
                    ..Default::default()
                });
            }
            topics.push(TopicProgress {
                topic_id: id_of(broker, &topic.name),
                topic_name: topic.name,
                partitions,
            });
        }
        described.push(GroupProgress {
            group_id: stored.group_id,
            topics,
            ..stored.error_code.into()
        });
    }
    DescribeShareGroupOffsetsResponse { groups: described, ..Default::default() }
}

async fn lag(broker: &Broker, topic: &str, stored: &OffsetFetchPartitionResponse) -> Option<u64> {
    let start = Offset(u64::try_from(stored.committed_offset).ok()?);
    let (topic, partition_index) = (broker.cluster.topic(topic)?, stored.partition_index);
    let place = topic.place(partition_index)?;
    let end = if let Some(stream) = place.here() {
        stream.visible_end()
    } else {
        let indexes = map_of([(topic.name.clone(), set_of([partition_index]))]);
        let response = ask_ends(&broker.peers, place.id(), indexes).await.ok()?;
        Offset(u64::try_from(response.topics.first()?.partitions.first()?.offset).ok()?)
    };
    Some(Deliveries::decode(start, stored.metadata.as_deref()?).lag(end))
}

/// No error for a share group without members.
async fn check_empty(broker: &Broker, group_id: &str) -> ErrorCode {
    let group = consumer_groups::describe_one(broker, group_id.to_owned(), true).await;
    if group.members.is_empty() { group.error_code } else { ErrorCode::NonEmptyGroup }
}

pub(super) async fn alter_offsets(
    broker: &Broker,
    request: AlterShareGroupOffsetsRequest,
    client: Client,
) -> AlterShareGroupOffsetsResponse {
    let AlterShareGroupOffsetsRequest { group_id, topics } = request;
    let mut error_code = check_empty(broker, &group_id).await;
    if error_code == ErrorCode::GroupIdNotFound {
        // Tools may set where a new group begins. A group comes into being with its first member.
        for member_epoch in [0, LEAVING] {
            let beat = ShareGroupHeartbeatRequest {
                group_id: group_id.clone(),
                member_id: SHARE_TOOL.to_owned(),
                member_epoch,
                rack_id: None,
                subscribed_topic_names: Some(Vec::new()),
            };
            let refusal = heartbeat(broker, beat, client.clone()).await.err();
            error_code = refusal.map_or(ErrorCode::None, |(code, _)| code);
        }
    }
    if error_code != ErrorCode::None {
        return error_code.into();
    }
    let offset = |it: ShareStart| OffsetCommitPartition {
        partition_index: it.partition_index,
        committed_offset: it.start_offset,
        committed_leader_epoch: new_revision(&broker.catalog),
        committed_metadata: None,
    };
    let topics = topics
        .into_iter()
        .map(|it| OffsetCommitTopic::named(it.topic_name, it.partitions.into_iter().map(offset)));
    let request = OffsetCommitRequest {
        group_id,
        member_id: SHARE_TOOL.to_owned(),
        topics: topics.collect(),
        ..Default::default()
    };
    let topics = groups::commit_within(broker, request, None).await.topics;
    let result = |it: PartitionOutcome| AlteredShareStart {
        partition_index: it.partition_index,
        error_code: it.error_code,
        error_message: None,
    };
    let topics = topics.into_iter().map(|it| AlteredShareTopic {
        topic_id: id_of(broker, &it.name),
        topic_name: it.name,
        partitions: it.partitions.into_iter().map(result).collect(),
    });
    AlterShareGroupOffsetsResponse { responses: topics.collect(), ..Default::default() }
}

pub(super) async fn delete_offsets(
    broker: &Broker,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let error_code = check_empty(broker, &request.group_id).await;
    if error_code != ErrorCode::None {
        return error_code.into();
    }
    let topics = request.topics.into_iter().map(|ShareTopicName { topic_name: name }| {
        // Of a topic that does not exist, one partition gets the error.
        let count = broker.cluster.topic(&name).map_or(1, |topic| topic.partitions.len());
        OffsetDeleteTopic::of(name, (0..).take(count))
    });
    let request = OffsetDeleteRequest { group_id: request.group_id, topics: topics.collect() };
    let response = groups::delete_offsets(broker, request).await;
    let topics = response.topics.into_iter().map(|topic| DeletedShareTopic {
        topic_id: id_of(broker, &topic.name),
        topic_name: topic.name,
        error_code: topic.partitions.first().map_or(ErrorCode::None, |it| it.error_code),
        error_message: None,
    });
    DeleteShareGroupOffsetsResponse { responses: topics.collect(), ..response.error_code.into() }
}
