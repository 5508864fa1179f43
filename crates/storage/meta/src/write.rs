//! Writes: what a caller asks for, what it is told, and the checks that come before any engine.
//! Engines share the judgement of conditions here, so that they cannot differ in it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{
    BATCH_BYTES_MAX, BATCH_WRITES_MAX, Item, KEY_BYTES_MAX, Key, KeyRange, LeaseId, MetaError,
    MetaStore, Refusal, VALUE_BYTES_MAX, Version, Versioned, pages,
};

/// What must be so for a write to happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// Nothing.
    Any,
    /// There is no such key.
    Absent,
    /// The key holds exactly this version.
    Version(Version),
}

/// What a write does.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Change {
    /// Put this value, bound to this lease or to none. Replaces value, token and lease.
    Put {
        /// The value; at most [`VALUE_BYTES_MAX`] bytes.
        value: Bytes,
        /// The key vanishes with it.
        lease: Option<LeaseId>,
    },
    /// Delete the key. Deleting what is absent is no error.
    Delete,
}

/// What a writer holds that may be taken from it: its writes happen only while `key` holds `version`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Guard {
    /// A key that the next owner writes anew when it takes over.
    pub key: Key,
    /// Its version since the writer took over.
    pub version: Version,
}

/// One conditional change of one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The key; not the root, at most [`KEY_BYTES_MAX`] bytes.
    pub key: Key,
    /// When to do it.
    pub condition: Condition,
    /// Whose writes it belongs to, where somebody else may take over.
    pub guard: Option<Guard>,
    /// What to do.
    pub change: Change,
    /// Stored beside a put value, so that its writer recognises it. Random and not zero when the
    /// write may have to be resolved; zero otherwise. A delete leaves no token behind.
    pub token: u64,
}

/// What became of one write. Durable when answered.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[must_use]
pub enum WriteOutcome {
    /// It happened, and got this version.
    Done {
        /// Later than every version before.
        version: Version,
    },
    /// Its condition did not hold; nothing changed.
    Lost {
        /// What the key held instead.
        current: Option<Versioned>,
    },
    /// The lease it named has lapsed; nothing changed.
    NoLease {
        /// The lease.
        lease: LeaseId,
    },
    /// Its guard does not hold any more, and never will again; nothing changed.
    Fenced,
}

impl WriteOutcome {
    /// The version, if the write happened.
    #[must_use]
    pub fn done(&self) -> Option<Version> {
        match self {
            WriteOutcome::Done { version } => Some(*version),
            WriteOutcome::Lost { .. } | WriteOutcome::NoLease { .. } | WriteOutcome::Fenced => None,
        }
    }
}

impl Condition {
    /// Whether the condition holds against what a key holds.
    #[must_use]
    pub fn holds(self, current: Option<Version>) -> bool {
        match self {
            Condition::Any => true,
            Condition::Absent => current.is_none(),
            Condition::Version(version) => current == Some(version),
        }
    }
}

impl Write {
    /// A put without condition, token or lease.
    #[must_use]
    pub fn put(key: Key, value: impl Into<Bytes>) -> Write {
        let change = Change::Put { value: value.into(), lease: None };
        Write { key, condition: Condition::Any, guard: None, change, token: 0 }
    }

    /// A delete without condition.
    #[must_use]
    pub fn delete(key: Key) -> Write {
        Write { change: Change::Delete, ..Write::put(key, Bytes::new()) }
    }

    /// This write, under a condition.
    #[must_use]
    pub fn only_if(self, condition: Condition) -> Write {
        Write { condition, ..self }
    }

    /// This write, only if the key still has the version that was read, or is still absent.
    #[must_use]
    pub fn if_unchanged(self, read: Option<Version>) -> Write {
        self.only_if(read.map_or(Condition::Absent, Condition::Version))
    }

    /// This write, only while `guard` holds.
    #[must_use]
    pub fn guarded_by(self, guard: Guard) -> Write {
        Write { guard: Some(guard), ..self }
    }

    /// This write, with a token to be recognised by.
    #[must_use]
    pub fn with_token(self, token: u64) -> Write {
        Write { token, ..self }
    }

    /// This write, bound to a lease if it is a put.
    #[must_use]
    pub fn with_lease(mut self, bound_to: LeaseId) -> Write {
        if let Change::Put { lease, .. } = &mut self.change {
            *lease = Some(bound_to);
        }
        self
    }

    /// The lease that a put is bound to.
    #[must_use]
    pub fn lease(&self) -> Option<LeaseId> {
        match &self.change {
            Change::Put { lease, .. } => *lease,
            Change::Delete => None,
        }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let value = match &self.change {
            Change::Put { value, .. } => value.len(),
            Change::Delete => 0,
        };
        self.key.as_bytes().len() + value
    }
}

/// Cuts `writes`, in their order, into as few batches as a store takes.
#[must_use]
pub fn batches(writes: Vec<Write>) -> Vec<Vec<Write>> {
    let mut batches: Vec<Vec<Write>> = Vec::new();
    let mut bytes = 0;
    for write in writes {
        let size = write.size_bytes();
        match batches.last_mut() {
            Some(last) if last.len() < BATCH_WRITES_MAX && bytes + size <= BATCH_BYTES_MAX => {
                last.push(write);
                bytes += size;
            }
            _ => {
                batches.push(vec![write]);
                bytes = size;
            }
        }
    }
    batches
}

/// Writes all of `writes` into a store that nobody else writes to, in as few batches as it takes.
///
/// # Errors
/// Those of [`MetaStore::batch`]; some of the writes may be there.
pub fn write_all(meta: &dyn MetaStore, writes: Vec<Write>) -> Result<(), MetaError> {
    batches(writes).into_iter().try_for_each(|batch| meta.batch(batch).map(drop))
}

/// Deletes the chosen items under `prefix`. One that is written meanwhile stays.
///
/// # Errors
/// Metadata failed; some may be deleted.
pub fn delete_under(
    meta: &dyn MetaStore,
    prefix: Key,
    is_chosen: impl Fn(&Item) -> bool,
) -> Result<(), MetaError> {
    for page in pages(meta, KeyRange::under(prefix)) {
        write_all(meta, page?.iter().filter(|it| is_chosen(it)).map(Item::removal).collect())?;
    }
    Ok(())
}

/// Refuses a key no store can hold. For engines.
///
/// # Errors
/// [`Refusal::RootKey`], [`Refusal::KeyTooLong`].
pub fn check_key(key: &Key) -> Result<(), Refusal> {
    match key.as_bytes().len() {
        0 => Err(Refusal::RootKey),
        bytes if bytes > KEY_BYTES_MAX => Err(Refusal::KeyTooLong { bytes }),
        _ => Ok(()),
    }
}

/// Refuses what no store takes, before anything is done. For engines.
///
/// # Errors
/// A [`Refusal`] that names the limit.
pub fn check_batch(writes: &[Write]) -> Result<(), MetaError> {
    let mut bytes = 0_usize;
    for write in writes {
        check_key(&write.key)?;
        if let Change::Put { value, .. } = &write.change
            && value.len() > VALUE_BYTES_MAX
        {
            return Err(Refusal::ValueTooLarge { bytes: value.len() }.into());
        }
        bytes = bytes.saturating_add(write.size_bytes());
    }
    if writes.len() > BATCH_WRITES_MAX || bytes > BATCH_BYTES_MAX {
        return Err(Refusal::BatchTooLarge { writes: writes.len(), bytes }.into());
    }
    Ok(())
}
