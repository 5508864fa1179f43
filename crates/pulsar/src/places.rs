//! From ids of messages and times to places in the stream of a partition, and back.

use thetis_cursor::Cursor;
use thetis_records::convert::to_pulsar;
use thetis_records::pulsar::parse;
use thetis_stream::Read;
use thetis_types::{Offset, OffsetRange, StoredEntry};

use crate::acks;
use crate::error::Refused;
use crate::partition::Partition;
use crate::wire::MessageId;

/// Whether an id stands for "before everything".
fn is_earliest(id: &MessageId) -> bool {
    id.ledger == u64::MAX || id.entry == u64::MAX
}

/// Entries without a message that are passed over in the search for the last one.
const PASSED_ENTRIES_MAX: usize = 10_000;

impl Partition {
    /// The id of the entry that begins at `offset`.
    pub(crate) fn id_of(&self, offset: Offset) -> MessageId {
        MessageId {
            ledger: self.ledger(),
            entry: offset.0,
            partition: self.index.map(|index| i32::try_from(index).unwrap_or(i32::MAX)),
            ..MessageId::default()
        }
    }

    /// What stands for the stream in ids of messages.
    pub(crate) fn ledger(&self) -> u64 {
        self.stream.id().0
    }

    /// The first message that was published at this time or later, in milliseconds since 1970.
    pub(crate) fn offset_at(&self, ms: u64) -> Result<Offset, Refused> {
        let ms = i64::try_from(ms).unwrap_or(i64::MAX);
        let found = tokio::task::block_in_place(|| self.stream.first_at_time(ms))?;
        Ok(found.unwrap_or_else(|| self.stream.committed_end()))
    }

    /// A cursor before the message of this id.
    pub(crate) fn cursor_at(&self, id: &MessageId) -> Result<Cursor, Refused> {
        let (start, end) = (self.stream.trim_offset(), self.stream.committed_end());
        if is_earliest(id) || id.ledger < self.ledger() {
            return Ok(Cursor::at(start));
        }
        if id.ledger > self.ledger() {
            return Ok(Cursor::at(end));
        }
        let mut cursor = Cursor::at(Offset(id.entry).clamp(start, end));
        if !id.ack_set.is_empty() {
            for range in acks::finished(&self.stream, id, |_| None)?.ranges {
                cursor.finish(range);
            }
        }
        Ok(cursor)
    }

    /// The last entry that consumers get, and where they stop in it; none if there is nothing.
    /// A reader waits until it has come that far.
    fn last_entry(
        &self,
        hidden: Option<OffsetRange>,
    ) -> Result<Option<(StoredEntry, Offset)>, Refused> {
        let (start, mut end) = (self.stream.trim_offset(), self.stream.committed_end());
        let mut passed = 0;
        while start < end {
            if let Some(hidden) = hidden.filter(|it| it.contains(Offset(end.0 - 1))) {
                end = hidden.start;
                continue;
            }
            let read = tokio::task::block_in_place(|| self.stream.read(Offset(end.0 - 1), 1))?;
            let Read::Entries(entries) = read else { break };
            let Some(entry) = entries.first().cloned() else { break };
            let is_shown =
                self.committed(entries)?.iter().any(|it| !matches!(to_pulsar(it), Ok(None)));
            if is_shown || passed == PASSED_ENTRIES_MAX {
                return Ok(Some((entry, end)));
            }
            (end, passed) = (entry.base_offset, passed + 1);
        }
        Ok(None)
    }

    /// The id of the last message outside `hidden`; all ones if there is none.
    pub(crate) fn last_id(&self, hidden: Option<OffsetRange>) -> Result<MessageId, Refused> {
        let Some((entry, end)) = self.last_entry(hidden)? else {
            return Ok(MessageId { ledger: u64::MAX, entry: u64::MAX, ..MessageId::default() });
        };
        let range = OffsetRange::new(entry.base_offset, end);
        let message = to_pulsar(&entry).ok().flatten();
        let parsed = message.and_then(|message| parse(&message).ok());
        let is_batch = parsed.is_some_and(|it| it.metadata.num_messages_in_batch.is_some());
        let index = i32::try_from(range.count() - 1).unwrap_or(i32::MAX);
        Ok(MessageId { batch_index: is_batch.then_some(index), ..self.id_of(range.start) })
    }
}
