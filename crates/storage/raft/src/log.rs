//! A member's log, `raft.redb`: who the member is, for whom it voted, and the entries that are not yet
//! everywhere. The format is in `docs/formats/raft-log.md`. Owns flushing; does not know what an entry does.
//!
//! Entries are readable as soon as they are appended and flushed by a thread of its own, so that a leader sends them
//! on while it flushes, and whatever was appended meanwhile shares the next flush.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, StoredMembershipOf, VoteOf};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use redb::{Durability, WriteTransaction};
use thetis_meta::replica::{CheckedFile, Replica};
use thetis_types::thread::{Builder, JoinHandle};
use tokio::task::block_in_place;

use self::file::{ENTRIES, GAP, GENERATION, PURGED, VOTE, put_fact};
pub(crate) use self::file::{Facts, Gap, Identity, LogFile};
use crate::card::Card;
use crate::types::{Types, encode};

mod file;

/// The file of the log in a member's directory.
pub const LOG_FILE: &str = "raft.redb";

/// Bytes of entries that one message carries, unless the first alone has more.
const ENTRIES_BYTES_MAX: usize = 4 << 20;

/// The log. Clones share it.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Shared>,
}

/// Asks for a flush up to this entry.
type Request = (Option<LogIdOf<Types>>, IOFlushed<Types>);

struct Shared {
    directory: PathBuf,
    file: Arc<LogFile>,
    /// As it was written last.
    card: Mutex<Card>,
    /// The last entry, known even when the file is not readable.
    last: Mutex<Option<LogIdOf<Types>>>,
    /// Where the log ended at the last flush that succeeded.
    flushed: Arc<Mutex<Option<LogIdOf<Types>>>>,
    /// What may be purged is what it has flushed.
    replica: Arc<Replica>,
    flushes: Mutex<Option<Sender<Request>>>,
    flusher: Mutex<Option<JoinHandle<()>>>,
    /// Bytes of entries since the last cut.
    grown_bytes: AtomicU64,
}

impl Log {
    /// Makes the log of a new member, in the place of one that never began to count.
    pub(crate) fn create(directory: &Path, identity: Identity) -> io::Result<()> {
        LogFile::create(directory, &Facts::new(identity))
    }

    /// Begins to use a file that has these facts.
    pub(crate) fn start(
        directory: &Path,
        file: LogFile,
        facts: &Facts,
        replica: Arc<Replica>,
    ) -> io::Result<Log> {
        let file = Arc::new(file);
        let (sender, receiver) = channel();
        let flushed = Arc::new(Mutex::new(facts.last));
        let shared = (Arc::clone(&file), Arc::clone(&flushed));
        let flusher = Builder::new()
            .name("raft-log".to_string())
            .spawn(move || flush(&shared.0, &shared.1, &receiver))?;
        let shared = Shared {
            directory: directory.to_owned(),
            file,
            card: Mutex::new(Card::of(facts)),
            last: Mutex::new(facts.last),
            flushed,
            replica,
            flushes: Mutex::new(Some(sender)),
            flusher: Mutex::new(Some(flusher)),
            grown_bytes: AtomicU64::new(0),
        };
        Ok(Log { shared: Arc::new(shared) })
    }

    /// The last entry.
    pub(crate) fn last(&self) -> Option<LogIdOf<Types>> {
        *self.shared.last.lock()
    }

    /// The last entry that was reported as flushed, and is still there.
    pub(crate) fn last_flushed(&self) -> Option<LogIdOf<Types>> {
        self.last().min(*self.shared.flushed.lock())
    }

    /// The file, for its scrub and its damage.
    pub(crate) fn file(&self) -> &CheckedFile {
        &self.shared.file.checked
    }

    /// What the card should say.
    pub(crate) fn card(&self) -> Card {
        self.shared.card.lock().clone()
    }

    /// Flushes, and begins a new generation: an older file in the place of this one is recognised from now on. Blocks.
    pub(crate) fn stamp(&self, members: &StoredMembershipOf<Types>) -> io::Result<()> {
        self.stamp_with(|_, card| {
            card.members = members.clone();
            Ok(())
        })
    }

    /// Flushes, and notes that nothing is forgotten any more. Blocks.
    pub(crate) fn close_gap(&self) -> io::Result<()> {
        self.stamp_with(|txn, _| put_fact(txn, GAP, &None::<Gap>))
    }

    /// The card comes second: it is never ahead of a sound log.
    fn stamp_with(
        &self,
        change: impl FnOnce(&WriteTransaction, &mut Card) -> io::Result<()>,
    ) -> io::Result<()> {
        let card = &mut *self.shared.card.lock();
        let mut next = Card { generation: card.generation + 1, ..card.clone() };
        self.shared.file.write(|txn| {
            change(txn, &mut next)?;
            put_fact(txn, GENERATION, &next.generation)
        })?;
        *card = next;
        card.write(&self.shared.directory)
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
        block_in_place(|| self.shared.file.write(change))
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
fn flush(file: &LogFile, end: &Mutex<Option<LogIdOf<Types>>>, requests: &Receiver<Request>) {
    while let Ok(first) = requests.recv() {
        let mut waiting = vec![first];
        // Those that come from here on may have been appended after the flush began.
        waiting.extend(requests.try_iter());
        let flushed = file.write(|_| Ok(()));
        for (last, one) in waiting {
            if flushed.is_ok() {
                *end.lock() = last;
            }
            let result = flushed.as_ref().map(|&()| ()).map_err(|error| {
                io::Error::new(error.kind(), format!("could not flush the log: {error}"))
            });
            one.io_completed(result);
        }
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        self.shared.file.read(range, usize::MAX)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        self.shared.file.read(start..end, ENTRIES_BYTES_MAX)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.shared.card.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let Facts { purged, last, .. } = self.shared.file.facts()?;
        Ok(LogState { last_purged_log_id: purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        block_in_place(|| {
            self.stamp_with(|txn, card| {
                card.vote = Some(*vote);
                put_fact(txn, VOTE, vote)
            })
        })
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut bytes = 0;
        block_in_place(|| {
            let mut txn = self.shared.file.database.begin_write().map_err(io::Error::other)?;
            txn.set_durability(Durability::None).map_err(io::Error::other)?;
            {
                let mut table = txn.open_table(ENTRIES).map_err(io::Error::other)?;
                for entry in entries {
                    let encoded = encode(&entry);
                    bytes += encoded.len() as u64;
                    *self.shared.last.lock() = Some(entry.log_id());
                    table.insert(entry.index(), encoded.as_slice()).map_err(io::Error::other)?;
                }
            }
            txn.commit().map_err(io::Error::other)
        })?;
        self.shared.grown_bytes.fetch_add(bytes, Ordering::Relaxed);
        if let Some(flushes) = &*self.shared.flushes.lock() {
            flushes
                .send((self.last(), callback))
                .map_err(|_| io::Error::other("the log is closed"))?;
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let first_gone = last.map_or(0, |last| last.index() + 1);
        self.write(|txn| {
            let mut table = txn.open_table(ENTRIES).map_err(io::Error::other)?;
            table.retain_in(first_gone.., |_, _| false).map_err(io::Error::other)
        })?;
        *self.shared.last.lock() = last;
        Ok(())
    }

    async fn purge(&mut self, upto: LogIdOf<Types>) -> io::Result<()> {
        let last = self.last().max(Some(upto));
        *self.shared.last.lock() = last;
        // A crash takes back what is applied and not flushed, and the log must have it then.
        block_in_place(|| self.shared.replica.flush()).map_err(io::Error::other)?;
        self.write(|txn| {
            let mut table = txn.open_table(ENTRIES).map_err(io::Error::other)?;
            table.retain_in(..=upto.index(), |_, _| false).map_err(io::Error::other)?;
            put_fact(txn, PURGED, &upto)
        })
    }
}

#[cfg(test)]
mod tests;
