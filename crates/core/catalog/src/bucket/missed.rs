//! Counts the changes that were acknowledged before the bucket had them (docs/formats/bucket.md). The count is backed up
//! like those changes, so it tells whether restored metadata is newer than the bucket's backup.

use thetis_meta::{MetaError, MetaStore, Table, keyspace};

use super::kept::Records;

const MISSED: Table<u64> = Table::binary(&keyspace::MISSED_CHANGES);

pub(crate) fn read(meta: &dyn MetaStore) -> Result<u64, MetaError> {
    Ok(MISSED.get_if_readable(meta, &MISSED.key())?.unwrap_or(0))
}

/// Counts a change. `meta` must be the store that is backed up. The change has happened either way, so this cannot fail.
pub(crate) fn note(meta: &dyn MetaStore) {
    let store_next = |count: u64| MISSED.store(meta, MISSED.key(), &count.saturating_add(1));
    if let Err(error) = read(meta).and_then(store_next) {
        tracing::debug!(%error, "a change that the bucket lacks is not counted");
    }
}

/// Whether `meta` has changes that the bucket, which has `saved`, never got.
pub(super) fn is_newer(meta: &dyn MetaStore, saved: &Records) -> Result<bool, MetaError> {
    let saved = saved.get(&MISSED.key()).and_then(|it| MISSED.decode(it).ok());
    Ok(read(meta)? > saved.unwrap_or(0))
}
