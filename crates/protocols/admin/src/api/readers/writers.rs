//! Producers, and the transactions of Kafka and Pulsar: what they hold back, who may see them, and their abort.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{Operation, Resource};
use thetis_report::{
    Change, Producer, Query, ReaderKind, Transaction, TransactionState, WriterProtocol,
};
use thetis_types::{ColdSort, set_of};

use super::stuck::Diagnosis;
use super::survey::Survey;
use super::{TransactionAborted, TransactionSummary, changes, check_exists};
use crate::api::{Error, Listed, Page, Paging, Request, Routes};

/// Readers that one transaction lists.
const HELD_READERS_MAX: usize = 100;

operations! {
    /// List the producers of each partition
    pub LIST_PRODUCERS: "GET /api/v1/producers", [Read on Topic].lists()
        .note("Describe is enough for those of Pulsar"),
        producers(ListProducers) -> Page<Producer>;
    /// List the open transactions and what they hold back, the oldest first
    pub LIST_TRANSACTIONS: "GET /api/v1/transactions", [Describe on TransactionalId, Describe on Topic].lists()
        .note("Pulsar's: on all its topics, or Describe on cluster, or having begun it"),
        list(ListTransactions) -> Page<TransactionSummary>;
    /// Abort a transaction
    pub ABORT_TRANSACTION: "POST /api/v1/transactions/{protocol}/{id}/abort", [Write on TransactionalId].or_cluster(Operation::Alter).changes()
        .note("Pulsar's: having begun it, in place of Write"),
        abort(AbortTransaction) -> TransactionAborted;
}

/// Which producers to list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ListProducers {
    /// Only the producers of this topic. Without it, partitions that no client has used at their current leader are left out.
    pub topic: Option<String>,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

/// Which transactions to list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct ListTransactions {
    /// Only transactions that use this topic.
    pub topic: Option<String>,
    /// Only transactions whose ids contain this.
    #[serde(default)]
    pub search: String,
    /// Only transactions that hang, or only the others.
    pub hanging: Option<bool>,
    /// The age from which a transaction counts as hanging; 10 s by default.
    pub stuck_after_ms: Option<u64>,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

/// Which transaction to abort.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct AbortTransaction {
    /// The transaction's protocol.
    pub protocol: WriterProtocol,
    /// Its id.
    pub id: String,
    /// Its `started_ms`, so that no later transaction of the same id is aborted.
    pub started_ms: Option<i64>,
    /// Only say what would be aborted.
    #[serde(default)]
    pub dry_run: bool,
}

fn producers(
    request: &Request,
    ListProducers { topic, paging }: ListProducers,
) -> Result<Page<Producer>, Error> {
    if topic.as_ref().is_some_and(|it| !may_describe(request, it)) {
        return paging.page(Vec::new(), Vec::new());
    }
    check_exists(request, topic.as_deref())?;
    paging.page_of(request, |_| Ok(all_producers(request, topic)))
}

fn all_producers(request: &Request, topic: Option<String>) -> Listed<Producer> {
    let survey = Survey::take(request, &Query { topic, producers: true, ..Query::default() });
    let mut all = Vec::from_iter(survey.producers.into_iter().map(|(_, it)| it));
    all.retain(|it| match it.protocol {
        WriterProtocol::Kafka => request.may(Resource::Topic, &it.topic),
        WriterProtocol::Pulsar => may_describe(request, &it.topic),
    });
    all.cold_sort_by(|a, b| (&a.topic, a.partition, &a.id).cmp(&(&b.topic, b.partition, &b.id)));
    Listed::whole(all, survey.unanswered)
}

fn list(request: &Request, params: ListTransactions) -> Result<Page<TransactionSummary>, Error> {
    check_exists(request, params.topic.as_deref())?;
    params.paging.clone().page_of(request, |_| Ok(all_transactions(request, params)))
}

fn all_transactions(request: &Request, params: ListTransactions) -> Listed<TransactionSummary> {
    let ListTransactions { topic, search, hanging, stuck_after_ms, .. } = params;
    let mut survey = transactions(request, &[]);
    if !survey.transactions.is_empty() {
        survey = transactions(request, &ReaderKind::ALL);
    }
    let diagnosis = Diagnosis::new(request, &survey, stuck_after_ms);
    let mut held = vec![BTreeSet::new(); survey.transactions.len()];
    for found in &survey.readers {
        let holders = found.reader.positions.iter().filter_map(|it| diagnosis.holder(it));
        for holder in set_of(holders) {
            held[holder].insert((Reverse(diagnosis.lag_of(&found.reader)), &found.id));
        }
    }
    let all = survey.transactions.iter().map(|(_, it)| it).zip(held);
    let all = all.filter(|(it, _)| may_see(request, it) && it.id.contains(&search));
    let mut all = Vec::from_iter(all.map(|(transaction, held)| {
        let transaction = redacted(request, transaction.clone());
        let held_records = transaction.partitions.iter().filter_map(|it| {
            let bounds = diagnosis.bounds.of.get(&(it.topic.as_str(), it.partition))?;
            Some(bounds.end.saturating_sub(it.first_offset?.max(bounds.stable_end?)))
        });
        let age_ms = diagnosis.ms_since(transaction.started_ms);
        TransactionSummary {
            age_ms,
            hanging: age_ms >= diagnosis.wait_ms,
            held_records: held_records.sum(),
            held_readers_omitted: held.len().saturating_sub(HELD_READERS_MAX),
            held_readers: held
                .into_iter()
                .take(HELD_READERS_MAX)
                .map(|(_, id)| id.clone())
                .collect(),
            transaction,
        }
    }));
    all.retain(|it| hanging.is_none_or(|hanging| hanging == it.hanging));
    if let Some(topic) = topic {
        all.retain(|it| it.transaction.partitions.iter().any(|it| it.topic == topic));
    }
    Listed::whole(all, diagnosis.bounds.unanswered)
}

fn abort(request: &Request, params: AbortTransaction) -> Result<TransactionAborted, Error> {
    let AbortTransaction { protocol, id, started_ms, dry_run } = params;
    request.audit(Resource::TransactionalId, &id, format_args!("abort ({})", protocol.name()));
    if protocol == WriterProtocol::Kafka {
        request.check(Resource::TransactionalId, &id)?;
    }
    let survey = transactions(request, &[]);
    let is_named = |it: &Transaction| {
        (it.protocol, &it.id) == (protocol, &id) && started_ms.is_none_or(|ms| ms == it.started_ms)
    };
    let Some((node, found)) = survey.transactions.iter().find(|(_, it)| is_named(it)) else {
        survey.check_complete()?;
        let why = format!("no transaction {id:?} is open; `thetis transaction list` shows all");
        return Err(Error::not_found(why));
    };
    let is_own = match protocol {
        WriterProtocol::Kafka => found.state != TransactionState::Orphaned,
        WriterProtocol::Pulsar => found.owner.as_deref() == Some(request.caller.principal()),
    };
    if !is_own {
        request.attempt().require_on_cluster(Operation::Alter)?;
    }
    let changes = match found.state {
        TransactionState::Open => {
            vec![(*node, Change::Abort { protocol, id, started_ms: found.started_ms })]
        }
        TransactionState::Orphaned => markers_for(request, &survey, found)?,
        TransactionState::Committing | TransactionState::Aborting => {
            let state = found.state.name();
            let why = format!("{id:?} is {state}; it ends when all its partitions have a leader");
            return Err(Error::conflict(why));
        }
    };
    if !dry_run {
        changes::apply(&request.backend, changes)?;
    }
    Ok(TransactionAborted { transaction: redacted(request, found.clone()), dry_run })
}

/// A marker must not hit a transaction that has begun while the nodes reported. So the coordinators are asked again after the
/// leaders have reported it, and each leader then checks that its partition is unchanged.
fn markers_for(
    request: &Request,
    first: &Survey,
    orphan: &Transaction,
) -> Result<Vec<(u32, Change)>, Error> {
    let second = transactions(request, &[]);
    second.check_complete()?;
    let mut again = second.transactions.iter().map(|(_, it)| it);
    let again = again.find(|it| (it.state, &it.id) == (orphan.state, &orphan.id));
    let again = again.ok_or_else(|| Error::conflict("the transaction has ended meanwhile"))?;
    let its = first.producers.iter().filter(|(_, producer)| {
        let mut places = again.partitions.iter().map(|it| (&it.topic, it.partition));
        again.owner.as_ref() == Some(&producer.id)
            && places.any(|it| it == (&producer.topic, producer.partition))
    });
    Ok(its.map(|(node, it)| (*node, Change::AbortOrphan(it.clone()))).collect())
}

/// All transactions, and the readers of these kinds.
fn transactions(request: &Request, kinds: &[ReaderKind]) -> Survey {
    Survey::take(request, &Query { kinds: kinds.to_vec(), transactions: true, ..Query::default() })
}

fn may_describe(request: &Request, topic: &str) -> bool {
    request.caller.may(Operation::Describe, Resource::Topic, topic)
}

/// Whether the user has begun a transaction of Pulsar, or may describe the cluster.
fn knows_owner(request: &Request, transaction: &Transaction) -> bool {
    let caller = &request.caller;
    transaction.owner.as_deref() == Some(caller.principal()) || caller.may_all(Operation::Describe)
}

pub(super) fn may_see(request: &Request, transaction: &Transaction) -> bool {
    let Transaction { protocol, state, id, partitions, .. } = transaction;
    let on_topics = match (protocol, state) {
        (WriterProtocol::Pulsar, _) => Operation::Describe,
        // It is known from the producers of its partitions.
        (WriterProtocol::Kafka, TransactionState::Orphaned) => Operation::Read,
        (WriterProtocol::Kafka, _) => {
            return request.caller.may(Operation::Describe, Resource::TransactionalId, id);
        }
    };
    let mut topics = partitions.iter().map(|it| &it.topic);
    knows_owner(request, transaction)
        || !partitions.is_empty()
            && topics.all(|it| request.caller.may(on_topics, Resource::Topic, it))
}

/// Without the topics and the user that the caller may not know of.
fn redacted(request: &Request, mut transaction: Transaction) -> Transaction {
    transaction.partitions.retain(|it| may_describe(request, &it.topic));
    if transaction.protocol == WriterProtocol::Pulsar && !knows_owner(request, &transaction) {
        transaction.owner = None;
    }
    transaction
}
