//! A view of a journal that another process may be writing (docs/design/read-only.md): the files of one moment, each up to
//! the frames that it had then. Recovery reads it like the disk after a crash. Nothing here changes the journal or locks it.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thetis_os::Directory;
use thetis_types::sync::Mutex;

use crate::disk::{Disk, File, IoChoice, IoPath, Promise, read_only};
use crate::format::file::{self, FRAMES_AT, FileHeader, LIST};
use crate::format::{BLOCK, Flaw, block_ceil, mem};
use crate::recovery::examine::{read_footer, read_header};
use crate::recovery::scan::{ScanError, WINDOW, looks_unused, scan};
use crate::space::file_list::encode_list;

/// Files that stay open at each end of the journal, and so can be read after the writer has removed them. The others are
/// opened for each read.
const HELD_FILES_MAX: usize = 32;

/// Reads of one file that may end early. Sealing shortens a file twice.
const SHORT_READS_MAX: usize = 4;

/// The files of a journal as they were at one moment. [`Journal::open`](crate::Journal::open) opens it for reading only.
pub struct JournalSnapshot {
    directory: Arc<Directory>,
    files: Mutex<BTreeMap<u64, Arc<FileView>>>,
    /// The files that had a spare before they were examined. A later spare would prove a footer that the view lacks.
    spares: BTreeSet<u64>,
    list: Option<Arc<FileView>>,
}

/// The first bytes of a file, followed by zeros.
struct FileView {
    directory: Arc<Directory>,
    name: String,
    held: Option<fs::File>,
    /// `None` if it is damaged, and for other files than journal files.
    header: Option<FileHeader>,
    /// Whether the file had no footer, so that the view ends with its frames.
    is_unsealed: bool,
    shown_bytes: AtomicU64,
}

impl JournalSnapshot {
    /// Takes a snapshot of the journal in `path`.
    ///
    /// # Errors
    /// The disk failed, or one for which [`JournalSnapshot::is_outdated`] holds.
    pub fn take(path: &Path) -> io::Result<JournalSnapshot> {
        let directory = Arc::new(Directory::hold(path)?);
        let names = directory.list()?;
        let sequences = numbers(&names, file::sequence);
        let mut files = Vec::new();
        for (place, sequence) in sequences.iter().enumerate() {
            let is_held = place < HELD_FILES_MAX || sequences.len() - place <= HELD_FILES_MAX;
            let name = file::name(*sequence);
            let held = is_held.then(|| open(&directory, &name).map_err(removed(&name)));
            files.push((*sequence, FileView::new(&directory, name, held.transpose()?)));
        }
        let list = FileView::whole(&directory, LIST).ok();
        // A listing is not atomic. It may lack both a removed file and the new one that has its records.
        if numbers(&directory.list()?, file::sequence) != sequences {
            return Err(outdated("the writer has added or removed a file".to_owned()));
        }
        // SUBTLE: the newest first. A frame proves earlier bytes durable, so those must be read after it.
        for (sequence, view) in files.iter_mut().rev() {
            view.find_end(*sequence)?;
        }
        // Files are prepared in parallel, so one may have got its name after its successor, and both may be in use by now.
        let mut used = files.iter().filter(|(_, it)| it.shown_bytes() > FRAMES_AT);
        let last = used.next_back().map_or(0, |(sequence, _)| *sequence);
        if numbers(&directory.list()?, file::sequence)
            .range(..last)
            .any(|it| !sequences.contains(it))
        {
            return Err(outdated("the writer has added a file".to_owned()));
        }
        let spares = &numbers(&names, file::spare_sequence) & &sequences;
        let files = files.into_iter().map(|(sequence, view)| (sequence, Arc::new(view)));
        Ok(JournalSnapshot { directory, files: Mutex::new(files.collect()), spares, list })
    }

    /// Whether `error` only says that the writer has changed the set of files, so that a new snapshot helps.
    #[must_use]
    pub fn is_outdated(error: &io::Error) -> bool {
        error.kind() == ErrorKind::StaleNetworkFileHandle
    }

    /// Makes the directory `to` a durable copy. `copied` has the sealed files that a call for an earlier snapshot has put
    /// there, which are not copied again.
    ///
    /// # Errors
    /// As [`JournalSnapshot::take`].
    pub fn copy_to(&self, to: &Path, copied: &mut BTreeSet<u64>) -> io::Result<()> {
        let files = self.files.lock().clone();
        copied.retain(|sequence| files.contains_key(sequence));
        for entry in fs::read_dir(to)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let sequence = file::sequence(&name).or_else(|| file::spare_sequence(&name));
            if sequence.is_none_or(|it| !copied.contains(&it)) {
                fs::remove_file(entry.path())?;
            }
        }
        // The oldest first, because the writer removes those first.
        for (sequence, view) in &files {
            if copied.contains(sequence) {
                continue;
            }
            copy(&**view, &to.join(&view.name))?;
            let spare = file::spare_name(*sequence);
            match self.open(&spare) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                found => copy(&*found?, &to.join(spare))?,
            }
            copied.extend((!view.is_unsealed).then_some(*sequence));
        }
        // With the files that have no footer, so that the copy notices the loss of any.
        let headers = Vec::from_iter(files.values().filter_map(|it| it.header));
        let mut list = fs::File::create_new(to.join(LIST))?;
        list.write_all(&encode_list(&headers))?;
        list.sync_all()?;
        fs::File::open(to)?.sync_all()
    }
}

fn numbers(names: &[String], number: fn(&str) -> Option<u64>) -> BTreeSet<u64> {
    names.iter().filter_map(|name| number(name)).collect()
}

fn open(directory: &Directory, name: &str) -> io::Result<fs::File> {
    directory.open(name, rustix::fs::OFlags::RDONLY, 0)
}

fn outdated(why: String) -> io::Error {
    io::Error::new(ErrorKind::StaleNetworkFileHandle, why)
}

/// Keeps a file that the writer has reclaimed from being reported as lost.
fn removed(name: &str) -> impl Fn(io::Error) -> io::Error {
    move |error| match error.kind() {
        ErrorKind::NotFound => outdated(format!(
            "{name} was removed after the store was opened read-only, because its records were deleted or moved; open the \
             store again"
        )),
        _ => error,
    }
}

fn copy(from: &dyn File, to: &Path) -> io::Result<()> {
    let mut target = fs::File::create_new(to)?;
    let bytes = from.len()?;
    for at in (0..bytes).step_by(mem(WINDOW)) {
        target.write_all(&from.read_vec(at, mem(WINDOW.min(bytes - at)))?)?;
    }
    target.sync_all()
}

impl FileView {
    fn new(directory: &Arc<Directory>, name: String, held: Option<fs::File>) -> FileView {
        let directory = Arc::clone(directory);
        FileView { directory, name, held, header: None, is_unsealed: false, shown_bytes: 0.into() }
    }

    fn whole(directory: &Arc<Directory>, name: &str) -> io::Result<Arc<FileView>> {
        let held = open(directory, name)?;
        let shown_bytes = held.metadata()?.len().into();
        Ok(Arc::new(FileView {
            shown_bytes,
            ..FileView::new(directory, name.to_owned(), Some(held))
        }))
    }

    fn shown_bytes(&self) -> u64 {
        self.shown_bytes.load(Ordering::Relaxed)
    }

    fn with_file<T>(&self, act: impl FnOnce(&fs::File) -> io::Result<T>) -> io::Result<T> {
        match &self.held {
            Some(held) => act(held),
            None => act(&open(&self.directory, &self.name).map_err(removed(&self.name))?),
        }
    }

    fn find_end(&mut self, sequence: u64) -> io::Result<()> {
        for _ in 1..SHORT_READS_MAX {
            match self.try_find_end(sequence) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
                found => return found,
            }
        }
        self.try_find_end(sequence)
    }

    /// Flaws are left to the recovery, which reads the file again. Bytes that were zeros here, and that a later frame of
    /// the view proves durable, are there by then.
    fn try_find_end(&mut self, sequence: u64) -> io::Result<()> {
        let bytes = self.with_file(fs::File::metadata)?.len();
        self.shown_bytes = bytes.into();
        let Ok((header, _)) = read_header(self, bytes, sequence)? else { return Ok(()) };
        self.header = Some(header);
        let mut end = FRAMES_AT;
        match read_footer(self, header.id, bytes)? {
            Ok(_) | Err(Flaw::Unsupported { .. }) => return Ok(()),
            Err(_) if looks_unused(self, bytes)? => {}
            Err(_) => match scan(self, header.id, None) {
                Ok(scan) => {
                    let frames = scan.flaws.iter().filter(|it| it.header.is_some());
                    end = frames.map(|it| it.at + it.bytes).fold(scan.end, u64::max);
                }
                Err(ScanError::Unsupported(_)) => return Ok(()),
                Err(ScanError::Io(error)) => return Err(error),
            },
        }
        self.shown_bytes = end.into();
        self.is_unsealed = true;
        Ok(())
    }
}

impl File for FileView {
    fn read_at(&self, into: &mut [u8], at: u64) -> io::Result<()> {
        let bytes = into.len() as u64;
        if at.saturating_add(bytes) > self.len()? {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let (shown, hidden) =
            into.split_at_mut(mem(self.shown_bytes().saturating_sub(at).min(bytes)));
        hidden.fill(0);
        self.with_file(|file| file.read_exact_at(shown, at))
    }

    /// A file without a footer ends with a block of zeros, as after a recovery on a full disk.
    fn len(&self) -> io::Result<u64> {
        let shown = self.shown_bytes();
        Ok(if self.is_unsealed { block_ceil(shown) + BLOCK } else { shown })
    }

    /// Only shortens the view.
    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.shown_bytes.fetch_min(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn write_at(&self, _: &[IoSlice<'_>], _: u64, _: Promise) -> io::Result<()> {
        read_only()
    }

    fn sync(&self) -> io::Result<()> {
        read_only()
    }
}

impl Disk for JournalSnapshot {
    fn is_read_only(&self) -> bool {
        true
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.files.lock().values().map(|it| it.name.clone()).collect())
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn File>> {
        let view = match file::sequence(name) {
            Some(sequence) => self.files.lock().get(&sequence).cloned(),
            None if file::spare_sequence(name).is_some_and(|it| self.spares.contains(&it)) => {
                Some(FileView::whole(&self.directory, name)?)
            }
            None => self.list.clone().filter(|_| name == LIST),
        };
        Ok(view.ok_or(ErrorKind::NotFound)?)
    }

    /// Only removes the file from the view.
    fn remove(&self, name: &str) -> io::Result<()> {
        let removed = file::sequence(name).and_then(|it| self.files.lock().remove(&it));
        removed.map(drop).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn create(&self, _: &str, _: u64) -> io::Result<Arc<dyn File>> {
        read_only()
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        read_only()
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self) -> io::Result<Box<dyn Any + Send + Sync>> {
        Ok(Box::new(()))
    }

    /// A full disk does not concern a reader.
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn choose_io(&self, _: IoChoice) -> io::Result<IoPath> {
        Ok(IoPath { direct: false, why: "the journal is opened read-only".to_owned() })
    }

    /// No file is created, so none needs an id.
    fn random(&self) -> u64 {
        0
    }
}
