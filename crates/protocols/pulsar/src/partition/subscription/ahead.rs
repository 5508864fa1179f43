//! Reading for a subscription. While quick consumers work through a backlog, the next entries are read beside the sending of
//! the last ones, and in larger pieces. Owns when that is done, and the memory for it.

use std::time::Duration;

use bytes::Bytes;
use thetis_net::memory::{Held, Memory, Pace};
use thetis_stream::{Read, ReadError, Stream};
use thetis_types::Offset;
use tokio::task::{JoinHandle, block_in_place, spawn_blocking};
use tokio::time::Instant;

/// Bytes of an ordinary read.
const READ_BYTES: usize = 256 << 10;

/// Bytes read ahead: enough for the journal's direct way from the device.
const AHEAD_BYTES: usize = 1 << 20;

/// Consumers that need the next read within this time are quick, and what was read ahead is kept so long.
const QUICK_MAX: Duration = Duration::from_millis(200);

/// An entry within so many offsets behind the last one that was read again is likely to be followed by others.
const NEAR_OFFSETS: u64 = 64;

pub(super) struct Reader {
    stream: Stream,
    memory: Memory,
    /// Where and when the last read ended, if there is much behind it.
    last: Option<(Offset, Instant)>,
    /// The read from there on.
    next: Option<JoinHandle<(Result<Read, ReadError>, Held)>>,
    /// For the entries that were returned last, if they were read ahead.
    held: Option<Held>,
    /// Where the last [`Reader::read_again`] ended.
    again_end: Option<Offset>,
}

impl Reader {
    pub(super) fn new(stream: Stream, memory: Memory) -> Reader {
        Reader { stream, memory, last: None, next: None, held: None, again_end: None }
    }

    /// As [`Stream::read`].
    pub(super) async fn read(&mut self, at: Offset) -> Result<Read, ReadError> {
        let goes_on = self.last.take().is_some_and(|(end, when)| end == at && is_recent(when));
        self.held = None;
        let read = if let Some(next) = self.next.take().filter(|_| goes_on)
            && let Ok((Ok(read @ Read::Entries(_)), held)) = next.await
            && self.stream.trim_offset() <= at
        {
            self.held = Some(held);
            read
        } else if self.stream.is_at_hand(at) {
            // PERF: handing this thread's tasks to another one costs more than the read.
            self.stream.read(at, READ_BYTES)?
        } else {
            block_in_place(|| self.stream.read(at, READ_BYTES))?
        };
        if let Read::Entries(entries) = &read
            && let Some(end) = entries.last().map(|last| last.range().end)
            && entries.iter().map(|it| it.payload.len()).sum::<usize>() >= READ_BYTES / 2
        {
            self.last = Some((end, Instant::now()));
            if goes_on && end < self.stream.committed_end() {
                self.read_ahead(end);
            }
        }
        Ok(read)
    }

    /// Reads an entry a second time. Delayed ones fall due in any order, so it reads more only if they lie close together.
    pub(super) fn read_again(&mut self, at: Offset) -> Result<Read, ReadError> {
        let is_near = self.again_end.is_some_and(|end| (end..end.plus(NEAR_OFFSETS)).contains(&at));
        let bytes_max = if is_near { READ_BYTES } else { 1 };
        let mut read = block_in_place(|| self.stream.read(at, bytes_max))?;
        if let Read::Entries(entries) = &mut read {
            self.again_end = entries.last().map(|last| last.range().end);
            // While it waits for the client, a small message would keep the whole buffer of its read.
            if let [lone] = &mut entries[..] {
                lone.payload = Bytes::copy_from_slice(&lone.payload);
            }
        }
        Ok(read)
    }

    fn read_ahead(&mut self, from: Offset) {
        let held = self.memory.some_answer(AHEAD_BYTES, &Pace::default());
        if held.bytes() >= AHEAD_BYTES {
            let stream = self.stream.clone();
            self.next = Some(spawn_blocking(move || (stream.read(from, AHEAD_BYTES), held)));
        }
    }

    /// Within what time [`Reader::let_go`] has to be called.
    pub(super) fn patience(&self) -> Option<Duration> {
        (self.next.is_some() || self.held.is_some()).then_some(QUICK_MAX)
    }

    /// Gives memory back if the consumers have slowed down. True if the caller has to drop the entries that it got last.
    pub(super) fn let_go(&mut self) -> bool {
        if self.last.is_some_and(|(_, when)| is_recent(when)) {
            return false;
        }
        self.next = None;
        self.held.take().is_some()
    }
}

fn is_recent(when: Instant) -> bool {
    when.elapsed() < QUICK_MAX
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use thetis_catalog::{Catalog, Defaults, Format, TopicSpec};
    use thetis_stream::{Append, Engines, Limits, Store};
    use thetis_types::clock::{ManualClock, SeededEntropy};
    use thetis_types::{Entry, EntryFormat};

    use super::*;

    fn catalog() -> Catalog {
        let (clock, entropy) = (Arc::new(ManualClock::default()), Arc::new(SeededEntropy::new(1)));
        let meta = Arc::new(thetis_meta::MemoryStore::new(clock.clone()));
        let engines = Engines::new(Arc::new(thetis_wal::memory::MemoryWal::default()), None);
        let store = Store::open(engines, meta, clock, entropy, Limits::default()).unwrap().0;
        Catalog::open(Arc::new(store), Defaults::new(BTreeMap::new()).unwrap()).unwrap()
    }

    async fn first(reader: &mut Reader, at: u64) -> Option<u64> {
        let Read::Entries(entries) = reader.read(Offset(at)).await.unwrap() else { return None };
        Some(entries[0].base_offset.0)
    }

    /// A reader that reads ahead from offset 2 on. On a busy machine that may take several tries.
    async fn quick(stream: &Stream, memory: &Memory) -> Reader {
        for _ in 0..1_000 {
            let mut reader = Reader::new(stream.clone(), memory.clone());
            assert_eq!(
                [first(&mut reader, 0).await, first(&mut reader, 1).await],
                [0, 1].map(Some)
            );
            if reader.next.is_some() {
                return reader;
            }
        }
        panic!("nothing is read ahead");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn reading_ahead_changes_no_result_and_gives_its_memory_back() {
        let (catalog, memory) = (catalog(), Memory::default());
        let (format, configs) = (Format::Kafka, BTreeMap::new());
        let topic = catalog.create(TopicSpec { name: "t".into(), partitions: 1, format, configs });
        let stream = topic.unwrap().partition(0).unwrap().clone();
        for _ in 0..12 {
            let (format, payload) = (EntryFormat::PulsarMessage, vec![0; READ_BYTES].into());
            let entry = Entry { record_count: 1, max_timestamp: 0, format, payload };
            stream.append(&Append::of(entry)).unwrap().wait().unwrap();
        }
        for at in [2, 0, 3] {
            assert_eq!(first(&mut quick(&stream, &memory).await, at).await, Some(at));
        }
        let mut stalled = quick(&stream, &memory).await;
        assert!(memory.held_bytes() > 0);
        let released = async {
            while memory.held_bytes() > 0 {
                tokio::time::sleep(QUICK_MAX).await;
                stalled.let_go();
            }
        };
        tokio::time::timeout(Duration::from_secs(120), released).await.unwrap();
        let mut overtaken = quick(&stream, &memory).await;
        stream.trim(Offset(3)).unwrap();
        assert_eq!(first(&mut overtaken, 2).await, None);
    }
}
