//! Decides whether the journals that a starting node finds belong to its cluster (docs/formats/shard-copy.md#the-mark). It
//! comes before the node registers, and changes nothing unless all of them do.

use std::collections::BTreeSet;

use thetis_catalog::shard_key;
use thetis_journal::Disk;
use thetis_meta::MetaStore;
use thetis_meta::keyspace::OLDER_JOURNAL;
use thetis_replication::{Directory, Mark, ReplicaService};
use thetis_types::ShardId;

use crate::Error;
use crate::records::State;
use crate::registration::retry;

/// What the directories of a node's journals say about their owners.
#[derive(Default)]
pub struct Directories(Vec<(ShardId, Directory)>);

fn refuse(shard: ShardId, objection: Option<String>) -> Result<(), Error> {
    objection.map_or(Ok(()), |objection| Err(Error::ForeignJournal { shard, objection }))
}

const UNKNOWN: &str = "has a replica that this cluster does not know";

impl Directories {
    /// Looks at the directory of `shard`.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn add(&mut self, shard: ShardId, disk: &dyn Disk) -> std::io::Result<()> {
        self.0.push((shard, Directory::look(disk)?));
        Ok(())
    }

    /// For a node that is about to create a cluster. It may bring only the journal that it had when it ran alone.
    ///
    /// # Errors
    /// [`Error::ForeignJournal`].
    pub fn check_founding(&self) -> Result<(), Error> {
        self.0.iter().try_for_each(|(shard, found)| {
            let is_foreign = found.has_journal && (found.is_replica || *shard != ShardId(0));
            refuse(*shard, is_foreign.then(|| "has a journal of an earlier cluster".to_owned()))
        })
    }

    /// For a node that is about to join `cluster` as a new one. It may bring only replicas with that cluster's mark.
    ///
    /// # Errors
    /// [`Error::ForeignJournal`].
    pub fn check_joining(&self, cluster: u128) -> Result<(), Error> {
        self.check_marks(cluster)?;
        self.0.iter().try_for_each(|(shard, found)| {
            refuse(*shard, (found.has_journal && !found.is_marked).then(|| UNKNOWN.to_owned()))
        })
    }

    /// What can be said without metadata. It also refuses the directories of a cluster that was just forced to begin anew.
    ///
    /// # Errors
    /// [`Error::ForeignJournal`].
    pub fn check_marks(&self, cluster: u128) -> Result<(), Error> {
        let check = |(shard, found): &(ShardId, Directory)| {
            refuse(*shard, found.objection(*shard, cluster))
        };
        self.0.iter().try_for_each(check)
    }

    /// Marks the directories as those of `cluster`, for the node of this `name`, and has `service` refuse all others.
    ///
    /// # Errors
    /// [`Error::ForeignJournal`]; the last failure of metadata if `keep_waiting` returns false; a mark cannot be written.
    pub fn claim(
        &self,
        service: &ReplicaService,
        meta: &dyn MetaStore,
        (cluster, name): (u128, u64),
        keep_waiting: &dyn Fn(&Error) -> bool,
    ) -> Result<(), Error> {
        let state = retry(keep_waiting, || State::read(meta))?;
        let is_unmixed = self.check_marks(cluster).is_ok();
        let read = || if is_unmixed { Ok(BTreeSet::new()) } else { unopened_shards(meta, &state) };
        let unopened = retry(keep_waiting, read)?;
        Ok(service.claim(self.judge((cluster, name), &state, &unopened)?, &self.0)?)
    }

    /// The mark that all directories are to get.
    fn judge(
        &self,
        (cluster, name): (u128, u64),
        state: &State,
        unopened: &BTreeSet<ShardId>,
    ) -> Result<Mark, Error> {
        let is_named = |shard: &ShardId, found: &Directory| {
            let mut named = state.replicas.get(shard).into_iter().flatten();
            named.any(|it| Some(it.copy) == found.replica.map(|id| id.0))
        };
        // A forced new cluster has a new id and the same replicas. The old cluster, if it runs again, names them too, and so
        // does another that was forced from it. So a shard takes over a directory only until it has been opened.
        let is_first_start = state.terms.keys().all(|it| unopened.contains(it));
        let may_take = |shard: &ShardId, mark: &Mark| {
            mark.cluster == cluster || is_first_start || unopened.contains(shard)
        };
        let marks = self.0.iter().filter(|(shard, it)| is_named(shard, it));
        let marks =
            marks.filter_map(|(shard, it)| it.mark.as_ref().filter(|it| may_take(shard, it)));
        let mut former = BTreeSet::new();
        for mark in marks.filter(|it| !it.former.contains(&cluster)) {
            former.extend(mark.former.iter().chain([&mark.cluster]).filter(|it| **it != cluster));
        }
        let own = Mark { cluster, former: former.into_iter().collect() };
        // Then an unmarked directory may be a replica that the shard has given up.
        let is_upgrade = state.nodes.values().find(|it| it.name == name).is_some_and(|record| {
            record.generation.is_none()
                || self.0.iter().any(|(shard, it)| !it.is_marked && is_named(shard, it))
        });
        for (shard, found) in &self.0 {
            let is_brought = *shard == ShardId(0) && !state.knows(*shard) && !found.is_replica;
            if !is_brought {
                let taken = found.mark.as_ref().filter(|it| may_take(shard, it));
                let former = taken.map(|it| it.cluster).filter(|it| own.former.contains(it));
                refuse(*shard, found.objection(*shard, former.unwrap_or(cluster)))?;
                let is_known = found.is_marked || is_upgrade || is_named(shard, found);
                refuse(*shard, (found.has_journal && !is_known).then(|| UNKNOWN.to_owned()))?;
            }
        }
        Ok(own)
    }
}

/// The shards that no node has opened since they were forced to go on with an older journal.
fn unopened_shards(meta: &dyn MetaStore, state: &State) -> Result<BTreeSet<ShardId>, Error> {
    let mut unopened = BTreeSet::new();
    for &shard in state.terms.keys() {
        if meta.get(&shard_key(shard).join(&OLDER_JOURNAL.key()))?.is_some() {
            unopened.insert(shard);
        }
    }
    Ok(unopened)
}

#[cfg(test)]
mod tests {
    use thetis_meta::Version;
    use thetis_replication::ReplicaId;

    use super::*;
    use crate::records::{ReplicaRecord, Term};

    const CLUSTER: u128 = 7;
    const NAMED: u64 = 100;

    fn replica(id: u64, mark: Option<(u128, &[u128])>) -> Directory {
        Directory {
            mark: mark.map(|(cluster, former)| Mark { cluster, former: former.to_vec() }),
            is_marked: mark.is_some(),
            replica: Some(ReplicaId(id)),
            is_replica: true,
            ..lone()
        }
    }

    fn lone() -> Directory {
        Directory { has_journal: true, ..Directory::default() }
    }

    /// The former ids of the cluster, if a node whose last start had `generation` accepts these for shards 0 and 1.
    fn judge(generation: Option<u64>, found: &[Directory]) -> Option<Vec<u128>> {
        judge_forced(generation, found, &[0, 1])
    }

    fn judge_forced(
        generation: Option<u64>,
        found: &[Directory],
        unopened: &[u32],
    ) -> Option<Vec<u128>> {
        let mut state = crate::tests::states::with_nodes(1);
        let record = state.nodes.get_mut(&1).unwrap();
        (record.name, record.generation) = (11, generation);
        state.terms.extend([0, 1].map(|it| (ShardId(it), (Term::new(1, None), Version(1)))));
        state.replicas.insert(ShardId(0), vec![ReplicaRecord { node: 2, copy: NAMED }]);
        let directories = Directories((0..).map(ShardId).zip(found.iter().cloned()).collect());
        let unopened = unopened.iter().copied().map(ShardId).collect();
        directories.judge((CLUSTER, 11), &state, &unopened).ok().map(|it| it.former)
    }

    #[test]
    fn the_journal_of_another_store_is_refused() {
        let swapped = Directory { shard: Some(ShardId(1)), ..replica(1, Some((CLUSTER, &[]))) };
        let of_forced_copy = replica(NAMED, Some((8, &[CLUSTER])));
        for found in [replica(1, Some((8, &[]))), replica(1, None), lone(), swapped, of_forced_copy]
        {
            assert_eq!(judge(Some(1), std::slice::from_ref(&found)), None, "{found:?}");
        }
        assert_eq!(judge(None, &[lone()]), None);
    }

    #[test]
    fn the_directories_of_an_earlier_release_are_accepted() {
        assert_eq!(judge(None, &[replica(1, None)]), Some(vec![]));
        assert_eq!(judge(Some(1), &[replica(NAMED, None), replica(1, None)]), Some(vec![]));
    }

    #[test]
    fn a_forced_new_cluster_keeps_the_directories_of_the_old_one() {
        let found = [replica(NAMED, Some((6, &[5]))), replica(1, Some((5, &[])))];
        assert_eq!(judge(Some(1), &found), Some(vec![5, 6]));
    }

    #[test]
    fn a_shard_that_has_been_opened_takes_no_directory_of_a_related_cluster() {
        let (original, sibling) = (Some((6, &[][..])), Some((8, &[6][..])));
        for mark in [original, sibling] {
            assert_eq!(judge_forced(Some(1), &[replica(NAMED, mark)], &[1]), None);
        }
        let copied_in = [replica(NAMED, Some((CLUSTER, &[6]))), replica(1, original)];
        assert_eq!(judge_forced(Some(1), &copied_in, &[1]), Some(vec![6]));
        assert_eq!(judge_forced(Some(1), &copied_in, &[]), None);
    }

    #[test]
    fn only_a_lone_journal_founds_and_only_marked_replicas_join() {
        let of = |found| Directories(vec![(ShardId(0), found)]);
        of(lone()).check_founding().unwrap();
        of(lone()).judge((CLUSTER, 11), &State::default(), &BTreeSet::new()).unwrap();
        of(replica(1, None)).check_founding().unwrap_err();
        of(replica(1, Some((CLUSTER, &[])))).check_joining(CLUSTER).unwrap();
        for found in [lone(), replica(1, None), replica(1, Some((8, &[])))] {
            of(found).check_joining(CLUSTER).unwrap_err();
        }
    }
}
