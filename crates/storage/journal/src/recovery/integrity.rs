//! Checks one sealed file against what it was when it was sealed, without opening the journal. Writes nothing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::disk::{Disk, File};
use crate::error::OpenError;
use crate::files::JournalFile;
use crate::format::file::{self, FileHeader};
use crate::format::{BLOCK, Flaw};
use crate::journal::Position;
use crate::recovery::depth::Depth;
use crate::recovery::examine::{Candidate, Content, read_footer, read_header};
use crate::recovery::extent::last_word;
use crate::recovery::spare;
use crate::verify;

/// The error number of a device that cannot read a sector.
const EIO: i32 = 5;

/// Identifies the contents of a sealed file. Every replica of the file has the same values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SealedFile {
    /// Its place in the order of files.
    pub sequence: u64,
    /// Its random id.
    pub id: u64,
    /// The checksum that ends its footer.
    pub crc: u32,
    /// The position after its last frame.
    pub end: Position,
}

/// The result of a check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Integrity {
    /// No damage was found.
    Sound,
    /// Bytes have changed, but header and footer still identify the file. An open leaves it as it is.
    Corrupt(String),
    /// The file is missing, or has lost its header or footer. Opening the journal would continue without the lost data.
    Broken(String),
    /// The name now belongs to an undamaged file with other contents.
    Replaced,
}

impl SealedFile {
    /// The sequence number in the name of a journal file.
    #[must_use]
    pub fn sequence_of(name: &str) -> Option<u64> {
        file::sequence(name)
    }

    /// The sequence number in the name of a spare.
    #[must_use]
    pub fn sequence_of_spare(name: &str) -> Option<u64> {
        file::spare_sequence(name)
    }

    /// The sealed file that the spare `name` describes; `None` if the spare is missing or damaged.
    ///
    /// # Errors
    /// The disk failed.
    pub fn from_spare(disk: &dyn Disk, name: &str) -> io::Result<Option<SealedFile>> {
        let read = || {
            let io = disk.open(name)?;
            let Ok(spare) = spare::decode(&*io)? else { return Ok(None) };
            Ok(Some(SealedFile {
                sequence: spare.header.sequence,
                id: spare.header.id,
                crc: last_word(&*io, io.len()?)?,
                end: Position(spare.header.base.saturating_add(spare.footer.data_end)),
            }))
        };
        read().or_else(|error| if is_damage(&error) { Ok(None) } else { Err(error) })
    }

    /// The journal file with this sequence number, if it has its header and footer. Also syncs the file, because
    /// sealing may have stopped before the footer was durable.
    ///
    /// # Errors
    /// The disk failed.
    pub fn from_footer(disk: &dyn Disk, sequence: u64) -> io::Result<Option<SealedFile>> {
        let read = || {
            let io = disk.open(&file::name(sequence))?;
            let bytes = io.len()?;
            let Ok((header, _)) = read_header(&*io, bytes, sequence)? else { return Ok(None) };
            let Ok(footer) = read_footer(&*io, header.id, bytes)? else { return Ok(None) };
            let crc = last_word(&*io, bytes)?;
            let end = Position(header.base.saturating_add(footer.data_end));
            Ok(Some((io, SealedFile { sequence, id: header.id, crc, end })))
        };
        let found = read().or_else(|it: io::Error| if is_damage(&it) { Ok(None) } else { Err(it) });
        let Some((io, sealed)) = found? else { return Ok(None) };
        io.sync()?;
        Ok(Some(sealed))
    }

    /// Describes a sealed file from its header and from the checksum currently stored at its end. That checksum is not
    /// verified here; a later check detects a wrong one.
    pub(crate) fn as_it_ends(
        disk: &dyn Disk,
        header: &FileHeader,
        data_end: u64,
    ) -> io::Result<SealedFile> {
        let io = disk.open(&file::name(header.sequence))?;
        let crc = last_word(&*io, io.len()?.max(BLOCK))?;
        let end = Position(header.base + data_end);
        Ok(SealedFile { sequence: header.sequence, id: header.id, crc, end })
    }

    /// The name of the journal file with this sequence number.
    #[must_use]
    pub fn name_of(sequence: u64) -> String {
        file::name(sequence)
    }

    /// The bytes of the file's spare; `None` unless the file on `disk` has its header and footer.
    ///
    /// # Errors
    /// The disk failed.
    pub fn spare_bytes(&self, disk: &dyn Disk) -> io::Result<Option<Vec<u8>>> {
        let Ok(found) = self.identify(disk.open(&self.name())?)? else { return Ok(None) };
        spare::encode(&found.file.header, found.io()).map(Some)
    }

    /// The name of the file.
    #[must_use]
    pub fn name(&self) -> String {
        file::name(self.sequence)
    }

    /// The name of its spare.
    #[must_use]
    pub fn spare_name(&self) -> String {
        file::spare_name(self.sequence)
    }

    /// Checks whether the file `name` has these contents.
    ///
    /// # Errors
    /// Disk errors that do not indicate damage to the file, such as a lack of descriptors.
    pub fn check(&self, disk: &dyn Disk, name: &str, depth: Depth) -> io::Result<Integrity> {
        let mut is_identified = false;
        let outcome = depth.open(disk, name).and_then(|io| {
            let candidate = match self.identify(io)? {
                Ok(candidate) => candidate,
                Err(integrity) => return Ok(integrity),
            };
            is_identified = true;
            if depth == Depth::Footer {
                return Ok(Integrity::Sound);
            }
            match verify::first_finding(&candidate) {
                Ok(None) => Ok(Integrity::Sound),
                Ok(Some(it)) => Ok(Integrity::Corrupt(format!("byte {}: {}", it.at, it.why))),
                Err(OpenError::Io { source, .. }) => Err(source),
                Err(error) => Ok(Integrity::Corrupt(error.to_string())),
            }
        });
        match outcome {
            Err(error) if !is_damage(&error) => Err(error),
            Err(error) if is_identified => Ok(Integrity::Corrupt(error.to_string())),
            Err(error) => Ok(Integrity::Broken(error.to_string())),
            Ok(integrity) => Ok(integrity),
        }
    }

    /// Reads the header and the footer. Returns the file if both are undamaged and match `self`.
    fn identify(&self, io: Arc<dyn File>) -> io::Result<Result<Candidate, Integrity>> {
        let bytes = io.len()?;
        let (header, header_flaw) = match read_header(&*io, bytes, self.sequence)? {
            Ok((header, _)) if header.id != self.id => return Ok(Err(Integrity::Replaced)),
            Ok(found) => found,
            Err(Flaw::Unsupported { .. }) => return Ok(Err(Integrity::Replaced)),
            Err(flaw) => return Ok(Err(Integrity::Broken(format!("header: {flaw}")))),
        };
        let footer = match read_footer(&*io, self.id, bytes)? {
            Ok(footer) => footer,
            Err(flaw) => return Ok(Err(Integrity::Broken(format!("footer: {flaw}")))),
        };
        if last_word(&*io, bytes)? != self.crc {
            return Ok(Err(match footer.fences.is_empty() {
                true => Integrity::Replaced,
                false => Integrity::Broken("it was sealed again around damage".to_owned()),
            }));
        }
        if let Some(flaw) = header_flaw {
            return Ok(Err(Integrity::Corrupt(format!("header: {flaw}"))));
        }
        let file = Arc::new(JournalFile::new(header, Some(Arc::clone(&io))));
        file.size.store(bytes, Ordering::Release);
        Ok(Ok(Candidate { file, io: Some(io), content: Content::Sealed(footer), spare: None }))
    }
}

/// Whether the error means that bytes of a file are gone.
#[must_use]
pub fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(EIO)
}
