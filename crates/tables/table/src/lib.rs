//! Keeps an Iceberg table for a topic (docs/design/tables.md). Each node converts the partitions that it leads and commits
//! them itself. The work comes in blocking steps; no thread of this crate outlives its step.
//!
//! | module | owns |
//! |---|---|
//! | `service`, `slot` | which steps run when; status |
//! | `place`, `context` | the warehouse and the memory that all tables share |
//! | `source`, `topic` | reading committed records |
//! | `append`, `progress` | exactly once |
//! | `begin` | a new table, and one that begins again |
//! | `batch`, `draft` | the records, the files and the attempts of one commit |
//! | `index`, `files` | the rows that a key replaces |
//! | `upkeep`, `merge` | keeping files and snapshots few |

mod append;
mod batch;
mod begin;
mod context;
mod draft;
mod error;
mod files;
mod index;
mod merge;
mod place;
mod progress;
mod service;
mod slot;
mod source;
mod topic;
mod upkeep;

pub use append::{Appender, Step};
pub use batch::Batch;
pub use context::{Context, Settings};
pub use error::Error;
pub use place::Place;
pub use progress::{Chunked, Origin, Position};
pub use service::{Job, Tables};
pub use source::{Encoding, Record, Source};
pub use topic::Topics;
pub use upkeep::Keeper;

#[cfg(test)]
mod tests;
