//! The text protocol: commands that a person can type, described in docs/protocols/text.md. The smallest
//! complete protocol server, and a good place to start reading.
//!
//! ```text
//! net -> session -> map -> core        bytes: wire (frames), command (requests), reply
//!                    |
//!                    +-> cursor (durable positions) <- queue (GET)
//!            session -> forward -> another node of the cluster
//!                    |
//!                    +-> segments -> map, forward          topics whose records are spread over nodes
//! ```
//!
//! It serves topics with one partition, whichever protocol writes them. Rust programs that talk to a
//! server use [`client`].

mod allowed;
pub mod client;
pub mod command;
mod cursor;
mod error;
mod forward;
mod front;
mod leases;
mod map;
mod moves;
mod queue;
pub mod reply;
mod report;
mod segments;
mod session;
#[cfg(test)]
mod tests;
pub mod wire;

pub use front::{Front, OpenError, Settings};
pub use report::Readers;
pub use session::{serve, serve_nodes};
