//! A node as a library. [`Node::start`] opens the storage or joins a cluster, and runs one service for each protocol.
//!
//! | to add | go to |
//! |---|---|
//! | a setting | a row in a file of `config/settings/` |
//! | a protocol, or other work in the background | a file in `services/`, and its lines in [`Node::start`] |
//! | an admin operation | the crate `thetis-admin` |
//!
//! Arguments, signals, the log's destination and all output belong to the program that runs the node.

mod access;
mod check;
pub mod config;
mod error;
pub mod login;
mod memory;
mod node;
mod port;
mod process;
pub mod reload;
mod service;
mod services;
mod socket;
mod startup;
pub mod storage;
mod supervisor;
#[cfg(feature = "tables")]
mod table_catalog;

pub use check::check;
pub use error::{Error, ErrorKind, access_remedy};
pub use node::Node;
pub use process::{LogOutput, Process};
pub use service::{Listening, Protocol};
pub use thetis_input::encoding;
