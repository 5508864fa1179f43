//! A durable log inside your own process.
//!
//! [`Thetis::open`] opens a directory. A [`Stream`] is a named, append-only sequence of records, each with
//! an offset that never changes. When an append returns `Ok`, the record is committed and safe at the
//! stream's [`Durability`]; by default it survives a loss of power.
//!
//! ```
//! # fn main() -> Result<(), thetis::Error> {
//! # let dir = tempfile::tempdir().unwrap();
//! let thetis = thetis::Thetis::open(dir.path())?;
//! let orders = thetis.stream("orders")?;
//! let receipt = orders.append(b"one order")?;
//! orders.append_batch(["second", "third"])?;
//! for record in orders.read(receipt.range.start)? {
//!     let record = record?;
//!     println!("{} {:?}", record.offset, record.value);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! | to | use |
//! |---|---|
//! | continue where you stopped, across restarts | a named [`Reader`]: `orders.reader("billing")?.read_next()?` |
//! | save a position only when your work is done | [`Stream::manual_reader`], [`Reader::commit`] |
//! | make records durable that were acknowledged at `os` or `memory` | [`Stream::flush`]; [`Stream::durable_end`] only asks |
//! | wait for new records | [`Stream::follow`] |
//! | write and read from async code | [`Stream::append_async`], [`Stream::follow_async`], [`Stream::reader_async`]; any runtime will do |
//! | keep records in a bucket | [`Objects::open`] |
//! | keep many appends in progress | [`Stream::start_append`] |
//! | read a store that another process writes | [`Thetis::open_read_only`] |
//! | copy a store while it is written | [`Thetis::backup`] |
//! | replace the Walrus engine | [`walrus`], which has its API |
//!
//! A server can open the same directory later. Offsets never change, so the tail of a stream cannot be truncated, as a Raft log requires.
//!
//! # The directory and the process
//!
//! - The path is looked up once, at the open. A later change of the working directory has no effect, and the directory may be
//!   renamed as a whole. [`Thetis::faults`] then reports that, and [`Thetis::backup`] fails until it has its name back.
//! - If the journal's current file is deleted, moved or replaced, appends fail. If `meta.redb` is, changes of metadata fail.
//!   [`Thetis::faults`] and [`Thetis::close`] name the file. At `os` and `memory`, appends succeed until the next flush.
//! - An open directory belongs to one process. In a child after `fork`, calls that can fail return [`Error::Forked`], and a drop
//!   does nothing. Do not call the others there, such as [`Stream::end`]: they may wait for a thread that the child lacks.
//! - A child inherits the directory's locks. If the parent dies without closing, they last until the child exits or calls `exec`.
//!   So a daemon opens the directory after its fork.
//! - A child can open directories of its own, unless another thread of the parent was waiting inside this library at the fork.
//!
//! # Topics of Kafka and Pulsar
//!
//! In a directory that a server has used, [`Thetis::stream`] and [`Thetis::partition`] also open the topics of its clients.
//!
//! - A [`Record`] has the value, offset and time that a Kafka consumer gets, without key and headers. A null value is empty.
//! - Aborted records, the markers of transactions and records that compaction has removed leave gaps in the offsets.
//!   [`Reader::unread`] counts offsets, so it includes the gaps.
//! - Reading ends at a transaction that the server left open. Only a server ends one of Kafka; one of Pulsar also times out here.
//! - Appended records have no key, so compacted topics refuse them.
//!
//! # Features
//!
//! All are on by default. Without them, the library is a log on local disks with a third of the dependencies.
//!
//! - `s3`, `gcs` and `azure` open addresses such as `s3://bucket/prefix`, `gs://bucket/prefix` and
//!   `az://container/prefix` as object stores.
//! - `futures` makes [`FollowAsync`] and [`ReaderAsync`] a `futures::Stream`.
//! - `convert` reads what Kafka and Pulsar clients have written, with all their codecs. Without it, their topics are
//!   [`Error::NotPlain`], and a batch that a Kafka producer has added to a stream of the library is [`Error::Foreign`].
//!
//! # Limits
//!
//! | | |
//! |---|---|
//! | record or batch | 1 GiB |
//! | records in a batch | 2^31 - 1 |
//! | name of a stream | 1 to 249 bytes |
//! | processes that write to a directory | one at a time |
//!
//! This crate has the library's interface and assembles the storage crates, which contain all rules of
//! storage.
#![warn(missing_debug_implementations)]

mod append;
mod assemble;
mod background;
mod backup;
mod blocking;
mod clock;
pub mod details;
mod directory_id;
mod error;
mod flush_async;
mod keyed;
pub mod objects;
mod open;
mod open_store;
mod process;
mod read_only;
mod readers;
mod reading;
mod reclaimer;
mod records;
mod recover;
mod source;
mod stream;
mod trim;
pub mod walrus;

pub use append::Appending;
#[doc(hidden)]
pub use assemble::{Opener, check_complete};
pub use background::Maintenance;
pub use bytes::Bytes;
#[doc(hidden)]
pub use clock::{SystemClock, SystemEntropy};
#[doc(hidden)]
pub use directory_id::{check_own_parts, note_directory};
pub use error::Error;
pub use keyed::keyed_dir;
pub use open::{Flush, Objects, Opened, Options, Thetis};
pub use process::{memory_budget, set_memory_budget};
pub use readers::{
    READER_BATCH_RECORDS_MAX, READER_NAME_BYTES_MAX, READERS_MAX, Reader, ReaderAsync, ReaderInfo,
    Saves,
};
pub use reading::{Follow, FollowAsync, Records};
pub use records::Record;
pub use recover::{
    PerhapsLost, RecoverError, Recovered, RecoveredPartition, RecoveredTopic, RecoveryPlan, recover,
};
#[doc(hidden)]
pub use recover::{RECOVERED_CLUSTER_FILE, check_vacant};
pub use stream::{Retention, Stream};
pub use thetis_journal::{IoChoice, Options as JournalOptions, Recovery};
pub use thetis_stream::{Fate, Materializing, OpenReport, Session};
pub use thetis_types::jobs::JobReport;
pub use thetis_types::{
    AttemptId, Durability, Epoch, ErrorKind, Fault, FaultCode, HeadVersion, Offset, OffsetRange,
    Outcome, Receipt, Severity, StreamId,
};
pub use thetis_wal::Reclaimed;

/// Compiles the program in the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Runs the programs of the guide.
#[cfg(doctest)]
#[doc = include_str!("../GUIDE.md")]
struct Guide;
