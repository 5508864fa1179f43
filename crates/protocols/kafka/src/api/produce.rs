//! Produce. Batches are checked as a broker checks them, and stored byte for byte, but for a largest timestamp that is
//! wrong and what the topic's own configuration changes.

mod batch;
mod direct;
mod joining;
mod schemas;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{
    AdmittedAppend, AppendRefusal, AppendSource, CheckedAppend, MinInSync, Moment, NotLeader,
    REPLICAS_MAX, ReplicaError, Topic,
};
use thetis_stream::{Append, AppendBackoff, Appending, Stream};
use thetis_types::{Entry, ErrorKind, OffsetRange, Outcome, StreamId};

use self::batch::{RECORD_ERRORS_MAX, entry_of};
pub use self::direct::Unacknowledged;
use super::{Reply, SilentFailure, blocking};
use crate::broker::Broker;
use crate::cluster::nodes::Leaders;
use crate::error_codes::{self, abortable, stream_of};
use crate::partition::producers::Refusal;
use crate::partition::{Partition, Placed, Refused as PartitionRefusal, Tried};
use crate::records::{self, Batch, BatchError, BatchHeader, Codec};
use crate::transaction::Producer;
use crate::wire::{
    ErrorCode, FrameError, ProducePartition, ProducePartitionResponse, ProduceRequest,
    ProduceResponse, ProduceTopic, ProduceTopicResponse, RecordError,
};

/// How long a response waits for objects to have a batch that is committed, if its topic promises that.
/// Longer than clients wait by themselves: until they give up, or it is so, nothing can be said that
/// is true and does not make them send the batch again.
pub(super) const PUBLISHED_WAIT_MAX: Duration = Duration::from_secs(300);

/// The value of `acks` for which `min.insync.replicas` holds.
const ACKS_ALL: i16 = -1;

/// For the rules that do not depend on `acks`.
const PRODUCER: AppendSource = AppendSource::Kafka { awaits_replicas: false };

/// First version of Produce in which batches may be compressed with zstd.
const ZSTD_VERSION_MIN: i16 = 7;

/// First version of Produce whose clients know TRANSACTION_ABORTABLE.
const ABORTABLE_VERSION_MIN: i16 = 11;

/// First version of Produce whose transactional batches take their partition into the transaction (KIP-890).
const IMPLICIT_VERSION_MIN: i16 = 12;

/// First version of Produce that names topics by their ids.
pub(crate) const IDS_VERSION_MIN: i16 = 13;

/// The refusal of a request that is over the limit, for which no producer sends it again.
pub(crate) fn too_large(request: ProduceRequest, why: &FrameError) -> ProduceResponse {
    let message = format!("{why} (socket.request.max.bytes); send smaller batches");
    let responses = refuse(request.topic_data, ErrorCode::MessageTooLarge, &message);
    ProduceResponse { responses, ..ProduceResponse::default() }
}

/// The refusal of all batches for these topics.
pub(crate) fn refuse(
    topics: Vec<ProduceTopic>,
    error_code: ErrorCode,
    why: &str,
) -> Vec<ProduceTopicResponse> {
    let refused = |partition: ProducePartition| ProducePartitionResponse {
        index: partition.index,
        base_offset: -1,
        error_message: Some(why.to_owned()),
        ..error_code.into()
    };
    let topics = topics.into_iter().map(|topic| ProduceTopicResponse {
        name: topic.name,
        topic_id: topic.topic_id,
        partition_responses: topic.partition_data.into_iter().map(refused).collect(),
    });
    topics.collect()
}

/// A Produce request whose batches are with their streams.
pub(crate) struct PlacedProduce {
    broker: Arc<Broker>,
    acks: i16,
    /// The responses for topics, without those for their partitions.
    topics: Vec<(ProduceTopicResponse, Vec<PlacedPartition>)>,
    /// See [`entry_of`].
    expanded_bytes: usize,
    /// When the request was taken, in milliseconds since 1970.
    clock_ms: i64,
    arrived: Moment,
}

struct PlacedPartition {
    index: i32,
    /// None of a partition that there is not.
    stream_id: Option<StreamId>,
    outcome: Result<PlacedBatch, Refused>,
    log_start_offset: i64,
}

struct PlacedBatch {
    partition: Arc<Partition>,
    /// `None` for a repeat of what is committed.
    appending: Option<Appending>,
    range: OffsetRange,
    log_append_time_ms: i64,
    /// Replicas that must have it before it is acknowledged.
    replicas_min: usize,
    /// Whether it is stored once however often it is sent.
    is_idempotent: bool,
}

#[derive(Default)]
struct Refused {
    code: ErrorCode,
    message: Option<String>,
    records: Vec<RecordError>,
}

impl From<ErrorCode> for Refused {
    fn from(code: ErrorCode) -> Refused {
        Refused { code, message: None, records: Vec::new() }
    }
}

impl From<BatchError> for Refused {
    fn from(fault: BatchError) -> Refused {
        Refused::new(error_codes::of_batch(&fault), fault)
    }
}

impl From<AppendRefusal> for Refused {
    fn from(refusal: AppendRefusal) -> Refused {
        let code = match &refusal {
            AppendRefusal::Segmented => ErrorCode::InvalidRequest,
            AppendRefusal::Internal(_) => ErrorCode::InvalidTopicException,
            AppendRefusal::BatchTooLarge { .. } => ErrorCode::MessageTooLarge,
            AppendRefusal::Replicas(ReplicaError::NotLeader { .. }) => {
                ErrorCode::NotLeaderOrFollower
            }
            other if other.kind() == ErrorKind::Unavailable => ErrorCode::NotEnoughReplicas,
            _ => ErrorCode::PolicyViolation,
        };
        Refused::new(code, refusal)
    }
}

impl From<NotLeader> for Refused {
    fn from(error: NotLeader) -> Refused {
        Refused::new(error.into(), error)
    }
}

/// Hands the batches of a request to their streams, in order. Waits while there is no room for them. The caller has
/// them made durable.
///
/// Cancel safety: some of the batches may be placed, and commit.
pub(crate) async fn place(
    broker: &Arc<Broker>,
    request: ProduceRequest,
    version: i16,
) -> PlacedProduce {
    let asked = || {
        request.topic_data.iter().map(|topic| {
            let partitions = topic.partition_data.iter().map(|it| it.index);
            (known_topic(broker, topic, version), partitions)
        })
    };
    broker.catalog.incoming.wait(broker.cluster.node(), asked).await;
    let acks = request.acks;
    let transactional_id = request.transactional_id;
    if let Some(id) = transactional_id.as_ref().filter(|_| version >= IMPLICIT_VERSION_MIN) {
        Box::pin(joining::add_all(broker, id, &request.topic_data, version)).await;
    }
    let topics = Vec::with_capacity(request.topic_data.len());
    let clock_ms = broker.catalog.environment().clock.wall_ms();
    let arrived = broker.catalog.confirmations.now();
    let mut placed = PlacedProduce {
        broker: broker.clone(),
        acks,
        topics,
        expanded_bytes: 0,
        clock_ms,
        arrived,
    };
    let mut record_errors_left = RECORD_ERRORS_MAX;
    for topic in request.topic_data {
        let (found, unknown) = match version < IDS_VERSION_MIN {
            true => (broker.cluster.topic(&topic.name), ErrorCode::UnknownTopicOrPartition),
            false => (broker.cluster.topic_by_id(topic.topic_id), ErrorCode::UnknownTopicId),
        };
        let ProduceTopic { name, topic_id, partition_data } = topic;
        let response = ProduceTopicResponse { name, topic_id, ..ProduceTopicResponse::default() };
        placed.topics.push((response, Vec::with_capacity(partition_data.len())));
        for partition in partition_data {
            let index = partition.index;
            let place = found.as_ref().and_then(|topic| topic.place(index));
            let stream_id = place.map(thetis_catalog::Partition::id);
            let stream = stream_of(found.as_ref(), index);
            let log_start_offset = stream.as_ref().map_or(-1, |s| s.trim_offset().0.cast_signed());
            let mut outcome = match (&found, stream) {
                _ if !matches!(acks, -1..=1) && place.is_some() => {
                    Err(ErrorCode::InvalidRequiredAcks.into())
                }
                (Some(topic), Ok(stream)) => {
                    let id = transactional_id.as_deref();
                    place_one(broker, topic, stream, partition, version, id, &mut placed).await
                }
                (None, _) => Err(unknown.into()),
                (_, Err(code)) => Err(code.into()),
            };
            if let Err(refused) = &mut outcome {
                refused.records.truncate(record_errors_left);
                refused.records.shrink_to_fit();
                record_errors_left -= refused.records.len();
            }
            let (_, partitions) = placed.topics.last_mut().expect("pushed above");
            partitions.push(PlacedPartition { index, stream_id, outcome, log_start_offset });
        }
    }
    placed
}

/// The topic of a request. Metadata is not asked for a name that this node does not know.
pub(super) fn known_topic(
    broker: &Broker,
    asked: &ProduceTopic,
    version: i16,
) -> Option<Arc<Topic>> {
    match version < IDS_VERSION_MIN {
        true => broker.catalog.get(&asked.name),
        false => broker.cluster.topic_by_id(asked.topic_id),
    }
}

async fn place_one(
    broker: &Broker,
    topic: &Topic,
    stream: &Stream,
    partition: ProducePartition,
    version: i16,
    transactional_id: Option<&str>,
    before: &mut PlacedProduce,
) -> Result<PlacedBatch, Refused> {
    let source = AppendSource::Kafka { awaits_replicas: before.acks == ACKS_ALL };
    // Ahead of the handle, because these refusals come before those of a damaged batch.
    source.check_topic(topic)?;
    let bytes = partition.records.unwrap_or_default();
    let header = records::validate(&bytes)?;
    check_fits_request(&header, version, transactional_id)?;
    let now_ms = stream.stamp_ms();
    let now = batch::Now { stamp_ms: now_ms, clock_ms: before.clock_ms };
    let (header, entry, log_append_time_ms) =
        entry_of(topic, Batch { header, bytes }, now, &broker.settings, &mut before.expanded_bytes)
            .await?;
    let Entry { record_count, max_timestamp, .. } = entry;
    let checked = broker.catalog.partition(stream).check(topic, source, Append::of(entry))?;
    let replicas_min = checked.replicas.as_ref().map_or(1, MinInSync::count);
    let mut kept = broker.partitions.load_ahead(topic, stream);
    if topic.validates() {
        let entry = &checked.append.entry;
        Box::pin(schemas::validate(broker, topic, &kept, &header, entry, before.acks)).await?;
    }
    let mut verified = None;
    let (appending, range, log_append_time_ms) = loop {
        let append = admit(broker, &kept, &checked, &header)?;
        let mut backoff = AppendBackoff::default();
        let placed = match kept.try_append(&header, append, verified, &mut backoff, now_ms) {
            Ok(Tried::Placed(placed)) => Ok(Ok(placed)),
            Err(refused) => Ok(Err(refused)),
            // Otherwise each of the requests in flight would wait for a confirmation of its own.
            Ok(_) if broker.catalog.leadership.is_cut_off() => Err(NotLeader),
            Ok(tried) => {
                // It may have to wait for an earlier batch of this request.
                before.start();
                let placed = kept.append_later(&header, append, verified, now_ms, (tried, backoff));
                // Boxed: it is large, and few batches wait.
                Box::pin(broker.catalog.partition(kept.stream()).while_leading(placed)).await
            }
        };
        if !matches!(placed, Ok(Ok(_))) && kept.stream().has_left() {
            let left = broker.catalog.partition(kept.stream());
            let next = Box::pin(left.successor(broker.cluster.node())).await;
            kept = broker.partitions.of(&next.ok_or(ErrorCode::NotLeaderOrFollower)?);
            verified = None;
            continue;
        }
        match placed?? {
            Placed::Unverified { ends } => {
                let id = transactional_id.unwrap_or_default();
                let name = (topic.name.as_str(), partition.index);
                // Boxed: it is large, and the future of every request would have room for it.
                Box::pin(verify(broker, &kept, name, id, &header, version)).await?;
                verified = Some(ends);
            }
            Placed::New(appending) => {
                let range = appending.range();
                warn_if_outdated(topic, (partition.index, &kept), range, max_timestamp, now_ms);
                break (Some(appending), range, log_append_time_ms);
            }
            Placed::Duplicate { base_offset, timestamp_ms } => {
                let range = OffsetRange::new(base_offset, base_offset.plus(record_count.into()));
                let time_ms = if log_append_time_ms < 0 { -1 } else { timestamp_ms };
                break (None, range, time_ms);
            }
        }
    };
    let (partition, is_idempotent) = (kept, header.producer_id >= 0);
    Ok(PlacedBatch { partition, appending, range, log_append_time_ms, replicas_min, is_idempotent })
}

/// Refuses a batch that cannot be in a request of this version and transactional id.
fn check_fits_request(
    header: &BatchHeader,
    version: i16,
    transactional_id: Option<&str>,
) -> Result<(), Refused> {
    if header.attributes.is_transactional() && transactional_id.is_none() {
        let why = "a batch of a transaction needs a transactional id";
        return Err(Refused::new(ErrorCode::TransactionalIdAuthorizationFailed, why));
    }
    if header.attributes.codec()? == Codec::Zstd && version < ZSTD_VERSION_MIN {
        return Err(ErrorCode::UnsupportedCompressionType.into());
    }
    Ok(())
}

/// Refuses a batch for a partition that is closed. The repeat of a stored one passes: a refusal says that nothing was stored.
fn admit<'a>(
    broker: &'a Broker,
    partition: &'a Partition,
    checked: &'a CheckedAppend<'_>,
    header: &BatchHeader,
) -> Result<AdmittedAppend<'a>, Refused> {
    let handle = broker.catalog.partition(partition.stream());
    handle.admit(checked).or_else(|refusal| {
        match partition.is_repeat(header, checked.append.entry.max_timestamp)? {
            true => Ok(AdmittedAppend::exempt(partition.stream(), &checked.append)),
            false => Err(refusal.into()),
        }
    })
}

/// Makes sure that a batch may begin its producer's transaction in a partition.
async fn verify(
    broker: &Broker,
    partition: &Partition,
    (topic, index): (&str, i32),
    transactional_id: &str,
    header: &BatchHeader,
    version: i16,
) -> Result<(), Refused> {
    let producer = Producer { id: header.producer_id, epoch: header.producer_epoch };
    if version < IMPLICIT_VERSION_MIN {
        let verified = broker.transactions.verify(transactional_id, producer, topic, index).await;
        return Ok(verified.map_err(|code| abortable(code, version >= ABORTABLE_VERSION_MIN))?);
    }
    broker.transactions.add(transactional_id, producer, topic, index).await?;
    // Each transaction has an epoch of its own, so even a producer that was forgotten begins at 0.
    if header.base_sequence != 0 && !partition.knows(producer.id)? {
        return Err(PartitionRefusal::from(Refusal::OutOfOrderSequenceNumber).into());
    }
    Ok(())
}

impl From<PartitionRefusal> for Refused {
    fn from(refused: PartitionRefusal) -> Refused {
        let code = match &refused {
            PartitionRefusal::Sequence(refusal) => {
                ErrorCode::from_code(refusal.number()).unwrap_or(ErrorCode::UnknownServerError)
            }
            // OUT_OF_ORDER_SEQUENCE_NUMBER is fatal for librdkafka if there is no earlier batch.
            PartitionRefusal::MayHavePredecessor | PartitionRefusal::Crowded(_) => {
                ErrorCode::NotEnoughReplicas
            }
            PartitionRefusal::Append(failed) => error_codes::of_append(failed),
            PartitionRefusal::Memory(_) => ErrorCode::PolicyViolation,
            PartitionRefusal::OutsideTransaction => ErrorCode::InvalidTxnState,
            // After this error clients abort and begin a new epoch.
            PartitionRefusal::UsedSequence => ErrorCode::UnknownProducerId,
            PartitionRefusal::CoordinatorFenced => ErrorCode::TransactionCoordinatorFenced,
            PartitionRefusal::Marker(fault) => error_codes::of_batch(fault),
            PartitionRefusal::Load(_) => ErrorCode::KafkaStorageError,
            PartitionRefusal::InFlight => ErrorCode::RequestTimedOut,
        };
        Refused::new(code, refused)
    }
}

impl Refused {
    fn new(code: ErrorCode, why: impl ToString) -> Refused {
        Refused { code, message: Some(why.to_string()), records: Vec::new() }
    }

    fn after_append(error: ReplicaError) -> Refused {
        let code = match error {
            ReplicaError::NotLeader { .. } => ErrorCode::NotLeaderOrFollower,
            ReplicaError::TooFew { .. } => ErrorCode::NotEnoughReplicasAfterAppend,
        };
        Refused::new(code, error)
    }
}

/// Whether retention deletes a batch with this largest timestamp at once.
fn is_outdated(topic: &Topic, max_timestamp: i64, now_ms: i64) -> bool {
    let kept = topic.config().retention_ms;
    let is_old = max_timestamp >= 0 && kept >= 0 && now_ms.saturating_sub(max_timestamp) > kept;
    is_old && topic.config().cleanup.deletes
}

fn warn_if_outdated(
    topic: &Topic,
    (partition, kept): (i32, &Partition),
    offsets: OffsetRange,
    timestamp_ms: i64,
    now_ms: i64,
) {
    if !is_outdated(topic, timestamp_ms, now_ms)
        || !is_outdated(topic, timestamp_ms, kept.stream().believed_ms())
        || !kept.may_tell_of_outdated(now_ms)
    {
        return;
    }
    tracing::warn!(
        topic = topic.name,
        partition,
        %offsets,
        timestamp_ms,
        "retention.ms" = topic.config().retention_ms,
        "records arrived that are older than the topic keeps them: the next round of retention deletes them. This is logged once \
         an hour for each partition"
    );
}

impl PlacedProduce {
    fn appendings(&mut self) -> impl Iterator<Item = &mut Appending> {
        let partitions = self.topics.iter_mut().flat_map(|(_, partitions)| partitions);
        partitions.filter_map(|partition| partition.outcome.as_mut().ok()?.appending.as_mut())
    }

    /// Has the batches made durable whether they are waited for or not.
    pub(crate) fn start(&mut self) {
        Appending::start_all(self.appendings());
    }

    /// Waits until all batches are committed, or known not to be.
    pub(crate) async fn reply(mut self) -> Result<Option<Reply>, SilentFailure> {
        self.start();
        let mut responses = Vec::with_capacity(self.topics.len());
        let mut all_done = true;
        let mut leaders = Leaders::of(&self.broker.cluster);
        for (mut topic, mut partitions) in self.topics {
            let mut partition_responses = Vec::with_capacity(partitions.len());
            for partition in &mut partitions {
                // Also with acks=0: nobody waits for the response, but a request that comes later on
                // the same connection sees what this one stored.
                let settled = match &mut partition.outcome {
                    Ok(placed) => placed.settle(&self.broker, self.acks != 0, self.arrived).await,
                    Err(refused) => Err(std::mem::take(refused)),
                };
                let mut response = respond(partition.index, settled, partition.log_start_offset);
                // After that error, librdkafka retries here without asking who leads.
                if response.error_code == ErrorCode::NotEnoughReplicas
                    && self.broker.catalog.leadership.is_cut_off()
                {
                    response.error_code = ErrorCode::NotLeaderOrFollower;
                }
                if let Some(id) = partition.stream_id {
                    response.current_leader = leaders.name(id);
                }
                all_done &= response.error_code == ErrorCode::None;
                partition_responses.push(response);
            }
            topic.partition_responses = partition_responses;
            responses.push(topic);
        }
        match self.acks {
            0 if all_done => Ok(None),
            0 => Err(SilentFailure),
            _ => {
                let node_endpoints = leaders.endpoints();
                Ok(Some(ProduceResponse { responses, node_endpoints, throttle_time_ms: 0 }.into()))
            }
        }
    }
}

impl PlacedBatch {
    /// First offset and time of the append, once the producer may be told. One whose batch is committed is not told to send
    /// it again, which without idempotence would store it twice, unless it has fewer replicas than the topic asks for. Nor
    /// is it told that the batch is safe before it is as safe as its topic's profile promises.
    async fn settle(
        &mut self,
        broker: &Broker,
        is_awaited: bool,
        arrived: Moment,
    ) -> Result<(i64, i64), Refused> {
        let stream = self.partition.stream();
        let id = stream.id();
        let is_published = match self.appending.take() {
            Some(appending) => {
                let settled = if self.is_idempotent || self.replicas_min > 1 {
                    let handle = broker.catalog.partition(stream);
                    let settled =
                        handle.while_leading_since(arrived, pin!(appending.committed())).await;
                    settled.map_err(|error| {
                        let enough =
                            broker.catalog.leadership.check_replicas(id, self.replicas_min);
                        enough.map_or_else(Refused::after_append, |()| error.into())
                    })?
                } else {
                    appending.committed().await
                };
                match settled {
                    Ok(_receipt) => true,
                    Err(late) if late.outcome() == Outcome::Committed => false,
                    Err(failed) => return Err(PartitionRefusal::from(failed).into()),
                }
            }
            None => false,
        };
        let replicated =
            || broker.catalog.leadership.wait_for_replicas_of(stream.part(), self.replicas_min);
        if self.replicas_min >= REPLICAS_MAX {
            blocking(replicated).map_err(Refused::after_append)?;
        } else if let Err(error @ ReplicaError::TooFew { .. }) = replicated() {
            // No other error counts: a quorum has the batch, also if the partition has moved since.
            return Err(Refused::after_append(error));
        }
        if is_awaited && !is_published {
            let published = stream.uploads().published(self.range.end);
            if !matches!(tokio::time::timeout(PUBLISHED_WAIT_MAX, published).await, Ok(true)) {
                let why = "the batch is stored, and not yet in objects";
                return Err(Refused::new(ErrorCode::NotEnoughReplicasAfterAppend, why));
            }
        }
        Ok((self.range.start.0.cast_signed(), self.log_append_time_ms))
    }
}

fn respond(
    index: i32,
    settled: Result<(i64, i64), Refused>,
    log_start_offset: i64,
) -> ProducePartitionResponse {
    let response =
        ProducePartitionResponse { index, log_start_offset, ..ProducePartitionResponse::default() };
    match settled {
        Ok((base_offset, log_append_time_ms)) => {
            ProducePartitionResponse { base_offset, log_append_time_ms, ..response }
        }
        Err(refused) => ProducePartitionResponse {
            error_code: refused.code,
            base_offset: -1,
            record_errors: refused.records,
            error_message: refused.message,
            ..response
        },
    }
}
