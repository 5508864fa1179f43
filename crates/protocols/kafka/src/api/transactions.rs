//! Transactions, from the wire to their coordinators and partitions, and back. The rules are in [`crate::transaction`].

use std::collections::HashSet;
use std::time::Duration;

use thetis_types::{map_of, set_of};

use super::blocking;
use super::groups::{offsets_partition, unexpected};
use crate::broker::Broker;
use crate::cluster::epochs::NO_EPOCH;
use crate::cluster::nodes::Nodes;
use crate::group::OFFSETS_TOPIC;
use crate::partition::{ActiveProducer as Active, End};
use crate::transaction::{Partitions, Producer, Request, Response, State, Transaction};
use crate::wire::{
    ActiveProducer, AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse, AddPartitionsToTxnResult, AddPartitionsToTxnTransaction,
    DescribeProducersPartition, DescribeProducersRequest, DescribeProducersResponse,
    DescribeProducersTopicResponse, DescribeTransactionsRequest, DescribeTransactionsResponse,
    DescribedTransaction, DescribedTransactionTopic, EndTxnRequest, EndTxnResponse, ErrorCode,
    InitProducerIdRequest, InitProducerIdResponse, ListTransactionsRequest,
    ListTransactionsResponse, ListedTransaction, PartitionOutcome, TxnPartitionResult, TxnTopic,
    TxnTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse, WrittenTxnMarker,
    WrittenTxnMarkerTopic,
};

/// First version of each request whose clients know `PRODUCER_FENCED`.
const FENCED_VERSION_MIN: i16 = 2;

/// The same for InitProducerId.
const BEGIN_FENCED_VERSION_MIN: i16 = 4;

/// First version of EndTxn that gives the producer its next epoch (KIP-890).
const RENEWING_VERSION_MIN: i16 = 5;

/// First value of the feature `transaction.version` under which the producer epoch rises with each end.
const BUMPING_TRANSACTION_VERSION_MIN: i8 = 2;

pub(super) async fn begin(
    broker: &Broker,
    request: InitProducerIdRequest,
    version: i16,
) -> InitProducerIdResponse {
    match producer(broker, request).await {
        Ok(Producer { id: producer_id, epoch: producer_epoch }) => {
            InitProducerIdResponse { producer_id, producer_epoch, ..Default::default() }
        }
        Err(code) => {
            let is_unknown =
                code == ErrorCode::ProducerFenced && version < BEGIN_FENCED_VERSION_MIN;
            let error_code = if is_unknown { ErrorCode::InvalidProducerEpoch } else { code };
            InitProducerIdResponse { producer_epoch: -1, ..error_code.into() }
        }
    }
}

/// An id for a producer, and the epoch to go with it.
async fn producer(broker: &Broker, request: InitProducerIdRequest) -> Result<Producer, ErrorCode> {
    let id = request.transactional_id;
    let is_half_known = (request.producer_id == -1) != (request.producer_epoch == -1);
    if id.as_ref().is_some_and(String::is_empty) || is_half_known {
        return Err(ErrorCode::InvalidRequest);
    }
    let timeout_ms = request.transaction_timeout_ms;
    let timeout = u64::try_from(timeout_ms).map_or(Duration::ZERO, Duration::from_millis);
    let max = broker.settings.transactions.timeout_max;
    if id.is_some() && (timeout.is_zero() || timeout > max) {
        // The response has no room for words.
        tracing::info!(
            transactional_id = id,
            timeout_ms,
            ?max,
            "refused a producer whose transaction.timeout.ms is not within kafka.transaction_timeout_max"
        );
        return Err(ErrorCode::InvalidTransactionTimeout);
    }
    let unused = unused_id(broker)?;
    let Some(id) = id else { return Ok(Producer { id: unused, epoch: 0 }) };
    let known = Producer { id: request.producer_id, epoch: request.producer_epoch };
    let known = Some(known).filter(|known| known.id >= 0);
    let ask = Request::Begin { id: id.clone(), timeout_ms, known, unused };
    next_producer(broker, &id, ask).await
}

/// Asks a coordinator for something that gives the producer its next epoch.
async fn next_producer(broker: &Broker, id: &str, ask: Request) -> Result<Producer, ErrorCode> {
    match broker.transactions.ask(id, ask).await? {
        Response::Producer(producer) => producer,
        other => Err(unexpected(&other)),
    }
}

pub(super) async fn add_partitions(
    broker: &Broker,
    request: AddPartitionsToTxnRequest,
    version: i16,
) -> AddPartitionsToTxnResponse {
    if version < 4 {
        let transaction = AddPartitionsToTxnTransaction {
            transactional_id: request.v3_and_below_transactional_id,
            producer_id: request.v3_and_below_producer_id,
            producer_epoch: request.v3_and_below_producer_epoch,
            verify_only: false,
            topics: request.v3_and_below_topics,
        };
        return AddPartitionsToTxnResponse {
            results_by_topic_v3_and_below: add(broker, transaction, version).await.topic_results,
            ..AddPartitionsToTxnResponse::default()
        };
    }
    let mut results_by_transaction = Vec::new();
    for transaction in request.transactions {
        results_by_transaction.push(add(broker, transaction, version).await);
    }
    AddPartitionsToTxnResponse { results_by_transaction, ..AddPartitionsToTxnResponse::default() }
}

/// Takes partitions into a transaction: all of them or none.
async fn add(
    broker: &Broker,
    transaction: AddPartitionsToTxnTransaction,
    version: i16,
) -> AddPartitionsToTxnResult {
    let AddPartitionsToTxnTransaction { transactional_id: id, verify_only, topics, .. } =
        transaction;
    let producer = Producer { id: transaction.producer_id, epoch: transaction.producer_epoch };
    let exists = |topic: &TxnTopic| {
        // Only nodes take internal topics into a transaction.
        let found =
            broker.cluster.topic(&topic.name).filter(|it| version >= 4 || !it.is_internal());
        let exists = |index: &i32| found.as_ref().is_some_and(|it| it.place(*index).is_some());
        topic.partitions.iter().map(exists).collect::<Vec<_>>()
    };
    let exist: Vec<Vec<bool>> = topics.iter().map(exists).collect();
    let all_exist = exist.iter().flatten().all(|exists| *exists);
    let named = topics.iter().map(|it| (it.name.clone(), set_of(it.partitions.iter().copied())));
    let partitions: Partitions = map_of(named);
    let code = match (all_exist, verify_only) {
        // Those that exist are told that their neighbours do not.
        (false, _) => ErrorCode::OperationNotAttempted,
        (true, true) => verify_all(broker, &id, producer, partitions).await,
        (true, false) => {
            let ask = Request::Add { id: id.clone(), producer, partitions };
            done(broker, &id, ask, version).await
        }
    };
    let topic_results = topics.into_iter().zip(exist).map(|(topic, exist)| {
        let results = topic.partitions.into_iter().zip(exist).map(|(partition_index, exists)| {
            let unknown = match version < 4 && thetis_catalog::is_internal(&topic.name) {
                true => ErrorCode::TopicAuthorizationFailed,
                false => ErrorCode::UnknownTopicOrPartition,
            };
            let partition_error_code = if exists { code } else { unknown };
            TxnPartitionResult { partition_index, partition_error_code }
        });
        TxnTopicResult { results_by_partition: results.collect(), name: topic.name }
    });
    AddPartitionsToTxnResult { transactional_id: id, topic_results: topic_results.collect() }
}

async fn verify_all(
    broker: &Broker,
    id: &str,
    producer: Producer,
    partitions: Partitions,
) -> ErrorCode {
    for (topic, partitions) in partitions {
        for partition in partitions {
            let (id, topic) = (id.to_owned(), topic.clone());
            let ask = Request::Verify { id: id.clone(), producer, topic, partition };
            let code = done(broker, &id, ask, FENCED_VERSION_MIN).await;
            if code != ErrorCode::None {
                return code;
            }
        }
    }
    ErrorCode::None
}

pub(super) async fn add_offsets(
    broker: &Broker,
    request: AddOffsetsToTxnRequest,
    version: i16,
) -> Result<AddOffsetsToTxnResponse, ErrorCode> {
    let AddOffsetsToTxnRequest { transactional_id: id, group_id, .. } = request;
    let partitions = set_of([offsets_partition(broker, &group_id)?]);
    let ask = Request::Add {
        id: id.clone(),
        producer: Producer { id: request.producer_id, epoch: request.producer_epoch },
        partitions: map_of([(OFFSETS_TOPIC.to_owned(), partitions)]),
    };
    Ok(done(broker, &id, ask, version).await.into())
}

pub(super) async fn end(
    broker: &Broker,
    request: EndTxnRequest,
    version: i16,
) -> Result<EndTxnResponse, ErrorCode> {
    let id = request.transactional_id;
    let producer = Producer { id: request.producer_id, epoch: request.producer_epoch };
    let commits = request.committed;
    if version < RENEWING_VERSION_MIN {
        let ask = Request::End { id: id.clone(), producer, commits, unused: None };
        return Ok(done(broker, &id, ask, version).await.into());
    }
    if id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    let ask = Request::End { id: id.clone(), producer, commits, unused: Some(unused_id(broker)?) };
    let next = next_producer(broker, &id, ask).await?;
    Ok(EndTxnResponse { producer_id: next.id, producer_epoch: next.epoch, ..Default::default() })
}

fn unused_id(broker: &Broker) -> Result<i64, ErrorCode> {
    blocking(|| broker.producer_ids.next()).map_err(|failed| {
        tracing::warn!(error = %failed, "no producer id could be reserved");
        // As Apache Kafka. After COORDINATOR_NOT_AVAILABLE, Java's producer looks for one also without a transactional id, and fails.
        ErrorCode::CoordinatorLoadInProgress
    })
}

/// Asks a coordinator for something that is done or not; the code for a client of this version.
async fn done(broker: &Broker, id: &str, ask: Request, version: i16) -> ErrorCode {
    if id.is_empty() {
        return ErrorCode::InvalidRequest;
    }
    match broker.transactions.ask(id, ask).await {
        Ok(Response::Done(ErrorCode::ProducerFenced)) if version < FENCED_VERSION_MIN => {
            ErrorCode::InvalidProducerEpoch
        }
        Ok(Response::Done(code)) => code,
        Ok(other) => unexpected(&other),
        Err(why) => why.into(),
    }
}

pub(super) async fn write_markers(
    broker: &Broker,
    request: WriteTxnMarkersRequest,
) -> WriteTxnMarkersResponse {
    let mut markers = Vec::new();
    for marker in request.markers {
        let end = End {
            producer: Producer { id: marker.producer_id, epoch: marker.producer_epoch },
            coordinator_epoch: marker.coordinator_epoch,
            commits: marker.transaction_result,
            is_epoch_bumped: marker.transaction_version >= BUMPING_TRANSACTION_VERSION_MIN,
        };
        let mut topics = Vec::new();
        for topic in marker.topics {
            let mut partitions = Vec::new();
            for partition_index in topic.partition_indexes {
                let written = broker.markers.write_local(&topic.name, partition_index, end).await;
                let error_code = written.err().unwrap_or_default();
                partitions.push(PartitionOutcome { partition_index, error_code });
            }
            topics.push(WrittenTxnMarkerTopic { name: topic.name, partitions });
        }
        markers.push(WrittenTxnMarker { producer_id: marker.producer_id, topics });
    }
    WriteTxnMarkersResponse { markers }
}

/// Any replica responds, as in Apache Kafka. Only the leader knows the producers, so a follower asks it.
pub(super) async fn describe_producers(
    broker: &Broker,
    request: DescribeProducersRequest,
    client: &super::Client,
) -> DescribeProducersResponse {
    let mut response = producers_here(broker, request.clone());
    let nodes = Nodes::of(&broker.cluster);
    let forwarded =
        super::zones::forward(broker, 0, &request, &mut response, |topic, partition| {
            nodes
                .other_leader(partition)
                .filter(|_| !client.is_node && nodes.has_replica(topic, partition))
        });
    Box::pin(forwarded).await;
    response
}

fn producers_here(broker: &Broker, request: DescribeProducersRequest) -> DescribeProducersResponse {
    let since = broker.catalog.confirmations.now();
    let topics = request.topics.into_iter().map(|asked| {
        let topic = broker.cluster.topic(&asked.name);
        let partitions = asked.partition_indexes.into_iter().map(|partition_index| {
            let stream =
                broker.cluster.led_stream(topic.as_ref(), partition_index, NO_EPOCH, since);
            let active = stream.and_then(|stream| {
                broker
                    .active_producers(&asked.name, stream)
                    .map_err(|_unreadable| ErrorCode::KafkaStorageError)
            });
            let (error_code, active) = match active {
                Ok(active) => (ErrorCode::None, active),
                Err(_) if topic.is_none() && !super::topics::is_legal_name(&asked.name) => {
                    (ErrorCode::InvalidTopicException, Vec::new())
                }
                Err(code) => (code, Vec::new()),
            };
            let active_producers = active.into_iter().map(of_active).collect();
            DescribeProducersPartition { partition_index, active_producers, ..error_code.into() }
        });
        DescribeProducersTopicResponse { partitions: partitions.collect(), name: asked.name }
    });
    DescribeProducersResponse { topics: topics.collect(), ..DescribeProducersResponse::default() }
}

fn of_active(active: Active) -> ActiveProducer {
    ActiveProducer {
        producer_id: active.producer.id,
        producer_epoch: active.producer.epoch.into(),
        last_sequence: active.last_sequence,
        last_timestamp: active.last_append_ms,
        coordinator_epoch: active.coordinator_epoch,
        current_txn_start_offset: active.transaction_from.map_or(-1, |from| from.0.cast_signed()),
    }
}

pub(super) async fn describe(
    broker: &Broker,
    request: DescribeTransactionsRequest,
) -> DescribeTransactionsResponse {
    let mut transaction_states = Vec::new();
    for id in request.transactional_ids {
        let ask = Request::Describe { id: id.clone() };
        let found = match broker.transactions.ask(&id, ask).await {
            _ if id.is_empty() => Err(ErrorCode::InvalidRequest),
            Ok(Response::Transactions(mut found)) => found
                .pop()
                .map(|(_, transaction)| transaction)
                .ok_or(ErrorCode::TransactionalIdNotFound),
            Ok(other) => Err(unexpected(&other)),
            Err(why) => Err(why.into()),
        };
        transaction_states.push(match found {
            Ok(transaction) => described(id, transaction),
            Err(error_code) => DescribedTransaction { transactional_id: id, ..error_code.into() },
        });
    }
    DescribeTransactionsResponse { transaction_states, ..DescribeTransactionsResponse::default() }
}

fn described(transactional_id: String, transaction: Transaction) -> DescribedTransaction {
    let topics = transaction.partitions.into_iter().filter(|(_, it)| !it.is_empty());
    let topics = topics.map(|(topic, partitions)| DescribedTransactionTopic {
        topic,
        partitions: partitions.into_iter().collect(),
    });
    DescribedTransaction {
        error_code: ErrorCode::None,
        transactional_id,
        transaction_state: transaction.state.name().to_owned(),
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_start_time_ms: transaction.started_ms,
        producer_id: transaction.producer.id,
        producer_epoch: transaction.producer.epoch,
        topics: topics.collect(),
    }
}

/// The transactions whose id matches `pattern`; without one, all.
async fn matching(
    broker: &Broker,
    pattern: Option<&str>,
    all: Vec<(String, Transaction)>,
) -> Result<Vec<(String, Transaction)>, thetis_pattern::PatternError> {
    let Some(pattern) = pattern.filter(|it| !it.is_empty()) else { return Ok(all) };
    let found = thetis_pattern::with_pattern(&broker.settings.clients, pattern, |pattern| {
        let mut matching = Vec::new();
        for (id, transaction) in all {
            if pattern.matches(&id)? {
                matching.push((id, transaction));
            }
        }
        Ok(matching)
    });
    found.await
}

pub(super) async fn list(
    broker: &Broker,
    request: ListTransactionsRequest,
) -> Result<ListTransactionsResponse, ErrorCode> {
    let responses = broker.transactions.coordinators.ask_all(&Request::List).await?;
    let now_ms = broker.catalog.environment().clock.wall_ms();
    let states = &request.state_filters;
    let names: HashSet<&str> = states.iter().map(String::as_str).collect();
    let producers: HashSet<_> = request.producer_id_filters.iter().collect();
    let is_asked = |it: &Transaction| {
        let runs_ms = now_ms.saturating_sub(it.started_ms);
        let is_long = it.state == State::Ongoing && runs_ms > request.duration_filter;
        (states.is_empty() || names.contains(it.state.name()))
            && (producers.is_empty() || producers.contains(&it.producer.id))
            && (request.duration_filter < 0 || is_long)
    };
    let known = responses.into_iter().filter_map(|response| match response {
        Response::Transactions(known) => Some(known),
        _ => None,
    });
    let asked = known.flatten().filter(|(_, it)| is_asked(it)).collect();
    let matching = matching(broker, request.transactional_id_pattern.as_deref(), asked).await;
    let matching = matching.map_err(|_| ErrorCode::InvalidRegularExpression)?;
    let listed = matching.into_iter().map(|(id, it)| ListedTransaction {
        transactional_id: id,
        producer_id: it.producer.id,
        transaction_state: it.state.name().to_owned(),
    });
    // Apache Kafka has two more, which no transaction has here.
    let is_state = |name: &str| {
        matches!(name, "Dead" | "PrepareEpochFence")
            || State::ALL.iter().any(|state| state.name() == name)
    };
    Ok(ListTransactionsResponse {
        transaction_states: listed.collect(),
        unknown_state_filters: states.iter().filter(|it| !is_state(it)).cloned().collect(),
        ..ListTransactionsResponse::default()
    })
}
