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
//! server use [`client`]. A module uses only those before it in this table:
//!
//! | from bottom to top | owns |
//! |---|---|
//! | `wire` | frames |
//! | `reply` | replies, and the records in them |
//! | `error` | why a command was not done |
//! | `cursor` | durable positions |
//! | `command` | requests |
//! | `names` | the names of segments |
//! | `batches` | the last batches that single records were taken from |
//! | `queue` | which record GET gives out next |
//! | `front` | what all sessions share |
//! | `allowed` | the rights that each command needs |
//! | `forward` | requests to other nodes |
//! | `moves` | requests that meet a move |
//! | `map` | what each command does |
//! | `segments` | topics whose records are spread over nodes |
//! | `leases` | ending the session of a writer that has lost its right |
//! | `report` | cursors for the admin API |
//! | `session` | one connection |
//! | `client` | the client for Rust programs |

mod allowed;
mod batches;
pub mod client;
pub mod command;
mod cursor;
mod error;
mod forward;
mod front;
mod leases;
mod map;
mod moves;
mod names;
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
