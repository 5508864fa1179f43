//! The two questions every error answers: what kind is it, and did the thing happen?

use std::fmt;

/// Whether a mutation happened (invariant CERTAIN).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Outcome {
    /// Certainly not: retry freely.
    NotCommitted,
    /// Perhaps: resolve the same attempt, never guess with a new one.
    MayHaveCommitted,
    /// It did, although something after it failed.
    Committed,
}

crate::named_enum! {
    /// What a caller should do about an error: coarse, and a promise. Messages and variants of the
    /// errors themselves may change.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum ErrorKind {
        /// The request can never succeed as it is; change it.
        Invalid = "invalid",
        /// What was named does not exist.
        NotFound = "not_found",
        /// What was to be created exists.
        Exists = "exists",
        /// Lost a compare-and-set; read again and decide.
        Conflict = "conflict",
        /// A higher epoch has taken over; stop.
        Fenced = "fenced",
        /// The offset is below the trim offset; continue at the trim offset.
        Trimmed = "trimmed",
        /// The stream is sealed or deleted; it takes no more.
        Sealed = "sealed",
        /// A limit was met; wait and retry.
        Throttled = "throttled",
        /// A part is out of order for now, such as a full disk; retry later.
        Unavailable = "unavailable",
        /// Stored bytes are damaged. Never retried blindly, never served.
        Corrupt = "corrupt",
        /// A fault of ours.
        Internal = "internal",
    }
    /// The kind in one word, for figures.
    pub fn word;
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Outcome::NotCommitted => "not committed",
            Outcome::MayHaveCommitted => "may have committed",
            Outcome::Committed => "committed",
        })
    }
}
