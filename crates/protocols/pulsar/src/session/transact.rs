//! Requests to the transaction coordinator, and the check that a message or an acknowledgement belongs to an open transaction.

use std::collections::HashMap;

use thetis_access::rights::pulsar;
use thetis_access::{Caller, Operation, Resource};

use super::Session;
use crate::bounds;
use crate::error::{Refused, response_fields};
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::transactions::{Ended, PARTS_MAX, Part, TransactionId};
use crate::wire::{
    AddPartitions, AddSubscriptions, Command, EndTransaction, NewTransaction, ServerError,
    SubscriptionName, TransactionResponse,
};

/// When a transaction was last found open, or that it is over, by the part of a stream and subscription. Saves a read of metadata
/// for each message, during which the connection is not read.
pub(super) type Joined = HashMap<(TransactionId, u64, Option<String>), Result<i64, Refused>>;

/// How long such a finding counts, and how many are kept.
const JOINED_MS_MAX: u64 = 1_000;
const JOINED_MAX: usize = 1_000;

fn answer(request_id: u64, id: TransactionId, done: Result<(), Refused>) -> TransactionResponse {
    let (_, error, message) = response_fields(done);
    TransactionResponse {
        request_id,
        txnid_least_bits: Some(id),
        txnid_most_bits: Some(0),
        error,
        message,
    }
}

fn check_count(parts: usize) -> Result<(), Refused> {
    bounds::at_most("partitions and subscriptions in a transaction", parts, PARTS_MAX)
}

impl Session {
    pub(super) async fn end_transaction(&mut self, of: &EndTransaction, caller: &Caller) {
        let id = of.txnid_least_bits();
        self.joined.retain(|(joined, ..), _| *joined != id);
        let (request_id, transactions) = (of.request_id, self.front.transactions.clone());
        let response = move |done| Command::EndTransactionResponse(answer(request_id, id, done));
        match transactions.end(id, caller.principal(), of.aborts()) {
            Ok(Ended::AwaitsBackup) => {
                self.respond_aside(async move { Some(response(transactions.backed_up(id).await)) })
                    .await;
            }
            ended => self.outbox.send(&response(ended.map(drop))),
        }
    }

    /// Makes sure that a transaction is the caller's, is open, and knows of the partition or its subscription.
    pub(super) fn join(
        &mut self,
        id: TransactionId,
        partition: &Partition,
        subscription: Option<String>,
        caller: &Caller,
    ) -> Result<(), Refused> {
        let (stream, now_ms) = (partition.stream.id().0, self.now_ms());
        let key = (id, partition.stream.part().0, subscription.clone());
        match self.joined.get(&key) {
            Some(Ok(ms)) if ms.abs_diff(now_ms) < JOINED_MS_MAX => return Ok(()),
            Some(Err(over)) => return Err(over.clone()),
            _ => {}
        }
        let part = Part {
            topic: partition.name.to_string(),
            stream,
            subscription,
            start: None,
            end: None,
        };
        let joined = tokio::task::block_in_place(|| {
            self.front.transactions.join(id, caller.principal(), &part)
        });
        let is_over = |it: &Refused| {
            matches!(it.error, ServerError::InvalidTxnStatus | ServerError::TransactionNotFound)
        };
        if joined.as_ref().err().is_none_or(is_over) {
            if self.joined.len() >= JOINED_MAX {
                self.joined.clear();
            }
            self.joined.insert(key, joined.clone().map(|()| now_ms));
        }
        joined
    }
}

pub(super) fn begin(front: &Front, of: &NewTransaction, caller: &Caller) -> TransactionResponse {
    let may = |operation| caller.may_with_any(operation, Resource::Topic);
    let begun = match may(Operation::Write) || may(Operation::Read) {
        true => front.transactions.begin(caller.principal(), of.timeout_ms),
        false => {
            let attempt = caller.attempt(pulsar::NEW_TRANSACTION);
            Err(attempt.deny(Resource::Topic, "*", "may not use any topic").into())
        }
    };
    answer(of.request_id, begun.clone().unwrap_or(0), begun.map(drop))
}

pub(super) fn add_partitions(
    front: &Front,
    of: &AddPartitions,
    caller: &Caller,
) -> TransactionResponse {
    let id = of.txnid_least_bits();
    let add = |topic: &String| add_part(front, id, topic, None, caller);
    let done =
        check_count(of.partitions.len()).and_then(|()| of.partitions.iter().try_for_each(add));
    answer(of.request_id, id, done)
}

pub(super) fn add_subscriptions(
    front: &Front,
    of: &AddSubscriptions,
    caller: &Caller,
) -> TransactionResponse {
    let id = of.txnid_least_bits();
    let add = |it: &SubscriptionName| {
        bounds::check_name("subscription", &it.subscription)?;
        add_part(front, id, &it.topic, Some(it.subscription.clone()), caller)
    };
    let all = &of.subscriptions;
    let done = check_count(all.len()).and_then(|()| all.iter().try_for_each(add));
    answer(of.request_id, id, done)
}

fn add_part(
    front: &Front,
    id: TransactionId,
    topic: &str,
    subscription: Option<String>,
    caller: &Caller,
) -> Result<(), Refused> {
    let name = TopicName::parse(topic).ok_or_else(|| Refused::topic(topic))?;
    let row =
        if subscription.is_some() { pulsar::ADD_SUBSCRIPTIONS } else { pulsar::ADD_PARTITIONS };
    front.topics.allow(caller, row, &name)?;
    if let Some(subscription) = &subscription {
        front.permissions.allow_subscription(caller.attempt(row), &name, subscription)?;
    }
    let stream = front.topics.place_of(&name)?.ok_or_else(|| Refused::topic(topic))?.id().0;
    let part = Part { topic: topic.to_owned(), stream, subscription, start: None, end: None };
    front.transactions.join(id, caller.principal(), &part)
}
