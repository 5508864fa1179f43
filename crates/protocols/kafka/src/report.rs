//! The groups, producers and transactions of this node for the admin API, and the changes that operators make to them.

use std::collections::BTreeMap;

use thetis_catalog::{Format, Topic};
use thetis_isolation::kafka::Transactions as _;
use thetis_report::{
    Change, Failure, Namer, PartitionName, Producer, Query, ReaderKind, Report, Source,
    Transaction, TransactionPartition, TransactionState, WriterProtocol,
};
use thetis_stream::Stream;
use thetis_types::Offset;

use crate::broker::Broker;
use crate::coordinator::Unreachable;
use crate::group::{OFFSETS_TOPIC, Reporter, Request, Response, SHARE_TOOL, name_groups};
use crate::partition::{ActiveProducer, End};
use crate::share::deliveries::Deliveries;
use crate::share::progress::new_revision;
use crate::transaction::{self, State};
use crate::wire::{ErrorCode, OffsetCommitPartition, OffsetCommitRequest, OffsetCommitTopic};

impl Source for Broker {
    fn report_local(&self, query: &Query, into: &mut Report) -> Result<(), Failure> {
        if query.kinds.iter().any(|kind| kind.is_group()) {
            let reporter = Reporter { catalog: &self.catalog, query, finished_in };
            self.block_on(self.groups.coordinators.load_all()).map_err(Failure::unavailable)?;
            self.groups.coordinators.each(|_, it| reporter.report(it, &mut into.readers));
        }
        if query.transactions {
            self.block_on(self.transactions.coordinators.load_all())
                .map_err(Failure::unavailable)?;
            self.transactions.each_open(|id, it| into.transactions.push(reported(id, it)));
        }
        let topics = match &query.topic {
            Some(name) if query.producers => Vec::from_iter(self.catalog.get(name)),
            _ if query.producers || query.transactions => self.catalog.list(),
            _ => Vec::new(),
        };
        topics.iter().try_for_each(|topic| self.report_producers(topic, query, into))
    }

    fn name_local(&self, show: Namer<'_>) -> Result<(), Failure> {
        self.block_on(self.groups.coordinators.load_all()).map_err(Failure::unavailable)?;
        self.groups.coordinators.each(|_, it| name_groups(it, show));
        Ok(())
    }

    fn offset_at(&self, stream: &Stream, time_ms: i64) -> Result<Option<Offset>, Failure> {
        self.block_on(crate::api::offset_at(self, stream, time_ms)).map_err(|code| {
            Failure::unavailable(format_args!("the partition cannot be searched: {code:?}"))
        })
    }

    fn change(&self, change: Change) -> Result<(), Failure> {
        match change {
            Change::Reset { kind, name, offsets } => self.reset_group(kind, name, offsets),
            Change::Delete { name, partitions: None, .. } => {
                self.change_group(Request::DeleteGroup { group_id: name })
            }
            Change::Delete { name, partitions: Some(partitions), .. } => {
                let indexes = partitions.into_iter().map(|(topic, it)| (topic, it.cast_signed()));
                self.change_group(Request::DeleteOffsets {
                    group_id: name,
                    topics: by_topic(indexes),
                })
            }
            Change::Abort { id, started_ms, .. } => self.abort(&id, started_ms),
            Change::AbortOrphan(producer) => self.abort_orphan(&producer),
        }
    }
}

impl Broker {
    fn block_on<T>(&self, task: impl Future<Output = T>) -> T {
        self.cleanup.runtime.block_on(task)
    }

    fn report_producers(
        &self,
        topic: &Topic,
        query: &Query,
        into: &mut Report,
    ) -> Result<(), Failure> {
        // Those of a copy belong to its source, and no coordinator here knows their transactions.
        if topic.origin().is_some() {
            return Ok(());
        }
        for (index, place) in (0..).zip(&topic.partitions) {
            let Some(stream) = place.here() else { continue };
            // Loading replays the log, so only a request for the producers of one topic does it.
            let loads = query.producers
                && query.topic.is_some()
                && (topic.format == Format::Kafka || self.partitions.is_cheap(stream));
            let active = match loads || topic.name == OFFSETS_TOPIC {
                true => self.active_producers(&topic.name, stream).map_err(Failure::unavailable)?,
                false => self.partitions.loaded_producers(stream, !query.producers),
            };
            into.producers.extend(active.iter().map(|it| producer(&topic.name, index, it)));
        }
        Ok(())
    }

    fn reset_group(
        &self,
        kind: ReaderKind,
        group_id: String,
        offsets: Vec<(PartitionName, u64)>,
    ) -> Result<(), Failure> {
        let is_share = kind == ReaderKind::ShareGroup;
        let offsets = offsets.into_iter().map(|((topic, index), offset)| {
            let partition = OffsetCommitPartition {
                partition_index: index.cast_signed(),
                committed_offset: offset.cast_signed(),
                committed_leader_epoch: if is_share { new_revision(&self.catalog) } else { -1 },
                committed_metadata: None,
            };
            (topic, partition)
        });
        let topic = |(name, partitions)| OffsetCommitTopic::named(name, partitions);
        let topics = by_topic(offsets).into_iter().map(topic).collect();
        let member_id = if is_share { SHARE_TOOL.to_owned() } else { String::new() };
        let commit = OffsetCommitRequest { group_id, member_id, topics, ..Default::default() };
        self.change_group(Request::Commit(commit.into()))
    }

    fn change_group(&self, request: Request) -> Result<(), Failure> {
        let name = request.group_id().unwrap_or_default().to_owned();
        let code = match self.block_on(self.groups.ask(request))? {
            Response::Commit(topics) | Response::DeleteOffsets(Ok(topics)) => {
                let mut codes = topics.into_iter().flat_map(|it| it.1).map(|it| it.1);
                codes.find(|code| *code != ErrorCode::None).unwrap_or(ErrorCode::None)
            }
            Response::DeleteGroup(code) | Response::DeleteOffsets(Err(code)) => code,
            _ => ErrorCode::UnknownServerError,
        };
        match code {
            ErrorCode::None => Ok(()),
            ErrorCode::GroupIdNotFound => {
                Err(Failure::NotFound(format!("there is no group {name:?}")))
            }
            ErrorCode::NonEmptyGroup
            | ErrorCode::UnknownMemberId
            | ErrorCode::GroupSubscribedToTopic => {
                Err(Failure::Conflict(format!("group {name} has members; stop them first")))
            }
            // Other partitions of the request may have been taken.
            code => Err(Failure::Unknown(format!("the coordinator responded {code:?}; retry"))),
        }
    }

    fn abort(&self, id: &str, started_ms: i64) -> Result<(), Failure> {
        let request = transaction::Request::Abort { id: id.to_owned(), started_ms };
        match self.block_on(self.transactions.ask(id, request))? {
            transaction::Response::Done(ErrorCode::None) => Ok(()),
            transaction::Response::Done(ErrorCode::InvalidTxnState) => Err(has_ended()),
            other => {
                Err(Failure::Unavailable(format!("the coordinator responded {other:?}; retry")))
            }
        }
    }

    /// Writes an abort marker, unless the producer has done anything in the partition since it was `seen`.
    fn abort_orphan(&self, seen: &Producer) -> Result<(), Failure> {
        let (topic, index) = (self.catalog.get(&seen.topic), seen.partition.cast_signed());
        let stream = topic.as_ref().and_then(|topic| topic.partition(index));
        let stream =
            stream.ok_or_else(|| Failure::unavailable("the partition has moved; retry"))?;
        let mut active =
            self.active_producers(&seen.topic, stream).map_err(Failure::unavailable)?.into_iter();
        let same = active.find(|it| producer(&seen.topic, seen.partition, it) == *seen);
        let ActiveProducer { producer, coordinator_epoch, .. } = same.ok_or_else(has_ended)?;
        let end = End { producer, coordinator_epoch, commits: false, is_epoch_bumped: false };
        self.block_on(self.markers.write_local(&seen.topic, index, end))
            .map_err(|code| Failure::Unknown(format!("the marker failed with {code:?}; retry")))
    }
}

/// A coordinator that is lost may have logged the change before.
impl From<Unreachable> for Failure {
    fn from(why: Unreachable) -> Failure {
        Failure::unknown(why)
    }
}

fn has_ended() -> Failure {
    Failure::Conflict("the transaction has ended meanwhile".to_owned())
}

fn by_topic<T>(partitions: impl Iterator<Item = (String, T)>) -> Vec<(String, Vec<T>)> {
    let mut topics: BTreeMap<String, Vec<T>> = BTreeMap::new();
    partitions.for_each(|(topic, it)| topics.entry(topic).or_default().push(it));
    topics.into_iter().collect()
}

/// The records that a share group has finished behind its offset.
fn finished_in(progress: &str) -> u64 {
    u64::MAX - Deliveries::decode(Offset(0), progress).lag(Offset(u64::MAX))
}

fn producer(topic: &str, partition: u32, active: &ActiveProducer) -> Producer {
    Producer {
        protocol: WriterProtocol::Kafka,
        id: active.producer.id.to_string(),
        topic: topic.to_owned(),
        partition,
        epoch: Some(active.producer.epoch),
        last_sequence: Some(active.last_sequence).filter(|it| *it >= 0),
        last_write_ms: Some(active.last_append_ms),
        transaction_offset: active
            .transaction_from
            .filter(|_| topic != OFFSETS_TOPIC)
            .map(|it| it.0),
        host: None,
        connected_ms: None,
    }
}

fn reported(id: &str, transaction: &transaction::Transaction) -> Transaction {
    let partitions = transaction.partitions.iter().flat_map(|(topic, indexes)| {
        indexes.iter().map(|index| TransactionPartition {
            topic: topic.clone(),
            partition: index.cast_unsigned(),
            ..TransactionPartition::default()
        })
    });
    Transaction {
        protocol: WriterProtocol::Kafka,
        id: id.to_owned(),
        state: match transaction.state {
            State::PrepareCommit => TransactionState::Committing,
            State::PrepareAbort => TransactionState::Aborting,
            _ => TransactionState::Open,
        },
        owner: Some(transaction.producer.id.to_string()),
        started_ms: transaction.started_ms,
        timeout_ms: u64::try_from(transaction.timeout_ms).ok(),
        partitions: partitions.collect(),
    }
}
