//! The one filter of transactions, for every way to read a stream: a reader stops at an open transaction, and gets no
//! records of aborted ones. The protocol servers begin and end transactions; this crate finds out how they stand.
//!
//! | reader | calls |
//! |---|---|
//! | Pulsar's subscriptions, Kafka's share groups | [`Committed::keep`] |
//! | Kafka's Fetch | [`Committed::stable_end_below`], [`Committed::keep_for_fetch`] |
//! | Kafka's ListOffsets | [`Committed::stable_end`] |
//! | the library, the text protocol | [`Committed::read_plain`] |
//! | compaction | [`Committed::aborted_among`] |

mod compaction;
pub mod isolation;
pub mod kafka;
mod peek;
pub mod pulsar;

use std::sync::{Arc, OnceLock};

use thetis_meta::{MetaError, MetaStore};
use thetis_records::convert::{ConvertError, to_values};
use thetis_records::kafka::empty;
use thetis_stream::{Read, ReadError, Stream};
use thetis_types::clock::Clock;
use thetis_types::{EntryFormat, ErrorKind, Offset, OffsetRange, StoredEntry, planted};

pub use peek::Peek;

/// Whether an entry belongs to a transaction of either protocol.
#[must_use]
pub fn is_transactional(entry: &StoredEntry) -> bool {
    kafka::producer_of(entry).is_some() || pulsar::transaction_of(entry).is_some()
}

/// Why a reader gets nothing.
#[derive(Debug, thiserror::Error)]
pub enum CommittedError {
    /// The stream cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Metadata failed or cannot be understood.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The state of Kafka's transactions cannot be loaded.
    #[error("the transactions of the stream are not known: {0}")]
    Unknown(String),
    /// A producer has sent an entry whose records cannot be read.
    #[error("the records at {offsets} are malformed: {source}")]
    Malformed {
        /// Those of the entry.
        offsets: OffsetRange,
        /// What is wrong.
        source: ConvertError,
    },
}

impl CommittedError {
    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            CommittedError::Read(error) => error.kind(),
            CommittedError::Meta(error) => error.kind(),
            CommittedError::Unknown(_) => ErrorKind::Unavailable,
            CommittedError::Malformed { .. } => ErrorKind::Corrupt,
        }
    }
}

/// How a transaction stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// Readers wait for it.
    Open,
    /// Readers get its records.
    Committed,
    /// Readers skip its records.
    Aborted,
}

/// An entry at which a reader has to wait.
#[derive(Clone, Copy, Debug)]
pub struct Undecided {
    /// Where it begins, or the trim offset if that is inside it.
    pub at: Offset,
    /// Its transaction, if that is Pulsar's: nothing is appended to the stream when it ends.
    pub pulsar: Option<pulsar::TransactionId>,
}

/// The filter. A process has one for all its streams. Every function may block.
pub struct Committed {
    /// The source of Kafka's transactions, once a Kafka server has registered.
    live: OnceLock<Arc<dyn kafka::Transactions>>,
    at_rest: kafka::AtRest,
    pulsar: pulsar::Transactions,
}

impl std::fmt::Debug for Committed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Committed").finish_non_exhaustive()
    }
}

impl Committed {
    /// The filter of a process. Kafka's transactions stay as the last server left them, until one registers.
    #[must_use]
    pub fn without_broker(meta: Arc<dyn MetaStore>, clock: Arc<dyn Clock>) -> Committed {
        Committed {
            live: OnceLock::new(),
            at_rest: kafka::AtRest::new(meta.clone()),
            pulsar: pulsar::Transactions::new(meta, clock),
        }
    }

    /// Takes Kafka's transactions from `source` from now on. A Kafka server calls this before it accepts a batch.
    ///
    /// # Panics
    /// If a source is registered already: a process has one Kafka server.
    pub fn register_kafka(&self, source: Arc<dyn kafka::Transactions>) {
        assert!(self.live.set(source).is_ok(), "a second Kafka server for the same streams");
    }

    /// Kafka's transactions.
    #[must_use]
    pub fn kafka(&self) -> &dyn kafka::Transactions {
        self.live.get().map_or(&self.at_rest, Arc::as_ref)
    }

    /// Pulsar's transactions.
    #[must_use]
    pub fn pulsar(&self) -> &pulsar::Transactions {
        &self.pulsar
    }

    /// Cuts `entries` off at the first that is undecided, and replaces aborted ones with Kafka batches that have no records.
    ///
    /// # Errors
    /// The state of a transaction is not known. No entry may be given out then.
    pub fn keep(
        &self,
        stream: &Stream,
        entries: &mut Vec<StoredEntry>,
    ) -> Result<Option<Undecided>, CommittedError> {
        let kafka = kafka::Outcomes::of(self.kafka(), stream, entries)?;
        self.filter(stream, entries, kafka.as_ref())
    }

    /// [`Committed::keep`] without Kafka's transactions, which a client of Fetch is told of and filters itself.
    ///
    /// # Errors
    /// As [`Committed::keep`].
    pub fn keep_for_fetch(
        &self,
        stream: &Stream,
        entries: &mut Vec<StoredEntry>,
    ) -> Result<Option<Undecided>, CommittedError> {
        self.filter(stream, entries, None)
    }

    fn filter(
        &self,
        stream: &Stream,
        entries: &mut Vec<StoredEntry>,
        kafka: Option<&kafka::Outcomes>,
    ) -> Result<Option<Undecided>, CommittedError> {
        for (index, entry) in entries.iter_mut().enumerate() {
            let pulsar = pulsar::transaction_of(entry);
            let state = match pulsar {
                Some(id) => Some(self.pulsar.state(id)?),
                None => kafka.and_then(|outcomes| outcomes.state(entry)),
            };
            match state {
                None => {}
                Some(State::Open) if !planted("pulsar transactions: open ones are passed") => {
                    let at = entry.base_offset.max(stream.trim_offset());
                    entries.truncate(index);
                    return Ok(Some(Undecided { at, pulsar }));
                }
                // If it was trimmed since it was read, its abort may be forgotten.
                Some(State::Committed) if entry.range().end > stream.trim_offset() => {}
                Some(State::Open | State::Committed | State::Aborted) => {
                    entry.payload = empty(entry.record_count).expect("an entry has an offset");
                    entry.format = EntryFormat::KafkaBatch;
                }
            }
        }
        Ok(None)
    }

    /// The first offset of the oldest open transaction; without one, the end of the stream.
    ///
    /// # Errors
    /// The state of a transaction is not known.
    pub fn stable_end(&self, stream: &Stream) -> Result<Offset, CommittedError> {
        let end = self.kafka().stable_end(stream)?;
        Ok(self.pulsar.stable_end(stream, end)?.max(stream.trim_offset()))
    }

    /// [`Committed::stable_end`] for a request that must not wait until a long stream was read, as that of another protocol
    /// would be. Kafka's transactions count there only once a producer, a reader or a coordinator has needed them.
    ///
    /// # Errors
    /// As [`Committed::stable_end`].
    pub fn known_stable_end(&self, stream: &Stream) -> Result<Offset, CommittedError> {
        let kafka_end = match self.kafka().is_cheap(stream) {
            true => self.kafka().stable_end(stream)?.max(stream.trim_offset()),
            false => stream.committed_end(),
        };
        Ok(self.stable_end_below(stream, kafka_end))
    }

    /// [`Committed::stable_end`] for a reader that knows where Kafka's transactions end it. If Pulsar's are not known, they do
    /// not count: the reader goes on without metadata, and the filter still stops it at their messages.
    #[must_use]
    pub fn stable_end_below(&self, stream: &Stream, kafka_end: Offset) -> Offset {
        match self.pulsar.stable_end(stream, kafka_end) {
            Ok(end) if end < kafka_end => end.max(stream.trim_offset()),
            _ => kafka_end,
        }
    }

    /// [`Stream::read`] for readers of values. The entries are plain, and there may be gaps before and between them.
    /// [`Read::End`] says where to go on: at the end of the stream, or at an open transaction.
    ///
    /// # Errors
    /// The next entry cannot be read, or the state of a transaction is not known.
    pub fn read_plain(
        &self,
        stream: &Stream,
        mut from: Offset,
        mut bytes_max: usize,
    ) -> Result<Read, CommittedError> {
        let values_bytes_max = bytes_max;
        loop {
            let mut entries = match stream.read(from, bytes_max)? {
                Read::Entries(entries) if !entries.iter().all(is_plain) => entries,
                read => return Ok(read),
            };
            let undecided = self.keep(stream, &mut entries)?;
            let end = entries.last().map_or(from, |last| last.range().end);
            let plain = plain_entries(entries, from, values_bytes_max)?;
            if !plain.is_empty() {
                return Ok(Read::Entries(plain));
            }
            if undecided.is_some() {
                return Ok(Read::End(end));
            }
            // An aborted transaction may be long.
            (from, bytes_max) = (end, bytes_max.saturating_mul(2).min(SCAN_BYTES));
        }
    }
}

/// Bytes of one read while a stream is searched.
const SCAN_BYTES: usize = 4 << 20;

fn is_plain(entry: &StoredEntry) -> bool {
    matches!(entry.format, EntryFormat::Record | EntryFormat::Records)
}

/// Converts entries until there are `bytes_max`, since compressed ones grow. A malformed one is reported when it is next.
fn plain_entries(
    entries: Vec<StoredEntry>,
    from: Offset,
    bytes_max: usize,
) -> Result<Vec<StoredEntry>, CommittedError> {
    let (mut plain, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        let offsets = entry.range();
        if is_plain(&entry) {
            bytes += size_of::<StoredEntry>() + entry.payload.len();
            plain.push(entry);
        } else {
            match to_values(&entry, from, bytes_max) {
                Ok(values) if values.entries.is_empty() => {}
                Ok(values) => {
                    bytes += values.bytes;
                    plain.extend(values.entries);
                }
                Err(_) if !plain.is_empty() => break,
                Err(source) => return Err(CommittedError::Malformed { offsets, source }),
            }
        }
        if bytes > bytes_max {
            break;
        }
    }
    Ok(plain)
}
