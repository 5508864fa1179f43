//! Frees the space that a journal has allocated but not written, without opening the journal. The result is a state
//! that a crash could have left: sealing a file begins with the same truncation.

use std::io;

use crate::disk::Disk;
use crate::format::{BLOCK, block_ceil, file};
use crate::recovery::examine::read_header;
use crate::recovery::extent::seal_of;
use crate::recovery::scan::{ScanError, scan};

/// Truncates the zeros after the frames of the newest files. Returns whether a file became shorter. The caller must
/// hold the directory's lock, and no journal may be open.
///
/// # Errors
/// The disk failed.
pub fn release_unused(disk: &dyn Disk) -> io::Result<bool> {
    let mut sequences = Vec::from_iter(disk.list()?.iter().filter_map(|it| file::sequence(it)));
    sequences.sort_unstable();
    let mut has_changed = false;
    for sequence in sequences.into_iter().rev() {
        let name = file::name(sequence);
        if seal_of(disk, &name)?.is_some() {
            break;
        }
        let io = disk.open(&name)?;
        let Ok((header, None)) = read_header(&*io, io.len()?, sequence)? else { continue };
        let scan = match scan(&*io, header.id, None) {
            Ok(scan) => scan,
            Err(ScanError::Io(error)) => return Err(error),
            Err(ScanError::Unsupported(_)) => continue,
        };
        // INVARIANT(COLLECT-SAFE): only zeros that belong to no frame are cut. A shorter file would count as damaged.
        let end = block_ceil(scan.end) + 2 * BLOCK;
        if scan.flaws.is_empty() && scan.footer.is_none() && scan.tail == 0 && end < scan.bytes {
            io.truncate(end)?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}
