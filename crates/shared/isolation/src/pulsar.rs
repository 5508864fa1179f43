//! How Pulsar's transactions stand. One record in metadata decides each (docs/formats/pulsar.md): a
//! transaction without a record is committed.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use thetis_meta::{Key, MetaError, MetaStore, Table, keyspace, update};
use thetis_records::pulsar;
use thetis_stream::{Read, Stream};
use thetis_types::clock::Clock;
use thetis_types::sync::Mutex;
use thetis_types::{EntryFormat, Offset, StoredEntry, StreamId};

use crate::{CommittedError, State};

const TRANSACTIONS: Table<Transaction> = Table::json(&keyspace::PULSAR_TRANSACTIONS);

/// States of ended transactions that are cached.
const CACHED_MAX: usize = 100_000;

/// Writers above which they are loaded anew, instead of looking up each to learn that it has ended.
const WRITERS_MAX: usize = 1_000;

/// Moved streams above which the writers of all are loaded anew.
const ARRIVALS_MAX: usize = 100_000;

/// Bytes of one read while the first message of a transaction is looked for. It is usually near.
const SEARCH_BYTES: usize = 256 << 10;

/// The lower half of a transaction's id in the protocol. The upper half numbers the coordinator, and is 0.
pub type TransactionId = u64;

/// A transaction that is open or aborted.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// Its id.
    pub id: TransactionId,
    /// The principal that began it; no other may use it.
    pub owner: String,
    /// When it times out.
    pub deadline_ms: i64,
    /// When it was aborted.
    pub aborted_ms: Option<i64>,
    /// Where its id may be found.
    pub parts: Vec<Part>,
}

/// A partition that a transaction writes to, or a subscription in which it acknowledges.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Part {
    /// The partition's name.
    pub topic: String,
    /// Its stream.
    pub stream: u64,
    /// None if the transaction writes.
    pub subscription: Option<String>,
    /// No message of the transaction is below this offset. Noted before the first is appended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<u64>,
    /// An offset behind all messages of an aborted transaction, once that is known.
    pub end: Option<u64>,
}

/// The key of a transaction's record.
#[must_use]
pub fn key(id: TransactionId) -> Key {
    TRANSACTIONS.key().number(id)
}

/// Turns a record into that of an aborted transaction.
pub fn abort(record: &mut Option<Transaction>, now_ms: i64) {
    // Nothing carries the id of one without parts.
    record.take_if(|it| it.parts.is_empty());
    if let Some(transaction) = record {
        transaction.aborted_ms.get_or_insert(now_ms);
    }
}

pub(crate) fn transaction_of(entry: &StoredEntry) -> Option<TransactionId> {
    (entry.format == EntryFormat::PulsarMessage).then(|| pulsar::transaction_of(&entry.payload))?
}

/// Transactions that may be open in a stream, each with an offset below which it has no message.
type Writers = BTreeMap<(StreamId, TransactionId), Offset>;

/// The transactions of all nodes, for readers. Functions may block.
pub struct Transactions {
    meta: Arc<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    ended: Mutex<HashMap<TransactionId, State>>,
    /// Loaded on first use. From then on, the stable end of a stream without transactions costs no read of metadata.
    writers: Mutex<Option<Writers>>,
    have_streams_moved: AtomicBool,
    arrivals: Mutex<Arrivals>,
}

/// Single streams that may have come here since their writers were loaded.
#[derive(Default)]
struct Arrivals {
    count: u64,
    /// With the count at their last arrival.
    streams: HashMap<StreamId, u64>,
}

impl Transactions {
    pub(crate) fn new(meta: Arc<dyn MetaStore>, clock: Arc<dyn Clock>) -> Transactions {
        let (ended, writers, have_streams_moved, arrivals) = Default::default();
        Transactions { meta, clock, ended, writers, have_streams_moved, arrivals }
    }

    /// The record of a transaction. Aborts one that has timed out: clocks differ, so only that write decides.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn get(&self, id: TransactionId) -> Result<Option<Transaction>, MetaError> {
        // Not the typed update: a reader must not rewrite a record that has the fields of another release.
        update(&*self.meta, &key(id), &|value| {
            let mut record = value.as_ref().map(|it| TRANSACTIONS.decode(it)).transpose()?;
            let now_ms = self.clock.wall_ms();
            if record.as_ref().is_some_and(|it| it.aborted_ms.is_none() && now_ms >= it.deadline_ms)
            {
                abort(&mut record, now_ms);
                *value = record.as_ref().map(|it| TRANSACTIONS.encode(it));
            }
            Ok(record)
        })
    }

    /// The state of a transaction whose id a message or an acknowledgement carries.
    ///
    /// # Errors
    /// As [`Transactions::get`].
    pub fn state(&self, id: TransactionId) -> Result<State, MetaError> {
        if let Some(state) = self.ended.lock().get(&id) {
            return Ok(*state);
        }
        let state = match self.get(id)? {
            None => State::Committed,
            Some(Transaction { aborted_ms: Some(_), .. }) => State::Aborted,
            Some(_) => return Ok(State::Open),
        };
        let mut ended = self.ended.lock();
        if ended.len() >= CACHED_MAX {
            ended.clear();
        }
        ended.insert(id, state);
        Ok(state)
    }

    /// To be called after [`Part::start`] is stored, and before a message is appended.
    pub fn joined(&self, stream: StreamId, id: TransactionId, start: Offset) {
        let mut writers = self.writers.lock();
        writers.take_if(|writers| writers.len() >= WRITERS_MAX);
        if let Some(writers) = &mut *writers {
            writers.entry((stream, id)).or_insert(start);
        }
    }

    /// This node may have taken over streams with open transactions. Does not block.
    pub fn streams_moved(&self) {
        self.have_streams_moved.store(true, Ordering::Release);
    }

    /// The same for these streams alone. The readers of others do not wait for metadata. Does not block.
    pub fn partitions_moved(&self, streams: &[StreamId]) {
        let Arrivals { count, streams: all } = &mut *self.arrivals.lock();
        *count += 1;
        all.extend(streams.iter().map(|stream| (*stream, *count)));
        if all.len() > ARRIVALS_MAX {
            self.streams_moved();
            all.clear();
        }
    }

    /// Adds the writers of the streams that have come here, if `stream` is one of them.
    fn load_arrivals(&self, stream: StreamId) -> Result<(), MetaError> {
        let seen = {
            let arrivals = self.arrivals.lock();
            arrivals.streams.contains_key(&stream).then_some(arrivals.count)
        };
        let Some(seen) = seen else { return Ok(()) };
        let found = self.load_writers()?;
        let mut slot = self.writers.lock();
        slot.take_if(|writers| writers.len() >= WRITERS_MAX);
        if let Some(writers) = &mut *slot {
            for (writer, start) in found {
                writers.entry(writer).or_insert(start);
            }
        }
        drop(slot);
        self.arrivals.lock().streams.retain(|_, count| *count > seen);
        Ok(())
    }

    /// Loads what the stable ends of all streams depend on, so that no reader has to wait for metadata later.
    ///
    /// # Errors
    /// As [`Transactions::get`]; the next reader tries again.
    pub fn load(&self) -> Result<(), MetaError> {
        self.writers_of(StreamId(0)).map(drop)
    }

    /// Whether it is known that no transaction is open in a stream. Does not block.
    #[must_use]
    pub fn has_none_open(&self, stream: StreamId) -> bool {
        if self.arrivals.lock().streams.contains_key(&stream) {
            return false;
        }
        let Some(slot) = self.writers.try_lock() else { return false };
        let its = (stream, 0)..=(stream, TransactionId::MAX);
        !self.have_streams_moved.load(Ordering::Acquire)
            && slot.as_ref().is_some_and(|writers| writers.range(its).next().is_none())
    }

    /// The first message of an open transaction, or `end` if there is none below it.
    pub(crate) fn stable_end(
        &self,
        stream: &Stream,
        mut end: Offset,
    ) -> Result<Offset, CommittedError> {
        for (id, start) in self.writers_of(stream.id())? {
            let is_open = self.state(id)? == State::Open;
            if is_open {
                end = first_message(stream, id, start, end)?;
            }
            if let Some(writers) = &mut *self.writers.lock() {
                match is_open {
                    true => writers.insert((stream.id(), id), start.max(end)),
                    false => writers.remove(&(stream.id(), id)),
                };
            }
        }
        Ok(end)
    }

    fn writers_of(&self, stream: StreamId) -> Result<Vec<(TransactionId, Offset)>, MetaError> {
        self.load_arrivals(stream)?;
        let mut slot = self.writers.lock();
        if self.have_streams_moved.swap(false, Ordering::AcqRel) {
            *slot = None;
        }
        let writers = match &mut *slot {
            Some(writers) => writers,
            None => slot.insert(self.load_writers()?),
        };
        let its = writers.range((stream, 0)..=(stream, TransactionId::MAX));
        Ok(its.map(|((_, id), start)| (*id, *start)).collect())
    }

    fn load_writers(&self) -> Result<Writers, MetaError> {
        let mut writers = Writers::new();
        for row in TRANSACTIONS.scan(&*self.meta, TRANSACTIONS.key()) {
            if let Transaction { id, aborted_ms: None, parts, .. } = row?.record {
                let writer = |it: &Part| Some(((StreamId(it.stream), id), Offset(it.start?)));
                writers.extend(parts.iter().filter_map(writer));
            }
        }
        Ok(writers)
    }
}

/// The first message of a transaction in `[at, end)`; `end` if there is none.
fn first_message(
    stream: &Stream,
    id: TransactionId,
    mut at: Offset,
    end: Offset,
) -> Result<Offset, CommittedError> {
    while at < end {
        at = match stream.scan(at, SEARCH_BYTES) {
            Ok(Read::Entries(entries)) => {
                match entries.iter().find(|it| transaction_of(it) == Some(id)) {
                    Some(first) => return Ok(first.base_offset.min(end)),
                    None => entries.last().map_or(end, |last| last.range().end),
                }
            }
            Ok(Read::Trimmed(start)) => start,
            Ok(Read::End(_)) => end,
            Err(error) => error.behind().ok_or(error)?,
        };
    }
    Ok(end)
}
