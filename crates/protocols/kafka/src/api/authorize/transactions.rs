//! What a client may do with transactions. Who may write under a transactional id may do all that belongs to it.

use thetis_access::{Operation, Resource};

use super::groups::may_topic;
use super::{Asker, Verdict, partly, take_out, whole, without};
use crate::broker::Broker;
use crate::wire::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, DescribeProducersPartition, DescribeProducersRequest,
    DescribeProducersTopicResponse, DescribeTransactionsRequest, DescribedTransaction,
    EndTxnRequest, EndTxnResponse, ErrorCode, InitProducerIdRequest, InitProducerIdResponse,
    ListTransactionsRequest, TxnOffsetCommitPartitionResponse, TxnOffsetCommitRequest,
    TxnOffsetCommitResponse, TxnOffsetCommitTopic, TxnOffsetCommitTopicResponse,
    TxnPartitionResult, TxnTopic, TxnTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
    WrittenTxnMarker, WrittenTxnMarkerPartition, WrittenTxnMarkerTopic,
};

const DENIED: ErrorCode = ErrorCode::TransactionalIdAuthorizationFailed;

fn may_use(caller: &Asker, id: &str) -> bool {
    caller.is_allowed(Resource::TransactionalId, id)
}

pub(super) fn init_producer_id(caller: &Asker, request: InitProducerIdRequest) -> Verdict {
    let (may, error_code) = match &request.transactional_id {
        Some(id) => (may_use(caller, id), DENIED),
        // A client that may write to any topic may be idempotent.
        None => (
            caller.may_with_any(Operation::Write, Resource::Topic) || caller.is_allowed_cluster(),
            ErrorCode::ClusterAuthorizationFailed,
        ),
    };
    whole(may, request, |_| InitProducerIdResponse { error_code, ..Default::default() })
}

/// Adds all partitions or none. From version 4 on only nodes ask.
pub(super) fn add_partitions(
    caller: &Asker,
    request: AddPartitionsToTxnRequest,
    version: i16,
) -> Verdict {
    if version >= 4 {
        return whole(caller.is_allowed_cluster(), request, |_| {
            let error_code = ErrorCode::ClusterAuthorizationFailed;
            AddPartitionsToTxnResponse { error_code, ..Default::default() }
        });
    }
    let may_write_to = |topic: &TxnTopic| caller.is_allowed(Resource::Topic, &topic.name);
    let is_owner = may_use(caller, &request.v3_and_below_transactional_id);
    let may = is_owner && request.v3_and_below_topics.iter().all(may_write_to);
    whole(may, request, |request| {
        let results = request.v3_and_below_topics.iter().map(|topic| {
            let partition_error_code = match (is_owner, caller.sees(Resource::Topic, &topic.name)) {
                (false, _) => DENIED,
                (true, false) => ErrorCode::TopicAuthorizationFailed,
                (true, true) => ErrorCode::OperationNotAttempted,
            };
            let result =
                |index: &i32| TxnPartitionResult { partition_index: *index, partition_error_code };
            let results_by_partition = topic.partitions.iter().map(result).collect();
            TxnTopicResult { name: topic.name.clone(), results_by_partition }
        });
        let results_by_topic_v3_and_below = results.collect();
        AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() }
    })
}

/// Why a client may not put offsets of a group into a transaction.
fn refusal(caller: &Asker, id: &str, group: &str) -> Option<ErrorCode> {
    if !may_use(caller, id) {
        return Some(DENIED);
    }
    let may_read = caller.is_allowed(Resource::Group, group);
    (!may_read).then_some(ErrorCode::GroupAuthorizationFailed)
}

pub(super) fn add_offsets(caller: &Asker, request: AddOffsetsToTxnRequest) -> Verdict {
    let refusal = refusal(caller, &request.transactional_id, &request.group_id);
    whole(refusal.is_none(), request, |_| AddOffsetsToTxnResponse {
        error_code: refusal.unwrap_or_default(),
        ..AddOffsetsToTxnResponse::default()
    })
}

pub(super) fn end(caller: &Asker, request: EndTxnRequest) -> Verdict {
    whole(may_use(caller, &request.transactional_id), request, |_| EndTxnResponse {
        error_code: DENIED,
        ..EndTxnResponse::default()
    })
}

pub(super) fn write_markers(caller: &Asker, request: WriteTxnMarkersRequest) -> Verdict {
    let may = caller.is_allowed_cluster();
    whole(may, request, |request| {
        let partition = |index: &i32| WrittenTxnMarkerPartition {
            partition_index: *index,
            error_code: ErrorCode::ClusterAuthorizationFailed,
        };
        let markers = request.markers.iter().map(|marker| WrittenTxnMarker {
            producer_id: marker.producer_id,
            topics: Vec::from_iter(marker.topics.iter().map(|topic| WrittenTxnMarkerTopic {
                name: topic.name.clone(),
                partitions: topic.partition_indexes.iter().map(partition).collect(),
            })),
        });
        WriteTxnMarkersResponse { markers: markers.collect() }
    })
}

fn uncommitted(
    topics: Vec<TxnOffsetCommitTopic>,
    error_code: ErrorCode,
) -> impl Iterator<Item = TxnOffsetCommitTopicResponse> {
    topics.into_iter().map(move |topic| TxnOffsetCommitTopicResponse {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: Vec::from_iter(topic.partitions.iter().map(|it| {
            TxnOffsetCommitPartitionResponse { partition_index: it.partition_index, error_code }
        })),
    })
}

pub(super) fn commit_offsets(
    broker: &Broker,
    caller: &Asker,
    mut request: TxnOffsetCommitRequest,
) -> Verdict {
    if let Some(code) = refusal(caller, &request.transactional_id, &request.group_id) {
        let topics = uncommitted(request.topics, code).collect();
        return Verdict::Denied(TxnOffsetCommitResponse { topics, ..Default::default() }.into());
    }
    let refused = take_out(&mut request.topics, |topic| {
        may_topic(broker, caller, &topic.name, topic.topic_id)
    });
    without(request, refused, |response, refused| {
        response.topics.extend(uncommitted(refused, ErrorCode::TopicAuthorizationFailed));
    })
}

pub(super) fn describe_producers(caller: &Asker, mut request: DescribeProducersRequest) -> Verdict {
    let may = |name: &str| caller.is_allowed(Resource::Topic, name);
    let refused = take_out(&mut request.topics, |topic| may(&topic.name));
    without(request, refused, |response, refused| {
        response.topics.extend(refused.into_iter().map(|topic| DescribeProducersTopicResponse {
            name: topic.name,
            partitions: Vec::from_iter(topic.partition_indexes.iter().map(|index| {
                DescribeProducersPartition {
                    partition_index: *index,
                    error_code: ErrorCode::TopicAuthorizationFailed,
                    ..DescribeProducersPartition::default()
                }
            })),
        }));
    })
}

pub(super) fn describe(caller: &Asker, mut request: DescribeTransactionsRequest) -> Verdict {
    let refused = take_out(&mut request.transactional_ids, |id| may_use(caller, id));
    without(request, refused, |response, refused| {
        response.transaction_states.extend(refused.into_iter().map(|id| DescribedTransaction {
            error_code: DENIED,
            transactional_id: id,
            ..DescribedTransaction::default()
        }));
    })
}

pub(super) fn list(caller: &Asker, request: ListTransactionsRequest) -> Verdict {
    let caller = caller.clone();
    partly(request, move |response| {
        response
            .transaction_states
            .retain(|it| caller.sees(Resource::TransactionalId, &it.transactional_id));
    })
}
