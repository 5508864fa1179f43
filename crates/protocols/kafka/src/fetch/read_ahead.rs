//! Reading ahead for a quick consumer whose records come from a device or an object store: while one response is sent, the
//! entries of the next are read and checked. Owns when that is done and how long they are kept.
//!
//! PERF: for records in memory, the second thread costs more than it saves.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_net::Clients;
use thetis_net::memory::{Held, Pace};
use thetis_stream::{Read, ReadError, Stream};
use thetis_types::{Epoch, Offset, StoredEntry, StreamId, turn};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::upstream::Upstream;
use crate::charge::Current;

/// Smaller responses are read faster than another thread is woken.
const BYTES_MIN: usize = 256 << 10;
/// A consumer that fetches again within this time is quick, and what was read ahead is kept so long.
const QUICK_MAX: Duration = Duration::from_millis(200);

/// The client of one connection, as its fetches know it. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Consumer {
    pub(crate) pace: Pace,
    pub(crate) charge: Current,
    /// Held while entries are read ahead.
    ahead: Arc<tokio::sync::Mutex<Ahead>>,
    /// By leader, for the partitions that this node relays.
    pub(super) upstreams: Arc<Mutex<HashMap<u32, Upstream>>>,
}

#[derive(Debug, Default)]
struct Ahead {
    answered_at: Option<Instant>,
    ready: Option<Ready>,
}

#[derive(Debug)]
struct Ready {
    entries: HashMap<(StreamId, Epoch, Offset), Vec<StoredEntry>>,
    /// Whether they had to be waited for.
    were_far: bool,
    _memory: Held,
    /// Its end tells that they were taken.
    _waiting: oneshot::Sender<()>,
}

/// Where a fetch has stopped in a stream that has more.
struct Rest {
    stream: Stream,
    from: Offset,
    bytes_max: usize,
}

/// The reads of one fetch.
pub(super) struct Reads {
    is_quick: bool,
    ready: Mutex<Option<Ready>>,
    rests: Mutex<Vec<Rest>>,
}

impl Consumer {
    /// Begins a fetch, once reading ahead for it is over.
    pub(super) async fn begin(&self) -> Reads {
        let now = Instant::now();
        let mut ahead = self.ahead.lock().await;
        let is_quick = ahead.answered_at.is_some_and(|at| now - at < QUICK_MAX);
        Reads { is_quick, ready: Mutex::new(ahead.ready.take()), rests: Mutex::default() }
    }

    /// Ends a fetch of at most `bytes_max`, and reads ahead if memory and processors have room for it.
    pub(super) async fn end(&self, reads: &Reads, bytes_max: usize, clients: &Clients) {
        let mut ahead = Arc::clone(&self.ahead).lock_owned().await;
        ahead.answered_at = Some(Instant::now());
        let rests = std::mem::take(&mut *reads.rests.lock());
        let bytes = rests.iter().map(|rest| rest.bytes_max).sum::<usize>().min(bytes_max);
        if !reads.is_quick || bytes < BYTES_MIN {
            return;
        }
        let memory = clients.memory.some_answer(bytes, &self.pace);
        let Some(turn) = clients.turns.spare().filter(|_| memory.bytes() >= bytes) else { return };
        let (waiting, taken) = oneshot::channel();
        let shared = Arc::clone(&self.ahead);
        let reading = tokio::task::spawn_blocking(move || {
            let (entries, were_far) =
                turn::during(turn, || (read_rests(rests, bytes), !turn::lasts()));
            ahead.ready = Some(Ready { entries, were_far, _memory: memory, _waiting: waiting });
        });
        tokio::spawn(async move {
            let _ = reading.await;
            if timeout(QUICK_MAX, taken).await.is_err() {
                shared.lock().await.ready = None;
            }
        });
    }
}

/// Reads no more than `left` bytes. What fails is left to the fetch, which tells its client.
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
        // Further partitions that take long are left to the fetch, which reads them side by side.
        if left == 0 || begun.elapsed() > super::NEAR_MAX {
            break;
        }
    }
    ready
}

impl Reads {
    /// Begins anew, without what was read ahead: a fetch that waits for memory must hold none.
    pub(super) fn forget(&self) {
        self.ready.lock().take();
        self.rests.lock().clear();
    }

    /// As [`Stream::read`].
    pub(super) fn read(
        &self,
        stream: &Stream,
        from: Offset,
        bytes_max: usize,
    ) -> Result<Read, ReadError> {
        let key = (stream.id(), stream.epoch(), from);
        let ready = self.ready.lock().as_mut().and_then(|ready| ready.entries.remove(&key));
        let read = match ready
            .filter(|entries| bytes_of(entries) <= bytes_max && stream.trim_offset() <= from)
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
            self.rests.lock().push(Rest { stream: stream.clone(), from: end, bytes_max });
        }
        Ok(read)
    }
}

fn bytes_of(entries: &[StoredEntry]) -> usize {
    entries.iter().map(|entry| entry.payload.len()).sum()
}

#[cfg(test)]
mod tests {
    use thetis_stream::Append;
    use thetis_types::{Entry, EntryFormat};

    use super::*;
    use crate::tests::fetch::{broker, create};

    const TWO: usize = 2 * BYTES_MIN;

    /// The reads of a second fetch, after one that got the first two entries of the stream.
    async fn second(stream: &Stream, clients: &Clients) -> Reads {
        loop {
            let reads = first(stream, clients).await.begin().await;
            // On a busy machine they may be given up already.
            if reads.ready.lock().is_some() {
                return reads;
            }
        }
    }

    async fn first(stream: &Stream, clients: &Clients) -> Consumer {
        let consumer = Consumer::default();
        let reads = Reads { is_quick: true, ..consumer.begin().await };
        assert_eq!(offsets(reads.read(stream, Offset(0), TWO)), [0, 1]);
        consumer.end(&reads, TWO, clients).await;
        consumer
    }

    fn offsets(read: Result<Read, ReadError>) -> Vec<u64> {
        let Ok(Read::Entries(entries)) = read else { return Vec::new() };
        entries.iter().map(|entry| entry.base_offset.0).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_was_read_ahead_changes_no_answer_and_gives_its_memory_back() {
        let broker = broker();
        let (topic, clients) = (create(&broker, "orders"), &broker.settings.clients);
        let stream = topic.partition(0).unwrap();
        for _ in 0..6 {
            let (format, payload) = (EntryFormat::KafkaBatch, vec![0; BYTES_MIN].into());
            let entry = Entry { record_count: 1, max_timestamp: 0, format, payload };
            stream.append(&Append::of(entry)).unwrap().wait().unwrap();
        }
        let steps = async {
            // The consumer goes on, seeks, or asks for less.
            for (from, bytes, expected) in [(2, TWO, &[2, 3][..]), (3, TWO, &[3, 4]), (2, 1, &[2])]
            {
                let reads = second(stream, clients).await;
                assert!(clients.memory.held_bytes() > 0);
                assert_eq!(offsets(reads.read(stream, Offset(from), bytes)), expected);
            }
            let _never_comes_back = first(stream, clients).await;
            while clients.memory.held_bytes() > 0 {
                tokio::time::sleep(QUICK_MAX).await;
            }
            let reads = second(stream, clients).await;
            stream.trim(Offset(3)).unwrap();
            assert!(matches!(reads.read(stream, Offset(2), TWO), Ok(Read::Trimmed(_))));
        };
        timeout(Duration::from_secs(120), steps).await.unwrap();
    }
}
