//! Reading ahead for a quick consumer of any protocol whose records come from a device or an object store: while it gets some
//! entries, the next ones of the same streams are read and checked. Owns when that is done and how long they are kept.
//!
//! PERF: for records in memory, the second thread costs more than it saves.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_net::Clients;
use thetis_net::memory::{Held, Pace};
use thetis_stream::{Read, ReadError, Stream};
use thetis_types::account::{Charge, Purpose};
use thetis_types::{Epoch, Offset, StoredEntry, StreamId, turn};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// Less is read faster than another thread is woken.
const BYTES_MIN: usize = 256 << 10;
/// A consumer that asks again within this time is quick, and what was read ahead is kept so long.
pub const QUICK_MAX: Duration = Duration::from_millis(200);
/// After this time, further streams are left to the consumer's own reads, which may run side by side.
const READING_MAX: Duration = Duration::from_millis(2);

/// The read-ahead of one consumer. Clones are the same. Its lock is held while entries are read ahead.
#[derive(Clone, Debug, Default)]
pub struct ReadAhead(Arc<tokio::sync::Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    ended_at: Option<Instant>,
    ready: Option<Ready>,
}

#[derive(Debug)]
struct Ready {
    entries: HashMap<(StreamId, Epoch, Offset), Vec<StoredEntry>>,
    /// Whether they had to be waited for.
    were_far: bool,
    _memory: (Held, Charge),
    /// Its end tells that they were taken.
    _waiting: oneshot::Sender<()>,
}

/// Where a read has stopped in a stream that has more.
struct Rest {
    stream: Stream,
    from: Offset,
    bytes_max: usize,
}

/// The reads for one response. Holds the memory of what was read ahead for it.
#[derive(Default)]
pub struct Reads {
    is_quick: bool,
    ready: Mutex<Option<Ready>>,
    rests: Mutex<Vec<Rest>>,
}

impl ReadAhead {
    /// Begins the reads for a response, once reading ahead for it is over or has taken [`QUICK_MAX`].
    pub async fn begin(&self) -> Reads {
        let now = Instant::now();
        let state = match self.0.try_lock() {
            Ok(state) => Ok(state),
            // A stream that hangs must not hold up the consumer's other streams.
            Err(_) => timeout(QUICK_MAX, self.0.lock()).await,
        };
        let Ok(mut state) = state else { return Reads::default() };
        let is_quick = state.ended_at.is_some_and(|at| now - at < QUICK_MAX);
        Reads { is_quick, ready: Mutex::new(state.ready.take()), rests: Mutex::default() }
    }

    /// Ends them, and reads up to `bytes_max` ahead if memory and processors have room for it.
    pub fn end(&self, reads: &Reads, bytes_max: usize, clients: &Clients, pace: &Pace) {
        let Ok(mut state) = Arc::clone(&self.0).try_lock_owned() else { return };
        state.ended_at = Some(Instant::now());
        let rests = std::mem::take(&mut *reads.rests.lock());
        let bytes = rests.iter().map(|rest| rest.bytes_max).sum::<usize>().min(bytes_max);
        if !reads.is_quick
            || bytes < BYTES_MIN
            || bytes > clients.account.free_bytes(Purpose::Caches)
        {
            return;
        }
        let held = clients.memory.some_answer(bytes, pace);
        let Some(turn) = clients.turns.spare().filter(|_| held.bytes() >= bytes) else { return };
        let memory = (held, clients.account.count(Purpose::Caches, bytes));
        let (waiting, taken) = oneshot::channel();
        let shared = Arc::clone(&self.0);
        let reading = tokio::task::spawn_blocking(move || {
            let (entries, were_far) =
                turn::during(turn, || (read_rests(rests, bytes), !turn::lasts()));
            state.ready = Some(Ready { entries, were_far, _memory: memory, _waiting: waiting });
        });
        tokio::spawn(async move {
            let _ = reading.await;
            if timeout(QUICK_MAX, taken).await.is_err() {
                shared.lock().await.ready = None;
            }
        });
    }
}

/// Reads no more than `left` bytes. What fails is left to the consumer's own read, which tells it.
fn read_rests(
    rests: Vec<Rest>,
    mut left: usize,
) -> HashMap<(StreamId, Epoch, Offset), Vec<StoredEntry>> {
    let (begun, mut ready) = (Instant::now(), HashMap::new());
    for Rest { stream, from, bytes_max } in rests {
        let key = (stream.id(), stream.epoch(), from);
        let Ok(Read::Entries(entries)) = stream.read(from, bytes_max.min(left)) else { break };
        let Some(rest) = left.checked_sub(bytes_of(&entries)) else { break };
        left = rest;
        ready.insert(key, entries);
        if left == 0 || begun.elapsed() > READING_MAX {
            break;
        }
    }
    ready
}

impl Reads {
    /// Whether it holds memory for entries that were read ahead.
    #[must_use]
    pub fn holds_memory(&self) -> bool {
        self.ready.lock().is_some()
    }

    /// Begins anew, without what was read ahead: a caller that waits for memory must hold none.
    pub fn forget(&self) {
        self.ready.lock().take();
        self.rests.lock().clear();
    }

    /// [`Stream::read`] of `bytes_max`. Up to `ahead_bytes_max` of a stream are read ahead, and returned here.
    ///
    /// # Errors
    /// As [`Stream::read`].
    pub fn read(
        &self,
        stream: &Stream,
        from: Offset,
        bytes_max: usize,
        ahead_bytes_max: usize,
    ) -> Result<Read, ReadError> {
        let key = (stream.id(), stream.epoch(), from);
        let ready = self.ready.lock().as_mut().and_then(|ready| ready.entries.remove(&key));
        let read = match ready
            .filter(|entries| bytes_of(entries) <= ahead_bytes_max && stream.trim_offset() <= from)
        {
            Some(entries) => Read::Entries(entries),
            None => stream.read(from, bytes_max)?,
        };
        let is_far = !turn::lasts() || self.ready.lock().as_ref().is_some_and(|it| it.were_far);
        if is_far && let Read::Entries(entries) = &read
            && let Some(end) = entries.last().map(|last| last.range().end)
            // As much again is there: a consumer near the end is to get what is new by then.
            && stream.committed_end().0.saturating_sub(end.0) >= end.0 - from.0
            && bytes_of(entries) >= bytes_max / 2
        {
            let rest = Rest { stream: stream.clone(), from: end, bytes_max: ahead_bytes_max };
            self.rests.lock().push(rest);
        }
        Ok(read)
    }
}

fn bytes_of(entries: &[StoredEntry]) -> usize {
    entries.iter().map(|entry| entry.payload.len()).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use thetis_catalog::{Catalog, Defaults, Format, TopicSpec};
    use thetis_stream::{Append, Engines, Limits, Store};
    use thetis_types::account::Account;
    use thetis_types::clock::{ManualClock, SeededEntropy};
    use thetis_types::{Entry, EntryFormat};

    use super::*;

    const TWO: usize = 2 * BYTES_MIN;

    fn catalog() -> Catalog {
        let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
        let meta = Arc::new(thetis_meta::MemoryStore::new(clock.clone()));
        let engines = Engines::new(Arc::new(thetis_wal::memory::MemoryWal::default()), None);
        let store = Store::open(engines, meta, clock, entropy, Limits::default()).unwrap().0;
        Catalog::open(Arc::new(store), Defaults::new(BTreeMap::new()).unwrap()).unwrap()
    }

    /// The reads for a second response, after one with the first two entries of the stream.
    async fn second(stream: &Stream, clients: &Clients) -> Reads {
        loop {
            let reads = first(stream, clients).await.begin().await;
            // On a busy machine they may be given up already.
            if reads.holds_memory() {
                return reads;
            }
        }
    }

    async fn first(stream: &Stream, clients: &Clients) -> ReadAhead {
        let ahead = ReadAhead::default();
        let reads = Reads { is_quick: true, ..ahead.begin().await };
        assert_eq!(offsets(reads.read(stream, Offset(0), TWO, TWO)), [0, 1]);
        ahead.end(&reads, TWO, clients, &Pace::default());
        ahead
    }

    fn offsets(read: Result<Read, ReadError>) -> Vec<u64> {
        let Ok(Read::Entries(entries)) = read else { return Vec::new() };
        entries.iter().map(|entry| entry.base_offset.0).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_was_read_ahead_changes_no_response_and_gives_its_memory_back() {
        let (catalog, mut clients) = (catalog(), Clients::default());
        clients.account = Account::new(4 * TWO);
        let (format, configs) = (Format::Kafka, BTreeMap::new());
        let topic = catalog.create(TopicSpec { name: "t".into(), partitions: 1, format, configs });
        let (stream, clients) = (&topic.unwrap().partition(0).unwrap().clone(), &clients);
        for _ in 0..6 {
            let (format, payload) = (EntryFormat::KafkaBatch, vec![0; BYTES_MIN].into());
            let entry = Entry { record_count: 1, max_timestamp: 0, format, payload };
            stream.append(&Append::of(entry)).unwrap().wait().unwrap();
        }
        let used = || clients.account.used_bytes(Purpose::Caches);
        let steps = async {
            // The consumer goes on, seeks, or asks for less.
            for (from, bytes, expected) in [(2, TWO, &[2, 3][..]), (3, TWO, &[3, 4]), (2, 1, &[2])]
            {
                let reads = second(stream, clients).await;
                assert!(clients.memory.held_bytes() > 0 && used() > 0);
                assert_eq!(offsets(reads.read(stream, Offset(from), bytes, bytes)), expected);
            }
            let _never_comes_back = first(stream, clients).await;
            while clients.memory.held_bytes() + used() > 0 {
                tokio::time::sleep(QUICK_MAX).await;
            }
            let full = clients.account.count(Purpose::Topics, 4 * TWO);
            assert!(!first(stream, clients).await.begin().await.holds_memory());
            drop(full);
            let reads = second(stream, clients).await;
            stream.trim(Offset(3)).unwrap();
            assert!(matches!(reads.read(stream, Offset(2), TWO, TWO), Ok(Read::Trimmed(_))));
        };
        timeout(Duration::from_secs(120), steps).await.unwrap();
    }
}
