//! Checksums of the metadata records that no journal can bring back, and without which clients would get wrong records or
//! rights (docs/design/ownership.md#what-no-part-can-bring-back). A node keeps them outside the metadata.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use thetis_meta::{
    Condition, Declaration, Feed, Key, MetaError, MetaStore, Table, Write, keyspace,
};
use thetis_stream::hash;

use crate::bucket::kept::{self, Records};
use crate::record::topic_key;

/// One for each kind of record. It is 0 if there are none.
pub type Checksums = [u64; KINDS];

/// A bit for each kind of record.
pub type KindSet = u64;

/// The name of the kind that has the links.
pub const LINKS_KIND: &str = keyspace::LINKS.checksum.expect("links have a checksum").1;

/// Users, ACLs and quotas.
pub const RIGHTS: KindSet = bit(&keyspace::ACCESS);

/// Rights, schemas, policies and links. Unlike transactions, they change so rarely that each change may cost a claim.
pub const RARE_KINDS: KindSet = RIGHTS
    | bit(&keyspace::SUBJECTS)
    | bit(&keyspace::TOPIC_SCHEMAS)
    | bit(&keyspace::PULSAR_POLICIES)
    | bit(&keyspace::LINKS);

const KINDS: usize = 10;

const GENERATIONS: Table<u64> = Table::binary(&keyspace::CHECKSUM_GENERATIONS);

/// The topics whose single records have a checksum, with a position and a name as in [`Declaration::checksum`].
const INTERNAL_TOPICS: [(&str, (usize, &str)); 2] = [
    ("__consumer_offsets", (6, "Kafka's groups")),
    ("__transaction_state", (7, "Kafka's transactions")),
];

const fn bit(table: &Declaration) -> KindSet {
    1 << table.checksum.expect("the table has a checksum").0
}

/// The prefix and the name of each kind, by position.
pub(super) fn kinds() -> [(Key, &'static str); KINDS] {
    let tables = keyspace::ALL.iter().filter_map(|it| it.checksum.map(|sum| (it.key(), sum)));
    let topics = INTERNAL_TOPICS.map(|(topic, sum)| (topic_key(topic), sum));
    let mut kinds = [const { (Key::root(), "") }; KINDS];
    for (key, (position, name)) in tables.chain(topics) {
        kinds[position] = (key, name);
    }
    kinds
}

/// Follows the checksums of one metadata store.
pub struct ChecksumFeed {
    /// With the hash of each record.
    feeds: [(Feed, RefCell<BTreeMap<Key, u64>>); KINDS],
    sums: Checksums,
}

impl ChecksumFeed {
    /// Reads nothing yet.
    #[must_use]
    pub fn new(meta: Arc<dyn MetaStore>) -> ChecksumFeed {
        let feeds = kinds().map(|(key, _)| (Feed::new(meta.clone(), key), RefCell::default()));
        ChecksumFeed { feeds, sums: Checksums::default() }
    }

    /// The current checksums. Does no I/O if nothing has changed.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn read(&mut self) -> Result<Checksums, MetaError> {
        for ((feed, hashes), sum) in self.feeds.iter().zip(&mut self.sums) {
            let known = || hashes.borrow().keys().cloned().collect();
            feed.read(known, |key, stored| {
                let new = stored.map(|it| hash(&[key.as_bytes(), &it.value].concat()));
                let old = match new {
                    Some(new) => hashes.borrow_mut().insert(key.clone(), mix(new)),
                    None => hashes.borrow_mut().remove(key),
                };
                *sum = sum.wrapping_sub(old.unwrap_or(0)).wrapping_add(new.map_or(0, mix));
                Ok::<_, MetaError>(())
            })?;
        }
        Ok(self.sums)
    }

    /// For metadata that is older than the checksums `seen`: the kinds of record whose changes are lost, in words. The
    /// checksums of the kinds in `changing` may be out of date.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn lost_since(
        &mut self,
        seen: &Checksums,
        changing: KindSet,
    ) -> Result<Vec<&'static str>, MetaError> {
        let sums = self.read()?;
        let names = kinds().map(|(_, name)| name);
        let is_lost = |kind: &usize| sums[*kind] != seen[*kind] || changing & 1 << kind != 0;
        Ok((0..KINDS).filter(is_lost).map(|it| names[it]).filter(|it| !it.is_empty()).collect())
    }
}

/// The generation of one node's checksums. The bucket keeps these records too, so after catching up they tell whether the
/// bucket was as new as the node.
pub struct ChecksumGeneration(Key);

impl ChecksumGeneration {
    /// That of the node with this number.
    #[must_use]
    pub fn of(node: u64) -> ChecksumGeneration {
        ChecksumGeneration(GENERATIONS.key().number(node))
    }

    /// 0 if there is none.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn read(&self, meta: &dyn MetaStore) -> Result<u64, MetaError> {
        Ok(meta.get(&self.0)?.map_or(0, |it| generation_in(&it.value)))
    }

    /// Stores a new one.
    ///
    /// # Errors
    /// Metadata failed; it may be stored.
    pub fn write(&self, meta: &dyn MetaStore, generation: u64) -> Result<(), MetaError> {
        GENERATIONS.store(meta, self.0.clone(), &generation)
    }

    /// The writes that give `meta` the higher generations of the bucket's backup. None lowers that of a running node.
    pub(crate) fn raised(saved: &Records, meta: &dyn MetaStore) -> Result<Vec<Write>, MetaError> {
        let mut writes = Vec::new();
        for (key, value) in kept::under(saved, &GENERATIONS.key()) {
            let unchanged = match meta.get(key)? {
                Some(old) if generation_in(&old.value) >= generation_in(value) => continue,
                Some(old) => Condition::Version(old.version),
                None => Condition::Absent,
            };
            writes.push(Write::put(key.clone(), value.clone()).only_if(unchanged));
        }
        Ok(writes)
    }
}

fn generation_in(value: &Bytes) -> u64 {
    GENERATIONS.decode(value).unwrap_or(0)
}

/// The hashes of records that differ only in a late byte are so alike that their differences could cancel in a sum.
fn mix(first: u64) -> u64 {
    hash(&first.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_position_has_exactly_one_kind() {
        let declared = keyspace::ALL.iter().filter(|it| it.checksum.is_some()).count();
        assert_eq!(declared + INTERNAL_TOPICS.len(), KINDS);
        assert!(kinds().iter().all(|(key, _)| *key != Key::root()));
        assert_eq!((RIGHTS, RARE_KINDS), (0b10, 0b1_0001_1110));
    }
}
