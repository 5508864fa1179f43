//! The stream core: append, commit, read, trim, seal, delete, recover.
//!
//! A stream is a sequence of records with consecutive offsets. A record is committed exactly when the head of
//! its stream advances over it (invariant ONE-HEAD). Only this process changes the head, so the compare-and-set
//! happens in memory, in [`state::StreamState`]. It becomes durable with the data, because each frame of the
//! WAL contains the head version that it produces. An append therefore writes no metadata.
//!
//! ```text
//! the path of a record
//!   Stream::append     checks session and expected offset, assigns offsets, passes the
//!                      entry to the WAL                                       state.place
//!   Wal::wait, when    the WAL makes many entries durable at once
//!   settle             the head advances over everything durable, readers wake   state.safe
//!   Receipt            is returned only now                                   (invariant ACK-DURABLE)
//! ```
//!
//! [`state`] makes all decisions, as functions on a plain value without I/O. `lane` carries them out. Time and
//! randomness are passed in.
//!
//! | module | contains |
//! |---|---|
//! | `store` | all streams of a process: open, create, find, delete |
//! | `recover` | opening a store after a stop or a crash |
//! | [`rebuild`] | rebuilding streams from the bucket alone |
//! | `engines` | the WAL engines of a store |
//! | `generation` | advancing the stamps and claims of those engines |
//! | `lane` | one stream: locking, I/O, answering callers |
//! | `context` | what the streams of a store share: limits, time, ids, counters |
//! | `tables` | their metadata tables |
//! | `released` | deprecated names of earlier releases |
//! | `earlier` | reading what a stream wrote in other shards, before it moved |
//! | `plan` | the choice of the copy to read from |
//! | `materialize` | when committed records are copied to objects |
//! | [`state`] | the state of a stream and all decisions about it |
//! | [`invariants`] | the invariants as predicates |
//! | [`record`] | the stream's record in the metadata store |
//! | `replay` | reading a stream in order, past what is trimmed or lost |
//! | `follower` | telling a reader which of its streams have changed |
//! | `signal` | waking the tasks and threads that wait for one change |
//! | [`error`] | errors, each with its outcome |

mod context;
mod earlier;
mod engines;
pub mod error;
mod follower;
mod generation;
pub mod invariants;
mod lane;
mod materialize;
mod plan;
pub mod rebuild;
pub mod record;
mod recover;
mod released;
mod replay;
mod signal;
pub mod state;
mod store;
mod tables;

pub use context::Limits;
pub use context::restore_hold::RestoreHold;
pub use context::waits::Medium;
pub use earlier::{ShardCalls, fuzz_earlier};
pub use engines::Engines;
pub use error::{AppendError, ExplainError, OpenError, ReadError, StreamError};
pub use follower::{Changes, Follower, Following};
pub use generation::GenerationKind;
pub use lane::{
    Append, AppendBackoff, Appending, Departure, Draining, Explained, Extent, Fate, HiddenTrims,
    Hold, MOVE_WAIT_MAX, PAUSE_WAIT_MAX, Read, RecordTimes, Rewriting, Segments, Sessions, Stream,
    StreamUsage, Traffic, Uploads, answer_earlier,
};
pub use materialize::{Lag, Materializing};
pub use record::{Earlier, Lifecycle, Segment, StreamRecord};
pub use replay::replay_entries;
pub use signal::{Listener, Signal};
pub use state::Session;
pub use store::{
    NewStream, NextPart, OpenReport, Store, StreamSpec, Timekeeper, bookkeeper_outage,
    earlier_parts, erase_streams, has_streams, is_journal_unused, measure_lag_records,
    misses_object_store, part_record, plan_elsewhere, reserve_parts, was_opened,
    withhold_bookkeeper_streams,
};
pub use thetis_wal::ownership::{NAMES_MAX, NameBinding, Note, hash};
pub use thetis_wal::reference::{Origin, Reference, Resolver};
pub use thetis_wal::staging::Staging;
pub use thetis_wal::{EntrySummary, Priority, Purpose, billing::Payer};
