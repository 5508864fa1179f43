//! How another part of the node demands more or less of a subject's new versions than its level does.

use std::sync::Weak;

use thetis_schema_formats::Parsed;

use super::candidate::Candidate;
use super::{Draft, Error, Registry, Subject, View};
use crate::Level;

/// Has a say about new versions.
pub trait Guard: Send + Sync {
    /// Why `new` may not follow, if it may not. It is called with no lock held, may block, and may register unchecked drafts.
    ///
    /// # Errors
    /// Why that cannot be told now.
    fn objection(&self, subject: &Subject, new: &Parsed) -> Result<Option<String>, String>;

    /// Whether `new` may follow `old` although it cannot read all of it. Does not block.
    fn may_narrow(&self, old: &Parsed, new: &Parsed) -> bool;
}

impl Registry {
    /// Asks `guard` for as long as it exists. Only the first call counts.
    pub fn set_guard(&self, guard: Weak<dyn Guard>) {
        self.guard.get_or_init(|| guard);
    }
}

impl View<'_> {
    /// Whether the guard excuses a failed comparison. A level that demands both directions always holds.
    pub(super) fn is_excused(&self, level: Level, old: &Parsed, new: &Parsed) -> bool {
        let guard = self.registry.guard.get().and_then(Weak::upgrade);
        matches!(level, Level::Backward | Level::BackwardTransitive)
            && guard.is_some_and(|it| it.may_narrow(old, new))
    }

    /// The guard's objection. It has none to an import, or to a schema that the subject has.
    pub(super) fn objection(
        &self,
        subject: &Subject,
        draft: &Draft,
        candidate: &Candidate,
    ) -> Result<Option<String>, Error> {
        let is_known = self.record(subject).listed(false).any(|it| candidate.is_in(it));
        match self.registry.guard.get().and_then(Weak::upgrade) {
            Some(guard) if !(is_known || draft.is_unchecked || draft.id.is_some()) => {
                guard.objection(subject, &candidate.parsed).map_err(Error::Undecided)
            }
            _ => Ok(None),
        }
    }
}
