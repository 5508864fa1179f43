//! Tests through the whole broker, on stores in memory. `storage` has the fixture of a single node, `cluster` that of two.

mod apache;
mod cluster;
mod compaction;
mod configs;
mod deletion;
pub(crate) mod fetch;
mod limits;
mod lookups;
mod memory;
mod names;
mod patterns;
mod quotas;
mod rights;
mod shares;
mod storage;
mod transactions;
mod trims;
