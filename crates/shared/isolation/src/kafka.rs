//! How Kafka's transactions stand in a stream. A server asks the state that it keeps for its producers; other processes
//! load that state themselves.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_meta::MetaStore;
use thetis_records::kafka::{Batch, BatchHeader};
use thetis_stream::{ReadError, Stream, replay_entries};
use thetis_types::{Offset, OffsetRange, StoredEntry, StreamId};

use crate::isolation::{Aborted, Isolation, Saved};
use crate::{CommittedError, SCAN_BYTES, State};

/// Streams whose transactions a process without a broker keeps in memory.
const LOADED_MAX: usize = 10_000;

/// Bytes of a stream that may be read on the off chance that it has Kafka's batches.
const SHORT_STREAM_BYTES_MAX: u64 = 16 << 20;

/// Knows the [`Isolation`] of each stream. Its functions may block, and fail if it cannot be loaded.
pub trait Transactions: Send + Sync {
    /// The offset below which all transactions have ended.
    fn stable_end(&self, stream: &Stream) -> Result<Offset, CommittedError>;

    /// Whether the other functions can respond without reading the stream. Does not block.
    fn is_loaded(&self, stream: &Stream) -> bool;

    /// Whether they can respond after reading little at most.
    fn is_cheap(&self, stream: &Stream) -> bool {
        self.is_loaded(stream)
            || stream.readable_bytes().is_ok_and(|it| it <= SHORT_STREAM_BYTES_MAX)
    }

    /// Aborted transactions with records in `range`, in the order of their markers.
    fn aborted_in(
        &self,
        stream: &Stream,
        range: OffsetRange,
    ) -> Result<Vec<Aborted>, CommittedError>;
}

/// The producer of a batch that belongs to a transaction.
pub(crate) fn producer_of(entry: &StoredEntry) -> Option<i64> {
    BatchHeader::of_entry(entry)
        .filter(|it| it.attributes.is_transactional())
        .map(|it| it.producer_id)
}

/// What became of the transactions in the entries of one read.
pub(crate) struct Outcomes {
    stable_end: Offset,
    /// Sorted by producer and marker.
    aborted: Vec<Aborted>,
}

impl Outcomes {
    /// None if no entry belongs to a transaction.
    pub(crate) fn of(
        transactions: &dyn Transactions,
        stream: &Stream,
        entries: &[StoredEntry],
    ) -> Result<Option<Outcomes>, CommittedError> {
        let first = entries.iter().find(|entry| producer_of(entry).is_some());
        let (Some(first), Some(last)) = (first, entries.last()) else { return Ok(None) };
        // In this order, a transaction that aborts between the two calls counts as open.
        let stable_end = transactions.stable_end(stream)?;
        let range = OffsetRange::new(first.base_offset, last.range().end);
        let mut aborted = transactions.aborted_in(stream, range)?;
        aborted.sort_by_key(|it| it.producer_id);
        Ok(Some(Outcomes { stable_end, aborted }))
    }

    /// The state of an entry's transaction, if it has one.
    pub(crate) fn state(&self, entry: &StoredEntry) -> Option<State> {
        let (producer, at) = (producer_of(entry)?, entry.base_offset);
        let next = self.aborted.partition_point(|it| (it.producer_id, it.marker) <= (producer, at));
        Some(match self.aborted.get(next) {
            _ if entry.range().end > self.stable_end => State::Open,
            Some(it) if it.producer_id == producer && it.first <= at => State::Aborted,
            _ => State::Committed,
        })
    }
}

/// The transactions of streams to which no Kafka producer writes.
pub(crate) struct AtRest {
    meta: Arc<dyn MetaStore>,
    loaded: Mutex<HashMap<StreamId, Arc<Isolation>>>,
}

impl AtRest {
    pub(crate) fn new(meta: Arc<dyn MetaStore>) -> AtRest {
        AtRest { meta, loaded: Mutex::default() }
    }

    fn of(&self, stream: &Stream) -> Result<Arc<Isolation>, CommittedError> {
        if let Some(known) = self.loaded.lock().get(&stream.part()) {
            return Ok(known.clone());
        }
        let stream = &stream.with_hidden();
        let (start, end) = (stream.trim_offset(), stream.committed_end());
        let saved = Saved::load(&*self.meta, stream.id());
        let (_, mut isolation, covered) = saved
            .map_err(|error| CommittedError::Unknown(error.to_string()))?
            .filter(|(.., covered)| (start..=end).contains(covered))
            .unwrap_or_default();
        let from = isolation.resume(covered, stream.segments().open_from());
        walk(stream, from, |batch, entry| isolation.replay(batch, entry.range()))?;
        let mut loaded = self.loaded.lock();
        if loaded.len() >= LOADED_MAX {
            loaded.clear();
        }
        Ok(loaded.entry(stream.part()).or_insert(Arc::new(isolation)).clone())
    }
}

impl Transactions for AtRest {
    fn stable_end(&self, stream: &Stream) -> Result<Offset, CommittedError> {
        self.of(stream).map(|isolation| isolation.stable_end(stream.committed_end()))
    }

    fn is_loaded(&self, stream: &Stream) -> bool {
        self.loaded.lock().contains_key(&stream.part())
    }

    fn aborted_in(
        &self,
        stream: &Stream,
        range: OffsetRange,
    ) -> Result<Vec<Aborted>, CommittedError> {
        self.of(stream).map(|isolation| isolation.aborted_in(range.start, range.end))
    }
}

/// Shows every batch from `at` to the committed end that can be read. One that is damaged for good takes no part: a
/// partition that refused all producers for it would lose more than it protects. A producer whose last batch is
/// lost is told that its next one is out of order, and begins anew.
///
/// # Errors
/// The stream cannot be read now.
pub fn walk(
    stream: &Stream,
    at: Offset,
    mut show: impl FnMut(&Batch, &StoredEntry),
) -> Result<(), ReadError> {
    let warn = |error: &ReadError| {
        tracing::warn!(stream = %stream.id(), %error, "producers were loaded without a lost batch");
    };
    for entry in replay_entries(stream, at, None, SCAN_BYTES, &warn) {
        let entry = entry?;
        if let Some(header) = BatchHeader::of_entry(&entry) {
            show(&Batch { header, bytes: entry.payload.clone() }, &entry);
        }
    }
    Ok(())
}
