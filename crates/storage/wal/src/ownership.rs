//! How a store proves that its parts are its own, and current (docs/design/ownership.md). This module has the identity
//! that all parts share. It does not know what a bucket or a ledger holds.
//!
//! | part | owns |
//! |---|---|
//! | `holder` | which directory and process a claim belongs to |
//! | `stamp_log` | the entries of a journal's log 0 |
//! | `history` | the stamps of a journal that is not open |
//! | `stamps` | comparing a journal with the metadata, and advancing both |
//! | `claim` | the bytes of a claim, and its metadata record |
//! | `owner` | comparing a shared part with the metadata, and proving ownership of it |

mod claim;
mod history;
mod holder;
mod owner;
mod stamp_log;
mod stamps;

use std::sync::{Arc, OnceLock, Weak};

use thetis_meta::{
    Condition, MetaError, MetaStore, Table, UnreadableRecord, Version, Write, WriteOutcome,
    keyspace,
};
use thetis_types::ErrorKind;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::sync::Mutex;

pub use claim::{CLAIM_BYTES, Claim};
pub use history::StampHistory;
pub use holder::{Claimant, ClusterClaims, file_identity};
pub use owner::{ClaimPlace, Owner, Standing};
pub use stamp_log::{Lineage, NAMES_MAX, NameBinding, Note};
pub(crate) use stamp_log::{STAMP_LOG, StampLog};
pub(crate) use stamps::Stamps;
pub use stamps::{Expected, accepts_journal_loss, check_journal, forget_stamps, unconfirm_stamps};

const ID: Table<u128, OwnershipError> = Table::binary(&keyspace::STORE_ID);

/// Why a store does not use one of its parts. No record was changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OwnershipError {
    /// The part is missing, older, another store's, or in use elsewhere. The text names it and the remedy.
    #[error("{0}")]
    Mismatch(String),
    /// The part or the metadata did not respond.
    #[error("{0}")]
    Unavailable(Arc<dyn std::error::Error + Send + Sync>),
}

impl OwnershipError {
    /// For a part that did not respond.
    pub fn unavailable(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        OwnershipError::Unavailable(cause.into().into())
    }

    /// What the caller should do.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            OwnershipError::Mismatch(_) => ErrorKind::Invalid,
            OwnershipError::Unavailable(_) => ErrorKind::Unavailable,
        }
    }
}

impl From<UnreadableRecord> for OwnershipError {
    fn from(error: UnreadableRecord) -> OwnershipError {
        OwnershipError::Mismatch(format!("in the metadata, {error}"))
    }
}

impl From<MetaError> for OwnershipError {
    fn from(error: MetaError) -> OwnershipError {
        OwnershipError::unavailable(error)
    }
}

impl From<OwnershipError> for std::io::Error {
    fn from(error: OwnershipError) -> std::io::Error {
        std::io::Error::other(error)
    }
}

/// A point in a store's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stamp {
    generation: u64,
    /// Tells apart copies that have reached the same generation.
    opening: u64,
}

/// One opening of a store.
pub struct Identity {
    /// Weak: a thread that still waits for a bucket must not keep a closed directory in use.
    meta: Weak<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    claimant: Claimant,
    opening: u64,
    /// The last stamp of each recent opening in the local journal, oldest first.
    history: Mutex<Vec<Stamp>>,
    /// That of the local journal. Weak, as `meta` is.
    stamp_log: OnceLock<Weak<StampLog>>,
    /// What this opening found in that log, if the journal was newer than the metadata.
    claims_at_restore: OnceLock<stamp_log::LastClaims>,
}

impl Identity {
    /// Begins an opening of the store with this metadata. Does no I/O.
    #[must_use]
    pub fn new(
        meta: &Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        claimant: Claimant,
    ) -> Arc<Identity> {
        let opening = entropy.next_u64();
        holder::note_open(opening);
        let (meta, history) = (Arc::downgrade(meta), Mutex::default());
        Arc::new(Identity {
            meta,
            clock,
            entropy,
            claimant,
            opening,
            history,
            stamp_log: OnceLock::new(),
            claims_at_restore: OnceLock::new(),
        })
    }

    /// The random number of this opening.
    #[must_use]
    pub fn opening(&self) -> u64 {
        self.opening
    }

    /// The id of the store, which is chosen at the first call.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn id(&self) -> Result<u128, OwnershipError> {
        let meta = self.meta()?;
        if let Some(id) = read_id(&*meta)? {
            return Ok(id);
        }
        let id = (u128::from(self.entropy.next_u64()) << 64) | u128::from(self.entropy.next_u64());
        write_id(&*meta, id).map(|()| id)
    }

    pub(crate) fn meta(&self) -> Result<Arc<dyn MetaStore>, OwnershipError> {
        self.meta.upgrade().ok_or_else(|| OwnershipError::unavailable("the store was closed"))
    }

    pub(crate) fn entropy(&self) -> &Arc<dyn Entropy> {
        &self.entropy
    }

    /// The local journal's last stamp of this opening; generation 0 if there is none.
    fn stamp(&self) -> Stamp {
        let own = self.history.lock().last().copied().filter(|it| it.opening == self.opening);
        own.unwrap_or(Stamp { generation: 0, opening: self.opening })
    }

    /// Whether the local journal has lived through `stamp`, and so is no earlier copy.
    fn has_seen(&self, stamp: Stamp) -> bool {
        self.history.lock().iter().any(|it| it.covers(stamp))
    }
}

impl Drop for Identity {
    fn drop(&mut self) {
        holder::note_closed(self.opening);
    }
}

impl Stamp {
    fn covers(self, other: Stamp) -> bool {
        self.opening == other.opening && self.generation >= other.generation
    }
}

/// Why the metadata has to catch up with the other parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behind {
    /// It is from a backup.
    Restored = 0,
    /// The bucket is a copy, and may be older in places.
    OtherBucket = 1,
}

impl Behind {
    /// Whether `meta` has yet to catch up.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn read(meta: &dyn MetaStore) -> Result<Option<Behind>, MetaError> {
        let stored = meta.get(&keyspace::STORE_BEHIND.key())?;
        Ok(stored.map(|it| match keyspace::STORE_BEHIND.envelope.open(&it.value) {
            Ok((_, payload)) if payload[..] == [0] => Behind::Restored,
            _ => Behind::OtherBucket,
        }))
    }

    /// Records that `meta` has to catch up.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn write(self, meta: &dyn MetaStore) -> Result<(), MetaError> {
        let condition = if self == Behind::Restored { Condition::Absent } else { Condition::Any };
        let write = Write::put(
            keyspace::STORE_BEHIND.key(),
            keyspace::STORE_BEHIND.envelope.seal(&[self as u8]),
        );
        meta.write(write.only_if(condition)).map(drop)
    }

    /// Records that `meta` has caught up.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn clear(meta: &dyn MetaStore) -> Result<(), MetaError> {
        meta.write(Write::delete(keyspace::STORE_BEHIND.key())).map(drop)
    }
}

fn read_id(meta: &dyn MetaStore) -> Result<Option<u128>, OwnershipError> {
    ID.get(meta, &ID.key())
}

fn write_id(meta: &dyn MetaStore, id: u128) -> Result<(), OwnershipError> {
    write_record(meta, ID.put(ID.key(), &id).only_if(Condition::Absent)).map(drop)
}

fn write_record(meta: &dyn MetaStore, write: Write) -> Result<Version, OwnershipError> {
    match meta.write(write)? {
        WriteOutcome::Done { version } => Ok(version),
        _ => Err(OwnershipError::unavailable("another node has taken over the store's metadata")),
    }
}

/// A hash that is the same in every release (FNV-1a), and never 0.
#[must_use]
pub fn hash(bytes: &[u8]) -> u64 {
    let step = |sum: u64, byte: &u8| (sum ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step).max(1)
}

#[cfg(test)]
mod tests;
