//! The Pulsar protocol for unmodified clients, described in docs/protocols/pulsar.md.
//!
//! ```text
//! net -> session -> partition (producers) -> core          bytes: wire (commands, messages)
//!            |          |
//!            |          +-> subscription (sends) -> cursor (decides who gets what, keeps what is finished)
//!            +-> outbox -> the client
//! ```
//!
//! An entry of a stream is a message, or a batch of them, as the producer sent it. The id of a message is the stream and the
//! offset: nothing translates between the two.

mod acks;
mod admission;
mod allowance;
mod backlog;
mod bounds;
mod chunks;
mod compaction;
mod configuration;
mod cursor_log;
mod dedup;
mod error;
mod expiry;
mod front;
mod hooks;
mod http;
mod leading;
mod ledgers;
mod limits;
mod login;
mod moves;
mod names;
mod non_persistent;
mod notes;
mod outbox;
mod partition;
mod parts;
mod permissions;
mod places;
mod policies;
mod rates;
mod report;
mod retention;
mod runtime;
mod schemas;
mod session;
mod stored;
mod subscription;
#[cfg(test)]
mod tests;
mod transactions;
mod upkeep;
mod websocket;
pub mod wire;

pub use front::{ENCRYPTED, Front, PLAIN, Settings};
pub use http::{serve_http, serve_nodes};
pub use runtime::{Executor, Task, set_executor};
pub use session::{serve, serve_connection};
pub use websocket::serve_gateways;
