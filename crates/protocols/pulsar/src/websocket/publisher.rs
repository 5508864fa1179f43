//! Publishes messages to a topic as a Pulsar client does: chooses partitions, makes batches, and sends again after a failover.
//! Each message has a tag of its sender, under which its outcome is reported.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use thetis_records::pulsar::client::{Compression, pack};
use thetis_records::pulsar::{Metadata, SingleMetadata};
use tokio::time::Instant;

use super::client::Client;
use super::endpoint::until;
use super::links::{Event, Links};
use super::parameters::Parameters;
use crate::error::Refused;
use crate::names::TopicName;
use crate::wire::{self, Close, Command, MessageId, ServerError};

/// Messages without a receipt, and their bytes, at which no more are taken.
const PENDING_MAX: usize = 1_000;
const PENDING_BYTES_MAX: usize = 1 << 20;

/// Bytes of a batch of several messages.
const BATCH_BYTES_MAX: usize = 128 << 10;

/// Pulsar's defaults.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// Chooses the partition of a key.
type KeyHash = fn(&str) -> u32;

/// The parameters of a producer.
pub(super) struct Options {
    name: Option<String>,
    /// The sequence id before the first one.
    initial_sequence: Option<i64>,
    send_timeout: Option<Duration>,
    pending_max: usize,
    /// The messages of a batch, and how long it waits for them; none without batches.
    batching: Option<(usize, Duration)>,
    compression: Compression,
    /// Whether messages without a key go to all partitions in turn, and not to one.
    is_round_robin: bool,
    hash: KeyHash,
}

impl Default for Options {
    /// Single messages, sent until they are stored.
    fn default() -> Options {
        Options {
            name: None,
            initial_sequence: None,
            send_timeout: None,
            pending_max: PENDING_MAX,
            batching: None,
            compression: Compression::None,
            is_round_robin: false,
            hash: java_string_hash,
        }
    }
}

impl Options {
    pub(super) fn read(mut parameters: Parameters) -> Result<Options, String> {
        parameters.refuse("encryptionKeys", "because this server does not encrypt messages")?;
        let mut batching = None;
        if parameters.is_true("batchingEnabled")? {
            let messages = parameters.number("batchingMaxMessages", 1)?.unwrap_or(PENDING_MAX);
            let delay = parameters.millis("batchingMaxPublishDelay")?.unwrap_or(BATCH_DELAY);
            batching = Some((messages, delay));
        }
        for name in ["batchingMaxMessages", "batchingMaxPublishDelay"] {
            parameters.refuse(name, "without batchingEnabled=true")?;
        }
        let compressions = [
            ("NONE", Compression::None),
            ("LZ4", Compression::Lz4),
            ("ZLIB", Compression::Zlib),
            ("ZSTD", Compression::Zstd),
            ("SNAPPY", Compression::Snappy),
        ];
        let modes = [("SinglePartition", false), ("RoundRobinPartition", true)];
        let hashes: [(&str, KeyHash); 2] =
            [("JavaStringHash", java_string_hash), ("Murmur3_32Hash", murmur_hash)];
        let send_timeout = parameters.millis("sendTimeoutMillis")?.unwrap_or(SEND_TIMEOUT);
        let pending_max = parameters.number("maxPendingMessages", 0)?.filter(|max| *max > 0);
        let options = Options {
            name: parameters.text("producerName"),
            initial_sequence: parameters.number("initialSequenceId", -1)?,
            send_timeout: Some(send_timeout).filter(|it| !it.is_zero()),
            pending_max: pending_max.unwrap_or(PENDING_MAX).min(PENDING_MAX),
            batching,
            compression: parameters
                .one_of("compressionType", &compressions)?
                .unwrap_or(Compression::None),
            is_round_robin: parameters.one_of("messageRoutingMode", &modes)?.unwrap_or(false),
            hash: parameters.one_of("hashingScheme", &hashes)?.unwrap_or(java_string_hash),
        };
        parameters.finish().map(|()| options)
    }
}

/// `String.hashCode` of Java.
fn java_string_hash(key: &str) -> u32 {
    key.encode_utf16().fold(0, |hash: u32, unit| hash.wrapping_mul(31).wrapping_add(unit.into()))
}

fn murmur_hash(key: &str) -> u32 {
    murmur3::murmur3_32(&mut key.as_bytes(), 0).unwrap_or_default()
}

/// A message to be published.
pub(super) struct Outgoing {
    pub(super) single: SingleMetadata,
    pub(super) value: Bytes,
    /// In milliseconds since 1970.
    pub(super) deliver_at: Option<i64>,
}

/// The tags of some messages, and the memory that the messages take with them.
#[derive(Default)]
struct Tags<T> {
    all: Vec<T>,
    bytes: usize,
}

/// A message or a batch that has no receipt yet.
struct Entry<T> {
    sequence: u64,
    message: Bytes,
    is_batch: bool,
    tags: Tags<T>,
    deadline: Option<Instant>,
}

/// What is on its way to one partition.
#[derive(Default)]
struct Queue<T> {
    /// The messages of the next batch.
    batch: Vec<(SingleMetadata, Bytes)>,
    batch_tags: Tags<T>,
    entries: VecDeque<Entry<T>>,
}

/// A producer on all partitions of a topic.
pub(super) struct Publisher<T> {
    pub(super) client: Client,
    options: Options,
    /// The same on all partitions and after each failover, so that deduplication drops what is sent again.
    name: String,
    links: Links,
    queues: Vec<Queue<T>>,
    next_sequence: u64,
    /// Chooses the partition of messages without a key.
    turn: usize,
    pending: usize,
    pending_bytes: usize,
    batches_due: Option<Instant>,
    timeouts_due: Option<Instant>,
    /// The id of each message that is finished, or why it has none.
    pub(super) outcomes: Vec<(T, Result<MessageId, String>)>,
}

impl<T: Default> Publisher<T> {
    /// Blocks.
    pub(super) fn new(
        client: &Client,
        topic: TopicName,
        options: Options,
    ) -> Result<Self, Refused> {
        let links = Links::new(client, topic, Command::CloseProducer)?;
        let generated = || format!("websocket-{:016x}", client.random());
        Ok(Publisher {
            client: client.clone(),
            name: options.name.clone().unwrap_or_else(generated),
            queues: (0..links.count()).map(|_| Queue::default()).collect(),
            next_sequence: options
                .initial_sequence
                .map_or(0, |it| it.cast_unsigned().wrapping_add(1)),
            turn: usize::try_from(client.random()).unwrap_or(0) % links.count(),
            options,
            links,
            pending: 0,
            pending_bytes: 0,
            batches_due: None,
            timeouts_due: None,
            outcomes: Vec::new(),
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.links.are_open()
    }

    pub(super) fn has_room(&self) -> bool {
        !self.is_at_limit() && !self.links.is_full()
    }

    fn is_at_limit(&self) -> bool {
        self.pending >= self.options.pending_max || self.pending_bytes >= PENDING_BYTES_MAX
    }

    fn bytes_max(&self) -> usize {
        usize::try_from(self.client.front.settings.message_bytes_max).unwrap_or(usize::MAX)
    }

    /// Takes a message. Its tag takes `tag_bytes` of memory. The caller looks at [`Publisher::has_room`] first.
    pub(super) fn publish(&mut self, message: Outgoing, tag: T, tag_bytes: usize) {
        let Outgoing { mut single, value, deliver_at } = message;
        single.payload_size = i32::try_from(value.len()).unwrap_or(i32::MAX);
        let bytes = single.encoded_len() + value.len() + tag_bytes;
        let hash = single.partition_key.as_deref().map(self.options.hash);
        // Java's hashes have a sign, which Pulsar clears.
        let chosen = hash.map_or(self.turn, |hash| (hash & i32::MAX.cast_unsigned()) as usize);
        let index = chosen % self.queues.len();
        // A delay applies to a whole entry.
        let batching = self.options.batching.filter(|_| deliver_at.is_none());
        let batch_bytes_max = BATCH_BYTES_MAX.min(self.bytes_max() / 2);
        if batching.is_none() || self.queues[index].batch_tags.bytes + bytes > batch_bytes_max {
            self.seal(index, None);
        }
        self.pending += 1;
        self.pending_bytes += bytes;
        let queue = &mut self.queues[index];
        queue.batch.push((single, value));
        queue.batch_tags.all.push(tag);
        queue.batch_tags.bytes += bytes;
        match batching.filter(|(count, _)| queue.batch.len() < *count) {
            Some((_, delay)) => {
                self.batches_due.get_or_insert_with(|| Instant::now() + delay);
            }
            None => self.seal(index, deliver_at),
        }
        if self.is_at_limit() {
            self.seal_all();
        }
    }

    fn seal_all(&mut self) {
        self.batches_due = None;
        (0..self.queues.len()).for_each(|index| self.seal(index, None));
    }

    /// Makes an entry of the messages that wait for a partition, and sends it.
    fn seal(&mut self, index: usize, deliver_at: Option<i64>) {
        let queue = &mut self.queues[index];
        let (batch, tags) =
            (std::mem::take(&mut queue.batch), std::mem::take(&mut queue.batch_tags));
        let Some((first, _)) = batch.first() else { return };
        if self.options.is_round_robin && first.partition_key.is_none() {
            self.turn += 1;
        }
        let (sequence, count) = (self.next_sequence, batch.len() as u64);
        self.next_sequence += count;
        let is_batch = count > 1;
        let metadata = Metadata {
            producer_name: self.name.clone(),
            sequence_id: sequence,
            highest_sequence_id: is_batch.then_some(sequence + count - 1),
            num_messages_in_batch: i32::try_from(count).ok().filter(|_| is_batch),
            publish_time: self.client.front.catalog.stamp_ms().cast_unsigned(),
            deliver_at_time: deliver_at,
            ..Metadata::default()
        };
        let message = match pack(metadata, &batch, self.options.compression) {
            Ok(message) if message.len() <= self.bytes_max() => message,
            Ok(message) => {
                let (bytes, max) = (message.len(), self.bytes_max());
                let why =
                    format!("the message has {bytes} bytes; pulsar.message_size_max is {max}");
                return self.fail(tags, &why);
            }
            Err(error) => return self.fail(tags, &error.to_string()),
        };
        let deadline = self.options.send_timeout.map(|timeout| Instant::now() + timeout);
        self.timeouts_due = self.timeouts_due.or(deadline);
        let entry = Entry { sequence, message, is_batch, tags, deadline };
        if self.links.is_open(index) {
            self.send(index, &entry);
        }
        self.queues[index].entries.push_back(entry);
    }

    fn send(&self, index: usize, entry: &Entry<T>) {
        let send = wire::Send {
            producer_id: self.links.id(index),
            sequence_id: entry.sequence,
            num_messages: i32::try_from(entry.tags.all.len()).ok(),
            ..wire::Send::default()
        };
        self.links.send_with(index, &Command::Send(send), entry.message.clone());
    }

    /// Reports each of some messages, by its index among them.
    fn report(&mut self, tags: Tags<T>, outcome: impl Fn(i32) -> Result<MessageId, String>) {
        self.pending -= tags.all.len();
        self.pending_bytes -= tags.bytes;
        self.outcomes.extend(tags.all.into_iter().zip((0..).map(outcome)));
    }

    fn fail(&mut self, tags: Tags<T>, why: &str) {
        self.report(tags, |_| Err(why.to_owned()));
    }

    /// Waits for one event and handles it. Cancel safe.
    pub(super) async fn work(&mut self) -> Result<(), Refused> {
        tokio::select! {
            event = self.links.next(true) => self.handle(event?),
            () = until(self.batches_due) => self.seal_all(),
            () = until(self.timeouts_due) => self.time_out(),
        }
        Ok(())
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Opening(index) => {
                self.queues.resize_with(self.links.count(), Queue::default);
                let id = self.links.id(index);
                let producer = wire::Producer {
                    topic: self.links.name(index).to_string(),
                    producer_id: id,
                    request_id: id,
                    producer_name: Some(self.name.clone()),
                    // Above 0, a leader with too few replicas refuses the producer, instead of each message that waits.
                    epoch: Some(self.queues[index].entries.len() as u64),
                    ..wire::Producer::default()
                };
                self.links.send(index, &Command::Producer(Box::new(producer)));
            }
            Event::Opened(index, response) => {
                if let (Command::ProducerSuccess(it), None) =
                    (response, self.options.initial_sequence)
                {
                    let next = u64::try_from(it.last_sequence_id()).map_or(0, |last| last + 1);
                    self.next_sequence = self.next_sequence.max(next);
                }
                self.queues[index].entries.iter().for_each(|entry| self.send(index, entry));
            }
            Event::Frame(index, Command::SendReceipt(receipt), _) => {
                let Some(entry) = self.remove(index, receipt.sequence_id) else { return };
                let (id, is_batch) = (receipt.message_id.unwrap_or_default(), entry.is_batch);
                let batch_size = i32::try_from(entry.tags.all.len()).ok().filter(|_| is_batch);
                self.report(entry.tags, |at| {
                    Ok(MessageId { batch_index: is_batch.then_some(at), batch_size, ..id.clone() })
                });
            }
            Event::Frame(index, Command::SendError(error), _) => match error.error() {
                ServerError::ServiceNotReady | ServerError::PersistenceError => {
                    self.links.reopen(index)
                }
                _ => {
                    if let Some(entry) = self.remove(index, error.sequence_id) {
                        self.fail(entry.tags, &error.message);
                    }
                }
            },
            Event::Frame(..) | Event::Lost(_) | Event::Drained => {}
        }
    }

    fn remove(&mut self, index: usize, sequence: u64) -> Option<Entry<T>> {
        let entries = &mut self.queues[index].entries;
        entries.remove(entries.iter().position(|it| it.sequence == sequence)?)
    }

    fn time_out(&mut self) {
        let now = Some(Instant::now());
        let why = "no receipt came within sendTimeoutMillis; the message may be stored";
        for index in 0..self.queues.len() {
            while let Some(entry) = self.queues[index].entries.pop_front_if(|it| it.deadline <= now)
            {
                self.fail(entry.tags, why);
            }
        }
        self.timeouts_due = self.queues.iter().filter_map(|it| it.entries.front()?.deadline).min();
    }

    /// Waits for the receipts of all messages, and closes the producer. Cancel safe.
    pub(super) async fn close(&mut self) -> Result<(), Refused> {
        self.seal_all();
        while self.pending > 0 {
            self.work().await?;
        }
        self.links.finish(|id| Command::CloseProducer(Close::asked(id, id))).await
    }

    /// Reports all messages that have no outcome as failed.
    pub(super) fn give_up(&mut self, why: &str) {
        for queue in std::mem::take(&mut self.queues) {
            queue.entries.into_iter().for_each(|entry| self.fail(entry.tags, why));
            self.fail(queue.batch_tags, why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_hashed_as_java_does() {
        assert_eq!(java_string_hash("hello"), 99_162_322);
        assert_eq!(java_string_hash("polygenelubricants").cast_signed(), i32::MIN);
        assert_eq!(java_string_hash("\u{1f600}"), 0xd83d * 31 + 0xde00);
        assert_eq!(murmur_hash("hello"), 613_153_351);
    }
}
