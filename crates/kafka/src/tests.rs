//! Tests through the whole broker, on stores in memory. `storage` has the fixture of a single node, `cluster` that of two.

mod apache;
mod cluster;
mod compaction;
pub(crate) mod fetch;
mod shares;
pub(crate) mod storage;
pub(crate) mod transactions;
