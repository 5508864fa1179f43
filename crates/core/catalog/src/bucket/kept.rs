//! Which metadata records the bucket keeps (docs/formats/bucket.md): those that objects with records cannot
//! replace. This table is the one place that names them; their values are copied without being read.

use std::collections::BTreeMap;

use bytes::Bytes;
use thetis_meta::{Change, Key, KeyRange, MetaError, MetaStore, Write, pages};
use thetis_types::{ShardId, map_of, set_of};

use super::series::Scope;
use crate::shard_key;

/// Metadata records by key.
pub type Records = BTreeMap<Key, Bytes>;

/// Which changes wait until the bucket has them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waits {
    All,
    Deletes,
    None,
}

/// Where the records are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Once,
    InEachShard,
    /// A node that runs alone has none, or keeps them in topic objects.
    InCluster,
}

const RECOVERED: &[&str] = &["cluster", "recovered"];
const TERM: &[&str] = &["cluster", "term"];

/// SUBTLE: a full backup reads in this order. A shard gets its term before it loses its record under `recovered`, so
/// one of the two is seen; and the shards are known before their own records are read.
const TABLE: &[(&[&str], Found, Waits)] = &[
    // These two first, so that they vouch only for changes that the backup has.
    (&["backup", "missed"], Found::Once, Waits::None),
    (&["checksums"], Found::Once, Waits::None),
    (RECOVERED, Found::InCluster, Waits::None),
    (TERM, Found::InCluster, Waits::None),
    (&["topic"], Found::InCluster, Waits::All),
    (&["place"], Found::InCluster, Waits::None),
    (&["handover"], Found::InCluster, Waits::None),
    (&["deleted-topic"], Found::Once, Waits::None),
    (&["topic-defaults"], Found::Once, Waits::All),
    (&["topic-hooks"], Found::Once, Waits::None),
    (&["access"], Found::Once, Waits::All),
    (&["kafka", "cluster-id"], Found::Once, Waits::None),
    (&["kafka", "settings"], Found::Once, Waits::All),
    (&["pulsar", "schemas"], Found::Once, Waits::All),
    (&["schema", "subject"], Found::Once, Waits::All),
    // After the records that name them, because they are written before those.
    (&["schema", "definition"], Found::Once, Waits::All),
    (&["pulsar", "policies"], Found::Once, Waits::All),
    // Deleting the record commits the transaction.
    (&["pulsar", "transactions"], Found::Once, Waits::Deletes),
    (&["pulsar", "acks"], Found::Once, Waits::None),
    (&["pulsar", "sequences"], Found::Once, Waits::None),
    (&["iceberg"], Found::Once, Waits::All),
    // Not `link-secret`: a bucket gets no passwords.
    (&["link"], Found::Once, Waits::All),
    (&["link-state"], Found::Once, Waits::None),
    (&["tombstones"], Found::Once, Waits::None),
    (&["own"], Found::InEachShard, Waits::None),
    (&["store", "next-stream"], Found::InEachShard, Waits::None),
];

/// What operators are told was recovered.
const COUNTED: &[(&str, &[&str])] = &[
    ("credentials", &["access", "user"]),
    ("acls", &["access", "rule"]),
    ("quotas", &["access", "quota"]),
    ("schemas", &["pulsar", "schemas"]),
    ("subjects", &["schema", "subject"]),
    ("policies", &["pulsar", "policies"]),
];

fn key_in(shard: ShardId, words: &[&'static str]) -> Key {
    words.iter().fold(shard_key(shard), |key, word| key.word(word))
}

fn key_of(words: &[&'static str]) -> Key {
    key_in(ShardId(0), words)
}

/// Under which a recovery notes the shards that it found, for their cluster to bring up.
#[must_use]
pub fn recovered_shards_key() -> Key {
    key_of(RECOVERED)
}

/// A cluster has one of these keys for each shard that it knows.
pub(super) fn term_keys(shard: ShardId) -> [Key; 2] {
    [RECOVERED, TERM].map(|words| key_of(words).number(shard.0.into()))
}

/// The prefixes whose records replace those of restored metadata. The others refer to nodes or to streams.
pub(super) fn refreshed() -> impl Iterator<Item = Key> {
    let stays = |words: &[&str]| matches!(words, ["checksums" | "deleted-topic" | "topic-hooks"]);
    let rows = TABLE.iter().filter(move |row| row.1 == Found::Once && !stays(row.0));
    rows.map(|row| key_of(row.0))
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
    for prefix in [key_of(RECOVERED), key_of(TERM)] {
        for (key, term) in under(records, &prefix) {
            terms.extend(shard_under(&prefix, key).map(|shard| (shard, term.clone())));
        }
    }
    terms
}

/// Takes the terms out of `records`: they name nodes that are lost.
pub fn take_terms(records: &mut Records) -> BTreeMap<ShardId, Bytes> {
    let terms = terms(records);
    let cluster = Key::of("cluster");
    records.retain(|key, _| !key.is_under(&cluster));
    terms
}

/// How many credentials, ACLs and so on `records` have, by a word for each kind.
#[must_use]
pub fn count(records: &Records) -> BTreeMap<&'static str, usize> {
    map_of(COUNTED.iter().map(|(name, words)| (*name, under(records, &key_of(words)).count())))
}

/// The table for one scope.
pub(super) struct Kept {
    rows: Vec<(Key, &'static [&'static str], Found, Waits)>,
    shards: Key,
    /// Bytes of the prefix of a shard other than the first.
    shard_bytes: usize,
}

impl Kept {
    pub(super) fn new(scope: Scope) -> Kept {
        let rows = TABLE.iter().filter(|row| row.1 != Found::InCluster || scope == Scope::Cluster);
        Kept {
            rows: rows.map(|&(words, found, waits)| (key_of(words), words, found, waits)).collect(),
            shards: Key::of("shard"),
            shard_bytes: shard_key(ShardId(1)).as_bytes().len(),
        }
    }

    /// Whether `write` waits for the bucket; `None` if the bucket does not keep its record.
    pub(super) fn waits(&self, write: &Write) -> Option<bool> {
        let is_in_shard = write.key.is_under(&self.shards);
        let key = write.key.as_bytes().get(if is_in_shard { self.shard_bytes } else { 0 }..)?;
        let (.., waits) = self.rows.iter().find(|(prefix, _, found, _)| {
            key.starts_with(prefix.as_bytes()) && (!is_in_shard || *found == Found::InEachShard)
        })?;
        Some(match waits {
            Waits::All => true,
            Waits::Deletes => matches!(write.change, Change::Delete),
            Waits::None => false,
        })
    }

    /// All records that the bucket keeps.
    pub(super) fn read_all(&self, meta: &dyn MetaStore) -> Result<Records, MetaError> {
        let mut records = Records::new();
        for (_, words, found, _) in &self.rows {
            let mut shards = set_of([ShardId(0)]);
            if *found == Found::InEachShard {
                shards.extend(terms(&records).into_keys());
            }
            for shard in shards {
                for page in pages(meta, KeyRange::under(key_in(shard, words))) {
                    records.extend(page?.into_iter().map(|it| (it.key, it.stored.value)));
                }
            }
        }
        Ok(records)
    }
}
