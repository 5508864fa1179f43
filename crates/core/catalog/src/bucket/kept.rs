//! Which metadata records the bucket keeps (docs/formats/bucket.md): those that objects with records cannot
//! replace. Their declarations in [`keyspace`] say so; their values are copied without being read.

use std::collections::BTreeMap;

use bytes::Bytes;
use thetis_meta::{
    Backup, BackupScope, Change, Declaration, Key, MetaError, MetaStore, Write, keyspace,
    read_under,
};
use thetis_types::{ShardId, map_of, set_of};

use crate::shard_key;

/// Metadata records by key.
pub type Records = BTreeMap<Key, Bytes>;

/// A shard that the cluster knows has its term in one of these.
const TERM_TABLES: [&Declaration; 2] = [&keyspace::RECOVERED_SHARDS, &keyspace::TERMS];

/// What operators are told was recovered.
const COUNTED: &[(&str, &Declaration)] = &[
    ("credentials", &keyspace::CREDENTIALS),
    ("acls", &keyspace::ACL_RULES),
    ("quotas", &keyspace::QUOTAS),
    ("schemas", &keyspace::TOPIC_SCHEMAS),
    ("subjects", &keyspace::SUBJECTS),
    ("policies", &keyspace::PULSAR_POLICIES),
];

/// In the order in which a full backup reads them.
fn backed_up() -> impl Iterator<Item = &'static Declaration> {
    keyspace::ALL
        .iter()
        .copied()
        .filter(|it| !matches!(it.backup, Backup::Never | Backup::WithParent))
}

/// Under which a recovery notes the shards that it found, for their cluster to bring up.
#[must_use]
pub fn recovered_shards_key() -> Key {
    keyspace::RECOVERED_SHARDS.key()
}

/// A cluster has one of these keys for each shard that it knows.
pub(super) fn term_keys(shard: ShardId) -> [Key; 2] {
    TERM_TABLES.map(|table| table.key().number(shard.0.into()))
}

/// The prefixes whose records replace those of restored metadata. The others refer to nodes or to streams.
pub(super) fn refreshed() -> impl Iterator<Item = Key> {
    backed_up().filter(|it| it.scope == BackupScope::Refreshed).map(Declaration::key)
}

fn shard_under(prefix: &Key, key: &Key) -> Option<ShardId> {
    u32::try_from(key.number_under(prefix)?).ok().map(ShardId)
}

pub(crate) fn under<'a>(
    records: &'a Records,
    prefix: &'a Key,
) -> impl Iterator<Item = (&'a Key, &'a Bytes)> {
    records.range(prefix..).take_while(move |(key, _)| key.is_under(prefix))
}

/// The shards that `records` name, each with its last term.
fn terms(records: &Records) -> BTreeMap<ShardId, Bytes> {
    let mut terms = BTreeMap::new();
    for prefix in TERM_TABLES.map(Declaration::key) {
        for (key, term) in under(records, &prefix) {
            terms.extend(shard_under(&prefix, key).map(|shard| (shard, term.clone())));
        }
    }
    terms
}

/// Takes the terms out of `records`: they name nodes that are lost.
pub fn take_terms(records: &mut Records) -> BTreeMap<ShardId, Bytes> {
    let terms = terms(records);
    let cluster = keyspace::CLUSTER.key();
    records.retain(|key, _| !key.is_under(&cluster));
    terms
}

/// How many credentials, ACLs and so on `records` have, by a word for each kind.
#[must_use]
pub fn count(records: &Records) -> BTreeMap<&'static str, usize> {
    map_of(COUNTED.iter().map(|(name, table)| (*name, under(records, &table.key()).count())))
}

/// The tables that a node or a cluster backs up.
pub(super) struct Kept {
    tables: Vec<(Key, &'static Declaration)>,
    shards: Key,
    /// Bytes of the prefix of a shard other than the first.
    shard_bytes: usize,
}

impl Kept {
    pub(super) fn new(is_cluster: bool) -> Kept {
        let tables = backed_up().filter(|it| is_cluster || it.scope != BackupScope::ClusterOnly);
        Kept {
            tables: tables.map(|it| (it.key(), it)).collect(),
            shards: keyspace::SHARD_SCOPES.key(),
            shard_bytes: shard_key(ShardId(1)).as_bytes().len(),
        }
    }

    /// Whether `write` waits for the bucket; `None` if the bucket does not keep its record.
    pub(super) fn waits(&self, write: &Write) -> Option<bool> {
        let is_in_shard = write.key.is_under(&self.shards);
        let key = write.key.as_bytes().get(if is_in_shard { self.shard_bytes } else { 0 }..)?;
        let (_, table) = self.tables.iter().find(|(prefix, table)| {
            key.starts_with(prefix.as_bytes())
                && (!is_in_shard || table.scope == BackupScope::EachShard)
        })?;
        Some(match table.backup {
            Backup::WritesWait => true,
            Backup::DeletesWait => matches!(write.change, Change::Delete),
            Backup::Background | Backup::WithParent | Backup::Never => false,
        })
    }

    /// All records that the bucket keeps.
    pub(super) fn read_all(&self, meta: &dyn MetaStore) -> Result<Records, MetaError> {
        let mut records = Records::new();
        for (prefix, table) in &self.tables {
            let mut shards = set_of([ShardId(0)]);
            if table.scope == BackupScope::EachShard {
                shards.extend(terms(&records).into_keys());
            }
            for shard in shards {
                let found = read_under(meta, shard_key(shard).join(prefix))?;
                records.extend(found.into_iter().map(|it| (it.key, it.stored.value)));
            }
        }
        Ok(records)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_backup_reads_each_table_after_those_that_it_relies_on() {
        let position = |table| backed_up().position(|it| it == table).unwrap();
        assert_eq!(
            [&keyspace::MISSED_CHANGES, &keyspace::CHECKSUM_GENERATIONS].map(position),
            [0, 1]
        );
        assert!(TERM_TABLES.map(position).is_sorted());
        for table in backed_up().filter(|it| it.scope == BackupScope::EachShard) {
            assert!(position(&keyspace::TERMS) < position(table));
        }
        for table in [&keyspace::TOPIC_SCHEMAS, &keyspace::SUBJECTS] {
            assert!(position(table) < position(&keyspace::SCHEMA_DEFINITIONS));
        }
    }
}
