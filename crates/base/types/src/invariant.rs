//! Checks of invariants that stay in release builds. A broken invariant is an error, not a panic, so that its owner can
//! stop one shard and leave the rest of the node running.

use std::fmt;
use std::panic::Location;

/// An invariant of ARCHITECTURE.md does not hold. The operation that it guards MUST NOT be performed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}; report this bug")]
pub struct BrokenInvariant(Box<str>);

impl BrokenInvariant {
    /// Used by [`invariant!`](crate::invariant!).
    #[cold]
    #[track_caller]
    #[must_use]
    pub fn new(id: &str, detail: fmt::Arguments<'_>) -> BrokenInvariant {
        let at = Location::caller();
        let (file, line) = (at.file(), at.line());
        let what = format!("invariant {id} is broken at {file}:{line}: {detail}");
        // A simulation would take a stopped shard for the result of a fault that it has injected.
        #[cfg(all(feature = "scheduled", debug_assertions))]
        assert!(crate::schedule::here().is_none(), "{what}");
        BrokenInvariant(what.into())
    }
}

impl From<BrokenInvariant> for std::io::Error {
    fn from(broken: BrokenInvariant) -> std::io::Error {
        std::io::Error::other(broken)
    }
}

/// `Ok(())` if the condition holds, and otherwise a [`BrokenInvariant`] with the id and the message.
///
/// ```
/// let (old, new) = (7, 5);
/// let checked = thetis_types::invariant!("FENCE", new > old, "epoch {new} follows {old}");
/// assert!(checked.unwrap_err().to_string().contains("epoch 5 follows 7"));
/// ```
#[macro_export]
macro_rules! invariant {
    ($id:literal, $holds:expr, $($detail:tt)+) => {
        match $holds {
            true => Ok(()),
            false => Err($crate::BrokenInvariant::new($id, format_args!($($detail)+))),
        }
    };
}
