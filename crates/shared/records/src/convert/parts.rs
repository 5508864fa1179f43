//! An entry taken apart, from which messages for Pulsar's consumers are made. Owns where an entry has to be cut, and the bytes
//! of each part. It does not know what a consumer has acknowledged.
//!
//! Clients number the messages of a batch themselves, and some acknowledge a batch only when they have seen all its messages.
//! So a part has consecutive offsets and no removed record. It also has only one schema.
//!
//! Of a large entry only some parts are in memory. It is expanded again for the others.

mod window;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use prost::Message as _;
use prost::encoding;
use thetis_types::{EntryFormat, Offset, OffsetRange, StoredEntry};

use self::window::{Filling, Window};
use super::schemas::Versions;
use super::{ConvertError, Unpacked};
use crate::limits::USUAL_BYTES_MAX;
use crate::pulsar::{self, MessageError, Metadata, SingleMetadata};

/// Fields of a message's metadata that [`Metadata`] does not have.
const UUID_FIELD: u32 = 26;
const CHUNKED_BYTES_FIELD: u32 = 28;
const COMPACTED_INDEXES_FIELD: u32 = 31;

/// Fields of a stored batch's metadata that each part sets itself or leaves out. It inherits the others, such as the schema.
const OWN_FIELDS: [u32; 15] = [1, 2, 3, 4, 6, 8, 9, 11, 12, 17, 18, 24, 25, 30, 31];

/// Bytes of a message for its checksum, its lengths and the numbers in its metadata.
const FRAMING_BYTES: usize = 128;

/// Bytes that a record adds to a batch besides its metadata and value: a length, and its bit in the command's ack set.
const LENGTH_BYTES: usize = 4;
const ACK_SET_BYTES: usize = 1;

/// Bytes of a window that is kept for the next use. A larger one has a huge record, which each subscription would keep.
const KEPT_BYTES_MAX: usize = 4 * USUAL_BYTES_MAX;

/// The records of an entry, and the largest parts in which they can be sent.
pub struct Parts {
    entry: StoredEntry,
    /// Producer, first sequence id and time of publishing.
    origin: Metadata,
    /// Encoded fields of the stored metadata that hold for every part.
    inherited: Vec<u8>,
    pub(super) versions: Versions,
    /// The parts that were used last.
    window: Mutex<Arc<Window>>,
    ranges: Vec<OffsetRange>,
    /// Bytes of records that one message may have.
    room_bytes: usize,
    /// Bytes of a message with all records in their largest form; unknown if some are gone.
    uncut_bytes: Option<usize>,
    oversized: Vec<Offset>,
}

impl Parts {
    /// Cuts an entry into parts of at most `bytes_max` bytes. A record that is larger is a part of its own. If the entry is
    /// large, this and what looks at its records block while another thread has a large one expanded.
    ///
    /// # Errors
    /// The entry does not come apart: it is damaged, or encrypted.
    pub fn of(entry: &StoredEntry, bytes_max: usize) -> Result<Parts, ConvertError> {
        Parts::versioned(entry, bytes_max, Versions::default())
    }

    pub(super) fn versioned(
        entry: &StoredEntry,
        bytes_max: usize,
        versions: Versions,
    ) -> Result<Parts, ConvertError> {
        let records = Unpacked::of(entry)?;
        let origin = records.origin.clone();
        let mut inherited = Vec::new();
        if entry.format == EntryFormat::PulsarMessage {
            each_field(&entry.payload, |number, bytes| {
                if !OWN_FIELDS.contains(&number) {
                    inherited.extend_from_slice(bytes);
                }
            })?;
        }
        // The name of the producer is in the id of a chunked message, too.
        let fixed_bytes = FRAMING_BYTES + 2 * origin.producer_name.len() + inherited.len();
        let room_bytes = bytes_max.saturating_sub(fixed_bytes);
        let Cut { ranges, oversized, first, largest_bytes } =
            cut(records, entry.range(), room_bytes, &versions)?;
        let uncut_bytes = largest_bytes.map(|it| it + fixed_bytes);
        let window = Mutex::new(Arc::new(first));
        let entry = entry.clone();
        Ok(Parts {
            entry,
            origin,
            inherited,
            versions,
            window,
            ranges,
            room_bytes,
            uncut_bytes,
            oversized,
        })
    }

    /// About the memory that it takes, if all its records are in memory. It then never takes more.
    pub(super) fn bytes_if_whole(&self) -> Option<usize> {
        let window = self.window.lock();
        // The window's buffers may have grown to twice their length.
        let bytes = self.entry.payload.len() + 2 * (window.bytes() + size_of_val(&self.ranges[..]));
        (window.offsets == self.entry.range()).then_some(bytes + self.versions.bytes())
    }

    /// The parts, in order. No record is left between them.
    #[must_use]
    pub fn ranges(&self) -> &[OffsetRange] {
        &self.ranges
    }

    /// Whether a limit of `bytes_max` cuts the entry, or may have done so before it lost records.
    #[must_use]
    pub fn may_exceed(&self, bytes_max: u64) -> bool {
        self.uncut_bytes.is_none_or(|it| it as u64 > bytes_max)
    }

    /// Records that are in no part, because their keys and properties alone are too large.
    #[must_use]
    pub fn oversized(&self) -> &[Offset] {
        &self.oversized
    }

    /// A window with the records of `part`. It has whole parts, and some behind them that are likely to be used next.
    fn window(&self, part: OffsetRange) -> Arc<Window> {
        let known = self.window.lock().clone();
        if known.offsets.start <= part.start && part.end <= known.offsets.end {
            return known;
        }
        let mut ranges =
            self.ranges[self.ranges.partition_point(|it| it.end <= part.start)..].iter().peekable();
        let start = ranges.peek().map_or(part.start, |it| it.start.min(part.start));
        let mut end = self.entry.range().end;
        let mut filling = Filling::default();
        // No error: the same bytes have come apart before.
        for (offset, content) in
            Unpacked::of(&self.entry).into_iter().flatten().map_while(Result::ok)
        {
            while ranges.next_if(|it| it.end <= offset).is_some() {}
            let Some(range) = ranges.peek().filter(|it| it.contains(offset)) else { continue };
            if range.start == offset && offset >= part.end && filling.bytes() >= USUAL_BYTES_MAX {
                end = offset;
                break;
            }
            let (single, value) = self.versions.single(offset, content.into_single());
            filling.push(offset, &single, &value);
        }
        let is_kept = filling.bytes() <= KEPT_BYTES_MAX;
        let window = Arc::new(filling.finish(OffsetRange::new(start, end)));
        if is_kept {
            *self.window.lock() = window.clone();
        }
        window
    }

    /// The records of `part` around `at` that have the same key, and that key. `part` is all or some of one of
    /// [`Parts::ranges`], and contains `at`.
    #[must_use]
    pub fn same_key(&self, part: OffsetRange, at: Offset) -> (OffsetRange, Option<Bytes>) {
        let window = self.window(part);
        let key_of = |index| {
            let (single, _) = window.record(index);
            (single.partition_key, single.partition_key_b64_encoded)
        };
        let rest = window.indexes(OffsetRange::new(at, part.end));
        let Some(key) = rest.clone().next().map(key_of) else { return (part, None) };
        let before = window.indexes(OffsetRange::new(part.start, at)).rev();
        let earlier = before.take_while(|it| key_of(*it) == key).count() as u64;
        let count = rest.take_while(|it| key_of(*it) == key).count() as u64;
        let range = OffsetRange::new(Offset(at.0 - earlier), at.plus(count));
        (range, pulsar::key_bytes(key.0.as_deref(), key.1))
    }

    /// Whether `part` is sent as a batch. A lone record is not, unless it was cut out of one of [`Parts::ranges`]: then its
    /// id needs an index, which tells it from a position between two batches.
    #[must_use]
    pub fn is_batch(&self, part: OffsetRange) -> bool {
        let found = self.ranges.binary_search_by_key(&part.start, |it| it.start);
        part.count() > 1 || !found.is_ok_and(|index| self.ranges[index] == part)
    }

    /// How many permits of a consumer `part` takes besides one for each record: those for further chunks.
    #[must_use]
    pub fn further_chunks(&self, part: OffsetRange) -> usize {
        let window = self.window(part);
        let indexes = window.indexes(part);
        if indexes.len() != 1 {
            return 0;
        }
        let (single, value) = window.record(indexes.start);
        value.len().div_ceil(self.chunk_bytes(&single)).saturating_sub(1)
    }

    fn chunk_bytes(&self, single: &SingleMetadata) -> usize {
        self.room_bytes.saturating_sub(single.encoded_len()).max(1)
    }

    /// Whether `part` still fits into a message if it begins at `start`, with placeholders before its own records.
    #[must_use]
    pub fn fits_from(&self, start: Offset, part: OffsetRange) -> bool {
        let placeholders = part.start.since(start) * bytes_of(&pulsar::placeholder(), &[]) as u64;
        let window = self.window(part);
        let indexes = window.indexes(part);
        let bytes = indexes.len() * ACK_SET_BYTES + window.payload(indexes).len();
        placeholders + bytes as u64 <= self.room_bytes as u64
    }

    /// The message of `part`, or the chunks of a record that is too large for one. `part` ends in one of [`Parts::ranges`],
    /// and what it has before that one is sent as placeholders.
    #[must_use]
    pub fn messages(&self, part: OffsetRange) -> Vec<Bytes> {
        let sequence_id =
            self.origin.sequence_id.wrapping_add(part.start.since(self.entry.base_offset));
        let origin = Metadata { sequence_id, ..self.origin.clone() };
        let last = self.ranges[..self.ranges.partition_point(|it| it.start < part.end)].last();
        let start = last.map_or(part.start, |it| it.start.max(part.start));
        let own = OffsetRange::new(start, part.end);
        let window = self.window(own);
        let indexes = window.indexes(own);
        if indexes.len() == 1 && !self.is_batch(part) {
            let (single, value) = window.record(indexes.start);
            return self.lone(origin, start, single, &value);
        }
        let count = start.since(part.start) + indexes.len() as u64;
        let mut payload = window.payload(indexes);
        if start > part.start {
            let mut longer = BytesMut::new();
            for _ in part.start.0..start.0 {
                pulsar::put_single(&mut longer, &pulsar::placeholder(), &[]);
            }
            longer.extend_from_slice(&payload);
            payload = longer.freeze();
        }
        let metadata = Metadata {
            num_messages_in_batch: i32::try_from(count).ok(),
            uncompressed_size: u32::try_from(payload.len()).ok(),
            ..origin
        };
        vec![pulsar::join(&self.encoded(&metadata, start), &payload)]
    }

    fn lone(
        &self,
        origin: Metadata,
        offset: Offset,
        single: SingleMetadata,
        value: &[u8],
    ) -> Vec<Bytes> {
        let chunks = value.chunks(self.chunk_bytes(&single));
        let mut metadata = Metadata {
            sequence_id: single.sequence_id.unwrap_or(origin.sequence_id),
            properties: single.properties,
            partition_key: single.partition_key,
            partition_key_b64_encoded: single.partition_key_b64_encoded,
            ordering_key: single.ordering_key,
            event_time: single.event_time,
            null_value: single.null_value,
            uncompressed_size: u32::try_from(value.len()).ok(),
            ..origin
        };
        if chunks.len() <= 1 {
            return vec![pulsar::join(&self.encoded(&metadata, offset), value)];
        }
        let uuid = format!("{}-{}", metadata.producer_name, offset.0);
        metadata.num_chunks_from_msg = i32::try_from(chunks.len()).ok();
        let message = |(id, chunk)| {
            metadata.chunk_id = Some(id);
            let mut encoded = self.encoded(&metadata, offset);
            encoding::string::encode(UUID_FIELD, &uuid, &mut encoded);
            encoding::int32::encode(CHUNKED_BYTES_FIELD, &single.payload_size, &mut encoded);
            pulsar::join(&encoded, chunk)
        };
        (0..).zip(chunks).map(message).collect()
    }

    /// The metadata of the part that has the record at `offset`.
    fn encoded(&self, metadata: &Metadata, offset: Offset) -> Vec<u8> {
        let mut encoded = metadata.encode_to_vec();
        encoded.extend_from_slice(&self.inherited);
        if let Some(record) = self.versions.at(offset) {
            pulsar::put_schema_version(&mut encoded, record.version);
        }
        encoded
    }
}

/// What a record takes of a message.
fn bytes_of(single: &SingleMetadata, value: &[u8]) -> usize {
    LENGTH_BYTES + ACK_SET_BYTES + single.encoded_len() + value.len()
}

/// Where an entry is cut.
struct Cut {
    ranges: Vec<OffsetRange>,
    oversized: Vec<Offset>,
    /// Its first parts; all of a usual entry.
    first: Window,
    /// Bytes of all its records in their largest form; unknown if some are gone.
    largest_bytes: Option<usize>,
}

/// Finds runs of consecutive records that have at most `room_bytes`, or one record.
///
/// With `versions`, the size of a record depends on its schema and on a setting, but no part may ever grow: an acknowledgement
/// names only its start. So an entry that might be too large in any form is cut into single records. So is one that has lost
/// records, since it may have been too large before.
fn cut(
    records: Unpacked,
    mut offsets: OffsetRange,
    room_bytes: usize,
    versions: &Versions,
) -> Result<Cut, ConvertError> {
    let mut ranges: Vec<OffsetRange> = Vec::new();
    let mut oversized = Vec::new();
    let mut first = Filling::default();
    let (mut bytes, mut largest_bytes, count) = (0, 0, offsets.count());
    for record in records {
        let (offset, content) = record?;
        let stored = content.into_single();
        if versions.has_runs() {
            largest_bytes += bytes_of(&stored.0, &stored.1) + Versions::growth_bytes(&stored.0);
        }
        let (single, value) = versions.single(offset, stored);
        let own_bytes = bytes_of(&single, &value);
        if !versions.has_runs() {
            largest_bytes += own_bytes;
        }
        // Each chunk repeats key and properties, and needs room for a good piece of the value.
        if own_bytes > room_bytes && single.encoded_len() >= room_bytes / 2 {
            oversized.push(offset);
            continue;
        }
        match ranges.last_mut() {
            Some(last)
                if last.end == offset
                    && bytes + own_bytes <= room_bytes
                    && !versions.begins_run(offset) =>
            {
                last.end = last.end.plus(1);
                bytes += own_bytes;
            }
            _ => {
                ranges.push(OffsetRange::at(offset, 1));
                bytes = own_bytes;
                if first.bytes() >= USUAL_BYTES_MAX || first.bytes() + own_bytes > KEPT_BYTES_MAX {
                    offsets.end = offsets.end.min(offset);
                }
            }
        }
        if offset < offsets.end {
            first.push(offset, &single, &value);
        }
    }
    let is_whole = ranges.iter().map(|it| it.count()).sum::<u64>() == count;
    let largest_bytes = is_whole.then_some(largest_bytes);
    if versions.has_runs() && largest_bytes.is_none_or(|it| it > room_bytes) {
        let each = ranges.iter().flat_map(|it| it.start.0..it.end.0);
        ranges = each.map(|it| OffsetRange::at(Offset(it), 1)).collect();
    }
    Ok(Cut { ranges, oversized, first: first.finish(offsets), largest_bytes })
}

/// Whether compaction has removed messages from a stored batch of Pulsar. Its metadata tells, so nothing is decompressed.
#[must_use]
pub fn is_compacted(message: &Bytes) -> bool {
    let mut is_compacted = false;
    each_field(message, |number, _| is_compacted |= number == COMPACTED_INDEXES_FIELD).is_ok()
        && is_compacted
}

/// Shows the number and the bytes of each field in the metadata of a message.
fn each_field(message: &Bytes, mut show: impl FnMut(u32, &[u8])) -> Result<(), MessageError> {
    let (metadata, _) = pulsar::split(message, false)?;
    let mut metadata = &metadata[..];
    while !metadata.is_empty() {
        let (number, bytes) = pulsar::next_field(&mut metadata)?;
        show(number, bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
