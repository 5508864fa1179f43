//! Halts a journal that cannot trust its directory or itself: a file is not its own any more, or an invariant is broken.
//!
//! Like a failed flush, a halt ends all appends. It also ends sealing and reclaiming, so that the next open finds the
//! files as they are.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use thetis_types::BrokenInvariant;

use crate::shared::Shared;
use crate::write::flush::Leader;

impl Shared {
    /// Halts the journal, and returns the reason of the first halt. The caller must not hold the writer's lock.
    #[cold]
    pub(crate) fn halt(&self, reason: impl Display) -> Arc<str> {
        let mut writer = self.writer.lock();
        let reason = writer.halt(reason);
        self.tell(writer, Leader::Serves, 0);
        // The caller may hold a lock that a callback needs, so a thread of the journal runs them.
        self.lead.notify_one();
        self.prepared.notify_all();
        self.pace.notify_all();
        reason
    }

    /// Halts the journal if `error` reports a broken invariant.
    pub(crate) fn halt_if_broken(&self, error: &io::Error) {
        if error.get_ref().is_some_and(|inner| inner.is::<BrokenInvariant>()) {
            self.halt(error);
        }
    }

    /// Halts the journal if `error` says that a new file's name was taken. No sequence number is used twice, so the
    /// file is of another journal, and the next open would mix its records with ours.
    pub(crate) fn halt_if_taken(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::AlreadyExists {
            self.halt(format_args!(
                "{error}, and this journal did not write it; move the files of other journals out of its directory"
            ));
        }
    }

    /// Refuses to cut or remove a file after a halt.
    pub(crate) fn check_not_halted(&self) -> io::Result<()> {
        let halted = self.writer.lock().halted.clone();
        halted.map_or(Ok(()), |why| Err(io::Error::other(format!("the journal stopped: {why}"))))
    }
}
