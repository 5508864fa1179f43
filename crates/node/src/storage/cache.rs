//! Where a node caches objects on its disk, and the emptying of caches that are not in use: nothing else would take deleted
//! records out of them. The directory may also hold files of the operator, which stay.

use std::fs;
use std::io;
use std::path::Path;

use thetis_types::ShardId;
use thetis_wal::object::empty_disk_cache;

/// The directory of cached objects, in the data directory. In a cluster it has one for each shard.
pub(super) const CACHE: &str = "cache";

/// Empties the caches of all shards but the `served` ones, and that of a node that ran alone. The directories stay, because a
/// shard may be opening.
pub(crate) fn empty_others(data: &Path, served: &[ShardId]) -> io::Result<()> {
    let directory = data.join(CACHE);
    empty_disk_cache(&directory)?;
    for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
        if served.iter().all(|shard| entry.file_name() != *shard.to_string()) {
            empty_disk_cache(&entry.path())?;
        }
    }
    Ok(())
}

/// Removes the cache of a shard that has left the node, if there is one. What remains is left to [`empty_others`].
pub(super) fn remove(data: &Path, shard: ShardId) {
    let directory = data.join(CACHE).join(shard.to_string());
    let _ = empty_disk_cache(&directory).and_then(|()| fs::remove_dir(&directory));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cached_ranges_of_other_shards_are_deleted() {
        let data = tempfile::tempdir().unwrap();
        let (served, other, gone) = (ShardId(0), ShardId(1), ShardId(2));
        let files = [
            ("1-2-0-10.part".to_owned(), false),
            (format!("{served}/1-2-0-10.part"), true),
            (format!("{other}/1-2-0-10.part"), false),
            ("download.part".to_owned(), true),
            (format!("{other}/notes"), true),
            (format!("{gone}/notes"), true),
            ("bucket/objects/1".to_owned(), true),
        ];
        let path = |name: &str| data.path().join(CACHE).join(name);
        for (name, _) in &files {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), "bytes").unwrap();
        }
        remove(data.path(), gone);
        empty_others(data.path(), &[served]).unwrap();
        for (name, stays) in files {
            assert_eq!(path(&name).exists(), stays, "{name}");
        }
    }
}
