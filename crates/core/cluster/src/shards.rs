//! Looks up what a shard is for and where its home is, and founds it. A node brings its first shard when it joins. Further ones
//! succeed a shard that is full or closed, or are founded for a reassignment; `retire` ends them.

use std::collections::BTreeSet;

use thetis_catalog::bucket::refresh::shards_of_stored_topics;
use thetis_meta::{Condition, MetaStore, UPDATE_ATTEMPTS_MAX, Write, contended};
use thetis_types::{ShardId, set_of};

use crate::identity::fence_node;
use crate::local::LocalNode;
use crate::records::{
    self, Purpose, REPLICAS, ReplicaRecord, SHARDS, ShardRecord, State, TERMS, Term,
};
use crate::{Error, placement};

/// The number of the first shard that no node has brought. Lower ones belong to the numbers of nodes.
pub(crate) const FURTHER_SHARDS: ShardId = ShardId(1 << 22);

impl ShardRecord {
    /// What holds for a shard without a record.
    fn implied(shard: ShardId) -> ShardRecord {
        ShardRecord { home: bringer(shard), ..ShardRecord::default() }
    }
}

/// The shard that a node brings when it joins.
pub(crate) fn first_shard(node: u32) -> ShardId {
    ShardId(node - 1)
}

/// The node whose first shard this is, if there is such a node.
pub(crate) fn bringer(shard: ShardId) -> u32 {
    shard.0 + 1
}

impl State {
    /// Refuses what nodes of 0.2.0 would not understand.
    pub(crate) fn check_level(&self) -> Result<(), Error> {
        if self.level < SHARDS.level { Err(Error::LowLevel) } else { Ok(()) }
    }

    pub(crate) fn record(&self, shard: ShardId) -> ShardRecord {
        self.shards.get(&shard).cloned().unwrap_or_else(|| ShardRecord::implied(shard))
    }

    pub(crate) fn purpose(&self, shard: ShardId) -> Purpose {
        self.shards.get(&shard).map(|record| record.purpose).unwrap_or_default()
    }

    /// The node that should lead a shard, unless that was removed.
    pub(crate) fn home(&self, shard: ShardId) -> Option<u32> {
        let home = self.shards.get(&shard).map_or(bringer(shard), |record| record.home);
        self.nodes.contains_key(&home).then_some(home)
    }

    /// The shards with this home and purpose.
    pub(crate) fn shards_of(&self, node: u32, purpose: Purpose) -> impl Iterator<Item = ShardId> {
        let is_its =
            move |it: &ShardId| self.home(*it) == Some(node) && self.purpose(*it) == purpose;
        self.terms.keys().copied().filter(is_its)
    }

    /// Whether a shard has been founded, whatever became of it.
    pub(crate) fn knows(&self, shard: ShardId) -> bool {
        self.terms.contains_key(&shard) || self.retired.contains_key(&shard)
    }
}

/// Changes what is decided about a shard.
pub(crate) fn change_shard(
    meta: &dyn MetaStore,
    shard: ShardId,
    change: impl Fn(&mut ShardRecord),
) -> Result<(), Error> {
    SHARDS.update(meta, &records::shard_record_key(shard), &|stored| {
        let known = stored.clone().unwrap_or_else(|| ShardRecord::implied(shard));
        let mut record = known.clone();
        change(&mut record);
        if record != known {
            *stored = Some(record);
        }
        Ok(())
    })
}

/// Has a shard give up its partitions for ever, and those of their records that are not in a bucket.
pub(crate) fn close_shard(meta: &dyn MetaStore, shard: ShardId) -> Result<(), Error> {
    change_shard(meta, shard, |record| {
        record.purpose = Purpose::Closed;
        record.replicas.clear();
    })
}

/// Founds a further shard, with all its replicas: partitions that move there must not be on one disk only.
pub(crate) fn found_further(
    local: &LocalNode,
    record: &ShardRecord,
    state: &State,
) -> Result<ShardId, Error> {
    const EPOCH: u64 = 1;
    let meta = local.meta();
    let known = state.shards.keys().chain(state.terms.keys()).chain(state.retired.keys());
    let named = shards_of_stored_topics(meta)?;
    let first = known.chain(&named).map(|it| ShardId(it.0 + 1)).fold(FURTHER_SHARDS, ShardId::max);
    // CRASH: the record takes the number. Without a term it is no shard.
    let shard = take_number(meta, first, record)?;
    let nodes = placement::first_nodes(record.home, &record.replicas, state);
    let replicas = new_replicas(local, shard, EPOCH, &nodes, state).inspect_err(|_| {
        // Otherwise each try would leave one. Should this fail, it is only a number that nothing uses.
        let _ = meta.write(Write::delete(records::shard_record_key(shard)));
    })?;
    let term = Term::new(EPOCH, Some(record.home));
    let writes = [
        REPLICAS.put(records::replicas_key(shard), &replicas),
        TERMS.put(records::term_key(shard), &term),
    ];
    let _ = meta.batch(writes.map(|write| write.only_if(Condition::Absent)).into())?;
    tracing::info!(%shard, home = record.home, purpose = ?record.purpose, "created a shard");
    Ok(shard)
}

/// Stores `record` under the first free number from `first` on. A caller that is refused reads the state again, and so
/// begins after the numbers that were taken.
fn take_number(
    meta: &dyn MetaStore,
    first: ShardId,
    record: &ShardRecord,
) -> Result<ShardId, Error> {
    for shard in (first.0..).map(ShardId).take(UPDATE_ATTEMPTS_MAX) {
        let write = SHARDS.put(records::shard_record_key(shard), record);
        if meta.write(write.only_if(Condition::Absent))?.done().is_some() {
            return Ok(shard);
        }
    }
    Err(contended(&records::shard_record_key(first)).into())
}

/// Has `nodes` make replicas that obey `epoch`. Only the first must respond; the leader makes up for others.
pub(crate) fn new_replicas(
    local: &LocalNode,
    shard: ShardId,
    epoch: u64,
    nodes: &[u32],
    state: &State,
) -> Result<Vec<ReplicaRecord>, Error> {
    let mut replicas: Vec<ReplicaRecord> = Vec::new();
    for &node in nodes {
        match fence_node(local, node, &replicas, shard, epoch, state).map_err(|it| it.to_string()) {
            // A copied directory. The leader gives it an id of its own.
            Ok((replica, _)) if replicas.iter().any(|it| it.copy == replica.copy) => {}
            Ok((replica, _)) => replicas.push(replica),
            Err(why) if replicas.is_empty() => return Err(Error::NotReached { node, why }),
            Err(why) => {
                tracing::debug!(%shard, node, why, "a replica cannot be created there yet")
            }
        }
    }
    Ok(replicas)
}

/// The numbers that no new node gets: those of nodes that were removed, too, and of nodes that restored metadata lacks.
pub(crate) fn given_numbers(
    meta: &dyn MetaStore,
    state: &State,
    is_free: impl Fn(ShardId) -> bool,
) -> Result<BTreeSet<u32>, Error> {
    // The founder's topics are those that it had when it ran alone.
    let named =
        if state.nodes.is_empty() { BTreeSet::new() } else { shards_of_stored_topics(meta)? };
    let shards = state.terms.keys().chain(state.retired.keys()).copied().chain(named);
    let brought = shards.filter(|shard| *shard < FURTHER_SHARDS && !is_free(*shard));
    Ok(set_of(state.nodes.keys().copied().chain(brought.map(bringer))))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use thetis_meta::MemoryStore;
    use thetis_types::clock::ManualClock;

    use super::*;

    #[test]
    fn the_search_for_a_free_number_ends() {
        let meta = MemoryStore::new(Arc::new(ManualClock::default()));
        let record = ShardRecord::default();
        let last = ShardId(FURTHER_SHARDS.0 + u32::try_from(UPDATE_ATTEMPTS_MAX).unwrap() - 1);
        for number in FURTHER_SHARDS.0..last.0 {
            take_number(&meta, ShardId(number), &record).unwrap();
        }
        assert_eq!(take_number(&meta, FURTHER_SHARDS, &record).unwrap(), last);
        assert!(take_number(&meta, FURTHER_SHARDS, &record).unwrap_err().is_retryable());
    }
}
