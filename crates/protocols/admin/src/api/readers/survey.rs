//! Collects the reports of all nodes, joins the parts of each reader and transaction, and leaves out the readers and positions
//! that the user may not see.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use thetis_access::{Caller, Operation, Resource};
use thetis_catalog::Catalog;
use thetis_report::{
    Position, Producer, Query, Reader, ReaderKind, ReaderMember, Report, Transaction,
    TransactionPartition, TransactionState, WriterProtocol,
};
use thetis_types::{ColdSort, map_of, set_of};

use super::ReaderName;
use crate::Backend;
use crate::api::{Call, Error, Request, Unanswered};

/// How long a producer must have been silent for its transaction to count as orphaned. Nodes report at slightly different
/// times, and a transaction may begin or end between them.
const ORPHAN_SILENCE_MS_MIN: i64 = 10_000;

pub(super) const REPORT: Call<Query, NodeReport> = Call::new("readers.report", report);

#[derive(Serialize, Deserialize)]
pub(super) struct NodeReport {
    report: Report,
    /// The shards that the node led before and after it made the report.
    shards: Vec<u32>,
}

fn report(backend: &Backend, query: Query) -> Result<NodeReport, Error> {
    let shards = Vec::from_iter(backend.catalog.stores().iter().map(|it| it.limits().shard));
    if let Some(topic) = &query.topic {
        // It may be new.
        backend.catalog.find(topic).map_err(Error::unavailable)?;
    }
    let mut report = Report::default();
    for source in backend.sources.all() {
        source.report_local(&query, &mut report)?;
    }
    // invariant CONFIRM
    shards
        .iter()
        .try_for_each(|it| backend.catalog.leadership.confirm_shard(*it))
        .map_err(Error::unavailable)?;
    Ok(NodeReport { report, shards: shards.iter().map(|it| it.0).collect() })
}

/// A reader with all its partitions.
pub(super) struct Found {
    pub(super) id: ReaderName,
    pub(super) reader: Reader,
    /// The node that has reported it first: of a group, its coordinator.
    pub(super) node: u32,
}

/// What the cluster has reported. Transactions and producers come with the node that has reported them.
#[derive(Default)]
pub(super) struct Survey {
    /// By name.
    pub(super) readers: Vec<Found>,
    /// The oldest first, including those that the user may not see.
    pub(super) transactions: Vec<(u32, Transaction)>,
    pub(super) producers: Vec<(u32, Producer)>,
    pub(super) answered: Vec<u32>,
    pub(super) unanswered: Vec<Unanswered>,
    /// Metadata and the leaders of all shards have responded. A node that leads nothing may be away.
    is_complete: bool,
}

impl Survey {
    pub(super) fn take(request: &Request, query: &Query) -> Survey {
        Survey::take_for(&request.backend, &request.caller, query)
    }

    pub(super) fn take_for(backend: &Backend, caller: &Caller, query: &Query) -> Survey {
        Survey::take_without(backend, caller, query, Vec::new())
    }

    /// The same without the nodes that were `silent` a moment ago.
    pub(super) fn take_without(
        backend: &Backend,
        caller: &Caller,
        query: &Query,
        silent: Vec<Unanswered>,
    ) -> Survey {
        let mut survey = Survey { unanswered: silent, ..Survey::default() };
        let mut parts: BTreeMap<ReaderName, (u32, Vec<Reader>)> = BTreeMap::new();
        for (node, report) in survey.collect(backend, query) {
            for reader in report.readers {
                parts.entry(ReaderName::of(&reader)).or_insert((node, Vec::new())).1.push(reader);
            }
            survey.transactions.extend(report.transactions.into_iter().map(|it| (node, it)));
            survey.producers.extend(report.producers.into_iter().map(|it| (node, it)));
        }
        let visible = parts.into_iter().filter(|(id, _)| may_see(caller, id));
        let found = |(id, (node, parts))| Some(Found { id, reader: joined(parts)?, node });
        survey.readers = visible.filter_map(found).collect();
        survey.check_positions(&backend.catalog, caller);
        if query.transactions {
            survey.join_transactions(backend.now_ms());
        }
        survey
    }

    fn collect(&mut self, backend: &Backend, query: &Query) -> Vec<(u32, Report)> {
        let replies = REPORT.on_all_but(backend, query, &self.unanswered);
        let led = set_of(replies.answered.iter().flat_map(|(_, it)| &it.shards));
        self.is_complete =
            !led.is_empty() && backend.catalog.view().shards.keys().all(|it| led.contains(&it.0));
        self.answered = replies.answered.iter().map(|(node, _)| *node).collect();
        self.unanswered = replies.unanswered;
        let (node, mut stored) = (backend.node_id(), Report::default());
        let mut sources = backend.sources.all().into_iter();
        if let Err(failure) = sources.try_for_each(|it| it.report_stored(query, &mut stored)) {
            self.is_complete = false;
            self.unanswered.push(Unanswered { node, why: Error::from(failure).error });
        }
        if !self.is_complete && self.unanswered.is_empty() {
            let why = "some partitions have no leader at the moment".to_owned();
            self.unanswered.push(Unanswered { node, why });
        }
        let reports = replies.answered.into_iter().map(|(node, it)| (node, it.report));
        reports.chain([(node, stored)]).collect()
    }

    /// Refuses a conclusion from something's absence while a part of the cluster is silent.
    pub(super) fn check_complete(&self) -> Result<(), Error> {
        match self.unanswered.first().filter(|_| !self.is_complete) {
            Some(Unanswered { why, .. }) => Err(Error::unavailable(format!("{why}; try again"))),
            None => Ok(()),
        }
    }

    /// Removes positions in hidden and deleted topics. Adds empty ones where a subscription's leader may have been silent.
    fn check_positions(&mut self, catalog: &Catalog, caller: &Caller) {
        let exists = |it: &Position| {
            catalog.get(&it.topic).is_some_and(|topic| it.partition < topic.partition_count())
        };
        if !self.readers.iter().flat_map(|it| &it.reader.positions).all(exists) {
            // If this fails, a new topic is left out for now.
            let _ = catalog.refresh_all();
        }
        for Found { id, reader, .. } in &mut self.readers {
            let positions = &mut reader.positions;
            positions.retain(|it| {
                exists(it) && caller.may(Operation::Describe, Resource::Topic, &it.topic)
            });
            if !self.is_complete
                && id.kind == ReaderKind::Subscription
                && let Some(topic) = id.topic.as_ref().and_then(|it| catalog.get(it))
            {
                let empty = |partition| Position {
                    topic: topic.name.clone(),
                    partition,
                    ..Position::default()
                };
                positions.extend((0..topic.partition_count()).map(empty));
            }
            positions.cold_sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
            positions.dedup_by(|a, b| (&a.topic, a.partition) == (&b.topic, b.partition));
        }
    }

    /// Gives Kafka's transactions the first offsets that the leaders know, and adds those that only leaders know.
    fn join_transactions(&mut self, now_ms: i64) {
        let producers = self.producers.iter().map(|(_, it)| it);
        let mut open =
            map_of(producers.map(|it| ((it.id.clone(), it.topic.clone(), it.partition), it)));
        for (_, transaction) in &mut self.transactions {
            let Some(owner) = &transaction.owner else { continue };
            for part in &mut transaction.partitions {
                if let Some(producer) =
                    open.remove(&(owner.clone(), part.topic.clone(), part.partition))
                {
                    part.first_offset = producer.transaction_offset;
                }
            }
        }
        let is_silent = |it: &&Producer| it.last_write_ms <= Some(now_ms - ORPHAN_SILENCE_MS_MIN);
        let orphans =
            Vec::from_iter(open.into_values().filter(|_| self.is_complete).filter(is_silent));
        self.transactions.extend(orphans.chunk_by(|a, b| a.id == b.id).map(|it| (0, orphan(it))));
        self.transactions
            .cold_sort_by(|(_, a), (_, b)| (a.started_ms, &a.id).cmp(&(b.started_ms, &b.id)));
    }
}

/// The transaction that one producer has open in these partitions.
fn orphan(parts: &[&Producer]) -> Transaction {
    let partitions = parts.iter().map(|it| TransactionPartition {
        topic: it.topic.clone(),
        partition: it.partition,
        subscription: None,
        first_offset: it.transaction_offset,
    });
    Transaction {
        protocol: WriterProtocol::Kafka,
        id: format!("producer-{}", parts[0].id),
        state: TransactionState::Orphaned,
        owner: Some(parts[0].id.clone()),
        started_ms: parts.iter().filter_map(|it| it.last_write_ms).min().unwrap_or(0),
        timeout_ms: None,
        partitions: partitions.collect(),
    }
}

pub(super) fn may_see(caller: &Caller, id: &ReaderName) -> bool {
    match (&id.topic, id.kind) {
        (None, _) => caller.may(Operation::Describe, Resource::Group, &id.name),
        (Some(topic), ReaderKind::Cursor) => caller.may(Operation::Read, Resource::Topic, topic),
        (Some(topic), _) => caller.may(Operation::Describe, Resource::Topic, topic),
    }
}

/// One reader from its reports for single partitions.
fn joined(mut parts: Vec<Reader>) -> Option<Reader> {
    if parts.len() == 1 {
        return parts.pop();
    }
    let members = joined_members(&parts);
    let obstacle = parts.iter_mut().filter_map(|it| it.obstacle.take()).max_by_key(|it| it.age_ms);
    let positions = parts.iter_mut().flat_map(|it| it.positions.drain(..)).collect();
    let busiest = parts.into_iter().max_by_key(|it| it.members.len())?;
    Some(Reader { members, positions, obstacle, ..busiest })
}

/// A Pulsar consumer joins each partition by itself, and several may have the same name.
fn joined_members(parts: &[Reader]) -> Vec<ReaderMember> {
    let mut all: BTreeMap<_, ReaderMember> = BTreeMap::new();
    for part in parts {
        let mut namesakes: HashMap<_, usize> = HashMap::new();
        for member in &part.members {
            let number = namesakes.entry((&member.id, &member.host)).or_default();
            *number += 1;
            let add = |sum: &mut ReaderMember| {
                sum.partitions += member.partitions;
                sum.unacked = sum.unacked.zip(member.unacked).map(|(a, b)| a + b);
                sum.permits = sum.permits.zip(member.permits).map(|(a, b)| a.saturating_add(b));
            };
            all.entry((&member.id, &member.host, *number))
                .and_modify(add)
                .or_insert_with(|| member.clone());
        }
    }
    all.into_values().collect()
}
