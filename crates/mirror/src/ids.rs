//! The nouns of this crate: copies, and how far a copy goes.

use std::fmt;

use serde::{Deserialize, Serialize};

/// One directory that holds, or is to hold, a shard's files. Random: a directory that was emptied is another copy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct CopyId(pub u64);

/// How far a copy goes. The larger one has everything that the smaller one has and that was ever acknowledged.
///
/// The epoch decides first: an owner that was cut off may have written further than its successor, but nobody was
/// told so.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Reach {
    /// The last epoch whose owner the copy was equal to, up to where it goes. Zero for a copy that never was.
    pub epoch: u64,
    /// The journal position behind its last whole frame.
    pub position: u64,
    /// Whether its newest files are undamaged, and no check has found damage in older ones.
    /// Of two that go equally far, the sound one is larger.
    pub sound: bool,
}

/// One of the copies that metadata names for a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The node that keeps it; only reported.
    pub node: u64,
    /// The copy. A node that has another one by now counts for nothing.
    pub copy: CopyId,
    /// Where the node's [`Copies`](crate::Copies) answer, as `host:port`.
    pub address: String,
}

/// How many of `copies` must have a change before it counts.
#[must_use]
pub const fn quorum(copies: usize) -> usize {
    copies / 2 + 1
}

/// How many of `copies` must be fenced so that no quorum is left without a fenced one.
#[must_use]
pub const fn fences_needed(copies: usize) -> usize {
    copies - quorum(copies) + 1
}

impl fmt::Display for CopyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "copy {:016x}", self.0)
    }
}
