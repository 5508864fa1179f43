//! Decodes an object for inspection, from its bytes alone: its content and its flaws. The caller
//! formats the result. It reads no metadata, so it cannot tell whether the object was committed.

use bytes::Bytes;
use thetis_journal::Flaw;
use thetis_types::{EntryFormat, Epoch, Head, Offset, OffsetRange, StreamId};

use super::format::MAGIC;
use super::format::directory::{Directory, Listed};
use super::format::index::Index;
use crate::{EntryHeader, LogId};

/// The decoded content of an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectReport {
    /// The run (one opening of an engine) that created it.
    pub run: u64,
    /// Its sequence number in that run.
    pub sequence: u64,
    /// Its slices, in the order of their byte positions.
    pub slices: Vec<SliceReport>,
}

/// The entries of one log in an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SliceReport {
    /// The log.
    pub log: LogId,
    /// The stream whose segment the log is.
    pub stream: StreamId,
    /// Offsets covered.
    pub range: OffsetRange,
    /// The stream's head after the last entry.
    pub head: Head,
    /// Each epoch with the base offset of its first entry.
    pub epochs: Vec<(Epoch, Offset)>,
    /// First byte in the object.
    pub at: u64,
    /// Bytes there, with its index.
    pub bytes: u64,
    /// Bytes of its payloads.
    pub payload_bytes: u64,
    /// The readable entries, each with its payload format.
    pub entries: Vec<(EntryHeader, EntryFormat)>,
    /// The flaws that made other entries unreadable.
    pub flaws: Vec<Flaw>,
}

/// Decodes a whole object and checks every byte of it.
///
/// # Errors
/// The object's magic or directory is unreadable. Flaws within a slice are in that slice's report.
pub fn describe(object: &Bytes) -> Result<ObjectReport, Flaw> {
    let Directory { object: id, slices } = Directory::decode(object, object.len() as u64)?;
    if !object.starts_with(&MAGIC) {
        return Err(Flaw::Corrupt { at: 0, why: "no magic of an object" });
    }
    let slices = slices.into_iter().map(|listed| describe_slice(object, listed)).collect();
    Ok(ObjectReport { run: id.run, sequence: id.sequence, slices })
}

fn describe_slice(object: &Bytes, Listed { stream, piece }: Listed) -> SliceReport {
    let (mut entries, mut flaws) = (Vec::new(), Vec::new());
    let within = |at: u64| usize::try_from(at).expect("the directory fits the bytes");
    let frames = object.slice(within(piece.at)..within(piece.at + piece.frames_bytes));
    let index_at = within(piece.at + piece.frames_bytes);
    match Index::decode(&object[index_at..index_at + piece.index_bytes as usize], &piece) {
        Err(flaw) => flaws.push(flaw),
        Ok(index) => {
            for number in 0..index.blocks() {
                let (from, until) = (index.row(number).at, index.row(number + 1).at);
                let block = frames.slice(within(from)..within(until));
                for frame in index.frames(number, &block, Offset(0)) {
                    match frame.and_then(|frame| frame.entry(&block).map(|_| frame)) {
                        Ok(frame) => entries.push((frame.header, frame.format)),
                        Err(flaw) => flaws.push(flaw),
                    }
                }
            }
        }
    }
    SliceReport {
        log: piece.log,
        stream,
        range: piece.range,
        head: piece.head,
        at: piece.at,
        bytes: piece.bytes(),
        epochs: piece.epochs,
        payload_bytes: piece.payload_bytes,
        entries,
        flaws,
    }
}
