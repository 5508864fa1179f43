//! Finds how far the journal in a directory goes, without changing its contents, and can make that extent durable. This
//! decides which replica of a journal is the longest. Also defines the seal, which identifies a sealed file across
//! directories.
//!
//! The extent covers exactly what [`Journal::open`](crate::Journal::open) would keep.

use crate::disk::{Disk, File};
use crate::error::OpenError;
use crate::format::file::{self, FRAMES_AT};
use crate::format::{mem, u32_at};
use crate::journal::Position;
use crate::recovery::classify::{Verdict, classify, data_end};
use crate::recovery::doubt::is_tail_doubtful;
use crate::recovery::examine::{
    Candidate, Content, Expected, Recovery, examine, read_footer, read_header,
};
use crate::recovery::recover::write_again;
use crate::recovery::spare;

/// How far a journal goes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Extent {
    /// The end of the last frame that an open would keep. Zero if there is none.
    pub end: Position,
    /// Number of damaged ranges in the newest files. An open keeps the data after them.
    pub damaged: usize,
    /// The end of the last frame found, even if an open would truncate it.
    pub farthest: Position,
    /// The position below which the files prove everything durable.
    pub proven: Position,
    /// The same as the sequence number of a file, and an offset in that file.
    pub proven_in: Option<(u64, u64)>,
    /// The sequence numbers of the newest files, which have no footer.
    pub open: Vec<u64>,
    /// The files in `open` that are damaged, or end in a way that no crash explains. They may have lost durable frames.
    pub doubtful: Vec<u64>,
}

/// Identifies a sealed file, or the spare of one. Two files with the same seal have the same frames.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Seal {
    /// The file's random id.
    pub file: u64,
    /// Its length.
    pub bytes: u64,
    /// The checksum at its end, which covers where the frames end and all that the footer lists.
    pub crc: u32,
}

/// How far the journal on `disk` goes. Needs no lock, but the directory must not be written during the call.
///
/// # Errors
/// As [`Journal::open`](crate::Journal::open), which would fail, too.
pub fn extent(disk: &dyn Disk) -> Result<Extent, OpenError> {
    Ok(look(disk)?.extent)
}

/// Like `extent`, but also makes the bytes within the extent durable, as an open does. Otherwise the longest replica
/// could be shorter after a power failure. The caller must hold the directory's lock.
///
/// # Errors
/// As [`extent`]. After an error, the bytes may not be durable.
pub fn durable_extent(disk: &dyn Disk) -> Result<Extent, OpenError> {
    let Found { extent, candidates, ends } = look(disk)?;
    for (candidate, end) in candidates.iter().zip(ends) {
        if let (Content::Scanned(_), Some(end)) = (&candidate.content, end) {
            write_again(candidate, extent.proven.0, end)
                .and_then(|()| candidate.io().sync())
                .map_err(OpenError::io("writing the end of a file again"))?;
        }
    }
    disk.sync_dir().map_err(OpenError::io("syncing the directory"))?;
    Ok(extent)
}

/// Whether the journal on `disk` certainly has no entry and no trim mark. Needs no lock, but the directory must not be
/// written during the call.
///
/// # Errors
/// As [`extent`].
pub fn is_blank(disk: &dyn Disk) -> Result<bool, OpenError> {
    let names = disk.list().map_err(OpenError::io("listing the directory"))?;
    let mut recovery = Recovery::default();
    for sequence in names.iter().filter_map(|name| file::sequence(name)) {
        let candidate = examine(disk, sequence, Expected::Frames, &mut recovery)?;
        let is_blank = candidate.is_some_and(|it| match &it.content {
            Content::Sealed(footer) => footer.runs.is_empty() && footer.trims.is_empty(),
            Content::Scanned(scan) => scan.frames.is_empty(),
        });
        if !is_blank {
            return Ok(false);
        }
    }
    Ok(recovery.damage.is_empty())
}

/// The newest files, each with the end of the frames that an open would keep.
struct Found {
    extent: Extent,
    candidates: Vec<Candidate>,
    ends: Vec<Option<u64>>,
}

fn look(disk: &dyn Disk) -> Result<Found, OpenError> {
    let names = disk.list().map_err(OpenError::io("listing the directory"))?;
    let mut sequences: Vec<u64> = names.iter().filter_map(|name| file::sequence(name)).collect();
    sequences.sort_unstable();
    // Start at the newest sealed file. Everything before it was durable, and is never truncated.
    let mut from = sequences.len();
    while from > 0 {
        from -= 1;
        if seal_of(disk, &file::name(sequences[from]))
            .map_err(OpenError::io("reading a footer"))?
            .is_some()
        {
            break;
        }
    }
    let mut recovery = Recovery::default();
    let mut candidates: Vec<Candidate> = Vec::new();
    for sequence in &sequences[from..] {
        let has_room = candidates.last().is_some_and(|before| match &before.content {
            Content::Scanned(scan) => scan.has_room(),
            Content::Sealed(_) => false,
        });
        let expected = if has_room { Expected::Unused } else { Expected::Frames };
        candidates.extend(examine(disk, *sequence, expected, &mut recovery)?);
    }
    let verdicts = classify(&candidates, &mut recovery)?;
    let (mut end, mut ends) = (0, Vec::new());
    for (candidate, verdict) in candidates.iter().zip(&verdicts) {
        let ends_at = match &candidate.content {
            Content::Sealed(footer) => Some(footer.data_end),
            Content::Scanned(scan) if scan.frames.is_empty() && verdict.fenced.is_empty() => None,
            Content::Scanned(scan) => Some(verdict.cut.unwrap_or_else(|| data_end(scan, verdict))),
        };
        end = ends_at.map_or(end, |ends_at| candidate.file.header.base + ends_at);
        ends.push(ends_at);
        if verdict.cut.is_some() {
            break;
        }
    }
    let mut extent = survey(&sequences[from..], &candidates, &verdicts, &recovery)
        .map_err(OpenError::io("reading the end of a file"))?;
    extent.end = Position(end);
    extent.farthest = extent.farthest.max(extent.end);
    Ok(Found { extent, candidates, ends })
}

/// The extent of the files `sequences`, except for its `end`. Files without a header are not among `candidates`.
fn survey(
    sequences: &[u64],
    candidates: &[Candidate],
    verdicts: &[Verdict],
    recovery: &Recovery,
) -> std::io::Result<Extent> {
    let proven = Position(candidates.iter().map(Candidate::proves).max().unwrap_or(0));
    let mut extent = Extent { damaged: recovery.damage.len(), proven, ..Extent::default() };
    let mut headers = candidates.iter().map(|it| it.file.header);
    extent.proven_in = headers
        .rfind(|it| it.base + FRAMES_AT < proven.0)
        .map(|it| (it.sequence, proven.0 - it.base));
    for sequence in sequences.iter().copied() {
        let name = file::name(sequence);
        let mut is_doubtful = recovery.damage.iter().any(|damage| damage.file == name);
        let mut found = candidates.iter().zip(verdicts);
        if let Some((it, verdict)) = found.find(|(it, _)| it.file.header.sequence == sequence) {
            let Content::Scanned(scan) = &it.content else { continue };
            is_doubtful |= is_tail_doubtful(it.io(), it.file.header.bytes, scan, verdict)?;
            if !scan.frames.is_empty() {
                extent.farthest = Position(it.file.header.base + scan.end);
            }
        }
        extent.open.push(sequence);
        extent.doubtful.extend(is_doubtful.then_some(sequence));
    }
    Ok(extent)
}

/// The seal of the sealed file or spare `name`; `None` for any other file, and for a damaged one.
///
/// # Errors
/// The disk failed; `NotFound` if there is no such file.
pub fn seal_of(disk: &dyn Disk, name: &str) -> std::io::Result<Option<Seal>> {
    let io = disk.open(name)?;
    let bytes = io.len()?;
    let id = if let Some(sequence) = file::sequence(name) {
        let Ok((header, _)) = read_header(&*io, bytes, sequence)? else { return Ok(None) };
        read_footer(&*io, header.id, bytes)?.is_ok().then_some(header.id)
    } else if let Some(sequence) = file::spare_sequence(name) {
        spare::read(disk, sequence)?.ok().map(|spare| spare.header.id)
    } else {
        None
    };
    id.map(|file| Ok(Seal { file, bytes, crc: last_word(&*io, bytes)? })).transpose()
}

pub(crate) fn last_word(io: &dyn File, bytes: u64) -> std::io::Result<u32> {
    Ok(u32_at(&io.read_vec(bytes - 4, mem(4))?, 0))
}
