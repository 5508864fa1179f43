//! The journal: one durable log on the local disk for all streams of a node.
//!
//! Entries of all streams go to the same files, so that one flush makes the appends of many clients durable.
//! The journal is synchronous and has a few threads, but no async runtime. It knows streams, offsets and
//! frames, but no names, protocols or retention rules; its user says which records are still needed.
//!
//! ```text
//! Log::append -> writer (buffer) -> flush (group commit) -> disk
//!                   |                                        |
//!                 index <---------- recover (open) ----------+
//!                   |
//! Log::read ---> rows -> buffer or file
//! ```
//!
//! The bytes on disk are described in `docs/formats/journal.md`.
//!
//! Each module uses only those before it in this table, as `cargo xtask tidy` checks:
//!
//! | from bottom to top | owns |
//! |---|---|
//! | `crc` | checksums |
//! | `format` | the bytes on disk, encoded and decoded |
//! | `space` | the reserve of a disk |
//! | `error` | what can go wrong |
//! | `huge_page` | memory as large as a huge page |
//! | `mapping` | a file as memory |
//! | `chunk` | memory that one thread fills while others read |
//! | `disk` | the port to the disk, and the real one |
//! | `pace` | the rate of a copy |
//! | `sources` | the undamaged bytes among the replicas of a file |
//! | `buffers` | memory that large reads share |
//! | `sections` | which parts of a file are read whole, for many streams |
//! | `scan` | reading the frames of a file, past any flaws |
//! | `files` | a file: its chunks in memory, its descriptor, its rows |
//! | `index` | where the entries of each stream are, and which are live |
//! | `spare` | a second copy of a sealed file's index |
//! | `examine` | what is found in a directory |
//! | `classify` | which files are intact, torn or damaged |
//! | `doubt` | which tails no crash explains |
//! | `verify` | reading everything and comparing it |
//! | `inspect` | looking into files, for people |
//! | `primitive` | atomics and threads, which tests replace with a model checker's |
//! | `parked` | a thread that sleeps until it is notified |
//! | `watermarks` | the positions up to which data is safe, readable without the lock |
//! | `commit_delay` | whether a flush waits for more appends |
//! | `backpressure` | how far the device may fall behind |
//! | `try_append` | the retries of an append that must not block |
//! | `options` | the settings |
//! | `free_space` | what is known of the free space |
//! | `reclaim_policy` | which files are worth reclaiming |
//! | `regroup_policy` | which files are worth regrouping, and when |
//! | `regroup_plan` | what one regrouping copies |
//! | `writer` | the write buffer |
//! | `shared` | the state that all threads share |
//! | `flush` | group commit |
//! | `background_flush` | background flushes, and the throttling of appends until they are done |
//! | `prepare` | the next file, made ahead |
//! | `seal` | the footers of full files |
//! | `progress` | logging the progress of recovery |
//! | `recover` | recovery: truncates torn tails, keeps damaged ranges |
//! | `journal` | the journal as its callers see it |
//! | `extent` | where a journal ends, found without opening it |
//! | `unused` | freeing the unwritten space of a journal that is not open |
//! | `integrity` | checking one sealed file |
//! | `repair` | repairing a file from its replicas |
//! | `append` | appends to a stream |
//! | `lost_file` | whether a file that cannot be opened was deleted |
//! | `fetch` | the bytes of frames, from memory or file |
//! | `read` | reads of a stream |
//! | `lookup` | times and sizes, from the index alone |
//! | `locate` | where entries lie, and reading them from a replica |
//! | `reclaim_room` | room for a reclaim on a full disk |
//! | `reclaim` | reclaiming space |
//! | `check` | checking all files of an open journal |
//! | `regroup_build` | writing files in which each stream is contiguous |
//! | `regroup` | replacing old files with regrouped ones |
//! | `file_usage` | the live data that prevents each file's removal |
//! | `sim` | a disk for simulations |

mod append;
mod background_flush;
mod backpressure;
mod buffers;
mod check;
mod chunk;
mod classify;
mod commit_delay;
mod crc;
pub mod disk;
mod doubt;
mod error;
mod examine;
mod extent;
mod fetch;
mod file_usage;
mod files;
mod flush;
mod format;
mod free_space;
mod huge_page;
mod index;
pub mod inspect;
mod integrity;
mod journal;
mod locate;
mod lookup;
mod lost_file;
mod mapping;
mod options;
mod pace;
mod parked;
mod prepare;
mod primitive;
mod progress;
mod read;
mod reclaim;
mod reclaim_policy;
mod reclaim_room;
mod recover;
mod regroup;
mod regroup_build;
mod regroup_plan;
mod regroup_policy;
mod repair;
mod scan;
mod seal;
mod sections;
mod shared;
pub mod sim;
mod sources;
mod space;
mod spare;
#[cfg(test)]
mod tests;
mod try_append;
mod unused;
pub mod verify;
mod watermarks;
mod writer;

pub use check::Checked;
pub use disk::{Disk, File, IoChoice, IoPath, OsDisk};
pub use doubt::check_open;
pub use error::{AppendError, FlushError, OpenError, ReadError, ReclaimError, RegroupError};
pub use examine::{CrashRow, Damage, RecoveredStream, Recovery, TornTail};
pub use extent::{Extent, Seal, durable_extent, extent, is_blank, seal_of};
pub use file_usage::FileUse;
pub use format::Flaw;
pub use format::frame::{FrameHeader, Kind};
pub use integrity::{Depth, Integrity, SealedFile, is_damage};
pub use journal::{Append, Journal, Log, Position, Refusal, Stats};
pub use locate::{FrameList, FramePlace};
pub use lookup::EntrySummary;
pub use options::Options;
pub use pace::Pace;
pub use read::{EntryHeader, EntryPlace};
pub use reclaim::ReclaimReport;
pub use regroup::RegroupReport;
pub use regroup_build::{Regrouped, build_regrouped};
pub use regroup_plan::is_being_regrouped;
pub use regroup_policy::Regrouping;
pub use repair::{Repaired, repair_open};
pub use sources::LocalSource;
pub use space::{Priority, Space};
pub use try_append::Backoff;
pub use unused::release_unused;
