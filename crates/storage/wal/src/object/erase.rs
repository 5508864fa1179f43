//! Deletes all logs of a shard that is retired. The marker and the numbers of runs stay, so the shard can be opened again and
//! no name is used twice.

use std::io;

use thetis_meta::{KeyRange, MetaStore, Write, keyspace, pages, write_all};
use thetis_object::{ObjectKey, ObjectStore};

use super::piece::ObjectId;
use super::trims::Of;
use super::uploads;

/// Objects that are listed at once.
const LISTED_MAX: usize = 1_000;

fn prefixes() -> [ObjectKey; 5] {
    [
        ObjectId::prefix(),
        Of::Logs.prefix(),
        Of::Streams.prefix(),
        Of::Deleted.prefix(),
        uploads::prefix(),
    ]
}

/// Whether `objects` have anything for [`erase`].
///
/// # Errors
/// The store did not respond.
pub fn has_logs(objects: &dyn ObjectStore) -> io::Result<bool> {
    for prefix in prefixes() {
        if !objects.list(&prefix, None, 1).map_err(io::Error::other)?.objects.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes the objects, and then their metadata records in `meta`.
///
/// INVARIANT(COLLECT-SAFE): `check_retired` is called after each listing, and must fail once the
/// shard is served again. Objects listed before a successful check are dead, however late they are
/// deleted.
///
/// # Errors
/// A store or `check_retired` failed; call again.
pub fn erase(
    objects: &dyn ObjectStore,
    meta: &dyn MetaStore,
    check_retired: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    for prefix in prefixes() {
        let mut after = None;
        loop {
            let page = objects.list(&prefix, after.as_ref(), LISTED_MAX);
            let listed = page.map_err(io::Error::other)?.objects;
            let Some(last) = listed.last() else { break };
            after = Some(last.key.clone());
            check_retired()?;
            listed.iter().try_for_each(|it| objects.delete(&it.key)).map_err(io::Error::other)?;
        }
    }
    // The shard's term fences its former writers, so heads and bitmaps need not.
    for prefix in [
        keyspace::INDEX_HEADS.key(),
        keyspace::INDEX_RECORDS.key(),
        keyspace::OBJECTS.key(),
        keyspace::GONE_LOGS.key(),
        keyspace::DAMAGED_SLICES.key(),
    ] {
        for page in pages(meta, KeyRange::under(prefix)) {
            let deletions =
                page.map_err(io::Error::other)?.into_iter().map(|item| Write::delete(item.key));
            write_all(meta, deletions.collect()).map_err(io::Error::other)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_meta::MemoryStore;
    use thetis_object::memory::MemoryObjects;
    use thetis_types::clock::ManualClock;

    use super::*;
    use crate::object::record;

    #[test]
    fn bitmaps_go_and_run_records_stay() {
        let clock = Arc::new(ManualClock::default());
        let meta = MemoryStore::new(clock.clone());
        let keys = [record::gone_key(7), record::run_key(1)];
        write_all(&meta, keys.clone().map(|key| Write::put(key, "")).into()).unwrap();
        erase(&MemoryObjects::new(clock), &meta, &|| Ok(())).unwrap();
        assert_eq!(keys.map(|key| meta.get(&key).unwrap().is_some()), [false, true]);
    }
}
