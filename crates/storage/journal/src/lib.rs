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
//! | `format` | the bytes on disk, encoded and decoded |
//! | `space::reserve` | the reserve of a disk |
//! | `error` | what can go wrong |
//! | `memory::pages` | memory that bypasses the allocator |
//! | `memory::huge_page` | memory as large as a huge page |
//! | `memory::mapping` | a file as memory |
//! | `memory::chunk` | memory that one thread fills while others read |
//! | `memory::prefetch` | loading memory into the CPU cache |
//! | `disk` | the port to the disk, and the real one |
//! | `space::pace` | the rate of a copy |
//! | `recovery::sources` | the undamaged bytes among the replicas of a file |
//! | `memory::buffers` | memory that large reads share |
//! | `read::sections` | which parts of a file are read whole, for many streams |
//! | `recovery::scan` | reading the frames of a file, past any flaws |
//! | `files` | a file: its chunks in memory, its descriptor, its rows |
//! | `index` | where the entries of each stream are, and which are live |
//! | `recovery::spare` | a second copy of a sealed file's index |
//! | `recovery::examine` | what is found in a directory |
//! | `recovery::classify` | which files are intact, torn or damaged |
//! | `recovery::depth` | how much of a file a check reads, and how fast |
//! | `recovery::doubt` | which tails no crash explains |
//! | `verify` | reading everything and comparing it |
//! | `inspect` | looking into files, for people |
//! | `primitive` | atomics and threads, which tests replace with a model checker's |
//! | `write::parked` | a thread that sleeps until it is notified |
//! | `write::watermarks` | the positions up to which data is safe, readable without the lock |
//! | `write::commit_delay` | whether a flush waits for more appends |
//! | `write::check_schedule` | which flushes check their file |
//! | `write::backpressure` | how far the device may fall behind |
//! | `write::try_append` | the retries of an append that must not block |
//! | `options` | the settings |
//! | `space::free_space` | what is known of the free space |
//! | `space::reclaim_policy` | which files are worth reclaiming |
//! | `space::regroup_policy` | which files are worth regrouping, and when |
//! | `space::regroup_plan` | what one regrouping copies |
//! | `write::file_supply` | the files that are prepared ahead |
//! | `write::tail_cache` | the newest chunks, which stay in memory |
//! | `write::waiters` | the threads and callbacks that wait for a flush |
//! | `write::worker` | where background work waits |
//! | `write::writer` | the write buffer |
//! | `write::invariants` | what must hold of the write buffer |
//! | `shared` | the state that all threads share |
//! | `write::file_checks` | whether the file being written is still in its place |
//! | `write::flush` | group commit |
//! | `write::halt` | stopping after a lost file or a broken invariant |
//! | `write::background_flush` | background flushes, and the throttling of appends until they are done |
//! | `write::prepare` | the next file, made ahead |
//! | `space::file_list` | which sealed files must exist, and which files are foreign |
//! | `recovery::snapshot` | a view of a journal that another process writes |
//! | `write::seal` | the footers of full files |
//! | `recovery::progress` | logging the progress of recovery |
//! | `recovery::recover` | recovery: truncates torn tails, keeps damaged ranges |
//! | `resources` | the threads and memory that the journals of a process share |
//! | `workers` | starting and stopping the background work |
//! | `journal` | the journal as its callers see it |
//! | `recovery::extent` | where a journal ends, found without opening it |
//! | `space::unused` | freeing the unwritten space of a journal that is not open |
//! | `recovery::integrity` | checking one sealed file |
//! | `recovery::repair` | repairing a file from its replicas |
//! | `write::append` | appends to a stream |
//! | `read::lost_file` | whether a file that cannot be opened was replaced or deleted |
//! | `read::fetch` | the bytes of frames, from memory or file |
//! | `read::entries` | reads of a stream |
//! | `read::recent` | reads at the end of a stream, from the write buffer |
//! | `read::lookup` | times and sizes, from the index alone |
//! | `read::locate` | where entries lie, and reading them from a replica |
//! | `space::reclaim_room` | room for a reclaim on a full disk |
//! | `space::reclaim` | reclaiming space |
//! | `recovery::check` | checking all files of an open journal |
//! | `space::regroup_build` | writing files in which each stream is contiguous |
//! | `space::regroup` | replacing old files with regrouped ones |
//! | `space::file_usage` | the live data that prevents each file's removal |
//! | `sim` | a disk for simulations |

pub mod disk;
mod error;
mod files;
mod format;
mod index;
pub mod inspect;
mod journal;
mod memory;
mod options;
mod primitive;
mod read;
mod recovery;
mod resources;
mod shared;
pub mod sim;
mod space;
#[cfg(test)]
mod tests;
pub mod verify;
mod workers;
mod write;

pub use disk::{Disk, File, IoChoice, IoPath, OsDisk};
pub use error::{AppendError, FlushError, OpenError, ReadError, ReclaimError, RegroupError};
pub use format::Flaw;
pub use format::frame::{FrameHeader, Kind};
pub use journal::{Append, Journal, Log, Position, Refusal, Stats};
pub use options::Options;
pub use read::entries::{EntryHeader, EntryPlace};
pub use read::locate::{FrameList, FramePlace};
pub use read::lookup::EntrySummary;
pub use recovery::check::Checked;
pub use recovery::depth::Depth;
pub use recovery::doubt::check_open;
pub use recovery::examine::{CrashRow, Damage, RecoveredStream, Recovery, TornTail};
pub use recovery::extent::{Extent, Seal, durable_extent, extent, is_blank, seal_of};
pub use recovery::integrity::{Integrity, SealedFile, is_damage};
pub use recovery::repair::{Repaired, repair_open};
pub use recovery::snapshot::JournalSnapshot;
pub use recovery::sources::LocalSource;
pub use resources::ProcessResources;
pub use space::file_list::{foreign_files, missing_files};
pub use space::file_usage::FileUse;
pub use space::pace::Pace;
pub use space::reclaim::ReclaimReport;
pub use space::regroup::RegroupReport;
pub use space::regroup_build::{Regrouped, build_regrouped};
pub use space::regroup_plan::is_being_regrouped;
pub use space::regroup_policy::Regrouping;
pub use space::reserve::{Priority, Space};
pub use space::unused::release_unused;
pub use write::append::BOOKKEEPING_LOG;
pub use write::try_append::Backoff;
