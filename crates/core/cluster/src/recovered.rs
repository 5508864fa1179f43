//! The shards of a cluster that `thetis recover` has rebuilt from its bucket (docs/formats/bucket.md). They have
//! streams and objects, but no journal and no leader. The founder brings all of them up, and the nodes that join get the
//! numbers of the lost ones, so each shard moves home again. Retired shards stay retired.

use std::collections::BTreeMap;

use thetis_meta::keyspace::RECOVERED_SHARDS;
use thetis_meta::{Condition, Key, MetaStore, Write, items};
use thetis_types::ShardId;

use crate::Error;
use crate::local::LocalNode;
use crate::records::{Retirement, State, TERMS, Term, term_key};
use crate::shards::{FURTHER_SHARDS, first_shard};

/// How far epochs are raised above the last that reached the bucket. Clients and transaction markers may know later ones.
const EPOCH_MARGIN: u64 = 1_000;

fn key(shard: ShardId) -> Key {
    RECOVERED_SHARDS.key().number(shard.0.into())
}

/// The recovered shards whose home node has not joined yet, each with its first term.
pub(crate) struct Recovered(BTreeMap<ShardId, Term>);

impl Recovered {
    pub(crate) fn read(meta: &dyn MetaStore) -> Result<Recovered, Error> {
        let prefix = RECOVERED_SHARDS.key();
        let mut shards = BTreeMap::new();
        for item in items(meta, prefix.clone()) {
            let item = item?;
            let number = item.key.number_under(&prefix).and_then(|it| u32::try_from(it).ok());
            let last = match item.stored.value.is_empty() {
                true => Term::new(0, None),
                false => TERMS.decode_at(&item.key, &item.stored.value)?,
            };
            // The recovery may have written records for it.
            let retired = last.retired.map(|_| Retirement::Erasing);
            let first = Term { retired, ..Term::new(last.epoch + EPOCH_MARGIN, None) };
            shards.extend(number.map(|number| (ShardId(number), first)));
        }
        Ok(Recovered(shards))
    }

    /// Whether the number of the shard's home node is free.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.0.contains_key(&shard)
    }

    /// Those that were not retired.
    pub(crate) fn in_use(&self) -> impl Iterator<Item = ShardId> {
        self.0.iter().filter(|(_, term)| term.retired.is_none()).map(|(shard, _)| *shard)
    }

    /// Whether a node that joins can still become the shard's home.
    pub(crate) fn awaits_home(&self, shard: ShardId, state: &State) -> bool {
        self.has(shard) && shard < FURTHER_SHARDS && state.home(shard).is_none()
    }

    /// No node gets the number of the shard's home any more.
    pub(crate) fn give_up(meta: &dyn MetaStore, shard: ShardId) -> Result<(), Error> {
        Ok(meta.write(Write::delete(key(shard))).map(drop)?)
    }

    /// Whether a new node has to wait: the founder has not brought all shards up, and no two nodes may found one.
    pub(crate) fn is_being_founded(&self, state: &State) -> bool {
        !state.nodes.is_empty() && self.0.keys().any(|shard| !state.knows(*shard))
    }
}

/// Founds the recovered shards that have no term yet, and then this node's own.
pub(crate) fn found_shards(local: &LocalNode) -> Result<(), Error> {
    let meta = local.meta();
    let recovered = Recovered::read(meta)?;
    for (&shard, term) in &recovered.0 {
        // The bucket may have heard of its retirement, and not that it was founded again.
        if term.retired.is_none() || thetis_stream::has_streams(&*local.shard_meta(shard, None))? {
            local.found_shard(shard, term.epoch)?;
            continue;
        }
        let retired = TERMS.put(term_key(shard), term).only_if(Condition::Absent);
        let _ = meta.batch(vec![retired, Write::delete(key(shard))])?;
    }
    // That of the first node has what it stored when it ran alone.
    let own = first_shard(local.me);
    local.found_shard(own, 1)?;
    if recovered.has(own) {
        let _ = meta.write(Write::delete(key(own)))?;
    }
    Ok(())
}
