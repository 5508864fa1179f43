//! What the protocol servers keep on one node: Kafka's partitions and coordinators, and the cursors of subscriptions. The
//! product's code decides everything. Its handlers need tokio, so this module connects the parts with threads, as they do.
//!
//! Everywhere `None` is an error after which the client tries again, perhaps on another node.

mod calls;
mod coordinator;
mod markers;
mod subscription;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{AdmittedAppend, Catalog};
use thetis_compaction::Progress;
use thetis_cursor::Position;
use thetis_kafka::group;
use thetis_kafka::group::message::{Commit, InTransaction};
use thetis_kafka::partition::producers::Refusal;
use thetis_kafka::partition::{Partition, Placed, Refused, Tried};
use thetis_kafka::records::BatchBuilder;
use thetis_kafka::transaction::{self, Request, Response};
use thetis_kafka::wire::{
    ErrorCode, OffsetCommitPartition, OffsetCommitTopic, OffsetFetchGroup, OffsetFetchTopic,
};
use thetis_stream::{AppendBackoff, Stream};
use thetis_types::sync::Mutex;
use thetis_types::{Offset, thread};

pub(super) use calls::{Brokers, CLIENT, Deadline};
use coordinator::Slot;

use crate::chance::once_in;
use crate::disk::Line;
use crate::kafka::front::{EXPIRATION, append_of};
use crate::kafka::writer::TOPIC;
use crate::kafka::{COMPACTED, compaction, compaction_configs};

/// The topic of the transaction coordinator, which has one partition.
pub(super) const TRANSACTIONS_TOPIC: &str = "__transaction_state";
const TICK_EVERY: Duration = Duration::from_millis(100);
const COMPACT_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Broker {
    pub(super) node: u32,
    pub(super) line: Arc<Line>,
    catalog: Arc<Catalog>,
    brokers: Arc<Brokers>,
    partitions: Mutex<BTreeMap<usize, Arc<Partition>>>,
    transactions: Slot<transaction::Coordinator>,
    groups: Slot<group::Coordinator>,
    cursor_logs: Mutex<subscription::Logs>,
    /// With the stream that it was loaded for.
    subscription: Mutex<Option<(Stream, Position)>>,
}

impl Broker {
    /// Fires timers and saves snapshots, until the process ends.
    fn maintain(self: &Arc<Broker>) {
        while self.line.call(Duration::ZERO).is_ok() {
            if let Some(running) = self.transactions.current(self) {
                for markers in running.tick(self) {
                    let (broker, running) = (self.clone(), running.clone());
                    self.brokers.run(move || broker.complete(&running, markers));
                }
            }
            if let Some(running) = self.groups.current(self) {
                running.tick(self);
            }
            if once_in(20) {
                let partitions = self.partitions.lock().clone();
                // The next snapshot makes up for one that fails.
                self.brokers.run(move || partitions.values().for_each(|it| drop(it.save())));
            }
            thread::sleep(TICK_EVERY);
        }
    }

    /// Compacts a partition whenever it is here, until the process ends.
    fn compact(&self) {
        let configs = compaction_configs(true);
        while !self.line.is_cut() {
            if let Some(partition) = self.partition(COMPACTED) {
                let done = compaction::round(&partition, configs.typed(), &mut Progress::default());
                if done.is_ok_and(|has_new_form| has_new_form) {
                    self.brokers.tally.count("kafka: compacted");
                }
            }
            thread::sleep(COMPACT_EVERY);
        }
    }

    /// A partition that this node believes it serves.
    fn stream(&self, topic: &str, index: usize) -> Option<Stream> {
        self.catalog.get(topic)?.partitions[index].here().cloned()
    }

    /// The node that serves a partition, as far as this one knows.
    fn leader(&self, topic: &str, index: usize) -> Option<Arc<Broker>> {
        let stream = self.catalog.get(topic)?.partitions[index].id();
        self.brokers.get(self.catalog.view().server_of(stream)?.id)
    }

    pub(super) fn partition(&self, index: usize) -> Option<Arc<Partition>> {
        let mut partitions = self.partitions.lock();
        let stream = self.stream(TOPIC, index)?;
        if !partitions.get(&index).is_some_and(|known| known.stream().is_same(&stream)) {
            let meta = self.catalog.leadership.fenced_meta(&stream).ok()?;
            partitions.insert(index, Arc::new(Partition::new(stream, meta, EXPIRATION)));
        }
        partitions.get(&index).cloned()
    }

    fn now_ms(&self) -> i64 {
        self.catalog.environment().clock.wall_ms()
    }

    /// Asks the transaction coordinator, if it is here.
    pub(super) fn ask(self: &Arc<Self>, request: Request, deadline: Deadline) -> Option<Response> {
        self.transactions.current(self)?.ask(self, request, deadline)
    }

    /// Asks the transaction coordinator, wherever it is, whether a partition is in a transaction.
    fn verify(&self, check: &Request) -> Option<ErrorCode> {
        let (coordinator, check) = (self.leader(TRANSACTIONS_TOPIC, 0)?, check.clone());
        let ask = |broker: &Arc<Broker>, deadline| broker.ask(check, deadline);
        match self.brokers.call(self.node, coordinator, ask)?? {
            Response::Done(code) => Some(code),
            other => unreachable!("{other:?} is no response to a verification"),
        }
    }

    /// The offset of a batch, or why it was refused.
    pub(super) fn produce(
        &self,
        index: usize,
        batch: BatchBuilder,
        check: &Request,
    ) -> Option<Result<Offset, ErrorCode>> {
        let partition = self.partition(index)?;
        let (header, append) = append_of(batch);
        let append = AdmittedAppend::exempt(partition.stream(), &append);
        let mut verified = None;
        loop {
            let backoff = &mut AppendBackoff::default();
            match partition.try_append(&header, append, verified, backoff, self.now_ms()) {
                Ok(Tried::Placed(Placed::New(appending))) => {
                    return Some(Ok(appending.wait().ok()?.range.start));
                }
                Ok(Tried::Placed(Placed::Duplicate { base_offset, .. })) => {
                    return Some(Ok(base_offset));
                }
                Ok(Tried::Placed(Placed::Unverified { ends })) => match self.verify(check)? {
                    ErrorCode::None => verified = Some(ends),
                    code => return Some(Err(code)),
                },
                Err(Refused::Sequence(Refusal::InvalidProducerEpoch)) => {
                    return Some(Err(ErrorCode::ProducerFenced));
                }
                Err(Refused::Sequence(_)) => {
                    // Unlike Kafka's, these clients go back to a leader that was replaced and lacks their last batches.
                    self.catalog.leadership.confirm_served(partition.stream()).ok()?;
                    return Some(Err(ErrorCode::OutOfOrderSequenceNumber));
                }
                Ok(Tried::Later | Tried::InFlight(_)) | Err(_) => return None,
            }
        }
    }

    /// Commits an offset; with `check`, within the transaction that it is about.
    pub(super) fn commit(
        self: &Arc<Self>,
        group_id: String,
        offset: i64,
        check: Option<Request>,
        deadline: Deadline,
    ) -> Option<ErrorCode> {
        let groups = self.groups.current(self)?;
        let mut transaction = None;
        if let Some(check @ (Request::Add { producer, .. } | Request::Verify { producer, .. })) =
            &check
        {
            let count = group::Request::CountEnds { group_id: group_id.clone() };
            let group::Response::Ends(ends) = groups.ask(self, count, deadline)? else {
                return None;
            };
            match self.verify(check)? {
                ErrorCode::None => {}
                code => return Some(code),
            }
            transaction = Some(InTransaction {
                producer_id: producer.id,
                producer_epoch: producer.epoch,
                ends,
            });
        }
        let partition = OffsetCommitPartition { committed_offset: offset, ..Default::default() };
        let commit = group::Request::Commit(Commit {
            group_id,
            member_id: String::new(),
            group_instance_id: None,
            generation: -1,
            retention_ms: None,
            topics: vec![OffsetCommitTopic::named(TOPIC.to_owned(), [partition])],
            transaction,
        });
        let group::Response::Commit(codes) = groups.ask(self, commit, deadline)? else {
            return None;
        };
        (codes[0].1[0].1 == ErrorCode::None).then_some(ErrorCode::None)
    }

    /// The committed offset of a group, or -1. `None` also while a transaction has one that is not decided.
    pub(super) fn fetch_offset(
        self: &Arc<Self>,
        group_id: String,
        deadline: Deadline,
    ) -> Option<i64> {
        let topic = OffsetFetchTopic {
            name: TOPIC.to_owned(),
            partition_indexes: vec![0],
            ..Default::default()
        };
        let group = OffsetFetchGroup { group_id, topics: Some(vec![topic]), ..Default::default() };
        let fetch = group::Request::FetchOffsets { group, requires_stable: true };
        let response = self.groups.current(self)?.ask(self, fetch, deadline)?;
        let group::Response::FetchOffsets(topics) = response else { return None };
        let fetched = &topics[0].partitions[0];
        (fetched.error_code == ErrorCode::None).then_some(fetched.committed_offset)
    }
}
