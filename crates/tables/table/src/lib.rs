//! Keeps an Iceberg table for a topic (docs/design/tables.md). Each node converts the partitions that it leads and commits
//! them itself. The work comes in blocking steps; no thread of this crate outlives its step.
//!
//! | module | owns |
//! |---|---|
//! | `service`, `slot` | which steps run when; status |
//! | `place`, `context` | the warehouse and the memory that all tables share |
//! | `source`, `topic`, `record` | reading committed records, and finding their schemas |
//! | `append`, `progress` | exactly once |
//! | `begin`, `recover` | a new table, one that begins again, and one that another program has changed |
//! | `batch`, `convert`, `draft` | the records, the files and the attempts of one commit |
//! | `latest`, `index`, `files` | the last record of each key, and the rows that it replaces |
//! | `changes`, `replay`, `truncations` | a copy: Debezium's envelope, changes that depend on the previous row, and `TRUNCATE` |
//! | `differences` | how a copy differs from its source |
//! | `upkeep`, `merge` | keeping files and snapshots few |

mod append;
mod batch;
mod begin;
mod changes;
mod context;
mod convert;
mod differences;
mod draft;
mod error;
mod files;
mod index;
mod latest;
mod merge;
mod place;
mod progress;
mod record;
mod recover;
mod replay;
mod service;
mod slot;
mod source;
mod topic;
mod truncations;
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
