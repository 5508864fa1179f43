//! A stream's record in the metadata store: what must be known before its WAL is read. This module
//! has the encoding (docs/formats/stream-record.md) inside the envelope of `thetis_meta::record`.
//! `crate::lane` decides when to write it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thetis_meta::keyspace;
pub use thetis_meta::record::DecodeError as RecordError;
use thetis_meta::record::{RecordKind, damaged};
use thetis_types::limits::OFFSET_MAX;
use thetis_types::{
    Durability, Epoch, Head, HeadVersion, Home, Offset, OffsetRange, Profile, StreamId,
};
use thetis_wal::LogId;

/// Longest label a stream may carry, in bytes.
pub const LABEL_BYTES_MAX: usize = 1_024;

/// Maximum segments of a stream. Each change of its home adds one, until the older data is trimmed.
pub const SEGMENTS_MAX: usize = 256;

/// Maximum earlier parts that a stream may read from. At this limit it cannot move until it is
/// drained.
pub const EARLIER_MAX: usize = 64;

/// Maximum steps in which the hidden records of a stream expire.
pub const HIDDEN_MAX: usize = 32;

/// The envelope of stream records.
pub const STREAM: RecordKind = keyspace::STREAMS.envelope;

/// The envelope of the next unused id for a stream or a log.
pub const NEXT_STREAM: RecordKind = keyspace::NEXT_STREAM.envelope;

/// The operations that a stream allows. Trimming, sealing and deleting are explicit operations
/// recorded in the stream's record; an acknowledgement never causes one (invariant
/// ACK-IS-NOT-TRIM).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Lifecycle {
    /// Appends and reads.
    Active = 1,
    /// Reads.
    Sealed = 2,
    /// No operations; its space is being reclaimed. The record stays until the WAL has forgotten
    /// the stream, so that its frames are never mistaken for those of an unknown stream.
    Deleting = 3,
}

/// A contiguous range of a stream with a log of its own. It ends where the next segment begins; the
/// last segment is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Segment {
    /// The id of its log, which is the same in every engine that stores the segment.
    pub log: LogId,
    /// The engine that receives, or received, its appends.
    pub home: Home,
    /// Its first offset.
    pub start: Offset,
    /// Payload bytes of the stream before it.
    pub bytes: u64,
}

/// Offsets that a stream wrote before it moved, and that are still stored in the old shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Earlier {
    /// The part that stores these offsets. The part's id contains its shard.
    pub part: StreamId,
    /// The offsets.
    pub range: OffsetRange,
}

/// The origin of a part that is not the first of its stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The stream's id, which is the number of its first part.
    pub stream: StreamId,
    /// The ranges before the first segment, which earlier parts store. Oldest first.
    pub earlier: Vec<Earlier>,
}

/// A trim that can still be undone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Hidden {
    /// Readers see no record before this offset.
    pub before: Offset,
    /// When those records are trimmed for good, in milliseconds since 1970.
    pub until_ms: i64,
}

/// Adds a step. Records go in order, so a step that would expire no later than the last one becomes part of that.
pub(crate) fn add_hidden(all: &mut Vec<Hidden>, mut step: Hidden) {
    let is_full = all.len() >= HIDDEN_MAX;
    if let Some(last) =
        all.pop_if(|it| is_full || it.until_ms >= step.until_ms || it.before >= step.before)
    {
        step = Hidden {
            before: step.before.max(last.before),
            until_ms: step.until_ms.max(last.until_ms),
        };
    }
    all.push(step);
}

/// A stream's metadata record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StreamRecord {
    /// What the stream allows.
    pub lifecycle: Lifecycle,
    /// Where its bytes live.
    pub profile: Profile,
    /// What an acknowledged record survives; `None` takes the store's default.
    pub durability: Option<Durability>,
    /// The number of takeovers by sessions. The stream's epoch is this plus the store's
    /// incarnation.
    pub takeovers: u32,
    /// First offset that is stored.
    pub trim: Offset,
    /// The trims beyond that, in rising order.
    pub hidden: Vec<Hidden>,
    /// A committed head that ends at or after `trim`. It preserves the end of a fully trimmed
    /// stream, of which the WAL has nothing left.
    pub checkpoint: Head,
    /// Whether the object engine may hold a log of the stream.
    pub in_objects: bool,
    /// The segments, oldest first. May be empty if there is only one; see [`StreamRecord::chain`].
    pub segments: Vec<Segment>,
    /// None unless the stream has moved here from another shard.
    pub origin: Option<Origin>,
    /// Identifies the stream for the layer that created it. The core does not interpret it.
    pub label: String,
}

impl StreamRecord {
    /// The segments of the stream `id`, oldest first; at least the open one, which is the last.
    #[must_use]
    pub fn chain(&self, id: StreamId) -> Vec<Segment> {
        if self.segments.is_empty() {
            let home = self.profile.home();
            return vec![Segment { log: LogId(id.0), home, start: Offset(0), bytes: 0 }];
        }
        self.segments.clone()
    }

    /// The ranges that are read from earlier parts, excluding trimmed offsets.
    pub fn earlier(&self) -> impl Iterator<Item = Earlier> + '_ {
        let all = self.origin.iter().flat_map(|origin| &origin.earlier);
        all.filter(|it| it.range.end > self.trim).map(|&Earlier { part, range }| Earlier {
            part,
            range: OffsetRange::new(range.start.max(self.trim), range.end),
        })
    }

    /// The range from the start of the first of [`StreamRecord::earlier`] to the end of the last.
    pub(crate) fn earlier_range(&self) -> Option<OffsetRange> {
        Some(OffsetRange::new(self.earlier().next()?.range.start, self.earlier().last()?.range.end))
    }

    /// Removes the offsets from `start` on from the earlier parts, because the segments now hold
    /// them.
    pub(crate) fn cut_earlier(&mut self, start: Offset) {
        let before = self.earlier().filter(|it| it.range.start < start);
        let cut = |Earlier { part, range }| Earlier {
            part,
            range: OffsetRange::new(range.start, range.end.min(start)),
        };
        let earlier = before.map(cut).collect();
        if let Some(origin) = &mut self.origin {
            origin.earlier = earlier;
        }
    }

    /// Seals the open segment of the stream `id` where `next` begins. A segment without committed
    /// entries is dropped.
    pub(crate) fn roll_over(&mut self, id: StreamId, next: Segment) {
        self.segments = self.chain(id);
        self.segments.retain(|segment| segment.start < next.start);
        self.segments.push(next);
    }

    /// The bytes of the record.
    ///
    /// # Panics
    /// If the label is over [`LABEL_BYTES_MAX`] or there are more than [`SEGMENTS_MAX`] segments.
    /// Callers check both beforehand.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        assert!(self.label.len() <= LABEL_BYTES_MAX, "label too long");
        let label_len = u16::try_from(self.label.len()).expect("bounded above");
        assert!(self.segments.len() <= SEGMENTS_MAX, "too many segments");
        let segment_count = u16::try_from(self.segments.len()).expect("bounded above");
        let mut out = BytesMut::with_capacity(64 + self.label.len());
        out.put_u8(self.lifecycle as u8);
        out.put_u8(self.profile as u8);
        out.put_u8(durability_ordinal(self.durability));
        out.put_u32_le(self.takeovers);
        out.put_u64_le(self.trim.0);
        out.put_u64_le(self.checkpoint.version.0);
        out.put_u64_le(self.checkpoint.end.0);
        out.put_u64_le(self.checkpoint.bytes);
        out.put_u32_le(self.checkpoint.epoch.0);
        out.put_u8(u8::from(self.in_objects));
        out.put_u16_le(segment_count);
        for segment in &self.segments {
            out.put_u64_le(segment.log.0);
            out.put_u8(segment.home as u8);
            out.put_u64_le(segment.start.0);
            out.put_u64_le(segment.bytes);
        }
        if !self.hidden.is_empty() {
            out.put_u8(u8::try_from(self.hidden.len()).expect("at most HIDDEN_MAX"));
            for Hidden { before, until_ms } in &self.hidden {
                out.put_u64_le(before.0);
                out.put_i64_le(*until_ms);
            }
            out.put_u8(u8::from(self.origin.is_some()));
        }
        if let Some(Origin { stream, earlier }) = &self.origin {
            out.put_u64_le(stream.0);
            out.put_u16_le(u16::try_from(earlier.len()).expect("at most EARLIER_MAX"));
            for Earlier { part, range } in earlier {
                [part.0, range.start.0, range.end.0].into_iter().for_each(|it| out.put_u64_le(it));
            }
        }
        out.put_u16_le(label_len);
        out.put_slice(self.label.as_bytes());
        // Use the lowest schema that can represent the record, so that earlier releases can read
        // it.
        let mut homes = self.segments.iter().map(|it| it.home).chain([self.profile.home()]);
        let schema = match self.origin {
            _ if !self.hidden.is_empty() => STREAM.schema,
            Some(_) => 4,
            None if homes.any(|home| home == Home::BookKeeper) => 3,
            None => 2,
        };
        RecordKind { schema, ..STREAM }.seal(&out)
    }

    /// The record in `value`.
    ///
    /// # Errors
    /// The record has a newer version, or the bytes are not a valid record.
    pub fn decode(value: &Bytes) -> Result<StreamRecord, RecordError> {
        let (schema, payload) = STREAM.open(value)?;
        let mut bytes = &payload[..];
        let lifecycle = match bytes.try_get_u8()? {
            1 => Lifecycle::Active,
            2 => Lifecycle::Sealed,
            3 => Lifecycle::Deleting,
            _ => return Err(damaged("unknown lifecycle")),
        };
        let profile = Profile::from_ordinal(bytes.try_get_u8()?);
        let profile = profile.ok_or_else(|| damaged("unknown profile"))?;
        let durability = match bytes.try_get_u8()? {
            0 => None,
            1 => Some(Durability::Memory),
            2 => Some(Durability::Os),
            3 => Some(Durability::Disk),
            _ => return Err(damaged("unknown durability")),
        };
        let takeovers = bytes.try_get_u32_le()?;
        let trim = Offset(bytes.try_get_u64_le()?);
        let checkpoint = Head {
            version: HeadVersion(bytes.try_get_u64_le()?),
            end: Offset(bytes.try_get_u64_le()?),
            bytes: bytes.try_get_u64_le()?,
            epoch: Epoch(bytes.try_get_u32_le()?),
        };
        let (in_objects, segments) = match schema {
            1 => (false, Vec::new()),
            _ => decode_segments(&mut bytes)?,
        };
        let (hidden, has_origin) =
            if schema < 5 { (Vec::new(), schema == 4) } else { decode_hidden(&mut bytes)? };
        let origin = has_origin.then(|| decode_origin(&mut bytes)).transpose()?;
        let label_len = usize::from(bytes.try_get_u16_le()?);
        if bytes.len() != label_len || label_len > LABEL_BYTES_MAX {
            return Err(damaged("label length does not match the bytes"));
        }
        let label = std::str::from_utf8(bytes).map_err(|_| damaged("label is not UTF-8"))?;
        let label = label.to_owned();
        let record = StreamRecord {
            lifecycle,
            profile,
            durability,
            takeovers,
            trim,
            hidden,
            checkpoint,
            in_objects,
            segments,
            origin,
            label,
        };
        record.fault().map_or(Ok(record), |what| Err(damaged(what)))
    }

    /// Why the record is invalid, if it is.
    fn fault(&self) -> Option<&'static str> {
        // Commits only increment these counters, so no real stream reaches the limit.
        let Head { version, end, bytes, .. } = self.checkpoint;
        let is_beyond = |count: u64| count > OFFSET_MAX;
        if [version.0, end.0, bytes].into_iter().any(is_beyond) {
            return Some("a checkpoint beyond what a stream reaches");
        }
        if end < self.trim || self.hidden.iter().any(|it| end < it.before) {
            return Some("trimmed past its checkpoint");
        }
        let is_in_objects = |segment: &Segment| segment.home == Home::Object;
        if !self.in_objects
            && (self.profile.needs_objects() || self.segments.iter().any(is_in_objects))
        {
            return Some("in objects, but not flagged as such");
        }
        let last = self.origin.as_ref().and_then(|origin| origin.earlier.last());
        if last.is_some_and(|last| self.segments.first().is_none_or(|it| it.start < last.range.end))
        {
            return Some("an earlier part that reaches into its segments");
        }
        let open = self.segments.last()?;
        if open.home != self.profile.home() || open.start > end {
            return Some("its open segment is not that of its profile and checkpoint");
        }
        let is_odd = |segment: &Segment| segment.log.0 == 0 || is_beyond(segment.bytes);
        let is_ordered = self.segments.is_sorted_by(|one, next| one.start < next.start);
        (!is_ordered || self.segments.iter().any(is_odd)).then_some("segments out of order")
    }
}

fn decode_segments(bytes: &mut &[u8]) -> Result<(bool, Vec<Segment>), RecordError> {
    let in_objects = match bytes.try_get_u8()? {
        0 => false,
        1 => true,
        _ => return Err(damaged("an invalid value in the flag for objects")),
    };
    let count = usize::from(bytes.try_get_u16_le()?);
    if count > SEGMENTS_MAX {
        return Err(damaged("too many segments"));
    }
    let mut segments = Vec::with_capacity(count);
    for _ in 0..count {
        let log = LogId(bytes.try_get_u64_le()?);
        let home = Home::from_ordinal(bytes.try_get_u8()?);
        let home = home.ok_or_else(|| damaged("unknown home of a segment"))?;
        let start = Offset(bytes.try_get_u64_le()?);
        let bytes = bytes.try_get_u64_le()?;
        segments.push(Segment { log, home, start, bytes });
    }
    Ok((in_objects, segments))
}

/// With whether an origin follows.
fn decode_hidden(bytes: &mut &[u8]) -> Result<(Vec<Hidden>, bool), RecordError> {
    let mut all = Vec::new();
    for _ in 0..bytes.try_get_u8()? {
        let before = Offset(bytes.try_get_u64_le()?);
        all.push(Hidden { before, until_ms: bytes.try_get_i64_le()? });
    }
    let has_origin = bytes.try_get_u8()?;
    let is_valid = (1..=HIDDEN_MAX).contains(&all.len())
        && all.is_sorted_by_key(|it| it.before)
        && has_origin <= 1;
    is_valid.then_some((all, has_origin == 1)).ok_or_else(|| damaged("invalid hidden records"))
}

fn decode_origin(bytes: &mut &[u8]) -> Result<Origin, RecordError> {
    let stream = StreamId(bytes.try_get_u64_le()?);
    let count = usize::from(bytes.try_get_u16_le()?);
    if count > EARLIER_MAX {
        return Err(damaged("too many earlier parts"));
    }
    let mut earlier: Vec<Earlier> = Vec::with_capacity(count);
    for _ in 0..count {
        let part = StreamId(bytes.try_get_u64_le()?);
        let start = Offset(bytes.try_get_u64_le()?);
        let end = Offset(bytes.try_get_u64_le()?);
        if start >= end || earlier.last().is_some_and(|before| before.range.end > start) {
            return Err(damaged("earlier parts out of order"));
        }
        earlier.push(Earlier { part, range: OffsetRange::new(start, end) });
    }
    Ok(Origin { stream, earlier })
}

fn durability_ordinal(durability: Option<Durability>) -> u8 {
    match durability {
        None => 0,
        Some(Durability::Memory) => 1,
        Some(Durability::Os) => 2,
        Some(Durability::Disk) => 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record() -> StreamRecord {
        StreamRecord {
            lifecycle: Lifecycle::Active,
            profile: Profile::WalOnly,
            durability: Some(Durability::Os),
            takeovers: 3,
            trim: Offset(5),
            hidden: Vec::new(),
            checkpoint: Head {
                version: HeadVersion(4),
                epoch: Epoch(2),
                end: Offset(9),
                bytes: 1_000,
            },
            in_objects: false,
            segments: Vec::new(),
            origin: None,
            label: "orders/0".into(),
        }
    }

    /// Written to the journal first, then to objects, and now to the journal again.
    fn moved() -> StreamRecord {
        let segment = |log, home, start| Segment {
            log: LogId(log),
            home,
            start: Offset(start),
            bytes: start * 100,
        };
        StreamRecord {
            profile: Profile::WalAsyncObject,
            in_objects: true,
            segments: vec![
                segment(1, Home::Journal, 0),
                segment(7, Home::Object, 6),
                segment(8, Home::Journal, 9),
            ],
            ..record()
        }
    }

    #[test]
    fn golden_bytes_read_back() {
        let golden = Bytes::from_static(include_bytes!("../golden/stream-record-v2.bin"));
        assert_eq!(StreamRecord::decode(&golden), Ok(moved()));
        assert_eq!(moved().encode(), golden);
        let golden = Bytes::from_static(include_bytes!("../golden/stream-record-v1.bin"));
        assert_eq!(StreamRecord::decode(&golden), Ok(record()));
        let chain = record().chain(StreamId(5));
        let only = Segment { log: LogId(5), home: Home::Journal, start: Offset(0), bytes: 0 };
        assert_eq!(chain, [only]);
    }

    #[test]
    fn a_chain_that_makes_no_sense_is_damage() {
        let faults: [fn(&mut StreamRecord); 6] = [
            |record| record.in_objects = false,
            |record| record.profile = Profile::ObjectWalSyncObject,
            |record| record.segments[1].start = Offset(9),
            |record| record.segments[1].log = LogId(0),
            |record| record.segments[2].start = Offset(10),
            |record| record.segments[0].bytes = u64::MAX,
        ];
        for fault in faults {
            let mut odd = moved();
            fault(&mut odd);
            assert!(StreamRecord::decode(&odd.encode()).is_err(), "{odd:?}");
        }
    }

    #[test]
    fn a_segment_without_offsets_leaves_no_trace() {
        let next = |log, start| Segment {
            log: LogId(log),
            home: Home::Object,
            start: Offset(start),
            bytes: 0,
        };
        let mut record = record();
        record.roll_over(StreamId(5), next(6, 9));
        record.roll_over(StreamId(5), next(7, 9));
        let logs: Vec<_> = record.segments.iter().map(|segment| segment.log.0).collect();
        assert_eq!(logs, [5, 7]);
    }

    #[test]
    fn a_checkpoint_that_no_stream_reaches_is_damage() {
        let counts: [fn(&mut Head) -> &mut u64; 3] =
            [|head| &mut head.end.0, |head| &mut head.version.0, |head| &mut head.bytes];
        for count in counts {
            let mut beyond = record();
            *count(&mut beyond.checkpoint) = OFFSET_MAX;
            assert_eq!(StreamRecord::decode(&beyond.encode()), Ok(beyond.clone()));
            *count(&mut beyond.checkpoint) += 1;
            assert!(StreamRecord::decode(&beyond.encode()).is_err());
        }
    }

    #[test]
    fn a_record_that_names_bookkeeper_has_version_3() {
        let mut record = moved();
        record.segments[0].home = Home::BookKeeper;
        let golden = Bytes::from_static(include_bytes!("../golden/stream-record-v3.bin"));
        assert_eq!(record.encode(), golden);
        assert_eq!(StreamRecord::decode(&golden), Ok(record));
    }

    #[test]
    fn a_part_that_has_an_origin_has_version_4() {
        let earlier = |part, start, count| Earlier {
            part: StreamId(part),
            range: OffsetRange::at(Offset(start), count),
        };
        let own =
            Segment { log: LogId(2 << 40), home: Home::Journal, start: Offset(9), bytes: 900 };
        let origin =
            Origin { stream: StreamId(1), earlier: vec![earlier(1, 0, 6), earlier(1 << 40, 6, 3)] };
        let mut record = StreamRecord { segments: vec![own], origin: Some(origin), ..record() };
        let golden = Bytes::from_static(include_bytes!("../golden/stream-record-v4.bin"));
        assert_eq!(record.encode(), golden);
        assert_eq!(StreamRecord::decode(&golden).as_ref(), Ok(&record));
        assert!((0..golden.len()).all(|cut| StreamRecord::decode(&golden.slice(..cut)).is_err()));
        record.hidden = vec![Hidden { before: Offset(6), until_ms: 259 }];
        let golden = Bytes::from_static(include_bytes!("../golden/stream-record-v5.bin"));
        assert_eq!(record.encode(), golden);
        assert_eq!(StreamRecord::decode(&golden).as_ref(), Ok(&record));
        record.cut_earlier(Offset(7));
        assert_eq!(
            record.earlier().collect::<Vec<_>>(),
            [earlier(1, 5, 1), earlier(1 << 40, 6, 1)]
        );
        record.segments[0].start = Offset(6);
        assert!(StreamRecord::decode(&record.encode()).is_err(), "they overlap");
    }

    #[test]
    fn every_cut_and_newer_schemas_are_refused() {
        let bytes = moved().encode();
        for cut in 0..bytes.len() {
            assert!(StreamRecord::decode(&bytes.slice(..cut)).is_err(), "cut at {cut}");
        }
        let mut newer = bytes.to_vec();
        newer[2] = 6;
        let decoded = StreamRecord::decode(&newer.into());
        let expected =
            thetis_meta::record::RecordError::Unsupported { kind: 0x0101, found: 6, supported: 5 };
        assert_eq!(decoded, Err(RecordError::Envelope(expected)));
    }
}
