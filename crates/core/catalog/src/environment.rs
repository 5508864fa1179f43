//! What a node has besides its shards, and metadata writes whose outcome is resolved if their response is lost.

use std::sync::Arc;

use thetis_meta::{
    Item, Key, MetaError, MetaStore, Refusal, Resolved, ScopedStore, Version, Write, batches,
    keyspace, read_under, resolve,
};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::{Durability, ShardId};

use crate::CatalogError;

/// What a node has besides its shards.
#[derive(Clone)]
pub struct Environment {
    /// Metadata of the whole cluster. That of a catalog obeys [`thetis_meta::Guard::over`].
    pub meta: Arc<dyn MetaStore>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness.
    pub entropy: Arc<dyn Entropy>,
    /// Durability of streams that do not choose their own.
    pub durability: Durability,
}

/// The part of metadata that belongs to a shard. The first one has no prefix, since it may be older than all
/// others.
#[must_use]
pub fn shard_key(shard: ShardId) -> Key {
    match shard {
        ShardId(0) => Key::root(),
        ShardId(number) => keyspace::SHARD_SCOPES.key().number(number.into()),
    }
}

/// What became of a write: the version it got, or none where its condition did not hold.
pub(crate) type WriteResult = Result<Option<Version>, MetaError>;

impl Environment {
    /// By which a write is recognised.
    pub(crate) fn token(&self) -> u64 {
        self.entropy.next_u64() | 1
    }

    /// Makes a write for the topic `name`, and fails if its condition or guard does not hold.
    pub(crate) fn write_one(&self, write: Write, name: &str) -> Result<Version, CatalogError> {
        let written = self
            .write_batch(&[write.with_token(self.token())])
            .pop()
            .expect("one outcome for each write");
        written?.ok_or_else(|| CatalogError::Contended { name: name.to_owned() })
    }

    /// What became of each write. None is done behind a batch that failed.
    pub(crate) fn write_all(&self, writes: Vec<Write>) -> Vec<WriteResult> {
        let mut written = Vec::with_capacity(writes.len());
        let mut failure = None;
        for batch in batches(writes) {
            let outcomes = match &failure {
                None => self.write_batch(&batch),
                Some(MetaError::Unknown { cause }) => {
                    let refusal = Refusal::Unavailable { cause: cause.clone() };
                    vec![Err(refusal.into()); batch.len()]
                }
                Some(refused) => vec![Err(refused.clone()); batch.len()],
            };
            failure = failure.or_else(|| outcomes.iter().find_map(|it| it.as_ref().err().cloned()));
            written.extend(outcomes);
        }
        written
    }

    /// What became of each write of a batch. A lost response is resolved by reading back.
    fn write_batch(&self, batch: &[Write]) -> Vec<WriteResult> {
        let meta = &self.meta;
        let cause = match meta.batch(batch.to_vec()) {
            Ok(outcomes) => return outcomes.iter().map(|outcome| Ok(outcome.done())).collect(),
            Err(MetaError::Unknown { cause }) => cause,
            Err(refused) => return vec![Err(refused); batch.len()],
        };
        let resolved = batch.iter().map(|write| match resolve(&**meta, write) {
            Ok(Resolved::Done { version }) => Ok(Some(version)),
            Ok(Resolved::Gone) => Ok(Some(Version::default())),
            // A refused read says nothing of the write (invariant CERTAIN). Nor does another node's record: that may be a
            // change of the one just written, and name its streams.
            Ok(Resolved::NotDone { .. } | Resolved::Overtaken { .. }) | Err(_) => {
                Err(MetaError::Unknown { cause: cause.clone() })
            }
        });
        resolved.collect()
    }

    /// The metadata of any shard, without a guard.
    pub(crate) fn meta_of(&self, shard: ShardId) -> ScopedStore {
        ScopedStore::new(self.meta.clone(), shard_key(shard), None)
    }

    pub(crate) fn read_under(&self, prefix: Key) -> Result<Vec<Item>, MetaError> {
        read_under(&*self.meta, prefix)
    }
}
