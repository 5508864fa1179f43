//! The tables of `raft.redb`: `docs/formats/raft-log.md` in code. Does not decide when they are flushed.

use std::fs;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::entry::RaftEntry as _;
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thetis_meta::replica::{Access, CheckedFile};
use thetis_meta::{MetaError, Refusal};

use super::LOG_FILE;
use crate::types::{ClusterId, MemberId, Types, decode, encode, unavailable};

const FORMAT: u64 = 1;

/// A log that is being created; renamed when it is whole.
const LOG_FILE_NEW: &str = "raft.redb.new";

/// Index to entry.
pub(super) const ENTRIES: TableDefinition<'static, u64, &'static [u8]> =
    TableDefinition::new("entries");
/// [`Facts`] by the names below.
const MEMBER: TableDefinition<'static, &'static str, &'static [u8]> =
    TableDefinition::new("member");
const IDENTITY: &str = "identity";
pub(super) const VOTE: &str = "vote";
pub(super) const PURGED: &str = "purged";
pub(super) const GENERATION: &str = "generation";
pub(super) const GAP: &str = "gap";

/// Bytes of pages kept in memory.
const CACHE_BYTES_MAX: usize = 8 << 20;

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

/// Entries that a member may have acknowledged and no longer has. The greater of two gaps covers both.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Gap {
    /// None after this one.
    UpTo(LogIdOf<Types>),
    /// Any.
    Unknown,
}

/// What a log says beside its entries.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub(crate) identity: Identity,
    pub(crate) vote: Option<VoteOf<Types>>,
    /// The last entry that was deleted because the metadata has its effect.
    pub(crate) purged: Option<LogIdOf<Types>>,
    pub(crate) last: Option<LogIdOf<Types>>,
    /// Rises as the log changes; never below that of the member's card.
    pub(crate) generation: u64,
    pub(crate) gap: Option<Gap>,
}

impl Facts {
    /// Of a new member.
    pub(crate) fn new(identity: Identity) -> Facts {
        Facts { identity, vote: None, purged: None, last: None, generation: 0, gap: None }
    }
}

/// An open log.
pub(crate) struct LogFile {
    pub(super) database: Database,
    pub(super) checked: Arc<CheckedFile>,
    path: PathBuf,
}

impl LogFile {
    /// Puts a log without entries in the place of any other, atomically.
    pub(crate) fn create(directory: &Path, facts: &Facts) -> io::Result<()> {
        let new = directory.join(LOG_FILE_NEW);
        // Entries have the hashes of passwords.
        fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        let database = Database::create(&new).map_err(io::Error::other)?;
        let txn = database.begin_write().map_err(io::Error::other)?;
        txn.open_table(ENTRIES).map_err(io::Error::other)?;
        put_fact(&txn, IDENTITY, &facts.identity)?;
        put_fact(&txn, GENERATION, &facts.generation)?;
        put_fact(&txn, GAP, &facts.gap)?;
        if let Some(vote) = &facts.vote {
            put_fact(&txn, VOTE, vote)?;
        }
        commit(txn)?;
        drop(database);
        fs::rename(&new, directory.join(LOG_FILE))?;
        fs::File::open(directory)?.sync_all()
    }

    /// Opens and verifies the log. Damage of any kind is [`Refusal::Corrupt`].
    pub(crate) fn open(directory: &Path, access: Access) -> Result<(LogFile, Facts), MetaError> {
        let path = directory.join(LOG_FILE);
        let checked = CheckedFile::open(&path, access)?;
        let database = checked.database(&path, CACHE_BYTES_MAX)?;
        let file = LogFile { database, checked, path: path.clone() };
        let corrupt = |error| Refusal::Corrupt { what: format!("{}: {error}", path.display()) };
        // The format is the first field of the identity.
        let found: Option<u64> = file.fact(IDENTITY).map_err(corrupt)?;
        if let Some(found) = found.filter(|found| *found != FORMAT) {
            return Err(unavailable(io::Error::other(format!(
                "the log has format version {found}, this release reads {FORMAT}; use the release that wrote it"
            ))));
        }
        let facts = file.facts().map_err(corrupt)?;
        Ok((file, facts))
    }

    pub(super) fn facts(&self) -> io::Result<Facts> {
        let identity = self.fact(IDENTITY)?;
        let purged = self.fact(PURGED)?;
        let read = self.database.begin_read().map_err(io::Error::other)?;
        let table = read.open_table(ENTRIES).map_err(io::Error::other)?;
        let last = match table.last().map_err(io::Error::other)? {
            Some((_, entry)) => Some(decode::<EntryOf<Types>>(entry.value())?.log_id()),
            None => purged,
        };
        Ok(Facts {
            identity: identity.ok_or_else(|| io::Error::other("the log names no member"))?,
            vote: self.fact(VOTE)?,
            purged,
            last,
            generation: self.fact(GENERATION)?.unwrap_or(0),
            gap: self.fact::<Option<Gap>>(GAP)?.flatten(),
        })
    }

    fn fact<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let read = self.database.begin_read().map_err(io::Error::other)?;
        let table = read.open_table(MEMBER).map_err(io::Error::other)?;
        let found = table.get(name).map_err(io::Error::other)?;
        found.map(|found| decode(found.value())).transpose()
    }

    /// Entries until they have `bytes_max`, and at least one.
    pub(crate) fn read(
        &self,
        range: impl RangeBounds<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let read = self.database.begin_read().map_err(io::Error::other)?;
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

    /// Makes a change, and everything before it, durable. Fails if a restart would not find the file.
    pub(super) fn write(
        &self,
        change: impl FnOnce(&WriteTransaction) -> io::Result<()>,
    ) -> io::Result<()> {
        let txn = self.database.begin_write().map_err(io::Error::other)?;
        change(&txn)?;
        commit(txn)?;
        self.checked.check_name(&self.path)
    }
}

/// With two flushes: otherwise damage in the last commit would pass for one that a crash tore, and a vote would be
/// taken back.
fn commit(mut txn: WriteTransaction) -> io::Result<()> {
    txn.set_two_phase_commit(true);
    txn.commit().map_err(io::Error::other)
}

pub(super) fn put_fact<T: Serialize>(
    txn: &WriteTransaction,
    name: &str,
    fact: &T,
) -> io::Result<()> {
    let mut table = txn.open_table(MEMBER).map_err(io::Error::other)?;
    table.insert(name, encode(fact).as_slice()).map_err(io::Error::other)?;
    Ok(())
}
