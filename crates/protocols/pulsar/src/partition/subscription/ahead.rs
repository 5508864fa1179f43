//! Reading for a subscription. Owns the size of its reads, and how long it holds the memory of what was read ahead.

use std::time::Duration;

use bytes::Bytes;
use thetis_net::Clients;
use thetis_net::memory::Pace;
use thetis_readahead::{QUICK_MAX, ReadAhead, Reads};
use thetis_stream::{Read, ReadError, Stream};
use thetis_types::Offset;
use tokio::task::block_in_place;
use tokio::time::Instant;

/// Bytes of an ordinary read.
pub(super) const READ_BYTES: usize = 256 << 10;

/// Bytes read ahead: enough for the journal's direct way from the device.
const AHEAD_BYTES: usize = 1 << 20;

/// An entry within so many offsets behind the last one that was read again is likely to be followed by others.
const NEAR_OFFSETS: u64 = 64;

pub(super) struct Reader {
    pub(super) stream: Stream,
    clients: Clients,
    ahead: ReadAhead,
    /// For the entries that were returned last, if they were read ahead, and since when.
    held: Option<(Reads, Instant)>,
    /// Where the last [`Reader::read_again`] ended.
    again_end: Option<Offset>,
}

impl Reader {
    pub(super) fn new(stream: Stream, clients: Clients) -> Reader {
        Reader { stream, clients, ahead: ReadAhead::default(), held: None, again_end: None }
    }

    /// As [`Stream::read`].
    pub(super) async fn read(&mut self, at: Offset) -> Result<Read, ReadError> {
        self.release();
        if let Some(read) = self.stream.read_recent(at, READ_BYTES) {
            return Ok(read);
        }
        if self.stream.is_in_memory(at) {
            // PERF: handing this thread's tasks to another one costs more than the read.
            return self.stream.read(at, READ_BYTES);
        }
        let reads = self.ahead.begin().await;
        let read = block_in_place(|| reads.read(&self.stream, at, READ_BYTES, AHEAD_BYTES));
        self.ahead.end(&reads, AHEAD_BYTES, &self.clients, &Pace::default());
        self.held = reads.holds_memory().then(|| (reads, Instant::now()));
        read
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

    /// Gives back the memory of the entries that were returned last. The caller has dropped them.
    pub(super) fn release(&mut self) {
        self.held = None;
    }

    /// Within what time [`Reader::let_go`] has to be called.
    pub(super) fn let_go_within(&self) -> Option<Duration> {
        self.held.is_some().then_some(QUICK_MAX)
    }

    /// Gives memory back if the consumers have slowed down. True if the caller has to drop the entries that it got last.
    pub(super) fn let_go(&mut self) -> bool {
        self.held.take_if(|(_, since)| since.elapsed() >= QUICK_MAX).is_some()
    }
}
