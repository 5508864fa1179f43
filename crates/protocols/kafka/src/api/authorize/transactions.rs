//! What a client may do with transactions. Who may write under a transactional id may do all that belongs to it.

use thetis_access::{Operation, Resource};

use super::{Asker, Verdict, partly, take_out, whole, without};
use crate::wire::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, DescribeTransactionsRequest,
    DescribedTransaction, ErrorCode, InitProducerIdRequest, ListTransactionsRequest,
    TxnPartitionResult, TxnTopic, TxnTopicResult,
};

const DENIED: ErrorCode = ErrorCode::TransactionalIdAuthorizationFailed;

pub(super) fn init_producer_id(caller: Asker, request: InitProducerIdRequest) -> Verdict {
    let right = match &request.transactional_id {
        Some(id) => caller.require(Resource::TransactionalId, id),
        // A client that may write to any topic may be idempotent.
        None if caller.may_with_any(Operation::Write, Resource::Topic) => Ok(()),
        None => caller.require_cluster(),
    };
    whole(right, request)
}

/// Adds all partitions or none. From version 4 on only nodes ask.
pub(super) fn add_partitions(
    caller: Asker,
    request: AddPartitionsToTxnRequest,
    version: i16,
) -> Verdict {
    if version >= 4 {
        return whole(caller.require_cluster(), request);
    }
    let may_write_to = |topic: &TxnTopic| caller.is_allowed(Resource::Topic, &topic.name);
    let is_owner =
        caller.is_allowed(Resource::TransactionalId, &request.v3_and_below_transactional_id);
    if is_owner && request.v3_and_below_topics.iter().all(may_write_to) {
        return Verdict::Granted(request.into());
    }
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
    let response =
        AddPartitionsToTxnResponse { results_by_topic_v3_and_below, ..Default::default() };
    Verdict::Denied(response.into())
}

/// The rights to put offsets of a group into a transaction.
pub(super) fn require_offsets(caller: &Asker, id: &str, group: &str) -> Result<(), ErrorCode> {
    caller.require(Resource::TransactionalId, id)?;
    caller.require(Resource::Group, group)
}

pub(super) fn describe(caller: Asker, mut request: DescribeTransactionsRequest) -> Verdict {
    let may = |id: &String| caller.is_allowed(Resource::TransactionalId, id);
    let refused = take_out(&mut request.transactional_ids, may);
    let denied = |transactional_id| DescribedTransaction { transactional_id, ..DENIED.into() };
    without(request, refused.into_iter().map(denied).collect(), |it| &mut it.transaction_states)
}

pub(super) fn list(caller: Asker, request: ListTransactionsRequest) -> Verdict {
    partly(request, move |response| {
        response
            .transaction_states
            .retain(|it| caller.sees(Resource::TransactionalId, &it.transactional_id));
    })
}
