//! Examines each file of a directory by itself, and defines the report of a recovery. Only reads; changes nothing.
//!
//! `classify` draws the conclusions.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_types::{Head, Offset, OffsetRange, StreamId};

use crate::disk::{Disk, File, read_vec};
use crate::error::OpenError;
use crate::files::JournalFile;
use crate::format::file::{self, FRAMES_AT, FileHeader};
use crate::format::footer::{Footer, TRAILER, Trailer};
use crate::format::frame::{FrameHeader, HEADER, Salt};
use crate::format::{BLOCK, Flaw};
use crate::recovery::scan::{Scan, ScanError, looks_unused, scan};
use crate::recovery::spare;

/// A row of the crash table in `docs/formats/journal.md`. Row @M is [`crate::OpenError::Unsupported`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[expect(missing_docs, reason = "the table in docs/formats/journal.md is their text")]
pub enum CrashRow {
    A,
    B,
    C,
    D,
    E,
    F,
    G,
    H,
    I,
    J,
    K,
    L,
    N,
}

impl fmt::Display for CrashRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "@{self:?}")
    }
}

/// A stream found in the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveredStream {
    /// The stream.
    pub stream: StreamId,
    /// First offset of the first entry found; the owner's trim offset may be higher.
    pub start: Offset,
    /// Its head, from the last frame.
    pub head: Head,
}

/// A torn tail that was truncated. Its bytes were never acknowledged as durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TornTail {
    /// The file.
    pub file: String,
    /// Byte at which it was cut.
    pub at: u64,
    /// Bytes cut off.
    pub bytes: u64,
}

/// Bytes that were durable once and are damaged. They are fenced off and kept.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    /// The file.
    pub file: String,
    /// First damaged byte.
    pub at: u64,
    /// Bytes of it.
    pub len: u64,
    /// The stream and offsets lost, if they are known from the frame's header.
    pub lost: Option<(StreamId, OffsetRange)>,
    /// The inconsistency that was found.
    pub why: String,
}

/// What an open found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Recovery {
    /// All streams with entries, by id.
    pub streams: Vec<RecoveredStream>,
    /// The torn tail that was cut, if there was one.
    pub cut: Option<TornTail>,
    /// All known damage, including damage found by an earlier open.
    pub damage: Vec<Damage>,
    /// Files found.
    pub files: usize,
    /// Files without a valid footer, read from end to end.
    pub scanned_files: usize,
    /// Bytes of them.
    pub scanned_bytes: u64,
    /// The rows of the crash table that applied.
    pub rows: BTreeSet<CrashRow>,
}

pub(crate) fn damage(file: &str, at: u64, len: u64, why: String) -> Damage {
    Damage { file: file.to_owned(), at, len, lost: None, why }
}

/// Sealed files that stay open during a recovery.
const OPEN_CANDIDATES_MAX: usize = 64;

/// One file as found.
pub(crate) struct Candidate {
    pub(crate) file: Arc<JournalFile>,
    /// `None` after [`close_last_if_many`].
    pub(crate) io: Option<Arc<dyn File>>,
    pub(crate) content: Content,
    /// The footer from its spare, if the file was sealed but has lost its own footer.
    pub(crate) spare: Option<Footer>,
}

/// Closes the last file if there are many, and recovery will not read it again. A store may have more files than the process has
/// descriptors.
pub(crate) fn close_last_if_many(candidates: &mut [Candidate]) {
    let is_sealed = |it: &Candidate| matches!(it.content, Content::Sealed(_));
    if candidates.len() > OPEN_CANDIDATES_MAX
        && let [.., before, last] = candidates
        && is_sealed(before)
        && is_sealed(last)
    {
        last.io = None;
        last.file.close_if_sealed();
    }
}

impl Candidate {
    pub(crate) fn io(&self) -> &dyn File {
        self.io.as_deref().expect("only files that are not read again are closed")
    }

    /// The journal position below which this file proves everything durable.
    pub(crate) fn proves(&self) -> u64 {
        match (&self.content, &self.spare) {
            (Content::Sealed(footer), _) | (Content::Scanned(_), Some(footer)) => {
                self.file.header.base + footer.data_end
            }
            (Content::Scanned(scan), None) => scan.durable_behind(0),
        }
    }

    /// The journal position after everything in this file.
    pub(crate) fn end(&self) -> u64 {
        let lost = self.spare.as_ref().map_or(0, |spare| spare.data_end);
        self.file.header.base.saturating_add(self.file.disk_bytes().max(lost))
    }

    /// What the first frame says about the previous file: its sequence number and where its frames end. For a sealed
    /// file this reads the frame, which is needed only if the previous file has no footer.
    pub(crate) fn follows(&self) -> io::Result<Option<(u64, u64)>> {
        if let Content::Scanned(scan) = &self.content {
            return Ok(scan.frames.first().and_then(|(_, first)| first.file_before()));
        }
        let salt = Salt { file: self.file.header.id, at: FRAMES_AT };
        let first = self.io().read_vec(FRAMES_AT, HEADER)?;
        Ok(FrameHeader::decode(&first, salt).ok().and_then(|first| first.file_before()))
    }
}

pub(crate) enum Content {
    Sealed(Footer),
    Scanned(Scan),
}

/// What a file without a footer is likely to contain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    Frames,
    /// Nothing, because the previous file has room left. Sampling the file is then enough (row @H).
    Unused,
}

/// Reads a file's header and footer, or scans it; `None` when it must be left alone.
pub(crate) fn examine(
    disk: &dyn Disk,
    sequence: u64,
    expected: Expected,
    recovery: &mut Recovery,
) -> Result<Option<Candidate>, OpenError> {
    let name = file::name(sequence);
    let io = disk.open(&name).map_err(OpenError::io("opening a file"))?;
    let bytes = io.len().map_err(OpenError::io("reading a file's length"))?;
    let unsupported = |flaw| OpenError::Unsupported { file: name.clone(), flaw };
    let spare = || spare::find(disk, sequence).map_err(OpenError::io("reading a spare"));
    let header = match read_header(&*io, bytes, sequence) {
        Ok(Ok((header, None))) => header,
        Ok(Ok((header, Some(flaw)))) => {
            recovery.rows.insert(CrashRow::J);
            recovery.damage.push(damage(&name, 0, BLOCK, flaw.to_string()));
            header
        }
        Ok(Err(flaw @ Flaw::Unsupported { .. })) => return Err(unsupported(flaw)),
        Ok(Err(flaw)) => {
            // CRASH(@K): a file gets its name only after its header is durable, so this is damage.
            recovery.rows.insert(CrashRow::K);
            let found = spare()?;
            let len = if found.is_some() { BLOCK } else { bytes };
            recovery.damage.push(damage(&name, 0, len, flaw.to_string()));
            let Some(found) = found else { return Ok(None) };
            found.header
        }
        Err(error) => return Err(OpenError::io("reading a file header")(error)),
    };
    let content = match read_footer(&*io, header.id, bytes) {
        Ok(Ok(footer)) => Content::Sealed(footer),
        Ok(Err(flaw @ Flaw::Unsupported { .. })) => return Err(unsupported(flaw)),
        Ok(Err(_))
            if expected == Expected::Unused
                && bytes > FRAMES_AT
                && looks_unused(&*io, bytes).map_err(OpenError::io("looking into a file"))? =>
        {
            Content::Scanned(Scan::unused(bytes))
        }
        Ok(Err(_)) => {
            recovery.scanned_files += 1;
            recovery.scanned_bytes += bytes;
            // PERF: with this hint the kernel fetches the file in large, concurrent reads. The end of a file that was
            // written directly is not cached, and makes up most of what is read.
            io.will_read(0..bytes);
            match scan(&*io, header.id, None) {
                Ok(scan) => Content::Scanned(scan),
                Err(ScanError::Unsupported(flaw)) => return Err(unsupported(flaw)),
                Err(ScanError::Io(error)) => return Err(OpenError::io("scanning a file")(error)),
            }
        }
        Err(error) => return Err(OpenError::io("reading a footer")(error)),
    };
    let spare = match &content {
        Content::Sealed(_) => None,
        Content::Scanned(_) => spare()?.filter(|it| it.header.id == header.id).map(|it| it.footer),
    };
    let file = Arc::new(JournalFile::new(header, Some(Arc::clone(&io))));
    file.size.store(bytes, Ordering::Release);
    if let Content::Sealed(footer) = &content {
        file.set_data_end(footer.data_end);
        file.sealed.store(true, Ordering::Release);
    }
    Ok(Some(Candidate { file, io: Some(io), content, spare }))
}

/// Reads the header of the file `sequence`, which is `bytes` long. The header is stored twice; if one copy is bad, also
/// returns its flaw.
pub(crate) fn read_header(
    io: &dyn File,
    bytes: u64,
    sequence: u64,
) -> io::Result<Result<(FileHeader, Option<Flaw>), Flaw>> {
    if bytes < BLOCK {
        return Ok(Err(Flaw::Incomplete { missing: BLOCK - bytes }));
    }
    let block = read_vec(io, 0, BLOCK)?;
    Ok(FileHeader::decode(&block).and_then(|block| {
        if block.header.sequence == sequence {
            Ok((block.header, block.damaged))
        } else {
            Err(Flaw::Corrupt { at: 24, why: "the file has the name of another" })
        }
    }))
}

/// The footer of the file with this id, of `bytes` bytes.
pub(crate) fn read_footer(io: &dyn File, id: u64, bytes: u64) -> io::Result<Result<Footer, Flaw>> {
    let trailer_bytes = TRAILER as u64;
    if bytes < FRAMES_AT + trailer_bytes {
        return Ok(Err(Flaw::Incomplete { missing: FRAMES_AT + trailer_bytes - bytes }));
    }
    let trailer = read_vec(io, bytes - trailer_bytes, trailer_bytes)?;
    let trailer = match Trailer::decode(&trailer, id, bytes) {
        Ok(trailer) => trailer,
        Err(flaw) => return Ok(Err(flaw)),
    };
    // The trailer was checked against the file's length, so this read is no larger than the file.
    let tables = read_vec(io, trailer.tables_at, bytes - trailer_bytes - trailer.tables_at)?;
    Ok(trailer.tables(&tables))
}
