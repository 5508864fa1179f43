//! The subscriptions, producers and transactions of this protocol for the admin API and the metrics, and the changes that
//! operators make to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_access::Attempt;
use thetis_catalog::Topic;
use thetis_cursor::{Cursor, Cursors};
use thetis_report::{
    Change, Failure, Namer, OpenTransactions, PartitionName, Position, Producer, Query, Reader,
    ReaderKind, Report, Source, Transaction, TransactionPartition, TransactionState,
    WriterProtocol,
};
use thetis_stream::Stream;
use thetis_types::measure::Samples;
use thetis_types::{Offset, OffsetRange, StreamId};

use crate::error::Refused;
use crate::front::Front;
use crate::names::TopicName;
use crate::partition::Partition;
use crate::topics::{is_visible, partition_count};
use crate::transactions::{self, Part, started_ms};
use crate::wire::ServerError;

impl Source for Front {
    fn report_local(&self, query: &Query, into: &mut Report) -> Result<(), Failure> {
        if query.producers {
            let partitions = self.partitions.all();
            let is_asked = |it: &&Arc<Partition>| query.topic.iter().all(|name| *name == it.topic);
            into.producers.extend(partitions.iter().filter(is_asked).flat_map(|it| producers(it)));
        }
        if !query.kinds.contains(&ReaderKind::Subscription) {
            return Ok(());
        }
        let topics = match (&query.topic, &query.only) {
            (Some(name), _) => Vec::from_iter(self.catalog.get(name)),
            (None, Some(only)) => only.keys().filter_map(|it| self.catalog.get(it)).collect(),
            (None, None) => self.catalog.list(),
        };
        let mut shards = BTreeMap::new();
        for (topic, index, stream) in served(&topics) {
            let cursors = self.cursors.among(&mut shards, stream).map_err(Failure::unavailable)?;
            let place =
                Position { topic: topic.name.clone(), partition: index, ..Position::default() };
            report_subscriptions(self, stream, cursors, &place, query, into);
        }
        Ok(())
    }

    fn name_local(&self, show: Namer<'_>) -> Result<(), Failure> {
        let (mut shards, mut before) = (BTreeMap::new(), (None, Vec::new()));
        for (topic, _, stream) in served(&self.catalog.list()) {
            let mut show = |name: &str| show(ReaderKind::Subscription, name, Some(&topic.name));
            let cursors = self.cursors.among(&mut shards, stream).map_err(Failure::unavailable)?;
            // The partitions of a topic mostly have the same subscriptions.
            let is_known =
                |it: &Cursors| before.0 == Some(topic.id) && it.has_names(stream.part(), &before.1);
            if let Some(cursors) = cursors.filter(|it| !is_known(it)) {
                before = (Some(topic.id), cursors.names(stream.part()));
                before.1.iter().for_each(|name| show(name));
            }
            let partition = self.partitions.of(stream);
            let open = partition.map(|it| it.open_subscriptions()).unwrap_or_default();
            open.iter().filter(|it| !it.is_durable()).for_each(|it| show(&it.name));
        }
        Ok(())
    }

    fn report_stored(&self, query: &Query, into: &mut Report) -> Result<(), Failure> {
        if query.transactions {
            let open = self.transactions.open().map_err(Failure::unavailable)?;
            into.transactions.extend(open.into_iter().map(|it| reported(self, it)));
        }
        Ok(())
    }

    fn authorize(&self, attempt: Attempt<'_>, topic: &str, name: &str) -> Result<(), Failure> {
        self.permissions.allow_subscription(attempt, &name_of(topic)?, name).map_err(refusal)
    }

    fn unfinished(&self, stream: &Stream, name: &str, offsets: OffsetRange) -> u64 {
        let count = |cursor: &Cursor| cursor.unfinished_count(offsets);
        let durable = || self.cursors.if_any(stream).ok()??.get(stream.part(), name);
        let open = self.partitions.get(stream.id()).and_then(|it| it.with_cursor(name, count));
        open.or_else(|| Some(durable()?.with_cursor(count))).unwrap_or(offsets.count())
    }

    fn change(&self, change: Change) -> Result<(), Failure> {
        match change {
            Change::Reset { name, offsets, .. } => {
                offsets.iter().try_for_each(|(place, offset)| {
                    change_subscription(self, place, &name, Some(Offset(*offset)))
                })
            }
            Change::Delete { name, partitions, .. } => partitions
                .iter()
                .flatten()
                .try_for_each(|place| change_subscription(self, place, &name, None)),
            Change::Abort { id, .. } => abort(self, &id),
            Change::AbortOrphan(_) => Err(Failure::NotFound("Pulsar has no markers".to_owned())),
        }
    }
}

/// Loads no [`Partition`]: a subscription that nobody uses is only a cursor.
fn report_subscriptions(
    front: &Front,
    stream: &Stream,
    cursors: Option<Arc<Cursors>>,
    place: &Position,
    query: &Query,
    into: &mut Report,
) {
    let partition = front.partitions.of(stream);
    let names = match (&query.only, &partition) {
        (Some(only), _) => only.get(&place.topic).into_iter().flatten().cloned().collect(),
        (None, Some(partition)) => partition.subscription_names(),
        (None, None) => cursors.iter().flat_map(|it| it.names(stream.part())).collect(),
    };
    let locate = |cursor: &Cursor| {
        let first = cursor.first_unfinished(stream.trim_offset());
        let behind = cursor.ranges().filter(|it| it.start > first);
        let finished = behind.map(OffsetRange::count).sum();
        Position { offset: Some(first.0), finished, ..place.clone() }
    };
    for name in names.into_iter().filter(|it| query.wants(ReaderKind::Subscription, it)) {
        let position = match &partition {
            Some(partition) => partition.with_cursor(&name, locate),
            None => cursors
                .as_ref()
                .and_then(|it| Some(it.get(stream.part(), &name)?.with_cursor(locate))),
        };
        let Some(mut position) = position else { continue };
        let mut reader = Reader::without_members(ReaderKind::Subscription, name, "Empty");
        if let Some(partition) = &partition
            && let Some(subscription) = partition.subscription(&reader.name)
        {
            subscription.report(&mut reader, &mut position, partition.admission.unacked_max());
        }
        reader.positions.push(position);
        into.readers.push(reader);
    }
}

fn reported(front: &Front, transaction: transactions::Transaction) -> Transaction {
    let partition = |part: Part| {
        let name = TopicName::parse(&part.topic)?;
        let is_it = |(name, index): &(TopicName, u32)| {
            let topic = front.catalog.get(&name.stored());
            topic.and_then(|it| Some(it.place(index.cast_signed())?.id().0)) == Some(part.stream)
        };
        let (name, partition) = name.partition().filter(is_it).unwrap_or((name, 0));
        let Part { subscription, start: first_offset, .. } = part;
        Some(TransactionPartition { topic: name.stored(), partition, subscription, first_offset })
    };
    let started_ms = started_ms(transaction.id);
    Transaction {
        protocol: WriterProtocol::Pulsar,
        id: transaction.id.to_string(),
        state: TransactionState::Open,
        owner: Some(transaction.owner),
        started_ms,
        timeout_ms: u64::try_from(transaction.deadline_ms - started_ms).ok(),
        partitions: transaction.parts.into_iter().filter_map(partition).collect(),
    }
}

/// Moves a subscription of one partition, or deletes it.
fn change_subscription(
    front: &Front,
    (topic, index): &PartitionName,
    name: &str,
    to: Option<Offset>,
) -> Result<(), Failure> {
    let is_partitioned = front.catalog.get(topic).is_some_and(|it| partition_count(&it) > 0);
    let of = name_of(topic)?.of_stream(is_partitioned, *index);
    let partition = front.partitions.confirmed(&of).map_err(refusal)?;
    if partition.topic != *topic {
        return Err(Failure::Conflict(format!("the topic {of} hides the partition of this name")));
    }
    front.runtime.block_on(async {
        // No consumer joins meanwhile.
        let _turn = partition.admission.turn().await;
        let known = partition.subscribe(name, true, || Err(Refused::subscription(name)));
        let subscription = known.await.map_err(refusal)?;
        let changed = match to {
            Some(to) => subscription.seek(Cursor::at(to)).await,
            None if subscription.is_idle() => partition.unsubscribe(name).await,
            None => {
                return Err(Failure::Conflict(format!("{name} has consumers; stop them first")));
            }
        };
        changed.map_err(|refused| match refused.error {
            ServerError::NotAllowedError => Failure::Conflict(refused.message),
            _ => Failure::unknown(refused),
        })
    })
}

fn abort(front: &Front, id: &str) -> Result<(), Failure> {
    let ended = || Failure::Conflict("the transaction has ended meanwhile".to_owned());
    let id = id.parse().map_err(|_| Failure::NotFound(format!("{id:?} is no transaction id")))?;
    let owner = front.transactions.get(id).map_err(refusal)?.ok_or_else(ended)?.owner;
    front.transactions.end(id, &owner, true).map(drop).map_err(|refused| match refused.error {
        ServerError::TransactionNotFound => ended(),
        _ => Failure::unknown(refused),
    })
}

/// Loads the cursors of all shards, so that [`backlogs`] has those that no client has used yet. Blocks.
pub(crate) fn load_cursors(front: &Front) {
    let mut shards = BTreeMap::new();
    for (.., stream) in served(&front.catalog.list()) {
        if !shards.contains_key(&stream.part().shard())
            && let Err(refused) = front.cursors.among(&mut shards, stream)
        {
            return tracing::debug!(why = refused.message, "cursors wait for their first use");
        }
    }
}

/// The unacknowledged messages in the partitions of this node, by topic and durable subscription. Reads no metadata.
pub(crate) fn backlogs(front: &Front) -> BTreeMap<(String, String), u64> {
    let shards = front.cursors.loaded();
    let topics = if shards.is_empty() { Vec::new() } else { front.catalog.list() };
    let mut backlogs = BTreeMap::new();
    for (topic, _, stream) in served(&topics) {
        let Some(cursors) = shards.get(&stream.part().shard()) else { continue };
        for name in cursors.names(stream.part()) {
            let Some(cursor) = cursors.get(stream.part(), &name) else { continue };
            let stored = OffsetRange::new(stream.trim_offset(), stream.committed_end());
            *backlogs.entry((topic.name.clone(), name)).or_default() +=
                cursor.with_cursor(|it| it.unfinished_count(stored));
        }
    }
    backlogs
}

/// Adds the open transactions whose first partition this node leads, so that the nodes together count each once.
pub(crate) fn measure_transactions(front: &Front, samples: &mut Samples) {
    let mut open = OpenTransactions::default();
    let swept = front.transactions.swept.lock().clone();
    let ours =
        swept.iter().filter(|(stream, _)| front.catalog.store_of(StreamId(*stream)).is_some());
    ours.for_each(|(_, age_ms)| open.add(*age_ms));
    open.measure(WriterProtocol::Pulsar, samples);
}

/// The partitions of `topics` that this node serves to clients of this protocol.
fn served(topics: &[Arc<Topic>]) -> impl Iterator<Item = (&Topic, u32, &Stream)> {
    topics.iter().filter(|it| is_visible(it)).flat_map(|topic| {
        let places = (0..).zip(&topic.partitions);
        places.filter_map(move |(index, place)| Some((&**topic, index, place.here()?)))
    })
}

fn producers(partition: &Partition) -> Vec<Producer> {
    partition.show_producers(|producer| Producer {
        protocol: WriterProtocol::Pulsar,
        id: producer.name.clone(),
        topic: partition.topic.clone(),
        partition: partition.index.unwrap_or(0),
        epoch: None,
        last_sequence: None,
        last_write_ms: None,
        transaction_offset: None,
        host: Some(producer.peer.host.clone()),
        connected_ms: Some(producer.peer.since_ms),
    })
}

fn name_of(topic: &str) -> Result<TopicName, Failure> {
    TopicName::of_stored(topic).ok_or_else(|| refusal(Refused::topic(topic)))
}

/// For a refusal that came before any change.
fn refusal(Refused { error, message }: Refused) -> Failure {
    match error {
        ServerError::TopicNotFound | ServerError::SubscriptionNotFound => {
            Failure::NotFound(message)
        }
        ServerError::AuthorizationError => Failure::Denied(message),
        _ => Failure::Unavailable(message),
    }
}
