//! Translates message ids and publish times to the offsets of a partition, and offsets to message ids.

use thetis_compaction::Source;
use thetis_cursor::Cursor;
use thetis_stream::{Read, Stream};
use thetis_types::{Offset, OffsetRange, StoredEntry};
use tokio::task::block_in_place;

use crate::acks;
use crate::error::Refused;
use crate::partition::Partition;
use crate::parts::{Cuts, Opened};
use crate::wire::MessageId;

/// Whether an id stands for "before everything".
fn is_earliest(id: &MessageId) -> bool {
    id.ledger == u64::MAX || id.entry == u64::MAX
}

/// Entries without a message that are passed over in the search for the last one.
const PASSED_ENTRIES_MAX: usize = 10_000;

pub(crate) fn read_at(stream: &Stream, at: Offset) -> Result<Option<StoredEntry>, Refused> {
    let read = block_in_place(|| stream.scan(at, 1))?;
    Ok(if let Read::Entries(entries) = read { entries.into_iter().next() } else { None })
}

impl Partition {
    /// The id of the entry that begins at `offset`.
    pub(crate) fn id_of(&self, offset: Offset) -> MessageId {
        MessageId {
            ledger: self.ledgers.at(offset.0),
            entry: offset.0,
            partition: self.index.map(|index| i32::try_from(index).unwrap_or(i32::MAX)),
            ..MessageId::default()
        }
    }

    /// The source for consumers that read every message, not the compacted view.
    pub(crate) fn whole(&self) -> Source {
        Source::whole(self.stream.clone())
    }

    /// An entry id with its ledger, as tools write a position. `u64::MAX` is the position before the first message.
    pub(crate) fn position_text(&self, entry: u64) -> String {
        format!("{}:{}", self.ledgers.at(entry), entry.cast_signed())
    }

    /// The first message that was published at this time or later, in milliseconds since 1970.
    pub(crate) fn offset_at(&self, source: &Source, ms: u64) -> Result<Offset, Refused> {
        let ms = i64::try_from(ms).unwrap_or(i64::MAX);
        let found = block_in_place(|| source.first_at_time(ms))?;
        Ok(found.unwrap_or_else(|| self.stream.visible_end()))
    }

    /// The entry that covers `at`; none if there is none, or it is malformed.
    pub(crate) fn open_at(&self, at: Offset) -> Result<Option<Opened>, Refused> {
        self.open_in(&self.stream, at)
    }

    /// The same in `stream`, which may be the compacted view.
    pub(crate) fn open_in(&self, stream: &Stream, at: Offset) -> Result<Option<Opened>, Refused> {
        let Some(entry) = read_at(stream, at)? else { return Ok(None) };
        self.open_entry(entry, self.context.message_bytes_max)
    }

    /// None if it is malformed. May block for an entry of another protocol.
    pub(crate) fn open_entry(
        &self,
        entry: StoredEntry,
        bytes_max: usize,
    ) -> Result<Option<Opened>, Refused> {
        let versions = self
            .sharing(&entry)
            .map(|it| it.versions(&self.has_runs, std::slice::from_ref(&entry)));
        let versions = versions.transpose()?.and_then(|mut it| it.pop()).unwrap_or_default();
        Ok(Opened::new(self.stream.id(), entry, bytes_max, versions).ok())
    }

    /// The part that covers `at` for readers; where the record is removed, that offset alone.
    pub(crate) fn part_at(&self, at: Offset) -> Result<OffsetRange, Refused> {
        let entry = acks::entry_at(&self.stream, at)?;
        let opened = if entry.count() > 1 { self.open_at(at)? } else { None };
        let part = |it: Opened| it.part_at(at, &Cuts::default()).unwrap_or(OffsetRange::at(at, 1));
        Ok(opened.map_or(entry, part))
    }

    /// A cursor before the message of this id, for a subscription that splits entries by `cuts`.
    ///
    /// Clients drop what comes before their message in its batch. So the cursor is at the start of the batch, unless an ack
    /// set says more, or the message is in a part with another id.
    pub(crate) fn cursor_at(
        &self,
        source: &Source,
        id: &MessageId,
        cuts: &Cuts,
    ) -> Result<Cursor, Refused> {
        let (start, end) = (source.start(), self.stream.committed_end());
        let is_here = self.ledgers.contains(id.ledger);
        if is_earliest(id) || !(is_here || self.ledgers.end_before(id.ledger)) {
            return Ok(Cursor::at(start));
        }
        if !is_here || id.entry >= end.0 {
            return Ok(Cursor::at(self.stream.visible_end()));
        }
        let (named, at) = (Offset(id.entry), Offset(id.entry).max(start));
        let stream = source.stream_at(at);
        let entry = acks::entry_at(stream, at)?;
        if entry.count() <= 1 || named < entry.start {
            return Ok(Cursor::at(at));
        }
        if !id.ack_set.is_empty() {
            let batch = OffsetRange::new(named, named.plus(acks::least_count(id)).min(entry.end));
            let mut cursor = Cursor::at(at);
            for range in acks::finished(id, batch).ranges {
                cursor.finish(range);
            }
            return Ok(cursor);
        }
        let part = self.open_in(stream, at)?.and_then(|it| it.former_part_at(at, cuts));
        Ok(Cursor::at(match self.before_in_batch(id).map(|it| it.end.clamp(at, entry.end)) {
            Some(message) if part.is_some_and(|it| it.start == named && it.contains(message)) => at,
            Some(message) => message,
            // No message has such an id. The client has added one to that of this batch, or taken one from that of the next.
            None => part.filter(|it| it.start.max(start) < at).map_or(at, |it| it.end),
        }))
    }

    /// Where a reader resumes that was disconnected at `saved`. It asks for `id`, which is at `asked`. It may be a new client with
    /// the old name, so it never misses a message that it asks for.
    pub(crate) fn resumed_at(
        &self,
        saved: Offset,
        asked: Offset,
        id: Option<&MessageId>,
    ) -> Result<Offset, Refused> {
        if !id.is_some_and(|it| self.ledgers.contains(it.ledger) && !is_earliest(it)) {
            return Ok(saved.min(asked));
        }
        // A reader names the last message that it got, and drops that without an acknowledgement if it comes again.
        let is_stored = asked < saved && saved <= self.stream.committed_end();
        Ok(if is_stored && acks::entry_at(&self.stream, asked)?.end == saved {
            saved
        } else {
            asked
        })
    }

    /// From the start of the batch that an id names to its message; none if the id has no index.
    pub(crate) fn before_in_batch(&self, id: &MessageId) -> Option<OffsetRange> {
        let index = u64::try_from(id.batch_index?).ok()?;
        let is_here = self.ledgers.contains(id.ledger) && id.entry < self.stream.committed_end().0;
        is_here.then(|| OffsetRange::at(Offset(id.entry), index))
    }

    /// The last message of `source`, or else of the partition, that consumers get, and its entry. A reader waits until it has
    /// come that far.
    pub(crate) fn last_message(
        &self,
        source: Option<&Source>,
    ) -> Result<Option<(Opened, Offset)>, Refused> {
        let start = source.map_or(self.stream.trim_offset(), Source::start);
        // Consumers get nothing behind a message of an open transaction.
        let mut end = self.known_stable_end()?;
        let mut passed = 0;
        while start < end {
            let at = Offset(end.0 - 1);
            let view = source.and_then(|it| it.view_at(at));
            let Some(entry) = read_at(view.unwrap_or(&self.stream), at)? else { break };
            let open = |entry| self.open_entry(entry, self.context.message_bytes_max);
            if passed == PASSED_ENTRIES_MAX {
                return Ok(open(entry)?.map(|it| (it, at)));
            }
            let base = entry.base_offset;
            let shown =
                if view.is_some() { Some(entry) } else { self.committed(vec![entry])?.pop() };
            match shown.map_or(Ok(None), open)?.and_then(|it| Some((it.last_before(end)?, it))) {
                Some((last, opened)) if last == at => return Ok(Some((opened, at))),
                Some((last, _)) => end = last.plus(1),
                None => (end, passed) = (base, passed + 1),
            }
        }
        Ok(None)
    }

    /// The id of the message at `at`, which is in `part`.
    pub(crate) fn id_in(&self, part: OffsetRange, is_batch: bool, at: Offset) -> MessageId {
        let index = i32::try_from(at.since(part.start)).unwrap_or(i32::MAX);
        MessageId { batch_index: is_batch.then_some(index), ..self.id_of(part.start) }
    }

    /// The id of what [`Partition::last_message`] has found; all ones if there is none.
    pub(crate) fn id_of_last(&self, last: Option<(Opened, Offset)>, cuts: &Cuts) -> MessageId {
        let Some((opened, at)) = last else {
            return MessageId { ledger: u64::MAX, entry: u64::MAX, ..MessageId::default() };
        };
        match opened.former_part_at(at, cuts) {
            Some(part) => self.id_in(part, opened.is_batch(part), at),
            None => self.id_of(opened.range().start),
        }
    }

    /// The id under which readers get the last message of `source`, or else of the partition; all ones if there is none.
    pub(crate) fn last_id(&self, source: Option<&Source>) -> Result<MessageId, Refused> {
        Ok(self
            .id_of_last(self.last_message(source)?, &Cuts { is_reader: true, ..Cuts::default() }))
    }
}
