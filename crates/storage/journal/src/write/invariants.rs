//! When the write buffer takes no more appends, and its invariants. They are checked in release builds too, once for each flush or file.

use std::fmt::Display;
use std::sync::Arc;

use thetis_types::{BrokenInvariant, invariant};

use crate::error::AppendError;
use crate::files::JournalFile;
use crate::write::writer::{Region, Writer};

impl Writer {
    /// Returns an error if the journal accepts no more appends.
    pub(crate) fn refusal(&self) -> Result<(), AppendError> {
        match &self.poisoned {
            Some(reason) => Err(AppendError::Poisoned { reason: Arc::clone(reason) }),
            None if self.closed => Err(AppendError::Closed),
            None => Ok(()),
        }
    }

    /// The part of `Shared::halt` that needs the lock. The caller must see to it that waiters are told.
    #[cold]
    pub(crate) fn halt(&mut self, reason: impl Display) -> Arc<str> {
        let reason = self.halted.get_or_insert_with(|| {
            tracing::error!(%reason, "the journal stops, and changes no file until it is reopened");
            reason.to_string().into()
        });
        self.poisoned.get_or_insert_with(|| Arc::clone(reason));
        Arc::clone(reason)
    }

    /// Before a flush or a sync moves the watermarks to `end`.
    pub(crate) fn check_flushed(&self, end: u64) -> Result<(), BrokenInvariant> {
        let Writer { durable, handed, taken, end: appended, .. } = *self;
        invariant!(
            "ACK-DURABLE",
            end.max(handed).max(taken) <= appended && durable <= handed,
            "a flush ends at {end}; durable is {durable}, handed {handed}, taken {taken}, appended {appended}"
        )
    }

    /// Before `next` becomes the active file. Recovery orders frames by both numbers.
    pub(crate) fn check_next(&self, next: &JournalFile) -> Result<(), BrokenInvariant> {
        let (header, end) = (next.header, self.end);
        let active = self.active.as_ref().map_or(0, |active| active.file.header.sequence);
        invariant!(
            "DENSE",
            header.sequence > active && header.base >= end,
            "file {} at position {} follows file {active}, which ends at {end}",
            header.sequence,
            header.base
        )
    }

    /// Before `file` is sealed or removed.
    pub(crate) fn check_retired(&self, file: &Arc<JournalFile>) -> Result<(), BrokenInvariant> {
        let closing = self.closing.iter().map(|(file, _)| file);
        let mut open = closing.chain(self.active.as_ref().map(|active| &active.file));
        invariant!(
            "COLLECT-SAFE",
            !open.any(|open| Arc::ptr_eq(open, file)),
            "{} is still being written",
            file.name()
        )
    }
}

/// Before a region is written. Bytes past the file's size would have the positions of the next file.
pub(crate) fn check_region((file, start, stop): &Region) -> Result<(), BrokenInvariant> {
    let bytes = file.header.bytes;
    invariant!(
        "ACK-DURABLE",
        start <= stop && *stop <= bytes,
        "a flush covers bytes {start} to {stop} of {}, which has {bytes}",
        file.name()
    )
}
