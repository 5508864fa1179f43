//! Counts the changes that were acknowledged before the bucket had them (docs/formats/bucket.md). The count is backed up
//! like those changes, so it tells whether restored metadata is newer than the bucket's backup.

use bytes::Bytes;
use thetis_meta::record::RecordKind;
use thetis_meta::{Key, MetaError, MetaStore, Write};

use super::kept::Records;

const MISSED: RecordKind = RecordKind { kind: 0x0212, schema: 1 };

pub(crate) fn key() -> Key {
    Key::of("backup").word("missed")
}

fn count(value: Option<&Bytes>) -> u64 {
    let payload = value.and_then(|it| MISSED.open(it).ok()).map(|(_, payload)| payload);
    payload.and_then(|it| it[..].try_into().ok()).map_or(0, u64::from_le_bytes)
}

pub(crate) fn read(meta: &dyn MetaStore) -> Result<u64, MetaError> {
    Ok(count(meta.get(&key())?.as_ref().map(|it| &it.value)))
}

/// Counts a change. `meta` must be the store that is backed up. The change has happened either way, so this cannot fail.
pub(crate) fn note(meta: &dyn MetaStore) {
    let next = |count: u64| Write::put(key(), MISSED.seal(&count.saturating_add(1).to_le_bytes()));
    if let Err(error) = read(meta).and_then(|count| meta.write(next(count))) {
        tracing::debug!(%error, "a change that the bucket lacks is not counted");
    }
}

/// Whether `meta` has changes that the bucket, which has `saved`, never got.
pub(super) fn is_newer(meta: &dyn MetaStore, saved: &Records) -> Result<bool, MetaError> {
    Ok(read(meta)? > count(saved.get(&key())))
}
