//! The encodings and keys of the object log's metadata: index heads, index records, commit records
//! and object records (docs/formats/object-index.md). The writer and the collector decide when to
//! write them.

pub(crate) mod commit;
mod packed;
mod plain;

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
pub(crate) use thetis_meta::record::DecodeError as RecordError;
use thetis_meta::record::{RecordKind, damaged};
use thetis_meta::{Declaration, Key, keyspace};
use thetis_types::limits::OFFSET_MAX;
use thetis_types::{Epoch, Head, HeadVersion, Offset, OffsetRange, StreamId};

use self::plain::{PIECE_BYTES, put_shares, take_shares};
pub(crate) use self::plain::{put_pieces, take_pieces};
use super::format::{MAGIC, directory};
use super::piece::{ObjectId, Piece};
use crate::LogId;

/// The number of logs that one `gone` record covers.
pub(crate) const GONE_LOGS: u64 = GONE_BYTES as u64 * 8;
/// Bytes of the bitmap in a `gone` record.
const GONE_BYTES: usize = 512;

/// How the lists in a record are written. Both forms are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// As every release reads them.
    Plain,
    /// In about a fifth of the bytes.
    Packed,
}

impl Form {
    /// The form of a record of `table` in `schema`. The newest schema is the packed one.
    fn of(table: &Declaration, schema: u16) -> Form {
        if schema == table.envelope.schema { Form::Packed } else { Form::Plain }
    }

    fn seal(self, table: &Declaration, plain_schema: u16, payload: &[u8]) -> Bytes {
        match self {
            Form::Plain => RecordKind { schema: plain_schema, ..table.envelope }.seal(payload),
            Form::Packed => table.envelope.seal(payload),
        }
    }

    fn put_pieces(self, out: &mut BytesMut, pieces: &[Arc<Piece>]) {
        match self {
            Form::Plain => put_pieces(out, pieces),
            Form::Packed => packed::put_pieces(out, pieces.iter().map(|it| &**it)),
        }
    }

    fn take_pieces(self, bytes: &mut &[u8], log: LogId) -> Result<Vec<Arc<Piece>>, RecordError> {
        if self == Form::Plain {
            return take_pieces(bytes, log);
        }
        let pieces = packed::take_pieces(bytes)?;
        if pieces.iter().any(|it| it.log != log) {
            return Err(damaged("has a piece of another log"));
        }
        if pieces.windows(2).any(|it| it[0].range.end > it[1].range.start) {
            return Err(damaged("has pieces out of order"));
        }
        Ok(pieces.into_iter().map(Arc::new).collect())
    }
}

/// A log's main metadata record: its head, and its newest pieces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexHead {
    /// The stream that owns the segment.
    pub(crate) stream: StreamId,
    /// Offsets below are dead.
    pub(crate) start: Offset,
    /// The head of the log. ONE-HEAD holds because it advances only by a compare-and-set of this
    /// record, or by a commit record of the only writer.
    pub(crate) head: Head,
    /// When the log was discarded, milliseconds since 1970; zero while it lives.
    pub(crate) discarded_ms: i64,
    /// Objects that the log has released, but whose metadata records may still list it.
    pub(crate) left: Vec<ObjectId>,
    /// The newest pieces, in order.
    pub(crate) pieces: Vec<Arc<Piece>>,
}

/// Pieces that no longer fit in the index head, or a single piece produced by a merge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexRecord {
    /// Zero for appended pieces. Pieces that replace others have a higher generation.
    pub(crate) generation: u32,
    /// When it was written, milliseconds since 1970.
    pub(crate) since_ms: i64,
    /// The pieces, in order; not empty.
    pub(crate) pieces: Vec<Arc<Piece>>,
}

/// The lifecycle state of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum ObjectState {
    /// The run that its id names is about to create and commit the object.
    Prepared = 1,
    /// Referenced by some or all of the logs in its record.
    Named = 2,
    /// No log references it, and it is being deleted.
    Going = 3,
    /// No log will reference it, but its creation may still be in flight, so the object is deleted
    /// now and once more later.
    Abandoned = 4,
}

/// An object's metadata record. It is written before the object is created and removed after the
/// object is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObjectRecord {
    /// Its lifecycle state.
    pub(crate) state: ObjectState,
    /// A create request got no response, and may take effect after the object was deleted.
    pub(crate) may_come_late: bool,
    /// When it entered this state, or first held dead records, in milliseconds since 1970.
    pub(crate) since_ms: i64,
    /// Its bytes.
    pub(crate) bytes: u64,
    /// The logs that have a slice in it and may reference it.
    pub(crate) logs: Vec<Share>,
}

/// One log's slice of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Share {
    pub(crate) log: LogId,
    /// First offset of the slice.
    pub(crate) from: Offset,
    /// Bytes of the slice.
    pub(crate) bytes: u64,
}

/// The record of a run (one opening of an engine). It proves that an object without a metadata
/// record once had such a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RunRecord {
    /// Every object of the run up to this sequence number had a metadata record.
    pub(crate) sequence: u64,
    /// When this run record was written, in milliseconds since 1970.
    pub(crate) since_ms: i64,
}

/// A bitmap of [`GONE_LOGS`] consecutive logs. A set bit means that the log is permanently deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GoneLogs([u8; GONE_BYTES]);

/// The slices of a log that await their repair, in the order of their offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DamagedSlices(pub(crate) Vec<(ObjectId, OffsetRange)>);

pub(crate) fn damaged_key(log: LogId) -> Key {
    keyspace::DAMAGED_SLICES.key().number(log.0)
}

pub(crate) fn commit_key(run: u64, number: u64) -> Key {
    keyspace::OBJECT_COMMITS.key().number(run).number(number)
}

pub(crate) fn head_key(log: LogId) -> Key {
    keyspace::INDEX_HEADS.key().number(log.0)
}

/// The key prefix of one log's index records.
pub(crate) fn records_of(log: LogId) -> Key {
    keyspace::INDEX_RECORDS.key().number(log.0)
}

/// The key of an index record. `number` is random, so that no record overwrites another.
pub(crate) fn record_key(log: LogId, number: u64) -> Key {
    records_of(log).number(number)
}

pub(crate) fn object_key(object: ObjectId) -> Key {
    keyspace::OBJECTS.key().number(object.run).number(object.sequence)
}

pub(crate) fn run_key(run: u64) -> Key {
    keyspace::OBJECT_RUNS.key().number(run)
}

/// The key of the bitmap whose first log has the number `part` * [`GONE_LOGS`].
pub(crate) fn gone_key(part: u64) -> Key {
    keyspace::GONE_LOGS.key().number(part)
}

/// The number at the end of a key, and the one before it.
pub(crate) fn numbers_in(key: &Key) -> Result<(u64, u64), RecordError> {
    let components = key.components();
    let number = |from_end: usize| match components.iter().rev().nth(from_end) {
        Some(thetis_meta::Component::Number(number)) => Some(*number),
        _ => None,
    };
    let last = number(0).ok_or(damaged("a key without a number"))?;
    Ok((number(1).unwrap_or_default(), last))
}

impl IndexHead {
    /// The head of a log that has no metadata yet.
    pub(crate) fn empty(stream: StreamId) -> IndexHead {
        IndexHead {
            stream,
            start: Offset(0),
            head: Head::default(),
            discarded_ms: 0,
            left: Vec::new(),
            pieces: Vec::new(),
        }
    }

    /// Whether the committed `piece` is newer than this head.
    pub(crate) fn lacks(&self, piece: &Piece) -> bool {
        self.discarded_ms == 0 && piece.range.end > self.head.end
    }

    /// Adds the next piece. If it does not begin at the log's end, everything before the piece was
    /// trimmed.
    pub(crate) fn append(&mut self, piece: Arc<Piece>) {
        if piece.range.start != self.head.end {
            self.start = self.start.max(piece.range.start);
        }
        self.head = piece.head;
        self.pieces.push(piece);
    }

    /// Adds those of the committed `pieces` that this head lacks.
    pub(crate) fn catch_up(&mut self, pieces: &[Arc<Piece>]) {
        for piece in pieces {
            if self.lacks(piece) {
                self.append(Arc::clone(piece));
            }
        }
    }

    pub(crate) fn encode(&self, form: Form) -> Bytes {
        let mut out = BytesMut::with_capacity(128 + self.pieces.len() * (PIECE_BYTES + 16));
        out.put_u64_le(self.stream.0);
        out.put_u64_le(self.start.0);
        put_head(&mut out, &self.head);
        out.put_i64_le(self.discarded_ms);
        put_count(&mut out, self.left.len());
        for object in &self.left {
            put_object(&mut out, *object);
        }
        form.put_pieces(&mut out, &self.pieces);
        form.seal(&keyspace::INDEX_HEADS, 1, &out)
    }

    pub(crate) fn decode(value: &Bytes, log: LogId) -> Result<IndexHead, RecordError> {
        let (schema, payload) = keyspace::INDEX_HEADS.envelope.open(value)?;
        if schema == commit::PLAIN_SCHEMA {
            return Err(damaged("is a commit record"));
        }
        let mut bytes = &payload[..];
        let stream = StreamId(bytes.try_get_u64_le()?);
        let start = Offset(bytes.try_get_u64_le()?);
        let head = take_head(&mut bytes)?;
        let discarded_ms = bytes.try_get_i64_le()?;
        let left = (0..take_count(&mut bytes, 16)?).map(|_| take_object(&mut bytes));
        let left = left.collect::<Result<Vec<_>, _>>()?;
        let pieces = Form::of(&keyspace::INDEX_HEADS, schema).take_pieces(&mut bytes, log)?;
        check_end(bytes)?;
        if pieces.last().is_some_and(|last| last.range.end > head.end) {
            return Err(damaged("names pieces beyond its head"));
        }
        Ok(IndexHead { stream, start, head, discarded_ms, left, pieces })
    }
}

impl IndexRecord {
    pub(crate) fn encode(&self, form: Form) -> Bytes {
        let mut out = BytesMut::with_capacity(16 + self.pieces.len() * (PIECE_BYTES + 16));
        out.put_u32_le(self.generation);
        out.put_i64_le(self.since_ms);
        form.put_pieces(&mut out, &self.pieces);
        form.seal(&keyspace::INDEX_RECORDS, 1, &out)
    }

    pub(crate) fn decode(value: &Bytes, log: LogId) -> Result<IndexRecord, RecordError> {
        let (schema, payload) = keyspace::INDEX_RECORDS.envelope.open(value)?;
        let mut bytes = &payload[..];
        let generation = bytes.try_get_u32_le()?;
        let since_ms = bytes.try_get_i64_le()?;
        let pieces = Form::of(&keyspace::INDEX_RECORDS, schema).take_pieces(&mut bytes, log)?;
        if pieces.is_empty() || !bytes.is_empty() {
            return Err(damaged("has no pieces, or has bytes after its end"));
        }
        Ok(IndexRecord { generation, since_ms, pieces })
    }

    /// The offsets covered.
    pub(crate) fn range(&self) -> OffsetRange {
        let (first, last) = (self.pieces.first(), self.pieces.last());
        let (first, last) = first.zip(last).expect("an index record has pieces");
        OffsetRange::new(first.range.start, last.range.end)
    }
}

impl ObjectRecord {
    /// The record of an object that is about to be created from `parts`.
    pub(crate) fn prepared(parts: &[Bytes], pieces: &[Piece], now_ms: i64) -> ObjectRecord {
        ObjectRecord {
            state: ObjectState::Prepared,
            may_come_late: false,
            since_ms: now_ms,
            bytes: parts.iter().map(|part| part.len() as u64).sum(),
            logs: pieces.iter().map(Piece::share).collect(),
        }
    }

    /// The size of the object without the slices that logs have released.
    pub(crate) fn live_bytes(&self) -> u64 {
        let listed = self.logs.len() * (directory::FIXED + directory::EPOCH);
        let around = (MAGIC.len() + listed + directory::TRAILER) as u64;
        let shares = self.logs.iter().map(|share| share.bytes);
        shares.fold(around, u64::saturating_add).min(self.bytes)
    }

    /// This record at `now_ms`, after all logs except `logs` have released the object.
    pub(crate) fn left_to(self, logs: Vec<Share>, now_ms: i64) -> ObjectRecord {
        let is_sure = !self.may_come_late && self.state == ObjectState::Named;
        match logs.is_empty() {
            false => ObjectRecord { logs, ..self },
            true if is_sure => ObjectRecord { state: ObjectState::Going, logs, ..self },
            true => ObjectRecord { state: ObjectState::Abandoned, since_ms: now_ms, logs, ..self },
        }
    }

    pub(crate) fn encode(&self, form: Form) -> Bytes {
        let mut out = BytesMut::with_capacity(24 + self.logs.len() * 24);
        out.put_u8(self.state as u8);
        out.put_u8(u8::from(self.may_come_late));
        out.put_i64_le(self.since_ms);
        out.put_u64_le(self.bytes);
        match form {
            Form::Plain => put_shares(&mut out, &self.logs),
            Form::Packed => packed::put_shares(&mut out, &self.logs),
        }
        form.seal(&keyspace::OBJECTS, 2, &out)
    }

    pub(crate) fn decode(value: &Bytes) -> Result<ObjectRecord, RecordError> {
        let (schema, payload) = keyspace::OBJECTS.envelope.open(value)?;
        let mut bytes = &payload[..];
        let state = match bytes.try_get_u8()? {
            1 => ObjectState::Prepared,
            2 => ObjectState::Named,
            3 => ObjectState::Going,
            4 => ObjectState::Abandoned,
            _ => return Err(damaged("unknown state of an object")),
        };
        let may_come_late = match bytes.try_get_u8()? {
            0 => false,
            1 => true,
            _ => return Err(damaged("has an invalid value in its late flag")),
        };
        let since_ms = bytes.try_get_i64_le()?;
        let size = bytes.try_get_u64_le()?;
        let logs = match Form::of(&keyspace::OBJECTS, schema) {
            // Schema 1 has no slice sizes, so attribute the whole object to each log.
            Form::Plain => take_shares(&mut bytes, (schema == 1).then_some(size))?,
            Form::Packed => packed::take_shares(&mut bytes)?,
        };
        check_end(bytes)?;
        Ok(ObjectRecord { state, may_come_late, since_ms, bytes: size, logs })
    }
}

impl RunRecord {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(16);
        out.put_u64_le(self.sequence);
        out.put_i64_le(self.since_ms);
        keyspace::OBJECT_RUNS.envelope.seal(&out)
    }

    pub(crate) fn decode(value: &Bytes) -> Result<RunRecord, RecordError> {
        let (_, payload) = keyspace::OBJECT_RUNS.envelope.open(value)?;
        let mut bytes = &payload[..];
        let sequence = bytes.try_get_u64_le()?;
        let since_ms = bytes.try_get_i64_le()?;
        check_end(bytes)?;
        Ok(RunRecord { sequence, since_ms })
    }
}

impl DamagedSlices {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        for (object, range) in &self.0 {
            put_object(&mut out, *object);
            out.put_u64_le(range.start.0);
            out.put_u64_le(range.end.0);
        }
        keyspace::DAMAGED_SLICES.envelope.seal(&out)
    }

    pub(crate) fn decode(value: &Bytes) -> Result<DamagedSlices, RecordError> {
        let (_, payload) = keyspace::DAMAGED_SLICES.envelope.open(value)?;
        let (mut bytes, mut slices) = (&payload[..], Vec::new());
        while !bytes.is_empty() {
            let object =
                ObjectId { run: bytes.try_get_u64_le()?, sequence: bytes.try_get_u64_le()? };
            let (start, end) = (bytes.try_get_u64_le()?, bytes.try_get_u64_le()?);
            if start >= end {
                return Err(damaged("has a slice without records"));
            }
            slices.push((object, OffsetRange::new(Offset(start), Offset(end))));
        }
        Ok(DamagedSlices(slices))
    }
}

impl Default for GoneLogs {
    fn default() -> GoneLogs {
        GoneLogs([0; GONE_BYTES])
    }
}

impl GoneLogs {
    /// The index of the byte that has the bit of `log`, and that bit.
    fn place(log: LogId) -> (usize, u8) {
        let at = usize::try_from(log.0 % GONE_LOGS).expect("a small number");
        (at / 8, 1 << (at % 8))
    }

    pub(crate) fn has(&self, log: LogId) -> bool {
        let (byte, bit) = GoneLogs::place(log);
        self.0[byte] & bit != 0
    }

    pub(crate) fn add(&mut self, log: LogId) {
        let (byte, bit) = GoneLogs::place(log);
        self.0[byte] |= bit;
    }

    pub(crate) fn encode(&self) -> Bytes {
        keyspace::GONE_LOGS.envelope.seal(&self.0)
    }

    pub(crate) fn decode(value: &Bytes) -> Result<GoneLogs, RecordError> {
        let (_, payload) = keyspace::GONE_LOGS.envelope.open(value)?;
        let bits = payload[..].try_into().map_err(|_| damaged("has not a bit for each log"))?;
        Ok(GoneLogs(bits))
    }
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_u32_le(u32::try_from(count).expect("bounded by the size of a batch"));
}

fn put_object(out: &mut BytesMut, object: ObjectId) {
    out.put_u64_le(object.run);
    out.put_u64_le(object.sequence);
}

pub(crate) fn put_head(out: &mut BytesMut, head: &Head) {
    out.put_u64_le(head.version.0);
    out.put_u32_le(head.epoch.0);
    out.put_u64_le(head.end.0);
    out.put_u64_le(head.bytes);
}

fn check_end(rest: &[u8]) -> Result<(), RecordError> {
    if rest.is_empty() { Ok(()) } else { Err(damaged("has bytes after its end")) }
}

/// Reads a count of items that have at least `each` bytes, and checks that so many fit in the
/// remaining input.
fn take_count(bytes: &mut &[u8], each: usize) -> Result<usize, RecordError> {
    let count = usize::try_from(bytes.try_get_u32_le()?).unwrap_or(usize::MAX);
    if count > bytes.len() / each {
        return Err(damaged("counts more than it holds"));
    }
    Ok(count)
}

fn take_object(bytes: &mut &[u8]) -> Result<ObjectId, RecordError> {
    Ok(ObjectId { run: bytes.try_get_u64_le()?, sequence: bytes.try_get_u64_le()? })
}

pub(crate) fn take_head(bytes: &mut &[u8]) -> Result<Head, RecordError> {
    let head = Head {
        version: HeadVersion(bytes.try_get_u64_le()?),
        epoch: Epoch(bytes.try_get_u32_le()?),
        end: Offset(bytes.try_get_u64_le()?),
        bytes: bytes.try_get_u64_le()?,
    };
    // Commits only increment these counters, so no real log reaches the limit.
    if [head.version.0, head.end.0, head.bytes].iter().any(|count| *count > OFFSET_MAX) {
        return Err(damaged("has a head beyond what a stream reaches"));
    }
    Ok(head)
}

#[cfg(test)]
mod tests;
