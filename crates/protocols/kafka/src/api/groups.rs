//! Groups: from the wire to the coordinator and back. The rules are in [`crate::group`].

use bytes::Bytes;

use super::Client;
use super::metadata::operations;
use crate::broker::Broker;
use crate::coordinator::backup::is_in_bucket;
use crate::coordinator::partition_of;
use crate::error_codes::abortable;
use crate::group::OFFSETS_TOPIC;
use crate::group::message::{
    Commit, FetchOffsets, Heartbeat, InTransaction, Join, Leave, MemberIdentity, Protocol, State,
    Sync,
};
use crate::group::{Request, Response};
use crate::transaction::{Producer, TRANSACTIONS_TOPIC};
use crate::wire::{
    DeleteGroupsRequest, DeleteGroupsResponse, DeletedGroup, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember, ErrorCode, HeartbeatRequest,
    HeartbeatResponse, JoinGroupMember, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, LeftMember, OffsetCommitPartition, OffsetCommitRequest,
    OffsetCommitResponse, OffsetCommitTopic, OffsetCommitTopicResponse, OffsetDeleteRequest,
    OffsetDeleteResponse, OffsetDeleteTopicResponse, OffsetFetchGroup, OffsetFetchGroupResponse,
    OffsetFetchPartitionResponse, OffsetFetchRequest, OffsetFetchResponse, OffsetFetchTopic,
    OffsetFetchTopicResponse, PartitionOutcome, SyncGroupRequest, SyncGroupResponse,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitTopicResponse,
};

/// A copy: a group keeps these bytes for long, and a slice would keep the whole read buffer.
fn own(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

pub(super) fn unexpected(response: &dyn std::fmt::Debug) -> ErrorCode {
    tracing::error!(?response, "the coordinator responded to another kind of request");
    ErrorCode::UnknownServerError
}

/// A coordinator answers each request in kind.
macro_rules! asked {
    ($broker:expr, $request:expr, $kind:path) => {
        match $broker.groups.ask($request).await {
            Ok($kind(response)) => Ok(response),
            Ok(other) => Err(unexpected(&other)),
            Err(why) => Err(why.code()),
        }
    };
}

pub(super) async fn join(
    broker: &Broker,
    request: JoinGroupRequest,
    version: i16,
    client: Client,
) -> JoinGroupResponse {
    let member_id = request.member_id.clone();
    let protocols = request.protocols.into_iter();
    let join = Join {
        group_id: request.group_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        client_id: client.id,
        client_host: client.host,
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type,
        protocols: protocols
            .map(|p| Protocol { name: p.name, metadata: own(&p.metadata) })
            .collect(),
        requires_known_member_id: version >= 4,
        can_skip_assignment: version >= 9,
    };
    match asked!(broker, Request::Join(join), Response::Join) {
        Ok(joined) => {
            let members = joined.members.into_iter().map(|member| JoinGroupMember {
                member_id: member.member_id,
                group_instance_id: member.group_instance_id,
                metadata: member.metadata,
            });
            JoinGroupResponse {
                error_code: joined.code,
                generation_id: joined.generation,
                protocol_type: joined.protocol_type,
                // Nullable from version 7 on; empty before.
                protocol_name: joined.protocol.or_else(|| (version < 7).then(String::new)),
                leader: joined.leader,
                skip_assignment: joined.skip_assignment,
                member_id: joined.member_id,
                members: members.collect(),
                ..JoinGroupResponse::default()
            }
        }
        Err(error_code) => JoinGroupResponse {
            protocol_name: (version < 7).then(String::new),
            member_id,
            ..error_code.into()
        },
    }
}

pub(super) async fn sync(
    broker: &Broker,
    request: SyncGroupRequest,
) -> Result<SyncGroupResponse, ErrorCode> {
    let assignments = request.assignments.into_iter();
    let sync = Sync {
        group_id: request.group_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        generation: request.generation_id,
        protocol_type: request.protocol_type,
        protocol: request.protocol_name,
        assignments: assignments.map(|a| (a.member_id, own(&a.assignment))).collect(),
    };
    let synced = asked!(broker, Request::Sync(sync), Response::Sync)?;
    Ok(SyncGroupResponse {
        protocol_type: synced.protocol_type,
        protocol_name: synced.protocol,
        assignment: synced.assignment,
        ..synced.code.into()
    })
}

pub(super) async fn heartbeat(broker: &Broker, request: HeartbeatRequest) -> HeartbeatResponse {
    let heartbeat = Heartbeat {
        group_id: request.group_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        generation: request.generation_id,
    };
    let response = asked!(broker, Request::Heartbeat(heartbeat), Response::Heartbeat);
    response.unwrap_or_else(|code| code).into()
}

pub(super) async fn leave(
    broker: &Broker,
    request: LeaveGroupRequest,
    version: i16,
) -> Result<LeaveGroupResponse, ErrorCode> {
    let members = if version < 3 {
        vec![MemberIdentity { member_id: request.member_id, group_instance_id: None }]
    } else {
        let members = request.members.into_iter();
        members
            .map(|member| MemberIdentity {
                member_id: member.member_id,
                group_instance_id: member.group_instance_id,
            })
            .collect()
    };
    let leave = Leave { group_id: request.group_id, members };
    let left = asked!(broker, Request::Leave(leave), Response::Leave)?;
    // Before version 3 there is one member, and one code for it and all.
    if version < 3 {
        let of_member = left.members.first().map_or(ErrorCode::None, |(_, code)| *code);
        return Ok((if left.code == ErrorCode::None { of_member } else { left.code }).into());
    }
    let members = left.members.into_iter().map(|(member, code)| LeftMember {
        member_id: member.member_id,
        group_instance_id: member.group_instance_id,
        error_code: code,
    });
    Ok(LeaveGroupResponse { members: members.collect(), ..left.code.into() })
}

/// Stands for the coordinator's response about a partition until there is one.
const TAKEN: ErrorCode = ErrorCode::CoordinatorNotAvailable;

/// First version of TxnOffsetCommit with topic ids, and whose clients know `STALE_MEMBER_EPOCH`.
const TXN_IDS_VERSION_MIN: i16 = 6;

/// First version of TxnOffsetCommit that takes the group's offsets into the transaction (KIP-890).
const IMPLICIT_VERSION_MIN: i16 = 5;

/// First version of TxnOffsetCommit whose clients know TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION_MIN: i16 = 4;

/// The transaction in which offsets are committed.
pub(super) struct OfTransaction<'a> {
    id: &'a str,
    producer: Producer,
    /// Whether the offsets come into it with this commit.
    joins: bool,
}

/// Commits offsets that count if the producer's transaction commits.
pub(super) async fn commit_in_transaction(
    broker: &Broker,
    request: TxnOffsetCommitRequest,
    version: i16,
) -> TxnOffsetCommitResponse {
    let producer = Producer { id: request.producer_id, epoch: request.producer_epoch };
    let topics = request.topics.into_iter().map(|topic| OffsetCommitTopic {
        name: topic.name,
        partitions: topic
            .partitions
            .into_iter()
            .map(|partition| OffsetCommitPartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                committed_metadata: partition.committed_metadata,
            })
            .collect(),
        topic_id: topic.topic_id,
    });
    let commit = OffsetCommitRequest {
        group_id: request.group_id,
        generation_id_or_member_epoch: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        topics: topics.collect(),
        ..OffsetCommitRequest::default()
    };
    let id = request.transactional_id.as_str();
    let transaction = OfTransaction { id, producer, joins: version >= IMPLICIT_VERSION_MIN };
    let has_ids = version >= TXN_IDS_VERSION_MIN;
    let mut answered =
        super::topic_ids::commit_within(broker, commit, has_ids, Some(transaction)).await;
    for partition in answered.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        partition.error_code = match partition.error_code {
            ErrorCode::StaleMemberEpoch if !has_ids => ErrorCode::IllegalGeneration,
            code => abortable(code, version >= ABORTABLE_VERSION_MIN),
        };
    }
    let topics = answered.topics.into_iter().map(|topic| TxnOffsetCommitTopicResponse {
        topic_id: topic.topic_id,
        name: topic.name,
        partitions: topic.partitions,
    });
    TxnOffsetCommitResponse { topics: topics.collect(), ..TxnOffsetCommitResponse::default() }
}

/// The partition of the offsets topic that has a group.
pub(super) fn offsets_partition(broker: &Broker, group_id: &str) -> Result<i32, ErrorCode> {
    let topic = super::blocking(|| broker.groups.topic());
    let topic = topic.map_err(|_unavailable| ErrorCode::CoordinatorNotAvailable)?;
    Ok(i32::try_from(partition_of(group_id, topic.partitions.len())).unwrap_or(i32::MAX))
}

/// Asks the coordinator to commit, within a transaction if one is named by its id and producer.
async fn ask_to_commit(
    broker: &Broker,
    mut commit: Commit,
    transaction: Option<OfTransaction<'_>>,
) -> Result<Vec<(String, Vec<(i32, ErrorCode)>)>, ErrorCode> {
    let Some(OfTransaction { id, producer, joins }) = transaction else {
        return asked!(broker, Request::Commit(commit), Response::Commit);
    };
    if commit.group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    let partition = offsets_partition(broker, &commit.group_id)?;
    // The transaction must reach the bucket before these offsets, or nothing would end them after a recovery. Naming their
    // topic in it has that effect.
    let mut inputs = commit.topics.iter().map(|(name, _)| name);
    let has_backups = !is_in_bucket(&broker.catalog, TRANSACTIONS_TOPIC);
    let backed_up_input =
        inputs.find(|it| has_backups && is_in_bucket(&broker.catalog, it)).cloned();
    loop {
        let count = Request::CountEnds { group_id: commit.group_id.clone() };
        let ends = asked!(broker, count, Response::Ends)?;
        let transactions = &broker.transactions;
        let mut verified = match joins {
            true => transactions.add(id, producer, OFFSETS_TOPIC, partition).await,
            false => transactions.verify(id, producer, OFFSETS_TOPIC, partition).await,
        };
        if let Some(input) = backed_up_input.clone().filter(|_| verified.is_ok()) {
            let both = [(OFFSETS_TOPIC.to_owned(), [partition].into()), (input, [].into())];
            verified = transactions.add_all(id, producer, both.into()).await;
        }
        verified.map_err(|code| match code {
            ErrorCode::NotEnoughReplicas => ErrorCode::CoordinatorLoadInProgress,
            code => code,
        })?;
        commit.transaction =
            Some(InTransaction { producer_id: producer.id, producer_epoch: producer.epoch, ends });
        match broker.groups.ask(Request::Commit(commit.clone())).await? {
            Response::Commit(codes) => return Ok(codes),
            // The transaction has ended, and naming the input may have begun another, which would pass the verification.
            _ if !joins && backed_up_input.is_some() => {
                return Err(ErrorCode::CoordinatorLoadInProgress);
            }
            _ => {}
        }
    }
}

pub(super) async fn commit_within(
    broker: &Broker,
    request: OffsetCommitRequest,
    transaction: Option<OfTransaction<'_>>,
) -> OffsetCommitResponse {
    // Partitions of topics that do not exist are refused here; the coordinator knows no topics.
    let mut known = Vec::new();
    let mut responses: Vec<OffsetCommitTopicResponse> = Vec::new();
    for topic in request.topics {
        let exists = broker.cluster.topic(&topic.name);
        let (mut taken, mut partitions) = (Vec::new(), Vec::new());
        for partition in topic.partitions {
            let index = partition.partition_index;
            let known = exists.as_ref().is_some_and(|topic| topic.place(index).is_some());
            partitions.push(PartitionOutcome {
                partition_index: index,
                error_code: if known { TAKEN } else { ErrorCode::UnknownTopicOrPartition },
            });
            if known {
                taken.push(partition.into());
            }
        }
        let name = topic.name.clone();
        responses.push(OffsetCommitTopicResponse { name, partitions, ..Default::default() });
        known.push((topic.name, taken));
    }
    if known.iter().any(|(_, partitions)| !partitions.is_empty()) {
        let commit = Commit {
            group_id: request.group_id,
            member_id: request.member_id,
            group_instance_id: request.group_instance_id,
            generation: request.generation_id_or_member_epoch,
            retention_ms: Some(request.retention_time_ms).filter(|ms| *ms >= 0),
            topics: known,
            transaction: None,
        };
        match ask_to_commit(broker, commit, transaction).await {
            Ok(topics) => {
                for (response, (_, codes)) in responses.iter_mut().zip(topics) {
                    merge_codes(&mut response.partitions, TAKEN, codes);
                }
            }
            Err(code) => {
                let partitions = responses.iter_mut().flat_map(|topic| &mut topic.partitions);
                let taken = partitions.filter(|partition| partition.error_code == TAKEN);
                taken.for_each(|partition| partition.error_code = code);
            }
        }
    }
    OffsetCommitResponse { topics: responses, ..OffsetCommitResponse::default() }
}

/// Gives the coordinator's codes to the partitions that have `placeholder`. Both lists are in the order of the request.
fn merge_codes(
    partitions: &mut [PartitionOutcome],
    placeholder: ErrorCode,
    codes: Vec<(i32, ErrorCode)>,
) {
    let asked = partitions.iter_mut().filter(|it| it.error_code == placeholder);
    asked.zip(codes).for_each(|(partition, (_, code))| partition.error_code = code);
}

pub(super) async fn fetch_offsets(
    broker: &Broker,
    request: OffsetFetchRequest,
    version: i16,
) -> OffsetFetchResponse {
    let requires_stable = request.require_stable;
    if version >= 8 {
        let mut groups = Vec::new();
        for group in request.groups {
            groups.push(fetch_group(broker, group, requires_stable).await);
        }
        return OffsetFetchResponse { groups, ..OffsetFetchResponse::default() };
    }
    let group = OffsetFetchGroup {
        group_id: request.group_id,
        topics: request.topics,
        ..OffsetFetchGroup::default()
    };
    let mut response = fetch_group(broker, group, requires_stable).await;
    // Before version 2 there is no code but those of the partitions.
    if version < 2 {
        let of_partition = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
        of_partition.for_each(|partition| partition.error_code = response.error_code);
    }
    OffsetFetchResponse { topics: response.topics, ..response.error_code.into() }
}

async fn fetch_group(
    broker: &Broker,
    group: OffsetFetchGroup,
    requires_stable: bool,
) -> OffsetFetchGroupResponse {
    let OffsetFetchGroup { group_id, topics, member_id, member_epoch } = group;
    let named = |topics: &Vec<OffsetFetchTopic>| {
        let named = topics.iter().map(|t| (t.name.clone(), t.partition_indexes.clone()));
        named.collect()
    };
    let topics_asked = topics.as_ref().map(named);
    let fetch = FetchOffsets {
        group_id: group_id.clone(),
        topics: topics_asked,
        requires_stable,
        member: member_id.map(|id| (id, member_epoch)),
    };
    let response = match broker.groups.ask(Request::FetchOffsets(fetch)).await {
        Ok(Response::FetchOffsets(found)) => Ok(found),
        Ok(Response::NoOffsets(code)) => Err(code),
        Ok(_) => Err(ErrorCode::UnknownServerError),
        Err(why) => Err(why.code()),
    };
    let found = match response {
        Ok(found) => found,
        Err(error_code) => {
            let topics = unfetched(topics.unwrap_or_default(), ErrorCode::None).collect();
            return OffsetFetchGroupResponse { group_id, topics, error_code };
        }
    };
    let topics = found.into_iter().map(|(name, offsets)| {
        let partitions = offsets.into_iter().map(|fetched| OffsetFetchPartitionResponse {
            partition_index: fetched.partition,
            committed_offset: fetched.offset,
            committed_leader_epoch: fetched.leader_epoch,
            metadata: Some(fetched.metadata),
            error_code: fetched.code,
        });
        let partitions = partitions.collect();
        OffsetFetchTopicResponse { name, partitions, ..Default::default() }
    });
    OffsetFetchGroupResponse { group_id, topics: topics.collect(), error_code: ErrorCode::None }
}

/// The results of topics whose offsets are not told, with `code` for each partition.
pub(super) fn unfetched(
    topics: Vec<OffsetFetchTopic>,
    code: ErrorCode,
) -> impl Iterator<Item = OffsetFetchTopicResponse> {
    let partition = move |partition_index| OffsetFetchPartitionResponse {
        partition_index,
        committed_offset: -1,
        metadata: Some(String::new()),
        ..code.into()
    };
    topics.into_iter().map(move |topic| OffsetFetchTopicResponse {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic.partition_indexes.into_iter().map(partition).collect(),
    })
}

pub(super) async fn describe(
    broker: &Broker,
    request: DescribeGroupsRequest,
    version: i16,
) -> DescribeGroupsResponse {
    let mut groups = Vec::new();
    for group_id in request.groups {
        let ask = Request::Describe { group_id: group_id.clone() };
        let mut group = match asked!(broker, ask, Response::Describe) {
            Ok(described) => {
                let members = described.members.into_iter().map(|member| DescribedGroupMember {
                    member_id: member.member_id,
                    group_instance_id: member.group_instance_id,
                    client_id: member.client_id,
                    client_host: member.client_host,
                    member_metadata: member.metadata,
                    member_assignment: member.assignment,
                });
                DescribedGroup {
                    group_id,
                    group_state: described.state.name().to_owned(),
                    protocol_type: described.protocol_type,
                    protocol_data: described.protocol,
                    members: members.collect(),
                    ..described.code.into()
                }
            }
            Err(error_code) => DescribedGroup {
                group_id,
                group_state: State::Dead.name().to_owned(),
                ..error_code.into()
            },
        };
        if version >= 6 && group.error_code == ErrorCode::None && group.group_state == "Dead" {
            group.error_code = ErrorCode::GroupIdNotFound;
            group.error_message = Some(format!("there is no group {:?}", group.group_id));
        } else if version >= 3 && request.include_authorized_operations {
            group.authorized_operations = operations::GROUP;
        }
        groups.push(group);
    }
    DescribeGroupsResponse { groups, ..DescribeGroupsResponse::default() }
}

pub(super) async fn delete(broker: &Broker, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut results = Vec::new();
    for group_id in request.groups_names {
        let ask = Request::DeleteGroup { group_id: group_id.clone() };
        let response = asked!(broker, ask, Response::DeleteGroup);
        let error_code = response.unwrap_or_else(|code| code);
        results.push(DeletedGroup { group_id, ..error_code.into() });
    }
    DeleteGroupsResponse { results, ..DeleteGroupsResponse::default() }
}

/// Deletes offsets of partitions that exist; the coordinator knows no topics.
pub(super) async fn delete_offsets(
    broker: &Broker,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let mut known = Vec::new();
    let mut topics = Vec::new();
    for topic in request.topics {
        let found = broker.cluster.topic(&topic.name);
        let exists = |index| found.as_ref().is_some_and(|found| found.place(index).is_some());
        let asked = topic.partitions.iter().map(|partition| partition.partition_index);
        let partitions = asked.clone().map(|partition_index| PartitionOutcome {
            partition_index,
            error_code: match exists(partition_index) {
                true => ErrorCode::None,
                false => ErrorCode::UnknownTopicOrPartition,
            },
        });
        let partitions = partitions.collect();
        known.push((topic.name.clone(), asked.filter(|index| exists(*index)).collect()));
        topics.push(OffsetDeleteTopicResponse { name: topic.name, partitions });
    }
    let ask = Request::DeleteOffsets { group_id: request.group_id, topics: known };
    let codes = match broker.groups.ask(ask).await {
        Ok(Response::DeleteOffsets { code: ErrorCode::None, topics }) => topics,
        Ok(Response::DeleteOffsets { code, .. }) => return code.into(),
        Ok(other) => return unexpected(&other).into(),
        Err(why) => return why.code().into(),
    };
    // The coordinator answers in the order of what it was asked: the partitions that exist.
    for (topic, (_, codes)) in topics.iter_mut().zip(codes) {
        merge_codes(&mut topic.partitions, ErrorCode::None, codes);
    }
    OffsetDeleteResponse { topics, ..OffsetDeleteResponse::default() }
}
