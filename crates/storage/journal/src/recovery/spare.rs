//! The spare of a sealed file: a small separate file with a copy of its header and of its footer's tables. If the
//! sealed file is truncated or lost, the spare still records where its streams ended.
//!
//! This module writes and reads spares. `recover` draws the conclusions from them.

use std::io::{self, IoSlice};

use crate::disk::{Disk, File, Promise, read_vec};
use crate::files::JournalFile;
use crate::format::file::{self, FileHeader};
use crate::format::footer::{self, Footer, TRAILER, Trailer};
use crate::format::{BLOCK, Flaw, mem};

/// What a spare says of its file.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Spare {
    pub(crate) header: FileHeader,
    pub(crate) footer: Footer,
}

/// The bytes of the spare of the sealed file `io`.
pub(crate) fn encode(header: &FileHeader, io: &dyn File) -> io::Result<Vec<u8>> {
    let invalid = |flaw| io::Error::new(io::ErrorKind::InvalidData, flaw);
    let size = io.len()?;
    let trailer = read_vec(io, size.saturating_sub(TRAILER as u64), TRAILER as u64)?;
    let trailer = Trailer::decode(&trailer, header.id, size).map_err(invalid)?;
    Ok([header.encode(), read_vec(io, trailer.tables_at, size - trailer.tables_at)?].concat())
}

/// Writes the spare of a sealed `file`. From then on, recovery treats a missing footer in that file as damage.
///
/// CRASH(@I): the spare gets its name only when it is complete. The rename needs no sync of its own: if a crash loses
/// the spare, the next open writes it again.
pub(crate) fn write(disk: &dyn Disk, file: &JournalFile, io: &dyn File) -> io::Result<()> {
    // SUBTLE: a killed process may have truncated the file after its footer without making that durable.
    io.sync()?;
    let bytes = encode(&file.header, io)?;
    let name = file::spare_name(file.header.sequence);
    let temporary = format!("{name}{}", file::TEMPORARY);
    let fill = || {
        let spare = disk.create(&temporary, bytes.len() as u64)?;
        spare.write_at(&[IoSlice::new(&bytes)], 0, Promise::Handed)?;
        spare.sync()?;
        disk.rename(&temporary, &name)
    };
    fill().inspect_err(|_| drop(disk.remove(&temporary)))
}

/// Writes a spare, or logs why it did not; the file is valid without one. The last free space of a disk is left for
/// footers and for reclaiming.
pub(crate) fn write_or_tell(disk: &dyn Disk, file: &JournalFile, io: &dyn File) {
    if io.finish() {
        return;
    }
    let space = disk.space(file.header.bytes);
    let has_room = space.free_bytes >= 2 * file.header.bytes && !space.is_exhausted();
    if !has_room {
        tracing::warn!(file = file.name(), "no room for the spare of a journal file");
    } else if let Err(error) = write(disk, file, io) {
        tracing::warn!(%error, file = file.name(), "could not write the spare of a journal file");
    }
}

/// Reads the spare of the file with this sequence number.
///
/// # Errors
/// `NotFound` when there is none.
pub(crate) fn read(disk: &dyn Disk, sequence: u64) -> io::Result<Result<Spare, Flaw>> {
    decode(&*disk.open(&file::spare_name(sequence))?)
}

/// Reads an open spare.
pub(crate) fn decode(io: &dyn File) -> io::Result<Result<Spare, Flaw>> {
    let bytes = read_vec(io, 0, io.len()?)?;
    let decode = || {
        let block = FileHeader::decode(&bytes)?;
        if let Some(flaw) = block.damaged {
            return Err(flaw);
        }
        let footer = footer::decode_end(&bytes[mem(BLOCK)..], block.header.id)?;
        Ok(Spare { header: block.header, footer })
    };
    Ok(decode())
}

/// The spare of a file that has lost something, if it has a good one.
///
/// # Errors
/// The device failed.
pub(crate) fn find(disk: &dyn Disk, sequence: u64) -> io::Result<Option<Spare>> {
    match read(disk, sequence) {
        Ok(spare) => Ok(spare.ok().filter(|it| it.header.sequence == sequence)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
