//! What a consumer gets of an entry: all of it as it is stored, or parts. Each part has the id of its first offset, and is an
//! entry of its own for delivery and acknowledgement. Sending, acknowledging and seeking all ask here, so that they agree.
//!
//! | an entry is cut | because |
//! |---|---|
//! | at records that compaction has removed | some clients show them as empty messages, or never acknowledge the batch |
//! | at `pulsar.message_size_max` | a converted batch is not compressed, and clients drop the connection at a larger frame |
//! | between keys, if it is Kafka's and the subscription is Key_Shared | Kafka's producers do not batch by key |
//! | between schemas, if its topic shares them or once did | a batch has one version for all its messages, and a part must never grow |
//! | between keys or into single records, if it is older than a change of type or of that size | a part must never grow |
//! | at records that the server has taken out of a durable subscription | some clients never acknowledge such a batch |

use std::cell::OnceCell;
use std::sync::Arc;

use bytes::Bytes;
use thetis_cursor::{Cursor, Cutting};
use thetis_records::convert::schemas::Versions;
use thetis_records::convert::{
    ConvertError, Parts, is_compacted, may_expand_far, shared, work_bytes,
};
use thetis_records::pulsar::{Metadata, metadata_of};
use thetis_types::{EntryFormat, Offset, OffsetRange, StoredEntry, StreamId};

/// Work on an entry, as [`work_bytes`] counts it, above which the runtime's other tasks go to another thread.
const LIGHT_BYTES_MAX: usize = 1 << 20;

fn is_heavy(entry: &StoredEntry) -> bool {
    work_bytes(entry) > LIGHT_BYTES_MAX || may_expand_far(entry)
}

/// Does `work`, which may expand or convert `entry`.
fn converting<T>(entry: &StoredEntry, work: impl FnOnce() -> T) -> T {
    if is_heavy(entry) { tokio::task::block_in_place(work) } else { work() }
}

/// Where a subscription cuts entries besides where their content demands it.
#[derive(Clone, Default)]
pub(crate) struct Cuts {
    pub(crate) by_key: bool,
    /// What earlier consumers may have got.
    pub(crate) earlier: Cutting,
    /// A reader acknowledges nothing, so it gets a Pulsar batch whole, with the ids that its messages have always had. An ack
    /// set leaves out what compaction has removed.
    pub(crate) is_reader: bool,
    /// What a trim, a skip or the compacted view has finished. What consumers have acknowledged is left out by ack sets
    /// instead, so that the other messages keep their ids.
    pub(crate) removed: Cursor,
    /// From the id of the batch in which a reader began, to its first message. The client decides by that id whether it shows
    /// this message, so the part keeps it although the batch may have been cut since.
    pub(crate) resumed: Option<OffsetRange>,
}

/// An entry that was looked into.
pub(crate) struct Opened {
    entry: StoredEntry,
    bytes_max: usize,
    /// Of an entry that a Pulsar producer sent.
    pub(crate) metadata: Option<Metadata>,
    /// Whether all its records are there, in a form that consumers take.
    is_intact: bool,
    /// An intact entry is taken apart only if it has to be cut. An encrypted one cannot be.
    parts: OnceCell<Option<Arc<Parts>>>,
}

impl Opened {
    pub(crate) fn new(
        stream: StreamId,
        entry: StoredEntry,
        bytes_max: usize,
        versions: Versions,
    ) -> Result<Opened, ConvertError> {
        let (metadata, is_intact, parts) = if entry.format == EntryFormat::PulsarMessage {
            let metadata = metadata_of(&entry.payload)?;
            let is_intact =
                metadata.num_messages_in_batch.is_none() || !is_compacted(&entry.payload);
            (Some(metadata), is_intact, OnceCell::new())
        } else {
            let parts =
                converting(&entry, || shared::for_pulsar(stream, &entry, bytes_max, versions))?;
            (None, false, Some(parts).into())
        };
        Ok(Opened { entry, bytes_max, metadata, is_intact, parts })
    }

    pub(crate) fn range(&self) -> OffsetRange {
        self.entry.range()
    }

    /// What `part` is made from; none if the entry is sent as it is stored.
    fn source(&self, part: OffsetRange) -> Option<&Parts> {
        if self.is_intact && part == self.range() {
            return None;
        }
        let cut = || Parts::of(&self.entry, self.bytes_max).ok().map(Arc::new);
        self.parts.get_or_init(|| converting(&self.entry, cut)).as_deref()
    }

    /// [`Opened::source`] for sending. A whole Pulsar batch goes as it is stored, also with removed messages.
    fn sent_from(&self, part: OffsetRange) -> Option<&Parts> {
        let is_whole = self.metadata.is_some() && part == self.range();
        if is_whole { None } else { self.source(part) }
    }

    /// The offsets that no consumer gets, and the records among them that are too large to be sent.
    pub(crate) fn gaps(&self) -> (Vec<OffsetRange>, &[Offset]) {
        let Some(parts) = self.source(self.range()) else { return (Vec::new(), &[]) };
        let starts = [self.range().start].into_iter().chain(parts.ranges().iter().map(|it| it.end));
        let ends = parts.ranges().iter().map(|it| it.start).chain([self.range().end]);
        let gaps = starts.zip(ends).map(|(start, end)| OffsetRange::new(start, end));
        (gaps.filter(|it| it.count() > 0).collect(), parts.oversized())
    }

    /// The part that contains `at`; none if that record is removed.
    pub(crate) fn part_at(&self, at: Offset, cuts: &Cuts) -> Option<OffsetRange> {
        let kept = cuts.removed.unfinished(self.range()).find(|it| it.contains(at))?;
        let Some(parts) = self.source(kept) else { return Some(self.range()) };
        let index = parts.ranges().partition_point(|it| it.end <= at);
        let whole = parts.ranges().get(index).filter(|it| it.contains(at))?;
        if cuts.is_reader && self.metadata.is_some() {
            return Some(self.range());
        }
        let part = OffsetRange::new(whole.start.max(kept.start), whole.end.min(kept.end));
        let Cutting { smallest_bytes_max, resized_until, by_key_until, .. } = cuts.earlier;
        if part.start.0 < resized_until && parts.may_exceed(smallest_bytes_max) {
            return Some(OffsetRange::at(at, 1));
        }
        if (cuts.by_key || part.start.0 < by_key_until) && self.metadata.is_none() {
            return Some(converting(&self.entry, || parts.same_key(part, at)).0);
        }
        let resumed = cuts.resumed.filter(|it| part.contains(it.end)).map(|it| it.start);
        let before = self.range().start..part.start;
        let start = resumed.filter(|it| before.contains(it) && parts.fits_from(*it, part));
        Some(OffsetRange::new(start.unwrap_or(part.start), part.end))
    }

    /// The same, also for a record that only the subscription has lost.
    pub(crate) fn former_part_at(&self, at: Offset, cuts: &Cuts) -> Option<OffsetRange> {
        let before = Cuts { removed: Cursor::default(), resumed: None, ..*cuts };
        self.part_at(at, cuts).or_else(|| self.part_at(at, &before))
    }

    /// All or some of `part`, as near to `wanted` as the entry can be cut.
    pub(crate) fn narrowed(&self, part: OffsetRange, wanted: OffsetRange) -> OffsetRange {
        let narrow = OffsetRange::new(part.start.max(wanted.start), part.end.min(wanted.end));
        let Some(parts) = self.source(narrow).filter(|_| narrow != part) else { return part };
        // An intact entry fits into a message as it is stored, but perhaps not without its compression.
        let whole = parts.ranges().iter().find(|it| it.contains(narrow.start));
        whole.map_or(part, |it| OffsetRange::new(narrow.start, narrow.end.min(it.end)))
    }

    /// The last record before `end`.
    pub(crate) fn last_before(&self, end: Offset) -> Option<Offset> {
        let all = [self.range()];
        let ranges = self.source(self.range()).map_or(&all[..], Parts::ranges);
        ranges.iter().rfind(|it| it.start < end).map(|it| Offset(it.end.min(end).0 - 1))
    }

    /// By what the consumer of `part` is chosen in a Key_Shared subscription: the hash that clients choose ranges by.
    pub(crate) fn key_hash(&self, part: OffsetRange) -> u32 {
        const RANGE: u32 = 1 << 16;
        let key = match &self.metadata {
            Some(metadata) => metadata.ordering_key.clone().or_else(|| metadata.key_bytes()),
            None => self.source(part).and_then(|parts| parts.same_key(part, part.start).1),
        };
        let hash = murmur3::murmur3_32(&mut key.as_deref().unwrap_or_default(), 0);
        (hash.unwrap_or_default() & i32::MAX.cast_unsigned()) % RANGE
    }

    /// Whether the ids of the messages in `part` have an index.
    pub(crate) fn is_batch(&self, part: OffsetRange) -> bool {
        match self.sent_from(part) {
            Some(parts) => parts.is_batch(part),
            None => self.metadata.as_ref().is_some_and(|it| it.num_messages_in_batch.is_some()),
        }
    }

    /// As [`Parts::further_chunks`].
    pub(crate) fn further_chunks(&self, part: OffsetRange) -> usize {
        self.sent_from(part).map_or(0, |parts| parts.further_chunks(part))
    }

    /// About the most bytes that the messages of `part` have, without making them.
    pub(crate) fn message_bytes(&self, part: OffsetRange) -> usize {
        match self.sent_from(part) {
            Some(parts) if is_heavy(&self.entry) => {
                self.bytes_max.saturating_mul(1 + parts.further_chunks(part))
            }
            _ => self.entry.payload.len(),
        }
    }

    /// As [`Parts::messages`].
    pub(crate) fn messages(&self, part: OffsetRange) -> impl Iterator<Item = Bytes> {
        let (stored, made) = match self.sent_from(part) {
            Some(parts) => (None, converting(&self.entry, || parts.messages(part))),
            None => (Some(self.entry.payload.clone()), Vec::new()),
        };
        stored.into_iter().chain(made)
    }
}
