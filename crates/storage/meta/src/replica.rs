//! The state that the members of a cluster have in common: the file of the embedded engine, changed only by commands
//! in the order of the cluster's log. Owns applying them and replacing the file by another member's; knows neither
//! the log nor the other members.
//!
//! Every member applies the same commands to the same state, so a command decides nothing by time: a lease ends by
//! a command, not by a deadline.
//!
//! What was applied is durable only after [`Replica::flush`]; a crash before it takes the last commands back, together
//! with the position. The log still has them.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use redb::ReadTransaction;
use serde::{Deserialize, Serialize};
use thetis_os::Directory;

use self::checked::open_checked;
use crate::embedded::medium::{PRIVATE, check_not_empty, sync_directory};
pub use crate::embedded::tables::Rows;
use crate::embedded::tables::{Changes, Fault, Owner, Tables, position_in};
use crate::embedded::{create_if_missing, refuse_io};
use crate::memory::PageBuilder;
use crate::watch::Watches;
use crate::{
    EMBEDDED_FILE, Key, KeyRange, LEASES_MAX, LeaseId, MetaError, Page, Refusal, Versioned, Wake,
    Watch, Write, WriteOutcome,
};

mod checked;

pub use checked::{Access, CheckedFile};

/// Bytes of rows that [`Replica::rewrite`] copies at a time.
const PART_BYTES: usize = 1 << 20;

/// How files begin into which another member's rows are put; renamed when they are whole.
const INCOMING_FILES: &str = "meta.redb.incoming";

/// A change that every member makes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Command {
    /// [`crate::MetaStore::batch`].
    Batch(Vec<Write>),
    /// Begins a lease with this time to live.
    Grant(Duration),
    /// Ends leases and deletes their keys. Those that have ended already are no error.
    End(Vec<LeaseId>),
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Command::Batch(writes) => write!(f, "{} writes", writes.len()),
            Command::Grant(ttl) => write!(f, "a lease of {ttl:?}"),
            Command::End(leases) => write!(f, "the end of {} leases", leases.len()),
        }
    }
}

/// What became of a [`Command`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CommandOutcome {
    /// Of each write of a batch.
    Outcomes(Vec<WriteOutcome>),
    /// The lease has begun.
    Granted(LeaseId),
    /// There are [`LEASES_MAX`] leases.
    TooManyLeases,
    /// The leases have ended; this many keys went with them.
    Ended(u64),
}

/// What some commands did.
#[derive(Debug, Default)]
pub struct Applied {
    /// One for each command.
    pub answers: Vec<CommandOutcome>,
    /// Keys that were put or deleted.
    pub changed: Vec<Key>,
}

/// Which file a node that becomes a member may bring along.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founding {
    /// The first member: its data becomes the cluster's.
    WithData,
    /// Any later member: the cluster's data comes from the others, so it must have none of its own.
    Empty,
}

/// The state of one member.
pub struct Replica {
    directory: PathBuf,
    opened: RwLock<Opened>,
    watches: Arc<Watches>,
    /// Whether the file may be another [`Replica`]'s by now.
    is_released: AtomicBool,
}

/// Tables and the file below them.
#[derive(Clone)]
struct Opened {
    tables: Arc<Tables>,
    file: Arc<CheckedFile>,
}

impl Replica {
    /// Makes the store in `directory` that of a member, at this position; creates it when there is none.
    ///
    /// # Errors
    /// [`Refusal::OfNoMember`] when there is data and must be none, [`Refusal::OfMember`] when it is a member's
    /// already; otherwise as [`crate::EmbeddedStore::open`].
    pub fn claim(directory: &Path, founding: Founding, position: &[u8]) -> Result<(), MetaError> {
        let path = directory.join(EMBEDDED_FILE);
        create_if_missing(&Directory::hold(directory).map_err(refuse_io)?)?;
        let tables = open(&path, Owner::Alone, Access::Write)?.tables;
        if founding == Founding::Empty && tables.version().map_err(Fault::into_refusal)? > 0 {
            return Err(Refusal::OfNoMember.into());
        }
        Ok(tables.claim(position).map_err(Fault::into_refusal)?)
    }

    /// Opens the store of a member.
    ///
    /// # Errors
    /// [`Refusal::OfNoMember`] when a node that runs alone has it; otherwise as [`crate::EmbeddedStore::open`].
    pub fn open(directory: &Path) -> Result<Replica, MetaError> {
        // A member reads only once it has applied what the leader has, and applying wakes the watches.
        let watches = Arc::new(Watches::keeping_up_with_reads());
        let replica = Replica::attach(directory, Access::Write, watches)?;
        clear_incoming(directory).map_err(refuse_io)?;
        Ok(replica)
    }

    /// Opens the store of a member to look at it: the file stays as it is, and what is applied is lost.
    ///
    /// # Errors
    /// As [`Replica::open`].
    pub fn look(directory: &Path) -> Result<Replica, MetaError> {
        Replica::attach(directory, Access::Look, Arc::default())
    }

    /// Opens the file again after [`Replica::release`]. The watches go on with the new one.
    ///
    /// # Errors
    /// As [`Replica::open`].
    pub fn reopen(&self) -> Result<Replica, MetaError> {
        Replica::attach(&self.directory, Access::Write, Arc::clone(&self.watches))
    }

    fn attach(
        directory: &Path,
        access: Access,
        watches: Arc<Watches>,
    ) -> Result<Replica, MetaError> {
        let opened = RwLock::new(open(&directory.join(EMBEDDED_FILE), Owner::Member, access)?);
        let is_released = AtomicBool::new(false);
        Ok(Replica { directory: directory.to_owned(), opened, watches, is_released })
    }

    /// Lets go of the file at once, without a flush.
    pub fn release(&self) {
        let opened = self.opened.write();
        self.is_released.store(true, Ordering::Relaxed);
        opened.file.release();
    }

    /// The file, for its scrub and its damage.
    #[must_use]
    pub fn file(&self) -> Arc<CheckedFile> {
        Arc::clone(&self.opened.read().file)
    }

    /// Copies all rows to a new file, which replaces this one. Nothing may be applied meanwhile. `set_aside` is called
    /// when the copy is complete.
    ///
    /// # Errors
    /// [`Refusal::Corrupt`] when a row is damaged; otherwise as [`Replica::replace`].
    pub fn rewrite(&self, set_aside: impl FnOnce() -> io::Result<()>) -> Result<(), MetaError> {
        let mut view = self.view()?;
        let copy = self.receive()?;
        while let Some(rows) = view.next_part(PART_BYTES)? {
            copy.add(&rows)?;
        }
        set_aside().map_err(refuse_io)?;
        self.replace(copy, view.position())
    }

    fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.opened.read().tables)
    }

    /// How far the log is applied, as [`Replica::apply`] was told.
    ///
    /// # Errors
    /// As [`crate::MetaStore::get`].
    pub fn position(&self) -> Result<Vec<u8>, MetaError> {
        Ok(self.tables().position().map_err(Fault::into_refusal)?)
    }

    /// Does what the log says, all in one transaction with the new position, and wakes watchers.
    ///
    /// # Errors
    /// A fault of the medium, or damage. The member is of no use then until it is opened again.
    pub fn apply(&self, commands: &[Command], position: &[u8]) -> Result<Applied, MetaError> {
        let applied = self.tables().advance(position, |changes| {
            let mut applied = Applied::default();
            for command in commands {
                let answer = apply(changes, command, &mut applied.changed)?;
                applied.answers.push(answer);
            }
            Ok(applied)
        });
        let applied = applied.map_err(Fault::into_refusal)?;
        self.watches.changed(applied.changed.iter());
        Ok(applied)
    }

    /// Makes durable what was applied before.
    ///
    /// # Errors
    /// As [`Replica::apply`].
    pub fn flush(&self) -> Result<(), MetaError> {
        Ok(self.tables().flush().map_err(Fault::into_refusal)?)
    }

    /// Reads one key, as applied here.
    ///
    /// # Errors
    /// As [`crate::MetaStore::get`].
    pub fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        Ok(self.tables().get(key).map_err(Fault::into_refusal)?)
    }

    /// Reads a page, as applied here.
    ///
    /// # Errors
    /// As [`crate::MetaStore::range`].
    pub fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        if limit == 0 {
            return Err(Refusal::EmptyPage.into());
        }
        let mut page = PageBuilder::new(range, limit);
        self.tables().scan(range, |item| page.push(item)).map_err(Fault::into_refusal)?;
        Ok(page.finish())
    }

    /// All leases and their times to live.
    ///
    /// # Errors
    /// As [`crate::MetaStore::get`].
    pub fn leases(&self) -> Result<Vec<(LeaseId, Duration)>, MetaError> {
        Ok(self.tables().leases().map_err(Fault::into_refusal)?)
    }

    /// Watches keys: woken once a change is applied here.
    ///
    /// # Errors
    /// As [`crate::MetaStore::watch`].
    pub fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.watches.add(prefix)
    }

    /// What is applied at this moment, to be sent to another member.
    ///
    /// # Errors
    /// As [`crate::MetaStore::get`].
    pub fn view(&self) -> Result<View, MetaError> {
        let tables = self.tables();
        let read = tables.view().map_err(Fault::into_refusal)?;
        let position = position_in(&read).map_err(Fault::into_refusal)?;
        Ok(View { read, position, after: None, is_done: false, _open: tables })
    }

    /// Wakes all watchers: anything may have changed.
    pub fn wake_watches(&self) {
        self.watches.wake_all(Wake::Changed);
    }

    /// Wakes all watchers for good: nothing is applied here any more.
    pub fn close(&self) {
        self.watches.wake_all(Wake::Closed);
    }

    /// Begins to take another member's rows.
    ///
    /// # Errors
    /// As [`crate::EmbeddedStore::open`].
    pub fn receive(&self) -> Result<Incoming, MetaError> {
        static RECEIVED: AtomicU64 = AtomicU64::new(0);
        let number = RECEIVED.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{INCOMING_FILES}.{number}"));
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create_new(true).mode(PRIVATE).open(&path);
        let file = CheckedFile::over(file.map_err(refuse_io)?, Access::Write)?;
        Ok(Incoming { opened: open_tables(file, &path, None)?, path })
    }

    /// Puts another member's rows in the place of what is here, at this position. Durable when it returns.
    ///
    /// # Errors
    /// As [`Replica::apply`]; what was here stays then.
    pub fn replace(&self, incoming: Incoming, position: &[u8]) -> Result<(), MetaError> {
        incoming.opened.tables.claim(position).map_err(Fault::into_refusal)?;
        let mut opened = self.opened.write();
        if self.is_released.load(Ordering::Relaxed) {
            return Err(refuse_io(io::Error::other("the file is closed")));
        }
        fs::rename(&incoming.path, self.directory.join(EMBEDDED_FILE)).map_err(refuse_io)?;
        sync_directory(&self.directory).map_err(refuse_io)?;
        *opened = incoming.opened.clone();
        drop(opened);
        self.wake_watches();
        Ok(())
    }
}

fn apply(
    changes: &mut Changes<'_>,
    command: &Command,
    changed: &mut Vec<Key>,
) -> Result<CommandOutcome, Fault> {
    match command {
        Command::Batch(writes) => {
            let mut outcomes = Vec::with_capacity(writes.len());
            for write in writes {
                let lease = write.lease().map(|lease| changes.has_lease(lease)).transpose()?;
                let outcome = changes.apply(write, |_| lease == Some(true))?;
                if outcome.done().is_some() {
                    changed.push(write.key.clone());
                }
                outcomes.push(outcome);
            }
            Ok(CommandOutcome::Outcomes(outcomes))
        }
        Command::Grant(_) if changes.lease_count()? >= LEASES_MAX as u64 => {
            Ok(CommandOutcome::TooManyLeases)
        }
        Command::Grant(ttl) => Ok(CommandOutcome::Granted(changes.begin_lease(*ttl)?)),
        Command::End(leases) => {
            let mut count = 0;
            for lease in leases {
                let keys = changes.end_lease(*lease)?;
                count += keys.len() as u64;
                changed.extend(keys);
            }
            Ok(CommandOutcome::Ended(count))
        }
    }
}

/// What a member had applied at one moment. Read part by part, so that it takes no memory to speak of.
pub struct View {
    read: ReadTransaction,
    position: Vec<u8>,
    after: Option<Bytes>,
    is_done: bool,
    /// The file stays open as long as it is read.
    _open: Arc<Tables>,
}

impl View {
    /// How far the log was applied.
    #[must_use]
    pub fn position(&self) -> &[u8] {
        &self.position
    }

    /// The next rows, until they have `bytes_max`; `None` after the last.
    ///
    /// # Errors
    /// As [`crate::MetaStore::get`].
    pub fn next_part(&mut self, bytes_max: usize) -> Result<Option<Rows>, MetaError> {
        if self.is_done {
            return Ok(None);
        }
        let rows = Rows::read(&self.read, self.after.as_ref(), bytes_max);
        let rows = rows.map_err(Fault::into_refusal)?;
        match rows.last_key() {
            Some(last) => self.after = Some(last.clone()),
            None => self.is_done = true,
        }
        Ok(Some(rows))
    }
}

/// Another member's rows, which do not count yet. Deleted unless they replace what is there.
pub struct Incoming {
    opened: Opened,
    path: PathBuf,
}

impl Incoming {
    /// Adds a part. The parts come in order.
    ///
    /// # Errors
    /// As [`Replica::apply`].
    pub fn add(&self, rows: &Rows) -> Result<(), MetaError> {
        Ok(self.opened.tables.fill(rows).map_err(Fault::into_refusal)?)
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        // Not there when it was renamed. One that stays is deleted by the next opening.
        let _ = fs::remove_file(&self.path);
    }
}

fn clear_incoming(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(INCOMING_FILES) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn open(path: &Path, owner: Owner, access: Access) -> Result<Opened, MetaError> {
    // A missing file is reported next.
    fs::metadata(path).map_or(Ok(()), |it| check_not_empty(path, it.len())).map_err(refuse_io)?;
    open_tables(CheckedFile::open(path, access)?, path, Some(owner))
}

fn open_tables(
    file: Arc<CheckedFile>,
    path: &Path,
    owner: Option<Owner>,
) -> Result<Opened, MetaError> {
    let tables = open_checked(path, || Tables::open(file.clone(), &Arc::default(), owner))?;
    Ok(Opened { tables: Arc::new(tables), file })
}

#[cfg(test)]
mod tests;
