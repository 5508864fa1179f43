//! Producers: who may write, and messages on their way into the stream.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_access::Caller;
use thetis_access::rights::pulsar;
use thetis_catalog::{AppendSource, CheckedAppend, MinInSync, Named, Topic};
use thetis_net::memory::SMALL_BYTES;
use thetis_net::window::Slot;
use thetis_records::convert::to_plain;
use thetis_records::pulsar::{Metadata, Parsed, check_count, in_transaction, parse};
use thetis_stream::{Append, AppendBackoff, Appending, Lifecycle};
use thetis_types::{Entry, EntryFormat, Offset};

use super::requests::name_of;
use super::responses::{QueueId, Storage};
use super::rights::subscribe_for;
use super::{Session, SessionError, validate};
use crate::admission;
use crate::allowance::{Charge, PRODUCER_BYTES};
use crate::append::{place_admitted, until_safe};
use crate::bounds::{self, MESSAGE_PROPERTIES_MAX};
use crate::error::Refused;
use crate::front::Front;
use crate::moves::Receipts;
use crate::names::TopicName;
use crate::partition::{ConnectedProducer, Partition};
use crate::policies::Policies;
use crate::rates::Meter;
use crate::reload;
use crate::topics::partition_count;
use crate::wire::{
    AccessMode, Close, Command, MessageId, Producer, ProducerSuccess, Send, SendError, SendReceipt,
    ServerError, count_metadata_parts,
};

/// A producer of the connection.
pub(super) struct Writer {
    pub(super) partition: Arc<Partition>,
    pub(super) name: String,
    pub(super) traffic: Arc<Mutex<Meter>>,
    /// That of its last message.
    pub(super) queue: Option<QueueId>,
    _charge: Charge,
}

impl Session {
    /// Another producer.
    pub(super) async fn add_producer(
        &mut self,
        producer: Producer,
        caller: &Caller,
    ) -> Result<(), Refused> {
        let name = name_of(&producer.topic)?;
        let charge = self.charge_producer(&producer)?;
        self.allow_producer(caller, &name, &producer)?;
        let name = name_for(&self.front, name, &producer)?;
        let mode = producer.producer_access_mode();
        let attempt = caller.attempt(pulsar::PRODUCER);
        let partition = self.front.partitions.open_for(attempt, &name, true)?;
        check_may_write(&self.front, &partition, &producer)?;
        let turn = admission::admit_producer(&partition, &producer, &self.outbox).await?;
        if partition.index.is_none() && name.partition().is_some() {
            self.front.topics.check_hides_nothing(&partition.topic)?;
        }
        let policies = check_open(&self.front, &partition, &name)?;
        reload::load_limits(&self.front, std::slice::from_ref(&partition))?;
        let (_turn, schema_version) = self.version_for(&partition, &producer, turn).await?;
        if let Some(first) =
            producer.initial_subscription_name.as_deref().filter(|it| !it.is_empty())
        {
            admission::check_subscription(&partition, first)?;
            let start = partition.stream.trim_offset();
            subscribe_for(attempt, &partition, first, true, || Ok(start)).await?.saved().await?;
        }
        let given = producer.producer_name.filter(|name| !name.is_empty());
        let producer_name = given.unwrap_or_else(|| new_producer_name(&self.front));
        let last = self
            .sequences
            .last_sequence(&self.front, &partition, &policies, &producer_name)
            .await?;
        let success = ProducerSuccess {
            request_id: producer.request_id,
            producer_name: producer_name.clone(),
            last_sequence_id: Some(last.map_or(-1, u64::cast_signed)),
            schema_version: Some(schema_version),
            topic_epoch: None,
            producer_ready: Some(true),
        };
        let (outbox, id) = (self.outbox.clone(), producer.producer_id);
        // It may have come back before the server noticed that it was gone.
        self.close_producer(id);
        let (peer, epoch) = (self.peer(producer.metadata), producer.topic_epoch);
        // Before it is told that it may write.
        let traffic = Arc::<Mutex<Meter>>::default();
        let writer = Writer {
            partition: partition.clone(),
            name: producer_name.clone(),
            traffic: traffic.clone(),
            queue: None,
            _charge: charge,
        };
        self.producers.insert(id, writer);
        let receipts = Receipts::new(outbox.clone());
        let added = partition.add_producer(ConnectedProducer {
            outbox,
            id,
            name: producer_name,
            mode,
            peer,
            traffic,
            epoch,
            success,
            receipts,
        });
        if added.is_err() {
            self.producers.remove(&id);
        }
        added
    }

    /// Refuses a producer that exceeds a limit of its own, of the connection or of the node.
    fn charge_producer(&self, producer: &Producer) -> Result<Charge, Refused> {
        let is_new = !self.producers.contains_key(&producer.producer_id);
        let count = self.producers.len() + usize::from(is_new);
        bounds::at_most("producers on a connection", count, bounds::ENDPOINTS_MAX)?;
        self.front.allowances.clients.charge(PRODUCER_BYTES + bounds::check_producer(producer)?)
    }

    pub(super) fn close_producer(&mut self, id: u64) {
        if let Some(writer) = self.producers.remove(&id) {
            writer.partition.leave(&self.outbox, id, &writer.name);
        }
    }

    /// A message, or a batch, for a producer's topic.
    pub(super) async fn send(&mut self, send: Send, message: Bytes) -> Result<(), SessionError> {
        let writer = self.producers.get(&send.producer_id).ok_or(SessionError::NoProducer)?;
        let (partition, queue) = (writer.partition.clone(), writer.queue);
        let Some(receipts) = partition.receipts_of(&self.outbox, &writer.name) else {
            // It was told to connect again. Then it sends this once more, or hears why it may not.
            return Ok(());
        };
        let bytes = message.len();
        let placed = async {
            let topic = self.front.catalog.get(&partition.topic);
            let topic = topic.ok_or_else(|| Refused::topic(&partition.name))?;
            let (entry, metadata) = self.entry_of(&send, message, &topic, &partition)?;
            let handle = self.front.catalog.partition(&partition.stream);
            let mut checked = handle.check(&topic, AppendSource::Pulsar, Append::of(entry))?;
            if validate::is_needed(&topic, &partition) {
                // A refusal would say that it is not stored.
                if let Some(at) =
                    partition.sequences.lock().as_ref().and_then(|it| it.repeats(&metadata))
                {
                    return Ok((Placed::Repeat(at), checked.replicas));
                }
                self.submit_sends();
                let entry = &mut checked.append.entry;
                *entry =
                    Box::pin(self.validated(queue, &topic, &partition, entry, &metadata)).await?;
            }
            self.count_published(send.producer_id, &checked.append.entry);
            Ok::<_, Refused>((self.write(&partition, &checked, &metadata).await?, checked.replicas))
        };
        let placed = placed.await.map_err(|refused| self.as_understood(refused));
        if let Err(Refused {
            error: ServerError::ServiceNotReady | ServerError::PersistenceError,
            ..
        }) = placed
        {
            self.submit_sends();
            if partition.stream.has_left() {
                // An error would have most clients close their connection. This node sends them on once it knows where,
                // and then they send the message again.
                if self.front.topics.next_urls(&partition.stream).is_some() {
                    partition.dismiss();
                }
                return Ok(());
            }
            // The client sends it again after it has reconnected. Later messages must not overtake it.
            partition.leave(
                &self.outbox,
                send.producer_id,
                &self.producers[&send.producer_id].name,
            );
            receipts.close_soon(send.producer_id);
            // Behind the earlier receipts, and so behind the close.
            let error = placed.err().map(|refused| answer(&send, Err(refused), &partition));
            self.respond_behind(queue, async move { error }).await;
            return Ok(());
        }
        let queue = match (&placed, queue) {
            (Err(_), Some(queue)) => queue,
            _ => {
                let replicas = placed.as_ref().ok().and_then(|(_, replicas)| replicas.as_ref());
                self.queue_for(send.producer_id, Storage::of(&partition.stream, replicas))
            }
        };
        let slot = self.responses.try_admit(queue, bytes);
        let mut receipt = PendingReceipt { send, placed, partition, receipts, queue, slot };
        if receipt.slot.is_none() {
            Box::pin(self.await_room(&mut receipt, bytes)).await;
        }
        self.defer_send(receipt);
        Ok(())
    }

    /// Waits until the queue of a receipt has room. If its storage has stalled, the producer's further messages are ignored
    /// instead. It is closed behind its last receipt, and then sends them again.
    async fn await_room(&mut self, receipt: &mut PendingReceipt, bytes: usize) {
        self.submit_sends();
        receipt.appending().into_iter().for_each(Appending::start);
        receipt.slot = self.responses.admit(receipt.queue, bytes).await;
        let id = receipt.send.producer_id;
        if let (None, Some(writer)) = (&receipt.slot, self.producers.get(&id)) {
            receipt.receipts.then_close(Close::unasked(id));
            receipt.partition.leave(&self.outbox, id, &writer.name);
        }
    }

    /// Hands a message to the stream, unless the producer has sent it before and that matters.
    async fn write(
        &mut self,
        partition: &Arc<Partition>,
        checked: &CheckedAppend<'_>,
        metadata: &Metadata,
    ) -> Result<Placed, Refused> {
        if let Some(sequences) = &mut *partition.sequences.lock() {
            if let Some(at) = sequences.repeats(metadata) {
                return Ok(Placed::Repeat(at));
            }
            sequences.admit(&partition.stream, metadata)?;
        }
        if !partition.name.is_persistent && !partition.has_consumers() {
            return Ok(Placed::Dropped);
        }
        let bytes = checked.append.entry.payload.len() as u64;
        let admitted = self.front.catalog.partition(&partition.stream).admit(checked)?;
        let appending = match admitted.try_place(&mut AppendBackoff::default())? {
            Some(appending) => appending,
            None => {
                // The earlier sends may be what takes the room.
                self.submit_sends();
                place_admitted(self.front.catalog.partition(&partition.stream).admit(checked)?)
                    .await?
            }
        };
        if let Some(sequences) = &mut *partition.sequences.lock() {
            partition.count_for_snapshot(sequences.weight(metadata, bytes));
            sequences.note(metadata, appending.range().start, partition.stream.stamp_ms());
        }
        Ok(Placed::New(appending))
    }

    /// The C++ client, which is also Python's and Node's, gives a message up only for a wrong checksum. After any other error it
    /// reconnects and repeats all that has no receipt, so the messages behind a refused one would be stored without end.
    fn as_understood(&self, refused: Refused) -> Refused {
        match refused.error {
            ServerError::NotAllowedError if self.version.starts_with("Pulsar-CPP") => {
                Refused::new(ServerError::ChecksumError, refused.message)
            }
            _ => refused,
        }
    }

    /// The entry of a message. It keeps the bytes as they came, unless the topic takes plain records and has no use for
    /// their schema.
    fn entry_of(
        &mut self,
        send: &Send,
        mut message: Bytes,
        topic: &Topic,
        partition: &Partition,
    ) -> Result<(Entry, Metadata), Refused> {
        // After `not_allowed`, clients give up on the message and keep their connection.
        check_metadata(&message)?;
        let mut parsed = parse(&message)
            .map_err(|error| Refused::new(ServerError::ChecksumError, error.to_string()))?;
        check_count(&parsed).map_err(|error| Refused::not_allowed(error.to_string()))?;
        bounds::check_name("producer", &parsed.metadata.producer_name)?;
        partition.admission.check_message(&parsed.metadata)?;
        if let Some(id) = send.txnid_least_bits.or(parsed.metadata.txnid_least_bits) {
            // Joining may wait for metadata.
            self.submit_sends();
            let caller = self.caller.clone().expect("a client with a producer has connected");
            self.join(id, partition, None, &caller).map_err(|refused| match refused.error {
                ServerError::TransactionNotFound | ServerError::InvalidTxnStatus => {
                    Refused::not_allowed(refused.message)
                }
                _ => refused,
            })?;
            // Some clients name the transaction in the command only.
            if parsed.metadata.txnid_least_bits.replace(id) != Some(id) {
                message = in_transaction(&message, id)
                    .map_err(|error| Refused::not_allowed(error.to_string()))?;
            }
        }
        let entry = match partition.is_plain && !validate::is_needed(topic, partition) {
            true => plain_entry(&parsed)?,
            false => Entry {
                record_count: parsed.metadata.count(),
                max_timestamp: i64::try_from(parsed.metadata.publish_time).unwrap_or(i64::MAX),
                format: EntryFormat::PulsarMessage,
                payload: message,
            },
        };
        Ok((entry, parsed.metadata))
    }
}

/// Refuses a message whose metadata would take much memory each time it is decoded.
fn check_metadata(message: &Bytes) -> Result<(), Refused> {
    /// Room for its keys and names.
    const PARTS_MAX: usize = MESSAGE_PROPERTIES_MAX + 100;
    // Each has at least two bytes.
    if message.len() <= 2 * PARTS_MAX || count_metadata_parts(message, PARTS_MAX) <= PARTS_MAX {
        return Ok(());
    }
    let why = format!("a message exceeds the limit of {MESSAGE_PROPERTIES_MAX} properties");
    Err(Refused::not_allowed(why))
}

/// The values of a message or a batch, which may have to be expanded.
pub(super) fn plain_entry(parsed: &Parsed) -> Result<Entry, Refused> {
    let bytes = parsed.payload.len().max(parsed.metadata.uncompressed_size() as usize);
    let entry = match bytes > SMALL_BYTES {
        true => tokio::task::block_in_place(|| to_plain(parsed)),
        false => to_plain(parsed),
    };
    entry.map_err(|error| Refused::not_allowed(error.to_string()))
}

/// What became of a message.
enum Placed {
    New(Appending),
    /// It is there already, at this offset or before.
    Repeat(Offset),
    /// Its topic is not persistent, and has no consumer.
    Dropped,
}

/// A send that has no response yet.
pub(super) struct PendingReceipt {
    send: Send,
    placed: Result<(Placed, Option<MinInSync>), Refused>,
    partition: Arc<Partition>,
    receipts: Arc<Receipts>,
    pub(super) queue: QueueId,
    slot: Option<Slot>,
}

impl PendingReceipt {
    pub(super) fn appending(&mut self) -> Option<&mut Appending> {
        match &mut self.placed {
            Ok((Placed::New(appending), _)) => Some(appending),
            _ => None,
        }
    }

    /// Sends the receipt once the message may be acknowledged, or else an error.
    pub(super) async fn send_when_safe(self) {
        let committed = match self.placed {
            Ok((placed, replicas)) => settle(&self.partition, placed, replicas).await,
            Err(refused) => Err(refused),
        };
        self.receipts.send(&answer(&self.send, committed, &self.partition));
    }
}

/// Waits until a message may be acknowledged. Returns its offset; none if it was there already.
async fn settle(
    partition: &Partition,
    placed: Placed,
    replicas: Option<MinInSync>,
) -> Result<Option<Offset>, Refused> {
    let offset = match placed {
        Placed::New(appending) => Some(appending.committed().await?.range.start),
        Placed::Repeat(at) => until_safe(&partition.stream, at).await.map(|()| None)?,
        // Clients take a receipt without an id for a sign that the broker is overloaded.
        Placed::Dropped => return Ok(Some(partition.stream.committed_end())),
    };
    if let Some(replicas) = replicas {
        let waited = match replicas.may_block() {
            true => tokio::task::block_in_place(|| replicas.wait()),
            false => replicas.wait(),
        };
        waited.map_err(|error| {
            let message = format!("the message is stored, but not acknowledged: {error}");
            Refused::new(ServerError::PersistenceError, message)
        })?;
    }
    Ok(offset)
}

/// `placed` is nothing for a message that was there already.
fn answer(send: &Send, placed: Result<Option<Offset>, Refused>, partition: &Partition) -> Command {
    let (producer_id, sequence_id) = (send.producer_id, send.sequence_id);
    match placed {
        Ok(offset) => Command::SendReceipt(SendReceipt {
            producer_id,
            sequence_id,
            message_id: Some(match offset {
                Some(offset) => partition.id_of(offset),
                None => MessageId { ledger: u64::MAX, entry: u64::MAX, ..MessageId::default() },
            }),
            highest_sequence_id: send.highest_sequence_id,
        }),
        Err(Refused { error, message }) => {
            let error = error.into();
            Command::SendError(SendError { producer_id, sequence_id, error, message })
        }
    }
}

/// Refuses a producer of a partition that is terminated, a copy, or over its quota. Returns the policies that apply.
fn check_open(
    front: &Front,
    partition: &Arc<Partition>,
    name: &TopicName,
) -> Result<Policies, Refused> {
    if partition.stream.lifecycle() == Lifecycle::Sealed {
        let message = format!("{name} was terminated");
        return Err(Refused::new(ServerError::TopicTerminatedError, message));
    }
    partition.check_not_copy("written")?;
    let policies = front.policies.applied(name)?;
    if let Some(refused) = partition.over_quota(&policies)? {
        partition.close_for_quota();
        return Err(refused);
    }
    Ok(policies)
}

fn new_producer_name(front: &Front) -> String {
    let entropy = &front.catalog.environment().entropy;
    format!("thetis-{:08x}-{}", entropy.next_u64() >> 32, front.number())
}

/// The name that a producer writes to. One that reconnects never asks again whether its topic has got partitions, so it
/// goes on with the first.
fn name_for(front: &Front, name: TopicName, producer: &Producer) -> Result<TopicName, Refused> {
    if producer.epoch() > 0
        && let Some(Named { topic, partition: None }) = front.topics.resolve(&name)?
        && partition_count(&topic) > 0
    {
        return Ok(name.with_partition(0));
    }
    Ok(name)
}

/// Refuses a producer if another node may lead the partition.
fn check_may_write(
    front: &Front,
    partition: &Partition,
    producer: &Producer,
) -> Result<(), Refused> {
    front.topics.confirm(&partition.stream)?;
    // One that was disconnected for too few replicas, a full disk or a session backs off only if it is refused.
    if producer.epoch() > 0 {
        if let Some(topic) = front.catalog.get(&partition.topic) {
            front.catalog.partition(&partition.stream).min_in_sync(&topic)?;
        }
        partition.stream.check_space()?;
        if partition.stream.sessions().is_held() {
            let why = "another writer has acquired the topic; wait until it releases its session";
            return Err(Refused::new(ServerError::ServiceNotReady, why));
        }
    }
    match producer.producer_access_mode() {
        AccessMode::Shared => Ok(()),
        _ => partition.load_epoch(),
    }
}
