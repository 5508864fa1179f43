//! The entries that a consumer has got from its partitions and not passed on yet. Takes batches apart, one at a time, and
//! puts large messages together from their chunks.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use thetis_net::memory::SMALL_BYTES;
use thetis_records::limits::EXPANDED_BYTES_MAX;
use thetis_records::pulsar::client::{Encryption, messages};
use thetis_records::pulsar::{ContentError, Metadata, Parsed, SingleMetadata, parse};

use super::acks::Id;
use crate::allowance::{Allowance, Charge};
use crate::error::Refused;
use crate::wire::Message;

/// Bytes of entries at which no more are read; one more may follow.
const WAITING_BYTES_MAX: usize = 1 << 20;

/// Large messages that are put together at a time, and their bytes. Beyond that the oldest is given up.
const CHUNKED_MAX: usize = 100;
const CHUNKED_BYTES_MAX: usize = 64 << 20;

/// An entry as it has arrived.
pub(super) struct Entry {
    pub(super) id: Id,
    command: Message,
    bytes: Bytes,
    /// None if it cannot be read.
    parsed: Option<Parsed>,
}

impl Entry {
    pub(super) fn new(slot: usize, command: Message, bytes: Bytes) -> Entry {
        let id = Id::of_entry(slot, &command.message_id);
        Entry { id, command, parsed: parse(&bytes).ok(), bytes }
    }

    /// The permits that it has used.
    pub(super) fn permits(&self) -> u32 {
        match &self.command.ack_set[..] {
            [] => self.parsed.as_ref().map_or(1, |it| it.metadata.count()),
            left => left.iter().map(|bits| bits.count_ones()).sum(),
        }
    }

    /// Whether the message of this index is unacknowledged.
    fn is_left(&self, index: i32) -> bool {
        let left = &self.command.ack_set;
        let word = left.get(index.cast_unsigned() as usize / 64);
        left.is_empty() || word.is_some_and(|word| word >> (index % 64) & 1 == 1)
    }
}

/// What the messages of an entry share.
pub(super) struct Shared {
    pub(super) metadata: Metadata,
    pub(super) encryption: Option<Encryption>,
    pub(super) partition: Option<i32>,
    pub(super) redeliveries: u32,
}

/// A single message.
pub(super) struct Incoming {
    pub(super) id: Id,
    pub(super) shared: Arc<Shared>,
    pub(super) content: (SingleMetadata, Bytes),
    /// Its chunks before the last one, whose id it has.
    pub(super) chunks: Vec<Id>,
}

/// The first chunks of a large message.
#[derive(Default)]
struct Chunked {
    /// The partition, the producer and the sequence id.
    of: (usize, String, u64),
    next_chunk: i32,
    payload: Vec<u8>,
    ids: Vec<Id>,
    /// One for each chunk.
    charges: Vec<Charge>,
}

/// The entry that was opened last. Its messages are decoded one at a time.
struct Open {
    entry: Entry,
    shared: Arc<Shared>,
    /// The size of its batch, if it is one.
    size: Option<i32>,
    contents: Box<dyn Iterator<Item = (i32, Content)> + Send + Sync>,
    /// The next one that is unacknowledged.
    next: Option<Incoming>,
    _charge: Option<Charge>,
}

type Content = Result<(SingleMetadata, Bytes), ContentError>;

impl Open {
    fn advance(&mut self) {
        let Open { entry, size, .. } = self;
        let found = self
            .contents
            .find(|(index, it)| it.is_err() || size.is_none() || entry.is_left(*index));
        self.next = found.and_then(|(index, content)| {
            let content = content.inspect_err(|error| pass_over(entry, error)).ok()?;
            let id = Id { batch: size.map(|size| (index, size)), ..entry.id };
            Some(Incoming { id, shared: self.shared.clone(), content, chunks: Vec::new() })
        });
    }
}

fn pass_over(entry: &Entry, error: &ContentError) {
    tracing::warn!(entry = entry.id.entry, %error, "a WebSocket consumer skips a message");
}

pub(super) struct Inbox {
    /// For large messages and batches.
    allowance: Allowance,
    waiting: VecDeque<Entry>,
    waiting_bytes: usize,
    chunked: VecDeque<Chunked>,
    /// None once it has no more messages.
    open: Option<Open>,
}

impl Inbox {
    pub(super) fn new(allowance: &Allowance) -> Inbox {
        Inbox {
            allowance: allowance.clone(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            chunked: VecDeque::new(),
            open: None,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting_bytes < WAITING_BYTES_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.open.is_none()
    }

    pub(super) fn push(&mut self, entry: Entry) {
        self.waiting_bytes += entry.bytes.len();
        self.waiting.push_back(entry);
    }

    pub(super) fn pop(&mut self) -> Option<Entry> {
        self.waiting.pop_front().inspect(|entry| self.waiting_bytes -= entry.bytes.len())
    }

    /// Drops what has come from a partition. Returns the permits of the entries that were not opened.
    pub(super) fn discard(&mut self, slot: usize) -> u32 {
        let mut permits = 0_u32;
        self.waiting.retain(|entry| {
            if entry.id.slot == slot {
                self.waiting_bytes -= entry.bytes.len();
                permits = permits.saturating_add(entry.permits());
            }
            entry.id.slot != slot
        });
        self.chunked.retain(|it| it.of.0 != slot);
        self.open.take_if(|open| open.entry.id.slot == slot);
        permits
    }

    /// The next message of the entry that was opened last.
    pub(super) fn next_message(&mut self) -> Option<Incoming> {
        let open = self.open.as_mut()?;
        let message = open.next.take();
        open.advance();
        self.open.take_if(|open| open.next.is_none());
        message
    }

    /// Opens an entry. One that is damaged has only the messages before the damage.
    pub(super) fn open(&mut self, mut entry: Entry) -> Result<(), Refused> {
        let Some(mut parsed) = entry.parsed.take() else { return Ok(()) };
        let mut chunks = Vec::new();
        if parsed.metadata.num_chunks_from_msg() > 1 {
            let Some(whole) = self.add_chunk(entry.id, &parsed)? else { return Ok(()) };
            parsed.payload = whole.payload.into();
            chunks = whole.ids;
        }
        let expanded = parsed.metadata.uncompressed_size() as usize;
        let bytes = parsed.payload.len().max(expanded.min(EXPANDED_BYTES_MAX));
        let charge = (bytes > SMALL_BYTES).then(|| self.allowance.charge(bytes)).transpose()?;
        let contents = match charge {
            Some(_) => tokio::task::block_in_place(|| messages(&parsed)),
            None => messages(&parsed),
        };
        let Ok(contents) = contents.inspect_err(|error| pass_over(&entry, error)) else {
            return Ok(());
        };
        let is_encrypted = !parsed.metadata.encryption_keys.is_empty();
        let size = parsed.metadata.num_messages_in_batch.filter(|_| !is_encrypted);
        let shared = Arc::new(Shared {
            metadata: parsed.metadata,
            encryption: is_encrypted.then(|| Encryption::of(&entry.bytes).unwrap_or_default()),
            partition: entry.command.message_id.partition,
            redeliveries: entry.command.redelivery_count(),
        });
        let contents = Box::new((0..).zip(contents));
        let mut open = Open { entry, shared, size, contents, next: None, _charge: charge };
        open.advance();
        if let Some(first) = &mut open.next {
            first.chunks = chunks;
            self.open = Some(open);
        }
        Ok(())
    }

    /// Returns the whole message if this is its last chunk.
    fn add_chunk(&mut self, id: Id, chunk: &Parsed) -> Result<Option<Chunked>, Refused> {
        let metadata = &chunk.metadata;
        let of = (id.slot, metadata.producer_name.clone(), metadata.sequence_id);
        let begun = self.chunked.iter().position(|it| it.of == of);
        let mut message = match begun.and_then(|at| self.chunked.remove(at)) {
            Some(begun) => begun,
            None if metadata.chunk_id() == 0 => Chunked { of, ..Chunked::default() },
            // Its beginning lies before where the consumer began.
            None => return Ok(None),
        };
        // Any other one is a repeat, from a producer that has reconnected.
        if metadata.chunk_id() == message.next_chunk {
            message.charges.push(self.allowance.charge(chunk.payload.len())?);
            message.next_chunk += 1;
            message.payload.extend_from_slice(&chunk.payload);
        }
        if message.next_chunk >= metadata.num_chunks_from_msg() {
            return Ok(Some(message));
        }
        message.ids.push(id);
        let bytes = |it: &Chunked| it.payload.len() + size_of_val(&it.ids[..]);
        if bytes(&message) > CHUNKED_BYTES_MAX {
            let why = format!(
                "a message has over {CHUNKED_BYTES_MAX} bytes: read it with the binary protocol"
            );
            return Err(Refused::not_allowed(why));
        }
        self.chunked.push_back(message);
        while self.chunked.len() > CHUNKED_MAX
            || self.chunked.iter().map(bytes).sum::<usize>() > CHUNKED_BYTES_MAX
        {
            self.chunked.pop_front();
        }
        Ok(None)
    }
}
