//! What a member of a cluster does with the tables: it applies a log, notes how far, and hands its rows to other
//! members. Owns the position and the rows on their way; does not know what the position means.

use std::ops::Bound;

use bytes::Bytes;
use redb::{
    Durability, ReadTransaction, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
};
use serde::{Deserialize, Serialize};

use super::{
    Changes, FORMAT_OF_MEMBER, Fault, LEASE_KEYS, LEASES, STORE, STORE_FORMAT, STORE_VERSION,
    Tables, VALUES, decode_key, decode_row, last_version, lease_key,
};

/// What only a member of a cluster has: the name of a fact and the fact, encoded by the cluster's engine.
const MEMBER: TableDefinition<'static, &'static str, &'static [u8]> =
    TableDefinition::new("member");
/// How far the cluster's log is applied.
const MEMBER_POSITION: &str = "position";

impl Tables {
    /// Makes the file a member's, or notes how far a member's is.
    pub(crate) fn claim(&self, position: &[u8]) -> Result<(), Fault> {
        let txn = self.database.begin_write()?;
        txn.open_table(STORE)?.insert(STORE_FORMAT, FORMAT_OF_MEMBER)?;
        txn.open_table(MEMBER)?.insert(MEMBER_POSITION, position)?;
        commit_durably(txn)
    }

    /// How far the cluster's log is applied.
    pub(crate) fn position(&self) -> Result<Vec<u8>, Fault> {
        position_in(&self.database.begin_read()?)
    }

    /// Runs `apply` in one transaction that also notes the position. The transaction is lost with the process
    /// unless a durable one follows.
    pub(crate) fn advance<T>(
        &self,
        position: &[u8],
        apply: impl FnOnce(&mut Changes<'_>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let mut txn = self.database.begin_write()?;
        txn.set_durability(Durability::None).expect("nobody makes savepoints");
        let (value, ..) = Changes::run(&txn, apply)?;
        txn.open_table(MEMBER)?.insert(MEMBER_POSITION, position)?;
        txn.commit()?;
        Ok(value)
    }

    /// Makes everything durable that was committed before.
    pub(crate) fn flush(&self) -> Result<(), Fault> {
        commit_durably(self.database.begin_write()?)
    }

    /// What the file holds at this moment, whatever is written later.
    pub(crate) fn view(&self) -> Result<ReadTransaction, Fault> {
        Ok(self.database.begin_read()?)
    }

    /// Adds rows of another member's file to one that nobody uses yet.
    pub(crate) fn fill(&self, rows: &Rows) -> Result<(), Fault> {
        // Durable, although a crash gives them up: what is not stays in memory.
        let txn = self.database.begin_write()?;
        {
            let mut values = txn.open_table(VALUES)?;
            let mut bound = txn.open_table(LEASE_KEYS)?;
            for (key, row) in &rows.values {
                let (decoded, stored) = (decode_key(key)?, decode_row(row)?);
                values.insert(key.as_ref(), row.as_ref())?;
                if let Some(lease) = stored.lease {
                    bound.insert(lease_key(lease, &decoded).as_slice(), ())?;
                }
            }
            let mut leases = txn.open_table(LEASES)?;
            for (lease, ttl_ms) in &rows.leases {
                leases.insert(lease, ttl_ms)?;
            }
            if let Some(version) = rows.version {
                txn.open_table(STORE)?.insert(STORE_VERSION, version)?;
            }
        }
        Ok(txn.commit()?)
    }
}

/// With both flushes, and so that an opening after a crash has nothing to repair.
fn commit_durably(mut txn: WriteTransaction) -> Result<(), Fault> {
    txn.set_two_phase_commit(true);
    txn.set_quick_repair(true);
    Ok(txn.commit()?)
}

pub(crate) fn position_in(read: &ReadTransaction) -> Result<Vec<u8>, Fault> {
    let found = read.open_table(MEMBER)?.get(MEMBER_POSITION)?.map(|found| found.value().to_vec());
    found.ok_or_else(|| Fault::Row("the file of a member names no position".to_string()))
}

/// Rows as they lie in the tables, on their way to another member.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rows {
    /// The last version given; in the first part only.
    version: Option<u64>,
    /// Leases and their times to live in milliseconds; in the first part only.
    leases: Vec<(u64, u64)>,
    /// Encoded keys and rows, in the order of keys.
    values: Vec<(Bytes, Bytes)>,
}

impl Rows {
    /// Reads the part that begins after the key `after`, or the first one. It ends once it has `bytes_max`.
    /// Without rows, there are no more.
    pub(crate) fn read(
        read: &ReadTransaction,
        after: Option<&Bytes>,
        bytes_max: usize,
    ) -> Result<Rows, Fault> {
        let mut rows = Rows::default();
        if after.is_none() {
            rows.version = Some(last_version(&read.open_table(STORE)?)?);
            for row in read.open_table(LEASES)?.iter()? {
                let (lease, ttl_ms) = row?;
                rows.leases.push((lease.value(), ttl_ms.value()));
            }
        }
        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.as_ref()));
        let mut bytes = 0;
        for row in read.open_table(VALUES)?.range((start, Bound::Unbounded))? {
            let (key, row) = row?;
            let (key, row) = (key.value(), row.value());
            bytes += key.len() + row.len();
            rows.values.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(row)));
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(rows)
    }

    /// The key after which the next part begins; none after the last one.
    pub(crate) fn last_key(&self) -> Option<&Bytes> {
        self.values.last().map(|(key, _)| key)
    }
}
