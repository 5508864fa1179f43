//! Log 0 of a journal (docs/formats/ownership.md). It has the store's stamps, and what restored metadata must know about
//! the other logs. This module encodes and appends the entries; `stamps` decides when a generation advances.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thetis_journal::{AppendError, Journal};
use thetis_types::sync::Mutex;
use thetis_types::{
    AttemptId, Durability, Entry, EntryFormat, Epoch, Head, HeadVersion, Offset, StreamId, map_of,
    thread,
};

use super::{Claim, Stamp};
use crate::{Append, Backoff, LogId, Position, Priority};

/// No stream has this number.
pub(crate) const STAMP_LOG: StreamId = thetis_journal::BOOKKEEPING_LOG;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 41;
const ROW_BYTES: usize = 17;

/// Openings whose last stamps are kept.
const OPENINGS_MAX: usize = 16;
/// Notes about whole streams that are kept.
const EVENTS_MAX: usize = 2_048;
/// Names of topics that are kept.
pub const NAMES_MAX: usize = 1_024;
/// Notes that wait for an entry. Beyond that, the next entry has all rows.
const UNWRITTEN_MAX: usize = 4_096;
/// A stamp repeats all rows once there is an entry for this many of them. That bounds both the entries that an open
/// reads and the bytes that a stamp costs on average.
const ROWS_PER_ENTRY: u64 = 64;

/// What an engine is told for the sake of metadata that may later be restored from a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Note {
    /// The log is about to get a segment of the stream.
    Log(LogId, StreamId),
    /// Another part or stream continues this one.
    Ended(StreamId),
    /// A name has another topic, or none.
    Name(NameBinding),
    /// This stream is the store's log of cursors.
    Cursors(StreamId),
    /// The first stream is the view of the second.
    View(StreamId, StreamId),
    /// The stream takes no more records.
    Sealed(StreamId),
}

/// Which topic has a name. Both fields are [hashes](super::hash).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameBinding {
    /// Of the name.
    pub name: u64,
    /// Of the topic's id; 0 if it is deleted.
    pub topic: u64,
}

/// What an engine knows about its logs without the stream records.
#[derive(Clone, Debug, Default)]
pub struct Lineage {
    /// The stream of each log. The first log of a stream has its number, and may be missing here.
    pub streams: BTreeMap<LogId, StreamId>,
    /// The last notes about whole streams, oldest first.
    pub events: Vec<Note>,
    /// Streams with a head that ends at their trim offset.
    pub starts: Vec<(StreamId, Head)>,
}

/// The shared parts, and the kinds of the rows that have their last claims.
const CLAIM_ROWS: [(&str, u8); 2] = [("bucket", 8), ("bookkeeper", 9)];

/// For each shared part, the place and the number of the store's last claim on it.
pub(super) type LastClaims = BTreeMap<&'static str, (u64, u64)>;

/// What the entries say.
#[derive(Default)]
pub(super) struct Contents {
    /// `None` if there is no entry that can be read.
    pub(super) store: Option<u128>,
    /// The last stamp of each opening, oldest first.
    pub(super) history: Vec<Stamp>,
    pub(super) claims: LastClaims,
    /// Each with the offset of the entry that first named it, as far as that is known.
    logs: BTreeMap<LogId, (StreamId, Offset)>,
    events: VecDeque<Note>,
    names: VecDeque<NameBinding>,
    /// Notes that no entry has yet.
    unwritten: Vec<Note>,
    /// The offset of the last entry that has all rows; `None` if the next must be one.
    base: Option<Offset>,
}

pub(crate) struct StampLog {
    log: thetis_journal::Log,
    /// Never held while waiting for the disk.
    pub(super) contents: Mutex<Contents>,
}

impl StampLog {
    pub(crate) fn read(journal: &Journal) -> StampLog {
        let log = journal.log(STAMP_LOG);
        let mut contents = Contents::default();
        if let Some(head) = log.head() {
            let last = read_entries(&log, Offset(head.end.0.saturating_sub(1)), head.end).pop();
            let base = last.as_ref().and_then(|(at, it)| contents.apply(*at, it.clone()));
            let all = base.map(|base| read_entries(&log, base, head.end)).unwrap_or_default();
            if let Some(base) = base.filter(|base| all.len() as u64 + base.0 == head.end.0) {
                log.trim(base);
                contents = Contents { base: Some(base), ..Contents::default() };
                for (at, entry) in all {
                    contents.apply(at, entry);
                }
            }
        }
        StampLog { log, contents: Mutex::new(contents) }
    }

    pub(super) fn journal(&self) -> &Journal {
        self.log.journal()
    }

    pub(super) fn end(&self) -> Offset {
        self.log.head().map_or(Offset(0), |head| head.end)
    }

    /// Keeps `note` for the next entry. Does not block.
    pub(crate) fn remember(&self, note: Note) {
        let mut contents = self.contents.lock();
        if contents.add(note, Offset(u64::MAX)) {
            if contents.unwritten.len() >= UNWRITTEN_MAX {
                contents.unwritten.clear();
                contents.base = None;
            }
            contents.unwritten.push(note);
        }
    }

    /// Appends the remembered notes, if the journal takes them at once. Otherwise the next stamp has them.
    pub(crate) fn write_notes(&self) {
        let mut contents = self.contents.lock();
        if !contents.unwritten.is_empty() {
            self.write_rows(&mut contents);
        }
    }

    /// As [`StampLog::write_notes`], for a claim that `part` has stored.
    pub(super) fn write_claim(&self, part: &'static str, claim: &Claim) {
        let mut contents = self.contents.lock();
        contents.claims.insert(part, (claim.place, claim.number));
        self.write_rows(&mut contents);
    }

    fn write_rows(&self, contents: &mut Contents) {
        if let (Some(store), Some(&stamp)) = (contents.store, contents.history.last()) {
            let is_full = contents.base.is_none();
            let _ = self.try_append(contents, store, stamp, is_full, &mut Backoff::default());
        }
    }

    /// Appends a stamp, and returns the log's end once it is durable.
    pub(super) fn append(
        &self,
        store: u128,
        stamp: Stamp,
    ) -> Result<Offset, Box<dyn std::error::Error + Send + Sync>> {
        let mut backoff = Backoff::default();
        loop {
            let mut contents = self.contents.lock();
            let since_base = |base: Offset| self.end().0.saturating_sub(base.0);
            let rows = (contents.logs.len() + contents.events.len() + contents.names.len()) as u64;
            let is_full = contents.base.is_none_or(|it| since_base(it) * ROWS_PER_ENTRY >= rows);
            if let Some(at) = self.try_append(&mut contents, store, stamp, is_full, &mut backoff)? {
                let (base, end) = (contents.base, self.end());
                drop(contents);
                self.journal().flush_bookkeeping(at)?;
                self.log.trim(base.unwrap_or_default());
                return Ok(end);
            }
            drop(contents);
            thread::sleep(backoff.pause());
        }
    }

    fn try_append(
        &self,
        contents: &mut Contents,
        store: u128,
        stamp: Stamp,
        is_full: bool,
        backoff: &mut Backoff,
    ) -> Result<Option<Position>, AppendError> {
        let head = self.log.head().unwrap_or_default();
        let base = contents.base.filter(|_| !is_full).unwrap_or(head.end);
        if is_full {
            contents.logs.retain(|log, _| self.journal().may_have(StreamId(log.0)));
        }
        let payload = contents.encode(store, stamp, base, is_full);
        self.log.check_space(Priority::Bookkeeping, payload.len() as u64)?;
        let append = Append {
            epoch: Epoch(0),
            version: HeadVersion(head.version.0 + 1),
            base_offset: head.end,
            attempt: AttemptId::NONE,
            entry: &Entry {
                record_count: 1,
                max_timestamp: -1,
                format: EntryFormat::Record,
                payload,
            },
        };
        // No caller may be about to wait, so the background flush has to take it.
        let at = self.log.try_append(&[append], Durability::Os, backoff)?;
        if at.is_some() {
            contents.store = Some(store);
            contents.base = Some(base);
            contents.unwritten.clear();
            contents.add_stamp(stamp);
        }
        Ok(at)
    }

    pub(crate) fn lineage(&self) -> Lineage {
        let contents = self.contents.lock();
        let streams = map_of(contents.logs.iter().map(|(log, (stream, _))| (*log, *stream)));
        Lineage { streams, events: contents.events.iter().copied().collect(), starts: Vec::new() }
    }

    pub(crate) fn names(&self) -> Vec<NameBinding> {
        self.contents.lock().names.iter().copied().collect()
    }

    /// The logs that entries from `offset` on have named.
    pub(super) fn logs_since(&self, offset: Offset) -> Vec<(LogId, StreamId)> {
        let contents = self.contents.lock();
        let late = contents.logs.iter().filter(|(_, (_, at))| *at >= offset);
        late.map(|(log, (stream, _))| (*log, *stream)).collect()
    }
}

/// The entries with their offsets, up to the first that cannot be read.
fn read_entries(
    log: &thetis_journal::Log,
    mut from: Offset,
    until: Offset,
) -> Vec<(Offset, Bytes)> {
    let mut entries = Vec::new();
    while from < until {
        let read = log.read(from, until, 1 << 20).unwrap_or_default();
        let Some(last) = read.last() else { break };
        from = last.range().end;
        entries.extend(read.into_iter().map(|it| (it.base_offset, it.payload)));
    }
    entries
}

impl Contents {
    /// Returns whether the note is new.
    fn add(&mut self, note: Note, at: Offset) -> bool {
        match note {
            Note::Log(log, _) if self.logs.contains_key(&log) => false,
            Note::Log(log, stream) => self.logs.insert(log, (stream, at)).is_none(),
            Note::Name(binding) => {
                match self.names.iter().position(|it| it.name == binding.name) {
                    Some(place) if self.names[place] == binding => return false,
                    Some(place) => drop(self.names.remove(place)),
                    None if self.names.len() >= NAMES_MAX => drop(self.names.pop_front()),
                    None => {}
                }
                self.names.push_back(binding);
                true
            }
            event if self.events.contains(&event) => false,
            event => {
                self.events.push_back(event);
                self.events.drain(..self.events.len().saturating_sub(EVENTS_MAX));
                true
            }
        }
    }

    fn add_stamp(&mut self, stamp: Stamp) {
        self.history.retain(|it| it.opening != stamp.opening);
        self.history.push(stamp);
        self.history.drain(..self.history.len().saturating_sub(OPENINGS_MAX));
    }

    /// Adds what the entry at the offset `at` says, and returns its base. `None` for an entry of another version.
    fn apply(&mut self, at: Offset, mut entry: Bytes) -> Option<Offset> {
        if entry.len() < HEADER_BYTES || entry.get_u8() != VERSION {
            return None;
        }
        self.store = Some(entry.get_u128_le());
        let stamp = Stamp { generation: entry.get_u64_le(), opening: entry.get_u64_le() };
        let base = Offset(entry.get_u64_le());
        for mut row in entry.as_chunks::<ROW_BYTES>().0.iter().map(|row| &row[..]) {
            match (row.get_u8(), row.get_u64_le(), row.get_u64_le()) {
                (1, generation, opening) => self.add_stamp(Stamp { generation, opening }),
                (2, log, stream) => drop(self.add(Note::Log(LogId(log), StreamId(stream)), at)),
                (3, stream, _) => drop(self.add(Note::Ended(StreamId(stream)), at)),
                (4, name, topic) => drop(self.add(Note::Name(NameBinding { name, topic }), at)),
                (5, stream, _) => drop(self.add(Note::Cursors(StreamId(stream)), at)),
                (6, view, source) => {
                    _ = self.add(Note::View(StreamId(view), StreamId(source)), at);
                }
                (7, stream, _) => drop(self.add(Note::Sealed(StreamId(stream)), at)),
                (kind, place, number) => {
                    let part = CLAIM_ROWS.iter().find(|it| it.1 == kind);
                    self.claims.extend(part.map(|it| (it.0, (place, number))));
                }
            }
        }
        self.add_stamp(stamp);
        Some(base.min(at))
    }

    fn encode(&self, store: u128, stamp: Stamp, base: Offset, is_full: bool) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8(VERSION);
        out.put_u128_le(store);
        [stamp.generation, stamp.opening, base.0].into_iter().for_each(|it| out.put_u64_le(it));
        let row = |note: Note| match note {
            Note::Log(log, stream) => (2, log.0, stream.0),
            Note::Ended(stream) => (3, stream.0, 0),
            Note::Name(NameBinding { name, topic }) => (4, name, topic),
            Note::Cursors(stream) => (5, stream.0, 0),
            Note::View(view, source) => (6, view.0, source.0),
            Note::Sealed(stream) => (7, stream.0, 0),
        };
        let mut rows = Vec::new();
        if is_full {
            let earlier = self.history.iter().filter(|it| it.opening != stamp.opening);
            rows.extend(earlier.map(|it| (1, it.generation, it.opening)));
            rows.extend(self.logs.iter().map(|(log, (stream, _))| row(Note::Log(*log, *stream))));
            rows.extend(self.events.iter().copied().map(row));
            rows.extend(self.names.iter().map(|binding| row(Note::Name(*binding))));
        } else {
            rows.extend(self.unwritten.iter().copied().map(row));
        }
        for (part, kind) in CLAIM_ROWS {
            rows.extend(self.claims.get(part).map(|(place, number)| (kind, *place, *number)));
        }
        for (kind, first, second) in rows {
            out.put_u8(kind);
            out.put_u64_le(first);
            out.put_u64_le(second);
        }
        out.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_the_documented_bytes() {
        let mut contents = Contents::default();
        contents.add(Note::Log(LogId(5), StreamId(4)), Offset(0));
        let stamp = Stamp { generation: 2, opening: 3 };
        let entry = contents.encode(1, stamp, Offset(0), true);
        let hex: String = entry.iter().map(|byte| format!("{byte:02x}")).collect();
        let page = include_str!("../../../../../docs/formats/ownership.md").replace(' ', "");
        assert!(page.lines().any(|line| line == hex), "{hex}");
        let mut read = Contents::default();
        assert_eq!(read.apply(Offset(0), entry), Some(Offset(0)));
        assert_eq!((read.store, read.history, read.logs), (Some(1), vec![stamp], contents.logs));
    }
}
