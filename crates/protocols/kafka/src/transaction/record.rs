//! What the log says of a transactional id, and how: keys and values of `__transaction_state`, which have Kafka's own
//! schemas (`docs/formats/kafka.md`).

use bytes::{Buf, Bytes};
use thetis_types::{map_of, set_of};

use super::{Partitions, Producer};
use crate::wire::{DecodeError, ErrorCode, Reader, Wire, Writer, table::messages};

/// Version of keys and values written, and the newest read.
const VERSION: i16 = 0;

/// Why bytes are not a record of the log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// A version of a later writer, or none at all.
    #[error(
        "{what} of version {found:?} in the log of transactions, read up to {VERSION}; upgrade this node"
    )]
    Unsupported {
        /// Key or value.
        what: &'static str,
        /// Its version.
        found: Option<i16>,
    },
    /// The fields do not add up.
    #[error("a record of the log of transactions is damaged: {0}")]
    Damaged(#[from] DecodeError),
    /// A number that is no state.
    #[error("a record of the log of transactions is damaged: {0} is no state")]
    State(i8),
}

messages! {
    /// Key.
    pub struct KeyFields {
        transactional_id: String [0..],
    }
    /// Value.
    pub struct ValueFields {
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
        timeout_ms: i32 [0..],
        status: i8 [0..],
        /// Null outside of a transaction.
        partitions: Option<Vec<TopicFields>> [0.., nullable 0],
        updated_ms: i64 [0..],
        started_ms: i64 [0..],
    }
    /// What may follow a value. Readers that do not know it stop before it.
    pub struct PredecessorFields {
        producer_id: i64 [0..],
        producer_epoch: i16 [0..],
    }
    /// Partitions of one topic.
    pub struct TopicFields {
        topic: String [0..],
        partitions: Vec<i32> [0..],
    }
}

thetis_types::named_enum! {
    /// State of a transactional id. The log has Kafka's numbers, which count from 0 in this order.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[repr(i8)]
    pub enum State {
        /// It has a producer, and had no transaction since.
        Empty = "Empty",
        /// A transaction is open.
        Ongoing = "Ongoing",
        /// It is committed, and not all partitions know.
        PrepareCommit = "PrepareCommit",
        /// It is aborted, and not all partitions know.
        PrepareAbort = "PrepareAbort",
        /// The last one was committed.
        CompleteCommit = "CompleteCommit",
        /// The last one was aborted.
        CompleteAbort = "CompleteAbort",
    }
    /// The name Kafka's tools know.
    pub fn name;
}

impl State {
    /// Whether its end is decided, and not carried out.
    #[must_use]
    pub const fn is_decided(self) -> bool {
        matches!(self, State::PrepareCommit | State::PrepareAbort)
    }
}

/// A transactional id, its producer and its last transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Who holds the id.
    pub producer: Producer,
    /// The producer that gets `producer` when it asks: it may have lost the response that told it so, or its
    /// transaction has timed out.
    pub predecessor: Option<Producer>,
    /// How long a transaction may take.
    pub timeout_ms: i32,
    /// Where it stands.
    pub state: State,
    /// What is in the transaction; nothing once it is over.
    pub partitions: Partitions,
    /// Last change, milliseconds since 1970.
    pub updated_ms: i64,
    /// When the last transaction began, milliseconds since 1970; -1 without one.
    pub started_ms: i64,
}

impl Transaction {
    /// Whether `producer` holds the id.
    pub(super) fn admit(&self, producer: Producer) -> Result<(), ErrorCode> {
        match self.producer {
            Producer { id, .. } if id != producer.id => Err(ErrorCode::InvalidProducerIdMapping),
            Producer { epoch, .. } if epoch != producer.epoch => Err(ErrorCode::ProducerFenced),
            _ => Ok(()),
        }
    }

    /// When it takes too long, milliseconds since 1970.
    pub(super) fn ends_ms(&self) -> i64 {
        self.started_ms.saturating_add(self.timeout_ms.into())
    }

    /// With more partitions in its transaction, which begins if there is none.
    pub(super) fn with(mut self, partitions: Partitions, now_ms: i64) -> Transaction {
        if self.state != State::Ongoing {
            (self.state, self.started_ms) = (State::Ongoing, now_ms);
            self.partitions.clear();
            // The end of this transaction must not look like the one that used up the previous id.
            self.predecessor.take_if(|it| it.id != self.producer.id);
        }
        for (topic, more) in partitions {
            self.partitions.entry(topic).or_default().extend(more);
        }
        self.updated_ms = now_ms;
        self
    }

    /// Committed or aborted.
    pub(super) fn decided(mut self, commits: bool, now_ms: i64) -> Transaction {
        self.state = if commits { State::PrepareCommit } else { State::PrepareAbort };
        self.updated_ms = now_ms;
        self
    }

    /// Aborted, under an epoch that its producer does not have.
    pub(super) fn shut_out(self, now_ms: i64) -> Transaction {
        self.renewed().decided(false, now_ms)
    }

    /// The same, but its producer recovers by asking for the next epoch.
    pub(super) fn timed_out(self, now_ms: i64) -> Transaction {
        Transaction { predecessor: Some(self.producer), ..self.shut_out(now_ms) }
    }

    /// Under the next epoch.
    pub(super) fn renewed(mut self) -> Transaction {
        self.producer.epoch = self.producer.epoch.saturating_add(1);
        self.predecessor = None;
        self
    }

    /// Whether its last transaction ended so, under the epoch after that of `producer`. If that was the last epoch, the id
    /// may have another producer id since.
    pub(super) fn has_ended(&self, producer: Producer, commits: bool) -> bool {
        let ended = if commits { State::CompleteCommit } else { State::CompleteAbort };
        let is_next = match self.producer.id == producer.id {
            true => Some(self.producer.epoch) == producer.epoch.checked_add(1),
            false => self.predecessor == Some(producer),
        };
        self.state == ended && is_next
    }

    /// Over: all partitions know.
    pub(super) fn complete(mut self, now_ms: i64) -> Transaction {
        self.state = match self.state {
            State::PrepareCommit => State::CompleteCommit,
            _ => State::CompleteAbort,
        };
        self.partitions.clear();
        self.updated_ms = now_ms;
        self
    }
}

/// The key of a transactional id.
#[must_use]
pub fn encode_key(id: &str) -> Bytes {
    encode(&KeyFields { transactional_id: id.to_owned() }, None)
}

/// The value of a transactional id.
#[must_use]
pub fn encode_value(transaction: &Transaction) -> Bytes {
    let topics = transaction.partitions.iter().map(|(topic, partitions)| TopicFields {
        topic: topic.clone(),
        partitions: partitions.iter().copied().collect(),
    });
    let topics: Vec<_> = topics.collect();
    let fields = ValueFields {
        producer_id: transaction.producer.id,
        producer_epoch: transaction.producer.epoch,
        timeout_ms: transaction.timeout_ms,
        status: transaction.state as i8,
        partitions: (!topics.is_empty()).then_some(topics),
        updated_ms: transaction.updated_ms,
        started_ms: transaction.started_ms,
    };
    encode(&fields, transaction.predecessor)
}

/// Reads a key: the transactional id.
///
/// # Errors
/// The bytes are no key of a transaction.
pub fn decode_key(bytes: &Bytes) -> Result<String, RecordError> {
    Ok(KeyFields::decode(&mut reader_of("key", bytes)?, false)?.transactional_id)
}

/// Reads a value.
///
/// # Errors
/// The bytes are no state of a transaction.
pub fn decode_value(bytes: &Bytes) -> Result<Transaction, RecordError> {
    let mut reader = reader_of("value", bytes)?;
    let value = ValueFields::decode(&mut reader, false)?;
    let predecessor = (reader.remaining() > 0)
        .then(|| PredecessorFields::decode(&mut reader, false))
        .transpose()?;
    let state = State::ALL.into_iter().find(|state| *state as i8 == value.status);
    let topics = value.partitions.unwrap_or_default().into_iter();
    Ok(Transaction {
        producer: Producer { id: value.producer_id, epoch: value.producer_epoch },
        predecessor: predecessor
            .map(|it| Producer { id: it.producer_id, epoch: it.producer_epoch }),
        timeout_ms: value.timeout_ms,
        state: state.ok_or(RecordError::State(value.status))?,
        partitions: map_of(topics.map(|it| (it.topic, set_of(it.partitions)))),
        updated_ms: value.updated_ms,
        started_ms: value.started_ms,
    })
}

fn encode(fields: &impl Wire, predecessor: Option<Producer>) -> Bytes {
    let mut writer = Writer::new(VERSION, false);
    VERSION.encode(&mut writer, false);
    fields.encode(&mut writer, false);
    if let Some(Producer { id: producer_id, epoch: producer_epoch }) = predecessor {
        PredecessorFields { producer_id, producer_epoch }.encode(&mut writer, false);
    }
    let segments = writer.segments().expect("ids and names were read from the wire");
    segments.concat().into()
}

/// Checks the version of a key or value, and reads on behind it.
fn reader_of(what: &'static str, bytes: &Bytes) -> Result<Reader, RecordError> {
    let found = bytes.first_chunk().map(|version| i16::from_be_bytes(*version));
    if found != Some(VERSION) {
        return Err(RecordError::Unsupported { what, found });
    }
    let mut rest = bytes.clone();
    rest.advance(size_of::<i16>());
    Ok(Reader::new(rest, VERSION, false))
}
