//! The Kafka protocol for unmodified clients, described in docs/protocols/kafka.md.
//!
//! This crate implements Kafka's semantics: groups, idempotent producers, transactions, leader epochs. It does not know how
//! records are stored. A partition is a stream of the core, a record batch is one entry.
//!
//! A request goes `server -> session -> api::authorize -> api -> feature`. A new request needs its messages in `wire`, a line
//! in `api::authorize` and a handler in `api`. A module uses only those before it in this table:
//!
//! | from bottom to top | owns |
//! |---|---|
//! | `records` | record batches (of `thetis_records`) |
//! | `isolation` | open and aborted transactions of a partition (of `thetis_isolation`) |
//! | `wire` | frames and messages |
//! | `charge` | what a connection's requests hold of the node's memory |
//! | `error_codes` | the Kafka error code for each error |
//! | `peers` | requests to other nodes |
//! | `cluster` | topics, nodes, leaders and their epochs as clients see them; whether this node still leads |
//! | `relay` | the messages between a leader and a node that serves clients of another rack for it |
//! | `zones` | which node serves a client of which rack; batches in temporary objects |
//! | `configs` | settings of groups, brokers and client metrics |
//! | `partition` | idempotent producers and markers of each partition, and their part in compaction |
//! | `coordinator` | running a state machine over a partition of an internal topic |
//! | `group` | group coordinators: members and committed offsets |
//! | `transaction` | transaction coordinators, their markers, producer ids |
//! | `fetch` | Fetch: sessions, waiting, reading |
//! | `share` | share groups: sessions, deliveries, progress |
//! | `reassignment` | moves that tools ask for, and their throttles |
//! | `deletion` | removing what is kept for a deleted topic |
//! | `listener` | what a listener asks of its clients |
//! | `host` | what admin requests need of the node: its quorum and its log |
//! | `principal_mapping` | which user the subject of a certificate is |
//! | `settings` | the settings of a broker |
//! | `broker` | the features of one node, put together |
//! | `api` | authorization and a handler for each request |
//! | `report` | groups, producers and transactions for the admin API |
//! | `copies` | what a link needs of the broker |
//! | `session` | one connection: authentication, quotas, the order of responses |
//! | `server` | accepting connections |

mod api;
mod broker;
mod charge;
mod cluster;
mod configs;
pub mod coordinator;
mod copies;
mod deletion;
mod error_codes;
mod fetch;
pub mod group;
mod host;
mod listener;
pub mod partition;
mod peers;
mod principal_mapping;
mod reassignment;
mod relay;
mod report;
mod server;
mod session;
mod settings;
mod share;
#[cfg(test)]
mod tests;
pub mod transaction;
pub mod wire;
mod zones;

pub use api::{DEV_BUILD, SITE, SITE_SPACES, Site, Unacknowledged, acl_of};
pub use broker::{Broker, GroupLag};
pub use configs::ConsumerTimes;
pub use fetch::AS_STORED;
pub use host::{Loggers, Quorum, ROOT_LOGGER};
pub use listener::{Listener, Other};
pub use principal_mapping::PrincipalMapping;
pub use server::{serve, serve_nodes, serve_relays};
pub use settings::Settings;
pub use thetis_isolation::isolation;
pub use thetis_records::kafka as records;
