//! How current a node's copy of some metadata is.

/// What a node knows about the changes that other nodes have acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Currency {
    /// It has them all.
    Current,
    /// Neither it nor the other nodes reach the metadata, so nothing has changed lately.
    Unsure,
    /// It reaches neither the metadata nor most other nodes.
    CutOff,
    /// The metadata goes on without it.
    Behind,
}
