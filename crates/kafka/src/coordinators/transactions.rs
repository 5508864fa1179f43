//! The transactions of this node: the coordinators of [`crate::transaction`] over their topic, and the ends of
//! transactions on their way to all partitions.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_catalog::{Catalog, CatalogError, Partition, Topic};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::{JoinSet, block_in_place};

use super::{Machine, OFFSETS_TOPIC, Running, Seats, Task, Unasked};
use crate::broker::{Broker, Settings};
use crate::machine::{Effect, Event, Now, Record};
use crate::partition::{End, Refused};
use crate::producers::Refusal;
use crate::transaction::{Coordinator, Loading, Markers, Partitions, Producer, Request, Response};
use crate::wire::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnTransaction, ErrorCode, TxnTopic,
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};

/// The topic that holds the state of transactions.
pub(crate) const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Version in which nodes ask each other whether a partition is in a transaction.
const VERIFY_VERSION: i16 = 5;

/// Version in which they tell each other that one has ended.
const MARKERS_VERSION: i16 = 1;

/// First pause before partitions that could not be told that a transaction has ended are told again.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);

/// Longest such pause.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);

impl Machine for Coordinator {
    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    type Request = Request;
    type Response = Response;
    type Task = Markers;
    type Loading = Loading;

    fn load(settings: &Settings, _catalog: &Arc<Catalog>) -> Loading {
        Loading::new(settings.transactions.clone())
    }

    fn replay(loading: &mut Loading, record: &Record) -> Result<(), String> {
        loading.replay(record).map_err(|error| error.to_string())
    }

    fn start(loading: Loading, now: Now) -> Coordinator {
        loading.start(now)
    }

    fn apply(&mut self, now: Now, event: Event<Request>) -> Vec<Effect<Response, Markers>> {
        self.apply(now, event)
    }

    fn next_deadline(&self) -> Duration {
        self.next_deadline()
    }
}

/// All transactions of this node: those whose partitions of the topic it serves.
pub(crate) struct Transactions {
    seats: Seats<Coordinator>,
}

impl Transactions {
    /// Loads the partitions of the topic that are here. The ends of transactions are to be given to
    /// [`Transactions::end_all`].
    pub(crate) fn open(
        catalog: &Arc<Catalog>,
        settings: &Settings,
    ) -> Result<(Transactions, UnboundedReceiver<Task<Coordinator>>), CatalogError> {
        let (tasks, ends) = unbounded_channel();
        Ok((Transactions { seats: Seats::open(catalog, settings, tasks)? }, ends))
    }

    /// The topic, made if it does not exist. Blocks.
    pub(crate) fn topic(&self, broker: &Broker) -> Result<Arc<Topic>, CatalogError> {
        self.seats.topic(broker)
    }

    /// Asks the coordinator of a transactional id.
    pub(crate) async fn ask(
        &self,
        broker: &Broker,
        id: &str,
        request: Request,
    ) -> Result<Response, Unasked> {
        self.seats.ask(broker, id, request).await
    }

    /// Asks all coordinators of this node the same.
    pub(crate) async fn ask_all(
        &self,
        broker: &Broker,
        request: &Request,
    ) -> Result<Vec<Response>, Unasked> {
        self.seats.ask_all(broker, request).await
    }

    /// Other partitions of the topic are served here than before.
    pub(crate) async fn follow(&self, broker: &Broker) {
        self.seats.follow(broker).await;
    }

    /// Whether a partition is in the transaction of a producer that writes to it; the code for that producer if not.
    pub(crate) async fn verify(
        &self,
        broker: &Broker,
        id: &str,
        producer: Producer,
        topic: &str,
        partition: i32,
    ) -> Result<(), ErrorCode> {
        let named = AddPartitionsToTxnTransaction {
            verify_only: true,
            ..with_partition(id, producer, topic, partition)
        };
        let (id, topic) = (id.to_owned(), topic.to_owned());
        self.ask_of(broker, Request::Verify { id, producer, topic, partition }, named).await
    }

    /// Takes a partition into the transaction of a producer that writes to it.
    pub(crate) async fn add(
        &self,
        broker: &Broker,
        id: &str,
        producer: Producer,
        topic: &str,
        partition: i32,
    ) -> Result<(), ErrorCode> {
        let named = with_partition(id, producer, topic, partition);
        let partitions = Partitions::from([(topic.to_owned(), BTreeSet::from([partition]))]);
        let request = Request::Add { id: id.to_owned(), producer, partitions };
        self.ask_of(broker, request, named).await
    }

    /// Asks the coordinator of a transaction, on another node in the form of `named`; the code for the producer if it refuses.
    async fn ask_of(
        &self,
        broker: &Broker,
        request: Request,
        named: AddPartitionsToTxnTransaction,
    ) -> Result<(), ErrorCode> {
        let code = match self.ask(broker, &named.transactional_id, request).await {
            Ok(Response::Done(code)) => code,
            Ok(_) => ErrorCode::UnknownServerError,
            Err(Unasked::NotAvailable) => ErrorCode::CoordinatorNotAvailable,
            Err(Unasked::Elsewhere) => self.ask_elsewhere(broker, named).await,
        };
        match code {
            ErrorCode::None => Ok(()),
            // Producers do not know the newer code here.
            ErrorCode::ProducerFenced => Err(ErrorCode::InvalidProducerEpoch),
            // The one code for which they try again as long as they may.
            ErrorCode::ConcurrentTransactions
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress
            | ErrorCode::NotCoordinator => Err(ErrorCode::NotEnoughReplicas),
            code => Err(code),
        }
    }

    /// Asks a coordinator on another node about one partition.
    async fn ask_elsewhere(
        &self,
        broker: &Broker,
        transaction: AddPartitionsToTxnTransaction,
    ) -> ErrorCode {
        let id = transaction.transactional_id.clone();
        let Some(shard) = self.seats.shard_of(broker, &id) else {
            return ErrorCode::CoordinatorNotAvailable;
        };
        let request = AddPartitionsToTxnRequest {
            transactions: vec![transaction],
            ..AddPartitionsToTxnRequest::default()
        };
        let answer = broker.peers.ask(broker, shard, VERIFY_VERSION, &request).await;
        let answer = answer.inspect_err(|error| {
            tracing::debug!(id, %error, "the coordinator of a transaction does not answer");
        });
        let results = answer.into_iter().flat_map(|answer| answer.results_by_transaction);
        let mut partitions = results
            .flat_map(|result| result.topic_results)
            .flat_map(|topic| topic.results_by_partition);
        partitions.next().map_or(ErrorCode::CoordinatorNotAvailable, |it| it.partition_error_code)
    }

    /// Brings the ends of transactions to their partitions, as long as the node is there.
    pub(crate) async fn end_all(
        broker: Weak<Broker>,
        mut ends: UnboundedReceiver<Task<Coordinator>>,
    ) {
        while let Some((coordinator, markers)) = ends.recv().await {
            tokio::spawn(end(broker.clone(), coordinator, markers));
        }
    }
}

/// One partition of a producer's transaction.
fn with_partition(
    id: &str,
    producer: Producer,
    topic: &str,
    partition: i32,
) -> AddPartitionsToTxnTransaction {
    AddPartitionsToTxnTransaction {
        transactional_id: id.to_owned(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        verify_only: false,
        topics: vec![TxnTopic { name: topic.to_owned(), partitions: vec![partition] }],
    }
}

/// Brings the end of a transaction to all of its partitions, however often that takes, and tells its coordinator. Stops
/// when that coordinator is deposed: its successor finds the decision in the log and writes all markers again.
async fn end(broker: Weak<Broker>, coordinator: Weak<Running<Coordinator>>, markers: Markers) {
    let Markers { id, producer, commits, partitions } = markers;
    let named = partitions.into_iter();
    let mut left: Vec<(String, i32)> =
        named.flat_map(|(topic, of)| of.into_iter().map(move |it| (topic.clone(), it))).collect();
    let mut pause = RETRY_DELAY_MIN;
    loop {
        let Some(broker) = broker.upgrade() else { return };
        let Some(coordinator) = coordinator.upgrade() else { return };
        let Some(coordinator_epoch) = coordinator.epoch(&broker.catalog) else { return };
        // The log does not say whether the producer epoch rose; the coordinator epoch is enough.
        let end = End { producer, coordinator_epoch, commits, is_epoch_bumped: false };
        let mut tries = JoinSet::new();
        for (topic, partition) in left.drain(..) {
            let broker = broker.clone();
            tries.spawn(async move {
                let told = match end_here(&broker, &topic, partition, end).await {
                    Err(ErrorCode::NotLeaderOrFollower) => {
                        end_elsewhere(&broker, &topic, partition, end).await
                    }
                    told => told,
                };
                (topic, partition, told)
            });
        }
        while let Some(tried) = tries.join_next().await {
            // The runtime stops. The transaction must not count as complete.
            let Ok((topic, partition, told)) = tried else { return };
            match told {
                // Gone, or a later life of the producer has gone on there.
                Ok(())
                | Err(ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidProducerEpoch) => {}
                Err(ErrorCode::TransactionCoordinatorFenced) => {
                    tracing::warn!(
                        topic,
                        partition,
                        id,
                        coordinator_epoch,
                        "a later coordinator has taken over; this one writes no more markers of the transaction"
                    );
                    return;
                }
                Err(code) => {
                    if code == ErrorCode::RequestTimedOut {
                        coordinator.supersede(coordinator_epoch);
                    }
                    tracing::debug!(
                        topic,
                        partition,
                        id,
                        code = code.name(),
                        "a partition does not know yet that a transaction has ended"
                    );
                    left.push((topic, partition));
                }
            }
        }
        if left.is_empty() {
            // Not the present coordinator of the id, which may be writing the markers of a later transaction.
            drop(coordinator.ask(Request::Marked { id }).await);
            return;
        }
        drop((broker, coordinator));
        tokio::time::sleep(pause).await;
        pause = RETRY_DELAY_MAX.min(2 * pause);
    }
}

/// Has another node write into one of its partitions that a transaction has ended. After `RequestTimedOut` the
/// marker may still arrive.
async fn end_elsewhere(
    broker: &Broker,
    topic: &str,
    index: i32,
    end: End,
) -> Result<(), ErrorCode> {
    let found = broker.catalog.get(topic);
    let partition = found.as_ref().and_then(|topic| topic.place(index));
    let shard = partition.ok_or(ErrorCode::UnknownTopicOrPartition)?.id().shard();
    let marker = WritableTxnMarker {
        producer_id: end.producer.id,
        producer_epoch: end.producer.epoch,
        transaction_result: end.commits,
        topics: vec![WritableTxnMarkerTopic {
            name: topic.to_owned(),
            partition_indexes: vec![index],
        }],
        coordinator_epoch: end.coordinator_epoch,
        ..WritableTxnMarker::default()
    };
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    let answer = broker.peers.ask(broker, shard, MARKERS_VERSION, &request).await;
    let answer = answer.map_err(|error| {
        tracing::debug!(topic, partition = index, %error, "its node does not answer");
        match error.kind() {
            io::ErrorKind::AddrNotAvailable | io::ErrorKind::ConnectionRefused => {
                ErrorCode::NotLeaderOrFollower
            }
            _ => ErrorCode::RequestTimedOut,
        }
    })?;
    let topics = answer.markers.into_iter().flat_map(|marker| marker.topics);
    let code = topics.flat_map(|topic| topic.partitions).next().map(|it| it.error_code);
    match code.unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(code),
    }
}

/// Writes into one partition of this node that a transaction has ended.
pub(crate) async fn end_here(
    broker: &Broker,
    topic: &str,
    index: i32,
    end: End,
) -> Result<(), ErrorCode> {
    let found = block_in_place(|| broker.catalog.find(topic));
    let found = found.map_err(|_unavailable| ErrorCode::CoordinatorNotAvailable)?;
    let partition = found.as_ref().and_then(|topic| topic.place(index));
    let stream = match partition.ok_or(ErrorCode::UnknownTopicOrPartition)? {
        Partition::Here(stream) => stream,
        Partition::Elsewhere(_) => return Err(ErrorCode::NotLeaderOrFollower),
    };
    if topic == OFFSETS_TOPIC {
        return broker.groups.end_transaction(broker, index, end).await;
    }
    let now_ms = broker.catalog.environment().clock.wall_ms();
    broker.partition(stream).end_transaction(end, now_ms).await.map_err(|refused| match refused {
        Refused::Sequence(Refusal::InvalidProducerEpoch) => ErrorCode::InvalidProducerEpoch,
        Refused::CoordinatorFenced => ErrorCode::TransactionCoordinatorFenced,
        refused => {
            tracing::warn!(topic, partition = index, error = %refused, "the end of a transaction was not written");
            ErrorCode::KafkaStorageError
        }
    })
}
