//! Groups: from the wire to the coordinator and back. The rules are in [`crate::group`].

use bytes::Bytes;

use super::Client;
use super::metadata::operations;
use crate::broker::Broker;
use crate::coordinator::backup::is_in_bucket;
use crate::coordinator::partition_of;
use crate::error_codes::abortable;
use crate::group::OFFSETS_TOPIC;
use crate::group::message::{Codes, Commit, InTransaction, Join, State};
use crate::group::{Request, Response};
use crate::transaction::{Producer, TRANSACTIONS_TOPIC};
use crate::wire::{
    DeleteGroupsRequest, DeleteGroupsResponse, DeletedGroup, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, ErrorCode, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, LeavingMember,
    OffsetCommitPartition, OffsetCommitRequest, OffsetCommitResponse, OffsetCommitTopic,
    OffsetCommitTopicResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetDeleteTopicResponse, OffsetFetchGroup, OffsetFetchGroupResponse,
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
            Err(why) => Err(ErrorCode::from(why)),
        }
    };
}

pub(super) async fn join(
    broker: &Broker,
    mut request: JoinGroupRequest,
    version: i16,
    client: Client,
) -> JoinGroupResponse {
    let member_id = request.member_id.clone();
    request.protocols.iter_mut().for_each(|it| it.metadata = own(&it.metadata));
    let join = Join {
        group_id: request.group_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        client_id: client.id,
        client_host: client.host,
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: request.rebalance_timeout_ms,
        protocol_type: request.protocol_type,
        protocols: request.protocols,
        requires_known_member_id: version >= 4,
        can_skip_assignment: version >= 9,
    };
    let joined = asked!(broker, Request::Join(join), Response::Join);
    joined.unwrap_or_else(|code| JoinGroupResponse { member_id, ..code.into() })
}

pub(super) async fn sync(
    broker: &Broker,
    mut request: SyncGroupRequest,
) -> Result<SyncGroupResponse, ErrorCode> {
    request.assignments.iter_mut().for_each(|it| it.assignment = own(&it.assignment));
    asked!(broker, Request::Sync(request), Response::Sync)
}

pub(super) async fn heartbeat(broker: &Broker, request: HeartbeatRequest) -> HeartbeatResponse {
    let response = asked!(broker, Request::Heartbeat(request), Response::Heartbeat);
    response.unwrap_or_else(|code| code).into()
}

pub(super) async fn leave(
    broker: &Broker,
    mut request: LeaveGroupRequest,
    version: i16,
) -> Result<LeaveGroupResponse, ErrorCode> {
    if version >= 3 {
        return asked!(broker, Request::Leave(request), Response::Leave);
    }
    // Before version 3 there is one member, and one code for it and all.
    let member_id = std::mem::take(&mut request.member_id);
    request.members = vec![LeavingMember { member_id, ..Default::default() }];
    let left = asked!(broker, Request::Leave(request), Response::Leave)?;
    let of_member = left.members.first().map_or(ErrorCode::None, |it| it.error_code);
    Ok((if left.error_code == ErrorCode::None { of_member } else { left.error_code }).into())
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
    let topic = super::blocking(|| broker.groups.coordinators.topic());
    let topic = topic.map_err(|_unavailable| ErrorCode::CoordinatorNotAvailable)?;
    Ok(i32::try_from(partition_of(group_id, topic.partitions.len())).unwrap_or(i32::MAX))
}

/// Asks the coordinator to commit, within a transaction if one is named by its id and producer.
async fn ask_to_commit(
    broker: &Broker,
    mut commit: Commit,
    transaction: Option<OfTransaction<'_>>,
) -> Result<Codes, ErrorCode> {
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
    let mut inputs = commit.topics.iter().map(|topic| &topic.name);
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
    mut request: OffsetCommitRequest,
    transaction: Option<OfTransaction<'_>>,
) -> OffsetCommitResponse {
    let mut responses = Vec::new();
    for OffsetCommitTopic { name, partitions, .. } in &mut request.topics {
        let partitions = refuse_unknown(broker, name, partitions, |it| it.partition_index, TAKEN);
        let name = name.clone();
        responses.push(OffsetCommitTopicResponse { name, partitions, ..Default::default() });
    }
    if request.topics.iter().any(|topic| !topic.partitions.is_empty()) {
        match ask_to_commit(broker, request.into(), transaction).await {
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

/// Takes out the partitions that do not exist; the coordinator knows no topics. Returns the results of all, with
/// `placeholder` for those that stay.
fn refuse_unknown<T>(
    broker: &Broker,
    topic: &str,
    partitions: &mut Vec<T>,
    index_of: fn(&T) -> i32,
    placeholder: ErrorCode,
) -> Vec<PartitionOutcome> {
    let topic = broker.cluster.topic(topic);
    let mut results = Vec::new();
    partitions.retain(|partition| {
        let partition_index = index_of(partition);
        let exists = topic.as_ref().is_some_and(|topic| topic.place(partition_index).is_some());
        let error_code = if exists { placeholder } else { ErrorCode::UnknownTopicOrPartition };
        results.push(PartitionOutcome { partition_index, error_code });
        exists
    });
    results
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

pub(super) async fn fetch_group(
    broker: &Broker,
    group: OffsetFetchGroup,
    requires_stable: bool,
) -> OffsetFetchGroupResponse {
    let ask = Request::FetchOffsets { group: group.clone(), requires_stable };
    let OffsetFetchGroup { group_id, topics, .. } = group;
    let error_code = match broker.groups.ask(ask).await {
        Ok(Response::FetchOffsets(topics)) => {
            return OffsetFetchGroupResponse { group_id, topics, error_code: ErrorCode::None };
        }
        Ok(Response::NoOffsets(code)) => code,
        Ok(_) => ErrorCode::UnknownServerError,
        Err(why) => why.into(),
    };
    let topics = unfetched(topics.unwrap_or_default(), ErrorCode::None).collect();
    OffsetFetchGroupResponse { group_id, topics, error_code }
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
        let described = asked!(broker, ask, Response::Describe);
        let mut group = described.unwrap_or_else(|code| DescribedGroup {
            group_id,
            group_state: State::Dead.name().to_owned(),
            ..code.into()
        });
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

/// Deletes offsets of partitions that exist.
pub(super) async fn delete_offsets(
    broker: &Broker,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let mut known = Vec::new();
    let mut topics = Vec::new();
    for topic in request.topics {
        let mut indexes = Vec::from_iter(topic.partitions.iter().map(|it| it.partition_index));
        let partitions =
            refuse_unknown(broker, &topic.name, &mut indexes, |it| *it, ErrorCode::None);
        known.push((topic.name.clone(), indexes));
        topics.push(OffsetDeleteTopicResponse { name: topic.name, partitions });
    }
    let ask = Request::DeleteOffsets { group_id: request.group_id, topics: known };
    let codes = match asked!(broker, ask, Response::DeleteOffsets) {
        Ok(Ok(codes)) => codes,
        Ok(Err(code)) | Err(code) => return code.into(),
    };
    // The coordinator answers in the order of what it was asked: the partitions that exist.
    for (topic, (_, codes)) in topics.iter_mut().zip(codes) {
        merge_codes(&mut topic.partitions, ErrorCode::None, codes);
    }
    OffsetDeleteResponse { topics, ..OffsetDeleteResponse::default() }
}
