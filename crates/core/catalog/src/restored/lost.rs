//! What keeps restored metadata from doing harm by the changes that it has lost: sessions end, and the ids of lost schemas
//! are not used again.

use thetis_meta::{MetaError, MetaStore, Table, Write, delete_under, keyspace, write_all};
use thetis_stream::Store;

use super::damaged_backup_key;
use crate::bucket::missed;

const FIRST_SCHEMA_ID: Table<u32> = Table::binary(&keyspace::FIRST_SCHEMA_ID);

/// More than a registry gives out between two restores.
const SCHEMA_IDS_SKIPPED: u64 = 1 << 20;

/// Leaves half of the ids that clients can decode.
const FIRST_SCHEMA_ID_MAX: u32 = 1 << 30;

/// Numbers in the metadata that only a restore makes fall. A node keeps them beside its checksums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HighWaterMarks {
    /// The changes that were acknowledged before the bucket had them.
    pub missed_changes: u64,
    /// The lowest id of a new schema.
    pub first_schema_id: u64,
}

impl HighWaterMarks {
    /// Those of `meta`.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn read(meta: &dyn MetaStore) -> Result<HighWaterMarks, MetaError> {
        let first_schema_id = first_schema_id(meta)?.into();
        Ok(HighWaterMarks { missed_changes: missed::read(meta)?, first_schema_id })
    }
}

/// Deletes the keys that sign sessions, because metadata from a backup has forgotten which ones were logged out.
///
/// # Errors
/// Metadata failed; call again.
pub fn end_sessions(meta: &dyn MetaStore) -> Result<(), MetaError> {
    delete_under(meta, keyspace::SESSIONS.key(), |_| true)
}

/// Records that an operator goes on with metadata that lacks changes, and once had the marks `seen`.
///
/// # Errors
/// Metadata failed; call again.
pub fn accept_lost_changes(
    meta: &dyn MetaStore,
    seen: HighWaterMarks,
    now_ms: i64,
) -> Result<(), MetaError> {
    // The catalog must not rely on a bucket that was added since, or is as old as the metadata.
    write_all(meta, vec![Write::put(damaged_backup_key(), "")])?;
    skip_schema_ids(meta, seen.first_schema_id + SCHEMA_IDS_SKIPPED, now_ms)
}

/// If no bucket has supplied the changes since the backup, says so, and keeps the ids of lost schemas from being used again.
pub(super) fn note(meta: &dyn MetaStore, store: &Store) -> Result<Option<String>, MetaError> {
    let cause = match store.engines().objects {
        None => "there is no bucket",
        Some(_) if meta.get(&damaged_backup_key())?.is_some() => {
            "the bucket's backup is damaged or incomplete"
        }
        Some(_) => return Ok(None),
    };
    skip_schema_ids(meta, 0, store.stamp_ms())?;
    Ok(Some(format!(
        "{cause}, so later changes of settings, users, ACLs, schemas, links and Pulsar's transactions are lost"
    )))
}

/// The lowest id that a new schema may get. After a restore, records may carry lower ids that the metadata lacks.
///
/// # Errors
/// Metadata failed.
pub fn first_schema_id(meta: &dyn MetaStore) -> Result<u32, MetaError> {
    Ok(FIRST_SCHEMA_ID.get_if_readable(meta, &FIRST_SCHEMA_ID.key())?.unwrap_or(0))
}

/// Raises the lowest id to `least`, and to the minutes since 1970, which are far above the ids in use.
fn skip_schema_ids(meta: &dyn MetaStore, least: u64, now_ms: i64) -> Result<(), MetaError> {
    let wanted = least.max(u64::try_from(now_ms / 60_000).unwrap_or(0));
    let wanted = u32::try_from(wanted).unwrap_or(u32::MAX).min(FIRST_SCHEMA_ID_MAX);
    FIRST_SCHEMA_ID.store(meta, FIRST_SCHEMA_ID.key(), &wanted.max(first_schema_id(meta)?))
}
