//! The tables of `meta.redb`: `docs/formats/meta.md` in code. Owns the bytes of rows and the
//! format version; does not decide which writes happen, nor what a failure means to their callers.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use redb::{
    Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, StorageBackend, Table,
    TableDefinition, TableHandle, WriteTransaction,
};

use super::medium::Watched;
use crate::{
    Change, Item, Key, KeyRange, LeaseId, Refusal, Version, Versioned, Write, WriteOutcome,
};

mod member;

pub use member::Rows;
pub(crate) use member::position_in;

/// The newest format this release reads.
pub const FORMAT_VERSION: u64 = FORMAT_OF_MEMBER;

/// The format of a node that runs alone.
const FORMAT_ALONE: u64 = 1;
/// The format of a member of a cluster. A release that knows no clusters would change the file outside of
/// the cluster's log, so it must not open it.
const FORMAT_OF_MEMBER: u64 = 2;

/// Bytes of pages kept in memory. What is needed often is kept by those who need it; the pages are for
/// writes, which touch few, and with many idle streams they would be the largest part of the memory.
const CACHE_BYTES_MAX: usize = 8 << 20;

/// Facts about the store itself, by the names below.
const STORE: TableDefinition<'static, &'static str, u64> = TableDefinition::new("store");
const STORE_FORMAT: &str = "format";
/// The last version given.
const STORE_VERSION: &str = "version";
/// Encoded key to row.
const VALUES: TableDefinition<'static, &'static [u8], &'static [u8]> =
    TableDefinition::new("values");
/// Lease to its time to live in milliseconds.
const LEASES: TableDefinition<'static, u64, u64> = TableDefinition::new("leases");
/// Lease (u64, big-endian) and encoded key bound to it.
const LEASE_KEYS: TableDefinition<'static, &'static [u8], ()> = TableDefinition::new("lease_keys");

/// Bytes that hold the values of several rows read in one go; whoever keeps one keeps them all.
const SHARED_BYTES: usize = 8 << 10;

/// What stands in front of a value: layout (u8), version, token, lease (u64 each, little-endian).
const ROW_HEADER_BYTES: usize = 25;
const ROW_LAYOUT: u8 = 1;

/// A failure below the tables.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The engine or the medium.
    Engine(redb::Error),
    /// A row that makes no sense.
    Row(String),
    /// A newer release was here.
    Format(u64),
    /// The file belongs to the other kind of node than the one that opens it.
    Owner(Owner),
}

/// Whose file it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Owner {
    /// A node that runs alone changes it as it likes.
    Alone,
    /// A member of a cluster changes it only as the cluster's log says.
    Member,
}

macro_rules! fault_from {
    ($($error:ty),*) => {
        $(impl From<$error> for Fault {
            fn from(error: $error) -> Fault {
                Fault::Engine(error.into())
            }
        })*
    };
}
fault_from!(
    redb::DatabaseError,
    redb::TransactionError,
    redb::TableError,
    redb::StorageError,
    redb::CommitError
);

impl Fault {
    /// The refusal to open the file at `path`.
    pub(crate) fn at_opening(self, path: &Path) -> Refusal {
        match self {
            Fault::Engine(redb::Error::DatabaseAlreadyOpen) => Refusal::InUse { path: path.into() },
            fault => fault.into_refusal(),
        }
    }

    /// As an answer to a caller whose change certainly did not happen.
    pub(crate) fn into_refusal(self) -> Refusal {
        use std::io::ErrorKind::{
            FileTooLarge, InvalidData, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem,
            StorageFull,
        };
        match self {
            Fault::Row(what) | Fault::Engine(redb::Error::Corrupted(what)) => {
                Refusal::Corrupt { what }
            }
            Fault::Engine(redb::Error::Io(error)) if error.kind() == InvalidData => {
                Refusal::Corrupt { what: error.to_string() }
            }
            Fault::Engine(redb::Error::Io(error))
                if matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge) =>
            {
                Refusal::Full { cause: Arc::new(error) }
            }
            Fault::Engine(redb::Error::Io(error))
                if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem) =>
            {
                Refusal::Denied { cause: Arc::new(error) }
            }
            Fault::Engine(error) => Refusal::Unavailable { cause: Arc::new(error) },
            Fault::Format(found) => Refusal::UnsupportedFormat { found, supported: FORMAT_VERSION },
            Fault::Owner(Owner::Member) => Refusal::OfMember,
            Fault::Owner(Owner::Alone) => Refusal::OfNoMember,
        }
    }
}

/// How a write transaction ended.
pub(crate) enum Written<T> {
    /// Durable, or nothing had to change.
    Done(T),
    /// Certainly nothing happened.
    Failed(Fault),
    /// The commit broke off. It happened if the store, opened again, has given `version`, and did
    /// not if it has given `before`.
    Uncertain { value: T, before: u64, version: u64, fault: Fault },
}

/// An open file.
pub(crate) struct Tables {
    database: Database,
    /// Whether the last commit saved which pages are free.
    is_settled: AtomicBool,
}

impl Tables {
    /// Opens a file that has been initialised, or initialises an empty one. With an owner, the file of another
    /// one is refused.
    pub(crate) fn open(
        backend: Arc<dyn StorageBackend>,
        flush_failed: &Arc<AtomicBool>,
        owner: Option<Owner>,
    ) -> Result<Tables, Fault> {
        let watched = Watched { inner: backend, flush_failed: Arc::clone(flush_failed) };
        let database = Database::builder()
            .set_cache_size(CACHE_BYTES_MAX)
            // The engine verifies its checksums at no other time: a flipped bit would be served, or end the
            // process.
            .set_check_integrity_on_open(true)
            .create_with_backend(watched)?;
        let tables = Tables { database, is_settled: AtomicBool::new(false) };
        let found = tables.check_format()?;
        if owner.is_some_and(|owner| owner != found) {
            return Err(Fault::Owner(found));
        }
        Ok(tables)
    }

    /// Refuses a file of a newer format before anything is written to it; initialises a new file.
    fn check_format(&self) -> Result<Owner, Fault> {
        let read = self.database.begin_read()?;
        if read.list_tables()?.next().is_none() {
            return self.initialise().map(|()| Owner::Alone);
        }
        if !read.list_tables()?.any(|table| table.name() == STORE.name()) {
            return Err(Fault::Row("the file holds tables, but no Thetis tables".to_string()));
        }
        let found = read.open_table(STORE)?.get(STORE_FORMAT)?.map(|found| found.value());
        match found {
            Some(FORMAT_ALONE) => Ok(Owner::Alone),
            Some(FORMAT_OF_MEMBER) => Ok(Owner::Member),
            Some(found) if found > FORMAT_VERSION => Err(Fault::Format(found)),
            _ => Err(Fault::Row("the table of the store names no format version".to_string())),
        }
    }

    fn initialise(&self) -> Result<(), Fault> {
        let txn = self.database.begin_write()?;
        {
            let mut store = txn.open_table(STORE)?;
            store.insert(STORE_FORMAT, FORMAT_ALONE)?;
            store.insert(STORE_VERSION, 0)?;
            txn.open_table(VALUES)?;
            txn.open_table(LEASES)?;
            txn.open_table(LEASE_KEYS)?;
        }
        Ok(txn.commit()?)
    }

    /// The last version given.
    pub(crate) fn version(&self) -> Result<u64, Fault> {
        last_version(&self.database.begin_read()?.open_table(STORE)?)
    }

    /// All leases and their times to live.
    pub(crate) fn leases(&self) -> Result<Vec<(LeaseId, Duration)>, Fault> {
        let table = self.database.begin_read()?.open_table(LEASES)?;
        let mut leases = Vec::new();
        for row in table.iter()? {
            let (lease, ttl) = row?;
            leases.push((LeaseId(lease.value()), Duration::from_millis(ttl.value())));
        }
        Ok(leases)
    }

    pub(crate) fn get(&self, key: &Key) -> Result<Option<Versioned>, Fault> {
        let values = self.database.begin_read()?.open_table(VALUES)?;
        values.get(key.as_bytes())?.map(|row| decode_row(row.value())).transpose()
    }

    /// Hands keys in order to `take` until it returns false.
    pub(crate) fn scan(
        &self,
        range: &KeyRange,
        mut take: impl FnMut(Item) -> bool,
    ) -> Result<(), Fault> {
        let values = self.database.begin_read()?.open_table(VALUES)?;
        let (start, end) = range.bounds();
        let bounds = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
        // PERF: neighbours share what holds their values: one allocation for dozens.
        let mut room = BytesMut::new();
        for row in values.range(bounds)? {
            let (key, row) = row?;
            let stored = decode_row_into(row.value(), |value| {
                if room.capacity() < value.len() {
                    room = BytesMut::with_capacity(SHARED_BYTES.max(value.len()));
                }
                room.put_slice(value);
                room.split().freeze()
            })?;
            let item = Item { key: decode_key(key.value())?, stored };
            if !take(item) {
                break;
            }
        }
        Ok(())
    }

    /// Whether an opening after a crash would have nothing to repair.
    pub(crate) fn is_settled(&self) -> bool {
        self.is_settled.load(Ordering::Relaxed)
    }

    /// Runs `apply` in one transaction and makes it durable with two flushes; without one when
    /// `apply` changed nothing.
    pub(crate) fn write<T>(
        &self,
        apply: impl FnOnce(&mut Changes<'_>) -> Result<T, Fault>,
    ) -> Written<T> {
        let prepared = (|| {
            let mut txn = self.database.begin_write()?;
            let (value, before, version, settles) = Changes::run(&txn, apply)?;
            // With one flush, damage in the last commit would look like a commit that a crash tore, and an
            // acknowledged write would be taken back without a word.
            txn.set_two_phase_commit(true);
            txn.set_quick_repair(settles);
            Ok((txn, value, before, version, settles))
        })();
        let (txn, value, before, version, settles) = match prepared {
            Ok(prepared) => prepared,
            Err(fault) => return Written::Failed(fault),
        };
        if version == before && !settles {
            return match txn.abort() {
                Ok(()) => Written::Done(value),
                Err(error) => Written::Failed(error.into()),
            };
        }
        self.is_settled.store(settles, Ordering::Relaxed);
        match txn.commit() {
            Ok(()) => Written::Done(value),
            Err(error) => Written::Uncertain { value, before, version, fault: error.into() },
        }
    }
}

/// The changes of one transaction; sees its own.
pub(crate) struct Changes<'t> {
    values: Table<'t, &'static [u8], &'static [u8]>,
    leases: Table<'t, u64, u64>,
    lease_keys: Table<'t, &'static [u8], ()>,
    version: u64,
    settles: bool,
}

impl<'t> Changes<'t> {
    /// Returns what `apply` did, the last version given before and after, and whether to settle.
    fn run<T>(
        txn: &'t WriteTransaction,
        apply: impl FnOnce(&mut Changes<'_>) -> Result<T, Fault>,
    ) -> Result<(T, u64, u64, bool), Fault> {
        let mut store = txn.open_table(STORE)?;
        let before = last_version(&store)?;
        let mut changes = Changes {
            values: txn.open_table(VALUES)?,
            leases: txn.open_table(LEASES)?,
            lease_keys: txn.open_table(LEASE_KEYS)?,
            version: before,
            settles: false,
        };
        let value = apply(&mut changes)?;
        let (version, settles) = (changes.version, changes.settles);
        if version != before {
            store.insert(STORE_VERSION, version)?;
        }
        Ok((value, before, version, settles))
    }

    /// Has the commit flushed before its header is written as well as after: should the next opening find it
    /// damaged, no crash did that, and it is refused. Any other commit may be torn, and the one before it is taken.
    pub(crate) fn settle(&mut self) {
        self.settles = true;
    }

    /// Makes one write if its condition holds and its lease, if it names one, is alive.
    pub(crate) fn apply(
        &mut self,
        write: &Write,
        is_alive: impl FnOnce(LeaseId) -> bool,
    ) -> Result<WriteOutcome, Fault> {
        if let Some(guard) = &write.guard
            && self.get(&guard.key)?.is_none_or(|found| found.version != guard.version)
        {
            return Ok(WriteOutcome::Fenced);
        }
        let current = self.get(&write.key)?;
        if !write.condition.holds(current.as_ref().map(|stored| stored.version)) {
            return Ok(WriteOutcome::Lost { current });
        }
        let version = match &write.change {
            Change::Put { lease: Some(lease), .. } if !is_alive(*lease) => {
                return Ok(WriteOutcome::NoLease { lease: *lease });
            }
            Change::Put { value, lease } => {
                self.put(&write.key, value.clone(), write.token, *lease)?
            }
            Change::Delete => self.delete(&write.key)?,
        };
        Ok(WriteOutcome::Done { version })
    }

    /// Whether there is such a lease.
    pub(crate) fn has_lease(&self, lease: LeaseId) -> Result<bool, Fault> {
        Ok(self.leases.get(lease.0)?.is_some())
    }

    /// How many leases there are.
    pub(crate) fn lease_count(&self) -> Result<u64, Fault> {
        Ok(self.leases.len()?)
    }

    fn next_version(&mut self) -> Version {
        self.version += 1;
        Version(self.version)
    }

    pub(crate) fn get(&self, key: &Key) -> Result<Option<Versioned>, Fault> {
        self.values.get(key.as_bytes())?.map(|row| decode_row(row.value())).transpose()
    }

    pub(crate) fn put(
        &mut self,
        key: &Key,
        value: Bytes,
        token: u64,
        lease: Option<LeaseId>,
    ) -> Result<Version, Fault> {
        let version = self.next_version();
        let row = encode_row(&Versioned { value, version, token, lease });
        let replaced = self.values.insert(key.as_bytes(), row.as_slice())?;
        let bound_before = replaced.map(|row| decode_row(row.value())).transpose()?;
        self.rebind(key, bound_before.and_then(|row| row.lease), lease)?;
        Ok(version)
    }

    pub(crate) fn delete(&mut self, key: &Key) -> Result<Version, Fault> {
        let removed = self.values.remove(key.as_bytes())?;
        let bound_before = removed.map(|row| decode_row(row.value())).transpose()?;
        self.rebind(key, bound_before.and_then(|row| row.lease), None)?;
        Ok(self.next_version())
    }

    fn rebind(
        &mut self,
        key: &Key,
        from: Option<LeaseId>,
        to: Option<LeaseId>,
    ) -> Result<(), Fault> {
        if from == to {
            return Ok(());
        }
        if let Some(lease) = from {
            self.lease_keys.remove(lease_key(lease, key).as_slice())?;
        }
        if let Some(lease) = to {
            self.lease_keys.insert(lease_key(lease, key).as_slice(), ())?;
        }
        Ok(())
    }

    pub(crate) fn begin_lease(&mut self, ttl: Duration) -> Result<LeaseId, Fault> {
        let lease = LeaseId(self.next_version().0);
        // Rounded up, so that a lease never lapses early.
        let ttl_ms = u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        self.leases.insert(lease.0, ttl_ms)?;
        Ok(lease)
    }

    /// Ends a lease and deletes its keys, which it returns. Nothing changes when it has ended.
    pub(crate) fn end_lease(&mut self, lease: LeaseId) -> Result<Vec<Key>, Fault> {
        if self.leases.remove(lease.0)?.is_none() {
            return Ok(Vec::new());
        }
        let first = lease.0.to_be_bytes();
        let after = lease.0.saturating_add(1).to_be_bytes();
        let mut keys = Vec::new();
        for row in self.lease_keys.extract_if(first.as_slice()..after.as_slice(), |_, ()| true)? {
            let (row, ()) = row.map(|(key, _)| (key, ()))?;
            keys.push(decode_key(row.value().get(first.len()..).unwrap_or_default())?);
        }
        for key in &keys {
            self.values.remove(key.as_bytes())?;
        }
        self.next_version();
        Ok(keys)
    }
}

fn last_version(store: &impl ReadableTable<&'static str, u64>) -> Result<u64, Fault> {
    let version = store.get(STORE_VERSION)?.map(|version| version.value());
    version.ok_or_else(|| Fault::Row("the table of the store names no last version".to_string()))
}

fn lease_key(lease: LeaseId, key: &Key) -> Vec<u8> {
    [lease.0.to_be_bytes().as_slice(), key.as_bytes()].concat()
}

fn decode_key(bytes: &[u8]) -> Result<Key, Fault> {
    Key::decode(bytes)
        .map_err(|error| Fault::Row(format!("{error} of \"{}\"", bytes.escape_ascii())))
}

fn encode_row(stored: &Versioned) -> Vec<u8> {
    let mut row = Vec::with_capacity(ROW_HEADER_BYTES + stored.value.len());
    row.put_u8(ROW_LAYOUT);
    row.put_u64_le(stored.version.0);
    row.put_u64_le(stored.token);
    row.put_u64_le(stored.lease.map_or(0, |lease| lease.0));
    row.put_slice(&stored.value);
    row
}

fn decode_row(row: &[u8]) -> Result<Versioned, Fault> {
    decode_row_into(row, Bytes::copy_from_slice)
}

/// The row, its value copied by `copy`.
fn decode_row_into(row: &[u8], copy: impl FnOnce(&[u8]) -> Bytes) -> Result<Versioned, Fault> {
    let Some((header, value)) = row.split_first_chunk::<ROW_HEADER_BYTES>() else {
        return Err(Fault::Row(format!("a row of {} bytes has no header", row.len())));
    };
    let (layout, mut numbers) = header.split_first().expect("a header is not empty");
    if *layout != ROW_LAYOUT {
        return Err(Fault::Row(format!("a row has unknown layout {layout}")));
    }
    let mut next = || bytes::Buf::get_u64_le(&mut numbers);
    let (version, token, lease) = (Version(next()), next(), next());
    let lease = (lease != 0).then_some(LeaseId(lease));
    Ok(Versioned { value: copy(value), version, token, lease })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The golden row of `docs/formats/meta.md`.
    #[test]
    fn rows_have_the_documented_bytes() {
        let stored = Versioned {
            value: Bytes::from_static(b"x"),
            version: Version(0x0102),
            token: 0xfeed,
            lease: Some(LeaseId(3)),
        };
        let row = encode_row(&stored);
        let expected: &[u8] = b"\x01\x02\x01\0\0\0\0\0\0\xed\xfe\0\0\0\0\0\0\x03\0\0\0\0\0\0\0x";
        assert_eq!(row, expected);
        assert_eq!(decode_row(&row).unwrap(), stored);
    }

    #[test]
    fn a_damaged_row_is_reported_not_guessed() {
        let row = encode_row(&Versioned {
            value: Bytes::new(),
            version: Version(1),
            token: 0,
            lease: None,
        });
        assert!(matches!(decode_row(&row[..24]), Err(Fault::Row(_))));
        let mut unknown = row;
        unknown[0] = 2;
        assert!(matches!(decode_row(&unknown), Err(Fault::Row(_))));
    }
}
