//! The Kafka protocol for unmodified clients, described in docs/protocols/kafka.md.
//!
//! This crate implements Kafka's semantics: groups, idempotent producers, transactions, leader epochs. It does not know how
//! records are stored. A partition is a stream of the core, a record batch is one entry.
//!
//! ```text
//! server -> session -> map -> core            bytes: wire (messages), records (batches)
//!                       |
//!                       +-> coordinators (shell) -> group, transaction (decide)
//!                       +-> partition    (shell) -> producers, isolation (decide)
//!                       +-> map/fetch    (shell) -> fetch_sessions (decides)
//!                       +-> map/shares   (shell) -> sharing (decides)
//!                           compactor    (shell) -> compaction (decides)
//! ```

#[cfg(test)]
mod answers_test;
mod broker;
#[cfg(test)]
mod cluster_test;
pub mod compaction;
pub mod compactor;
#[cfg(test)]
mod compactor_test;
mod coordinators;
pub mod fence;
mod fetch_sessions;
pub mod group;
pub mod machine;
mod map;
mod measure;
pub mod partition;
mod peers;
pub mod producers;
mod security;
mod server;
mod session;
mod sharing;
#[cfg(test)]
mod sharing_test;
#[cfg(test)]
mod storage_test;
pub mod transaction;
#[cfg(test)]
mod transactions_test;
pub mod wire;

pub use broker::{Broker, Settings};
pub use measure::GroupLag;
pub use server::{Listener, Other, serve, serve_nodes};
pub use thetis_committed::isolation;
pub use thetis_records::kafka as records;
