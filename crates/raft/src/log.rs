//! The file of a member's log, `raft.redb`: who the member is, for whom it voted, and the entries that are not yet
//! everywhere. The format is in `docs/formats/raft-log.md`. Owns flushing; does not know what an entry does.
//!
//! Entries are readable as soon as they are appended and flushed by a thread of its own, so that a leader sends them
//! on while it flushes, and whatever was appended meanwhile shares the next flush.

use std::fmt::Debug;
use std::fs;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};
use serde::{Deserialize, Serialize};
use thetis_meta::replica::{Replica, settle};
use thetis_types::thread::{Builder, JoinHandle};
use tokio::task::block_in_place;

use crate::types::{ClusterId, MemberId, Types, decode, encode};

/// The file of the log in a member's directory.
pub const LOG_FILE: &str = "raft.redb";

const FORMAT: u64 = 1;

/// Index to entry.
const ENTRIES: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("entries");
/// Facts about the member by the names below.
const MEMBER: TableDefinition<'static, &'static str, &'static [u8]> =
    TableDefinition::new("member");
const MEMBER_IDENTITY: &str = "identity";
const MEMBER_VOTE: &str = "vote";
/// The last entry that was deleted because every member has its effect.
const MEMBER_PURGED: &str = "purged";

/// Bytes of pages kept in memory.
const CACHE_BYTES_MAX: usize = 8 << 20;

/// Bytes of entries that one message carries, unless the first alone has more.
const ENTRIES_BYTES_MAX: usize = 4 << 20;

/// Who a member is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// Format of the file.
    format: u64,
    pub(crate) cluster: ClusterId,
    pub(crate) member: MemberId,
}

impl Identity {
    pub(crate) fn new(cluster: ClusterId, member: MemberId) -> Identity {
        Identity { format: FORMAT, cluster, member }
    }
}

/// The log. Clones share it.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Shared>,
}

struct Shared {
    database: Arc<Database>,
    /// What may be purged is what it has flushed.
    replica: Arc<Replica>,
    flushes: Mutex<Option<Sender<IOFlushed<Types>>>>,
    flusher: Mutex<Option<JoinHandle<()>>>,
    /// Bytes of entries since the last cut.
    grown_bytes: AtomicU64,
}

impl Log {
    /// Makes the log of a new member, in the place of one that never began to count.
    pub(crate) fn create(directory: &Path, identity: Identity) -> io::Result<()> {
        let path = directory.join(LOG_FILE);
        if path.exists() {
            fs::remove_file(&path)?;
        }
        let database = Database::create(&path).map_err(io::Error::other)?;
        let txn = database.begin_write().map_err(io::Error::other)?;
        txn.open_table(ENTRIES).map_err(io::Error::other)?;
        put_fact(&txn, MEMBER_IDENTITY, &identity)?;
        commit(txn)?;
        fs::File::open(directory)?.sync_all()
    }

    pub(crate) fn open(directory: &Path, replica: Arc<Replica>) -> io::Result<(Log, Identity)> {
        let path = directory.join(LOG_FILE);
        settle(&path)?;
        let database = Database::builder()
            .set_cache_size(CACHE_BYTES_MAX)
            .set_check_integrity_on_open(true)
            .open(&path)
            .map_err(io::Error::other)?;
        let database = Arc::new(database);
        let identity: Option<Identity> = fact(&database, MEMBER_IDENTITY)?;
        let identity = identity.ok_or_else(|| io::Error::other("the log names no member"))?;
        if identity.format != FORMAT {
            let found = identity.format;
            return Err(io::Error::other(format!(
                "the log has format version {found}, this release reads {FORMAT}; use the release that wrote it"
            )));
        }
        let (sender, receiver) = channel();
        let flushed = Arc::clone(&database);
        let flusher = Builder::new()
            .name("raft-log".to_string())
            .spawn(move || flush(&flushed, &receiver))?;
        let shared = Shared {
            database,
            replica,
            flushes: Mutex::new(Some(sender)),
            flusher: Mutex::new(Some(flusher)),
            grown_bytes: AtomicU64::new(0),
        };
        Ok((Log { shared: Arc::new(shared) }, identity))
    }

    /// Bytes of entries since [`Log::begin_to_grow`].
    pub(crate) fn grown_bytes(&self) -> u64 {
        self.shared.grown_bytes.load(Ordering::Relaxed)
    }

    /// Counts from zero again.
    pub(crate) fn begin_to_grow(&self) {
        self.shared.grown_bytes.store(0, Ordering::Relaxed);
    }

    fn write(&self, change: impl FnOnce(&WriteTransaction) -> io::Result<()>) -> io::Result<()> {
        block_in_place(|| {
            let txn = self.shared.database.begin_write().map_err(io::Error::other)?;
            change(&txn)?;
            commit(txn)
        })
    }

    fn read(
        &self,
        range: impl RangeBounds<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let read = self.shared.database.begin_read().map_err(io::Error::other)?;
        let table = read.open_table(ENTRIES).map_err(io::Error::other)?;
        let bounds: (Bound<u64>, Bound<u64>) =
            (range.start_bound().cloned(), range.end_bound().cloned());
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for row in table.range(bounds).map_err(io::Error::other)? {
            let (_, entry) = row.map_err(io::Error::other)?;
            bytes += entry.value().len();
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(decode(entry.value())?);
        }
        Ok(entries)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // The thread ends when nobody can ask it for more.
        drop(self.flushes.lock().take());
        if let Some(flusher) = self.flusher.lock().take() {
            let _ = flusher.join();
        }
    }
}

/// Flushes whenever entries wait for it, all that wait at a time.
fn flush(database: &Database, requests: &Receiver<IOFlushed<Types>>) {
    while let Ok(first) = requests.recv() {
        let mut waiting = vec![first];
        // Those that come from here on may have been appended after the flush began.
        waiting.extend(requests.try_iter());
        let flushed = database.begin_write().map_err(io::Error::other).and_then(commit);
        for one in waiting {
            let result = flushed.as_ref().map(|&()| ()).map_err(|error| {
                io::Error::new(error.kind(), format!("could not flush the log: {error}"))
            });
            one.io_completed(result);
        }
    }
}

/// Makes this and everything before it durable.
///
/// With two flushes: otherwise damage in the last commit would pass for one that a crash tore, and a vote would be
/// taken back.
fn commit(mut txn: WriteTransaction) -> io::Result<()> {
    txn.set_two_phase_commit(true);
    txn.commit().map_err(io::Error::other)
}

fn put_fact<T: Serialize>(txn: &WriteTransaction, name: &str, fact: &T) -> io::Result<()> {
    let mut table = txn.open_table(MEMBER).map_err(io::Error::other)?;
    table.insert(name, encode(fact).as_slice()).map_err(io::Error::other)?;
    Ok(())
}

fn fact<T: serde::de::DeserializeOwned>(database: &Database, name: &str) -> io::Result<Option<T>> {
    let read = database.begin_read().map_err(io::Error::other)?;
    let table = read.open_table(MEMBER).map_err(io::Error::other)?;
    let found = table.get(name).map_err(io::Error::other)?;
    found.map(|found| decode(found.value())).transpose()
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        self.read(range, usize::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        self.read(start..end, ENTRIES_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        fact(&self.shared.database, MEMBER_VOTE)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let purged = fact(&self.shared.database, MEMBER_PURGED)?;
        let read = self.shared.database.begin_read().map_err(io::Error::other)?;
        let table = read.open_table(ENTRIES).map_err(io::Error::other)?;
        let last = match table.last().map_err(io::Error::other)? {
            Some((_, entry)) => Some(decode::<EntryOf<Types>>(entry.value())?.log_id()),
            None => purged,
        };
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.write(|txn| put_fact(txn, MEMBER_VOTE, vote))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut bytes = 0;
        block_in_place(|| {
            let mut txn = self.shared.database.begin_write().map_err(io::Error::other)?;
            txn.set_durability(Durability::None).map_err(io::Error::other)?;
            {
                let mut table = txn.open_table(ENTRIES).map_err(io::Error::other)?;
                for entry in entries {
                    let encoded = encode(&entry);
                    bytes += encoded.len() as u64;
                    table.insert(entry.index(), encoded.as_slice()).map_err(io::Error::other)?;
                }
            }
            txn.commit().map_err(io::Error::other)
        })?;
        self.shared.grown_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(flushes) = &*self.shared.flushes.lock() {
            flushes.send(callback).map_err(|_| io::Error::other("the log is closed"))?;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let first_gone = last.map_or(0, |last| last.index() + 1);
        self.write(|txn| {
            let mut table = txn.open_table(ENTRIES).map_err(io::Error::other)?;
            table.retain_in(first_gone.., |_, _| false).map_err(io::Error::other)
        })
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> io::Result<()> {
        // A crash takes back what is applied and not flushed, and the log must have it then.
        block_in_place(|| self.shared.replica.flush()).map_err(io::Error::other)?;
        self.write(|txn| {
            let mut table = txn.open_table(ENTRIES).map_err(io::Error::other)?;
            table.retain_in(..=upto.index(), |_, _| false).map_err(io::Error::other)?;
            put_fact(txn, MEMBER_PURGED, &upto)
        })
    }
}

#[cfg(test)]
mod tests;
