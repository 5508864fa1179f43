//! The transaction coordinators of this node: one state machine for each partition of their topic that it leads. Also asks
//! those of other nodes whether a partition is in a transaction.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, CatalogError};
use thetis_types::{boxed, map_of, set_of};
use tokio::sync::mpsc::unbounded_channel;

use super::record::decode_value;
use super::{
    Coordinator, Loading, MarkerWriter, Markers, Partitions, Producer, Request, Response, Settings,
};
use crate::coordinator::backup::Waits;
use crate::coordinator::machine::{Effect, Event, Now, Record};
use crate::coordinator::memory::{CoordinatorMemory, Room};
use crate::coordinator::{Coordinators, Machine, Unreachable};
use crate::peers::Peers;
use crate::wire::{AddPartitionsToTxnRequest, AddPartitionsToTxnTransaction, ErrorCode, TxnTopic};

/// The topic that holds the state of transactions.
pub(crate) const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Version in which nodes ask each other whether a partition is in a transaction.
const VERIFY_VERSION: i16 = 5;

impl Machine for Coordinator {
    const TOPIC: &'static str = TRANSACTIONS_TOPIC;
    const WAITS_FOR_BACKUP: Waits = Waits::Machine;
    type Request = Request;
    type Response = Response;
    type Task = Markers;
    type Loading = Loading;
    type Settings = Settings;

    fn load(settings: &Settings, _catalog: &Arc<Catalog>) -> Loading {
        Loading::new(settings.clone())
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

    fn bytes(&self) -> usize {
        self.bytes
    }

    fn set_room(&mut self, room: Room) {
        self.room = room;
    }

    fn topics_of(record: &Record) -> Vec<String> {
        let transaction = record.value.iter().flat_map(decode_value);
        transaction.flat_map(|it| it.partitions.into_keys()).collect()
    }
}

/// All transactions of this node: those whose partitions of the topic it serves.
pub(crate) struct Transactions {
    pub(crate) coordinators: Coordinators<Coordinator>,
    peers: Arc<Peers>,
}

impl Transactions {
    /// Loads the partitions of the topic that are here. Their markers are written by `writer`, as long as that exists.
    pub(crate) fn open(
        catalog: &Arc<Catalog>,
        settings: Settings,
        partition_count: u32,
        peers: Arc<Peers>,
        writer: &Arc<MarkerWriter>,
        memory: Arc<CoordinatorMemory>,
    ) -> Result<Transactions, CatalogError> {
        let (tasks, decided) = unbounded_channel();
        let coordinators = Coordinators::open(catalog, settings, partition_count, tasks, memory)?;
        tokio::spawn(boxed(MarkerWriter::run(Arc::downgrade(writer), decided)));
        Ok(Transactions { coordinators, peers })
    }

    /// Asks the coordinator of a transactional id.
    pub(crate) async fn ask(&self, id: &str, request: Request) -> Result<Response, Unreachable> {
        self.coordinators.ask(id, request).await
    }

    /// Shows the transactions that have partitions without a marker. `show` must be quick: requests wait meanwhile.
    pub(crate) fn each_open(&self, mut show: impl FnMut(&str, &super::Transaction)) {
        self.coordinators.each(|_, coordinator| {
            for (id, slot) in &coordinator.slots {
                slot.durable
                    .iter()
                    .filter(|it| !it.partitions.is_empty())
                    .for_each(|it| show(id, it));
            }
        });
    }

    /// Other partitions of the topic are served here than before.
    pub(crate) async fn follow(&self) {
        self.coordinators.follow().await;
    }

    /// Whether a partition is in the transaction of a producer that writes to it; the code for that producer if not.
    pub(crate) async fn verify(
        &self,
        id: &str,
        producer: Producer,
        topic: &str,
        partition: i32,
    ) -> Result<(), ErrorCode> {
        let topics = vec![TxnTopic { name: topic.to_owned(), partitions: vec![partition] }];
        let request =
            Request::Verify { id: id.to_owned(), producer, topic: topic.to_owned(), partition };
        self.ask_of(id, producer, topics, request).await
    }

    /// Takes a partition into the transaction of a producer that writes to it.
    pub(crate) async fn add(
        &self,
        id: &str,
        producer: Producer,
        topic: &str,
        partition: i32,
    ) -> Result<(), ErrorCode> {
        let partitions = map_of([(topic.to_owned(), set_of([partition]))]);
        self.add_all(id, producer, partitions).await
    }

    /// [`Transactions::add`] for many partitions, with one write.
    pub(crate) async fn add_all(
        &self,
        id: &str,
        producer: Producer,
        partitions: Partitions,
    ) -> Result<(), ErrorCode> {
        let topic = |(name, indexes): (&String, &BTreeSet<i32>)| TxnTopic {
            name: name.clone(),
            partitions: indexes.iter().copied().collect(),
        };
        let topics = partitions.iter().map(topic).collect();
        let request = Request::Add { id: id.to_owned(), producer, partitions };
        self.ask_of(id, producer, topics, request).await
    }

    /// Asks the coordinator of a transaction about `topics`, also on another node; the code for the producer if it refuses.
    async fn ask_of(
        &self,
        id: &str,
        producer: Producer,
        topics: Vec<TxnTopic>,
        request: Request,
    ) -> Result<(), ErrorCode> {
        let named = AddPartitionsToTxnTransaction {
            transactional_id: id.to_owned(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            verify_only: matches!(request, Request::Verify { .. }),
            topics,
        };
        let code = match self.ask(id, request).await {
            Ok(Response::Done(code)) => code,
            Ok(_) => ErrorCode::UnknownServerError,
            Err(Unreachable::NotAvailable) => ErrorCode::CoordinatorNotAvailable,
            Err(Unreachable::Elsewhere) => self.ask_elsewhere(named).await,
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
    async fn ask_elsewhere(&self, transaction: AddPartitionsToTxnTransaction) -> ErrorCode {
        let id = transaction.transactional_id.clone();
        let Some(stream) = self.coordinators.stream_of(&id) else {
            return ErrorCode::CoordinatorNotAvailable;
        };
        let request = AddPartitionsToTxnRequest {
            transactions: vec![transaction],
            ..AddPartitionsToTxnRequest::default()
        };
        let response = self.peers.ask(stream, VERIFY_VERSION, &request).await;
        let response = response.inspect_err(|error| {
            tracing::debug!(id, %error, "the coordinator of a transaction does not respond");
        });
        let results = response.into_iter().flat_map(|response| response.results_by_transaction);
        let mut partitions = results
            .flat_map(|result| result.topic_results)
            .flat_map(|topic| topic.results_by_partition);
        partitions.next().map_or(ErrorCode::CoordinatorNotAvailable, |it| it.partition_error_code)
    }
}
