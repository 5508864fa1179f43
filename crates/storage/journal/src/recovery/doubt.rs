//! Distinguishes damage from a torn tail in a file without a footer, more strictly than recovery does. Recovery has to
//! continue, so it truncates what it cannot prove durable. A replica must not do that, because the other replicas would
//! be truncated to match it.

use std::io;
use std::ops::Range;

use crate::disk::{Disk, File, read_vec};
use crate::format::frame::HEADER;
use crate::format::{BLOCK, all_zero, block_ceil, file};
use crate::recovery::classify::{Verdict, data_end};
use crate::recovery::depth::Depth;
use crate::recovery::examine::read_header;
use crate::recovery::scan::{Scan, ScanError, ScanFlaw, scan};
use crate::recovery::sources::{SECTOR, parts};

/// Whether the file, which was created with `allocated` bytes, ends in a way that no crash explains.
pub(crate) fn is_tail_doubtful(
    io: &dyn File,
    allocated: u64,
    scan: &Scan,
    verdict: &Verdict,
) -> io::Result<bool> {
    let end = verdict.cut.unwrap_or_else(|| data_end(scan, verdict));
    // Sealing shortens a file, but leaves more than a block after the frames.
    if scan.bytes < allocated && scan.footer.is_none() && scan.bytes < block_ceil(end) + BLOCK {
        return Ok(true);
    }
    let cut = scan.flaws.iter().find(|flaw| Some(flaw.at) == verdict.cut);
    let Some(flaw) = cut else { return Ok(false) };
    let ends_within = flaw.header.is_some_and(|header| flaw.at + header.bytes() > scan.bytes);
    Ok(ends_within || is_rotten(io, flaw, scan.bytes)?)
}

/// Whether every sector of the flawed frame was written, which indicates bit rot. A torn write would leave some of the
/// zeros that the file was created with.
fn is_rotten(io: &dyn File, flaw: &ScanFlaw, file_bytes: u64) -> io::Result<bool> {
    let bytes = flaw.header.map_or(HEADER as u64, |header| header.bytes());
    if flaw.at + bytes > file_bytes {
        return Ok(false);
    }
    let frame = read_vec(io, flaw.at, bytes)?;
    Ok(!parts(flaw.at, bytes, SECTOR).any(|part| all_zero(&frame[part])))
}

/// Looks for damage in the first `written` bytes of the file `sequence`. Appends to the file may continue meanwhile.
/// Returns the location and the kind of the damage. The writes of the bytes `completed` have ended, so no frame there is torn.
/// `depth` only sets the pace.
///
/// # Errors
/// The disk failed.
pub fn check_open(
    disk: &dyn Disk,
    sequence: u64,
    written: u64,
    completed: &Range<u64>,
    depth: Depth,
) -> io::Result<Option<String>> {
    let io = depth.open(disk, &file::name(sequence))?;
    let header = match read_header(&*io, io.len()?, sequence)? {
        Ok((header, None)) => header,
        Ok((_, Some(flaw))) | Err(flaw) => return Ok(Some(format!("header: {flaw}"))),
    };
    let until = (block_ceil(written) + BLOCK).max(completed.end).min(io.len()?);
    let first_damage = || {
        let scan = match scan(&*io, header.id, Some(until)) {
            Ok(scan) => scan,
            Err(ScanError::Io(error)) => return Err(error),
            Err(ScanError::Unsupported(_)) => return Ok(None),
        };
        let Some(flaw) = scan.flaws.first() else { return Ok(None) };
        let is_proven = scan.durable_behind(flaw.at) > header.base + flaw.at;
        // A write may end with zeros, in whose place the next frame is being written.
        let was_whole = (completed.start..written).contains(&flaw.at)
            && flaw.header.is_some_and(|it| flaw.at + it.bytes() <= completed.end);
        let is_damage = is_proven || was_whole || flaw.one_bit || is_rotten(&*io, flaw, until)?;
        Ok(is_damage.then(|| format!("byte {}: {}", flaw.at, flaw.why)))
    };
    // SUBTLE: a scan may read a position just before it is written, and see a false flaw. A second scan rules that out.
    let Some(first) = first_damage()? else { return Ok(None) };
    Ok(first_damage()?.filter(|second| *second == first))
}
