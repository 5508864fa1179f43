//! The mark of a replica's directory: which cluster and shard it belongs to (`docs/formats/shard-copy.md`). A directory of
//! another store is never opened as a replica, so it is not served, overwritten or deleted.
//!
//! The crate above decides about the directories that a starting node finds, because metadata knows more than the marks.

use std::io;

use serde::{Deserialize, Serialize};
use thetis_journal::{Disk, SealedFile};
use thetis_types::ShardId;

use crate::identity::{self, Identity};
use crate::ids::ReplicaId;
use crate::replica::Replica;
use crate::service::ReplicaService;
use crate::state_file::StateFile;
use crate::wire::Refusal;

pub(crate) const FILE: StateFile<'_> = StateFile { name: "copy.cluster", magic: *b"THTSCLUS" };

/// Names a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mark {
    /// Its id.
    pub cluster: u128,
    /// The ids that it had before it was forced to begin anew, ascending.
    pub former: Vec<u128>,
}

/// The directory of a running replica has a foreign mark.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct ForeignMark(String);

/// The number of the shard, and its cluster.
type Fields = (u32, Mark);

impl Mark {
    /// Fails with [`ForeignMark`] if the mark on `disk` is not that of `shard` in this cluster. One that cannot be read passes.
    fn check(&self, shard: ShardId, disk: &dyn Disk) -> io::Result<()> {
        let (number, mark) = FILE.read::<Fields>(disk).ok().flatten().unzip();
        let found = Directory { mark, shard: number.map(ShardId), ..Directory::default() };
        let foreign =
            found.objection(shard, self.cluster).map(|it| ForeignMark(refusal(shard, &it)));
        foreign.map_or(Ok(()), |it| Err(io::Error::other(it)))
    }

    fn write(&self, shard: ShardId, disk: &dyn Disk) -> io::Result<()> {
        FILE.write(disk, &(shard.0, self))?;
        disk.sync_dir()
    }

    /// Writes the mark unless `found` has it. A replica works without it, for instance on a full disk.
    fn renew(&self, shard: ShardId, disk: &dyn Disk, found: Option<&Mark>) {
        if found != Some(self)
            && let Err(error) = self.write(shard, disk)
        {
            tracing::debug!(%shard, %error, "the directory of a replica is not marked yet");
        }
    }
}

/// What a directory says about its owner.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    /// Its mark, if that can be read.
    pub mark: Option<Mark>,
    /// Whether it has a file for the mark, which may be damaged.
    pub is_marked: bool,
    /// The shard that its files name.
    pub shard: Option<ShardId>,
    /// The id of its replica, if that can be read.
    pub replica: Option<ReplicaId>,
    /// Whether it has any state file of a replica.
    pub is_replica: bool,
    /// Whether it has a journal file.
    pub has_journal: bool,
}

impl Directory {
    /// Looks at a directory. Takes no lock and changes nothing.
    ///
    /// # Errors
    /// Disk errors that do not indicate damage to a file.
    pub fn look(disk: &dyn Disk) -> io::Result<Directory> {
        let names = disk.list()?;
        let (shard, mark) = FILE.read_if_sound::<Fields>(disk)?.unzip();
        let identity = Identity::read(disk)?;
        Ok(Directory {
            mark,
            is_marked: names.iter().any(|name| name == FILE.name),
            shard: identity.as_ref().map(|it| it.shard).or(shard).map(ShardId),
            replica: identity.map(|it| it.replica),
            is_replica: names.iter().any(|name| name.starts_with(identity::NAME)),
            has_journal: names.iter().any(|name| SealedFile::sequence_of(name).is_some()),
        })
    }

    /// Why this is certainly not a directory of `shard` in the cluster `own`, as the end of a sentence about it.
    #[must_use]
    pub fn objection(&self, shard: ShardId, own: u128) -> Option<String> {
        if let Some(other) = self.mark.as_ref().map(|it| it.cluster).filter(|it| *it != own) {
            return Some(format!("belongs to the cluster {other:x}, and this one is {own:x}"));
        }
        if let Some(other) = self.shard.filter(|it| *it != shard) {
            return Some(format!("has a replica of {other}, not of {shard}"));
        }
        (self.has_journal && !self.is_replica)
            .then(|| "has the journal of a store that ran without a cluster".to_owned())
    }
}

impl ReplicaService {
    /// Marks the directories of `shards` as those of this cluster. From now on, new directories get the mark too, and
    /// those of other stores are refused. Call it once, before any replica is used.
    ///
    /// # Errors
    /// The mark of a former cluster could not be replaced. It would be refused later.
    pub fn claim(&self, mark: Mark, shards: &[(ShardId, Directory)]) -> io::Result<()> {
        let mark = self.mark.get_or_init(|| mark);
        for (shard, found) in shards {
            let disk = (self.directories)(*shard);
            if found.mark.as_ref().is_some_and(|it| it.cluster != mark.cluster) {
                mark.write(*shard, &*disk?)?;
            } else if let Ok(disk) = disk {
                mark.renew(*shard, &*disk, found.mark.as_ref());
            }
        }
        Ok(())
    }

    /// Refuses the directory of another store, and marks any other. From now on, `disk` refuses a foreign mark by itself:
    /// a fence that came before the next scrub would write this replica's id there, and the next start would trust it.
    pub(crate) fn admit(&self, shard: ShardId, disk: &dyn Disk) -> Result<(), Refusal> {
        let Some(mark) = self.mark.get() else { return Ok(()) };
        let own = mark.clone();
        disk.guard(Box::new(move |found| own.check(shard, found)));
        let found = Directory::look(disk)?;
        if let Some(objection) = found.objection(shard, mark.cluster) {
            return Err(Refusal::failed(refusal(shard, &objection)));
        }
        mark.renew(shard, disk, found.mark.as_ref());
        Ok(())
    }

    /// Writes a lost mark again, or stops the replica if its directory has been exchanged. Returns whether it goes on.
    pub(crate) fn scrub_mark(&self, replica: &Replica) -> bool {
        let (shard, disk) = (replica.shard(), &**replica.disk());
        let Some(mark) = self.mark.get() else { return true };
        if FILE.read::<Fields>(disk).is_ok_and(|it| it == Some((shard.0, mark.clone()))) {
            return true;
        }
        match Directory::look(disk).map_err(io::Error::downcast) {
            // Files without state files are damage here: the replica may have written them since those were deleted.
            Ok(found) => {
                let replica_found = Directory { is_replica: true, ..found.clone() };
                match replica_found.objection(shard, mark.cluster) {
                    Some(objection) => replica.disown(refusal(shard, &objection)),
                    None => mark.renew(shard, disk, found.mark.as_ref()),
                }
            }
            Err(Ok(ForeignMark(why))) => replica.disown(why),
            // The rest of the scrub reports a disk that fails.
            Err(Err(_)) => {}
        }
        replica.stop().why().is_none()
    }
}

fn refusal(shard: ShardId, objection: &str) -> String {
    format!("the directory for {shard} {objection}; move it out of the data directory")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;

    use thetis_journal::OsDisk;
    use thetis_journal::sim::SimDisk;

    use super::*;
    use crate::Tcp;

    const SHARD: ShardId = ShardId(3);

    fn node(cluster: u128, disk: &SimDisk) -> Arc<ReplicaService> {
        node_on(cluster, Arc::new(disk.clone()))
    }

    fn node_on(cluster: u128, disk: Arc<dyn Disk>) -> Arc<ReplicaService> {
        let service = ReplicaService::new(move |_| Ok(Arc::clone(&disk)), Arc::new(Tcp::default()));
        service.claim(Mark { cluster, former: vec![1] }, &[]).unwrap();
        service
    }

    #[test]
    fn a_mark_has_the_documented_bytes() {
        let disk = SimDisk::new(1);
        node(258, &disk).id(SHARD).unwrap();
        let file = disk.open(FILE.name).unwrap();
        assert_eq!(file.len().unwrap(), 21);
        assert_eq!(file.read_vec(16, 5).unwrap(), [3, 0x82, 2, 1, 1]);
    }

    #[test]
    fn the_directory_of_another_cluster_is_neither_fenced_nor_erased() {
        let disk = SimDisk::new(1);
        let usage = node(7, &disk).usage(SHARD).unwrap();
        let (files, other) = (disk.list().unwrap(), node(8, &disk));
        let refused = other.fence(SHARD, 5).unwrap_err().to_string();
        assert!(refused.contains("belongs to the cluster 7, and this one is 8"), "{refused}");
        other.erase(SHARD, usage, || Ok(())).unwrap_err();
        assert_eq!(disk.list().unwrap(), files);
        assert_eq!(node(7, &disk).usage(SHARD).unwrap(), usage);
    }

    #[test]
    fn a_running_node_refuses_the_directory_of_the_cluster_that_it_was_forced_from() {
        let disk = SimDisk::new(1);
        node(1, &disk).id(SHARD).unwrap();
        let refused = node(7, &disk).id(SHARD).unwrap_err().to_string();
        assert!(refused.contains("belongs to the cluster 1, and this one is 7"), "{refused}");
    }

    #[test]
    fn a_lost_mark_is_written_again_and_a_foreign_one_stops_the_replica() {
        let disk = SimDisk::new(1);
        let service = node(7, &disk);
        service.id(SHARD).unwrap();
        let shards = [(SHARD, Vec::new())].into();
        disk.remove(FILE.name).unwrap();
        service.scrub_now(&shards).unwrap();
        assert_eq!(Directory::look(&disk).unwrap().mark.unwrap().cluster, 7);
        Mark { cluster: 8, former: Vec::new() }.write(SHARD, &disk).unwrap();
        service.scrub_now(&shards).unwrap();
        assert!(service.stopped()[0].1.contains("the cluster 8"));
        service.fence(SHARD, 5).unwrap_err();
    }

    /// Puts a replica of cluster 8 in the place of a running one of cluster 7, which is fenced before its next scrub.
    fn fence_after(replace: impl FnOnce(&Path, &Path)) {
        let home = tempfile::tempdir().unwrap();
        let (own, other) = (home.path().join("own"), home.path().join("other"));
        let node_at = |cluster, path| node_on(cluster, Arc::new(OsDisk::of_replica(path).unwrap()));
        let id = node_at(8, &other).id(SHARD).unwrap();
        let service = node_at(7, &own);
        service.id(SHARD).unwrap();
        replace(&other, &own);

        let refused = service.fence(SHARD, 5).unwrap_err().to_string();
        assert!(refused.contains("belongs to the cluster 8"), "{refused}");
        service.disk_of(SHARD).unwrap().remove(identity::NAME).unwrap_err();
        assert_eq!(Directory::look(&OsDisk::existing(&own).unwrap()).unwrap().replica, Some(id));
        service.scrub_now(&[(SHARD, Vec::new())].into()).unwrap();
        assert!(service.stopped()[0].1.contains("the cluster 8"));
    }

    #[test]
    fn a_fence_changes_nothing_in_a_directory_that_has_just_been_exchanged() {
        fence_after(|other, own| {
            fs::remove_dir_all(own).unwrap();
            fs::rename(other, own).unwrap();
        });
    }

    #[test]
    fn a_fence_does_not_adopt_files_that_have_just_been_copied_in() {
        fence_after(|other, own| {
            for name in fs::read_dir(other).unwrap().map(|it| it.unwrap().file_name()) {
                fs::copy(other.join(&name), own.join(&name)).unwrap();
            }
        });
    }
}
