//! The journal as its callers see it: open, append, wait, close.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fmt, io};

use thetis_os::{Process, ProcessLocal};
use thetis_types::measure::{Latency, LatencySnapshot};
use thetis_types::sync::{Condvar, Mutex, RwLock};
use thetis_types::{AttemptId, Durability, Entry, Epoch, HeadVersion, Offset, StreamId};

use crate::disk::{Disk, IoPath, is_full};
use crate::error::{AppendError, FlushError, OpenError};
use crate::files::{Handles, JournalFile};
use crate::format::block_ceil;
use crate::format::family::FileFamily;
use crate::format::file::FileHeader;
use crate::index::Stream;
use crate::options::Options;
use crate::recovery::examine::Recovery;
use crate::recovery::recover;
use crate::resources::{self, ProcessResources};
use crate::shared::Shared;
use crate::space::free_space::{Measured, Room};
use crate::space::reclaim_policy::Garbage;
use crate::space::reserve::FILE_BYTES_MIN;
use crate::workers::Workers;
use crate::write::prepare::{Pace, prepare};
use crate::write::waiters::Then;
use crate::write::watermarks::{Marks, Use};
use crate::write::worker::Worker;
use crate::write::writer::Writer;

/// A position in the journal, after everything appended before it. It grows with each append, also across reopens, and
/// is unrelated to the offsets of any stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Position(pub u64);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "j{}", self.0)
    }
}

/// One entry to append, with the epoch, version and offset that its stream's lane assigned.
#[derive(Clone, Copy, Debug)]
pub struct Append<'a> {
    /// Epoch it is committed under.
    pub epoch: Epoch,
    /// The head's version after this entry; one more than after the one before.
    pub version: HeadVersion,
    /// Offset of its first record.
    pub base_offset: Offset,
    /// The attempt it belongs to.
    pub attempt: AttemptId,
    /// The entry.
    pub entry: &'a Entry,
}

/// A snapshot of a journal's metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Files in use, the active one included.
    pub files: usize,
    /// Bytes of them on disk.
    pub file_bytes: u64,
    /// Approximate bytes of live frames.
    pub live_bytes: u64,
    /// Streams known.
    pub streams: usize,
    /// Bytes of frames appended since open, padding included.
    pub appended_bytes: u64,
    /// Flushes since open.
    pub flushes: u64,
    /// Appended bytes that are not durable.
    pub unflushed_bytes: u64,
    /// Files that are full and have no footer yet.
    pub unsealed_files: usize,
    /// Bytes of the files that regrouping has written since open.
    pub regrouped_bytes: u64,
    /// Live bytes in the files that were due for regrouping at the last check.
    pub regroup_due_bytes: u64,
    /// The failure that stopped the journal.
    pub poisoned: Option<String>,
}

/// Why a journal takes no appends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The disk has only its reserve left, or no room for the next file. Appends are accepted again once space is free.
    Full {
        /// What the system said.
        reason: Arc<str>,
    },
    /// A flush failed, a file was lost, or an invariant is broken. The journal must be reopened.
    Poisoned {
        /// What failed.
        reason: Arc<str>,
    },
}

/// One durable log for all streams of a machine. Clones are handles on the same journal.
///
/// Dropping the last handle without [`Journal::close`] has the effect of a crash: all appends that were waited for are
/// safe, and the next open scans the last file.
///
/// In a forked child, appends, waits, reclaims and `close` fail, and a drop does nothing.
#[derive(Clone)]
pub struct Journal {
    pub(crate) shared: Arc<Shared>,
    workers: Arc<ProcessLocal<Workers>>,
}

/// One stream's view of the journal.
#[derive(Clone)]
pub struct Log {
    pub(crate) journal: Journal,
    pub(crate) stream: Arc<Stream>,
}

impl Journal {
    /// Opens the journal on `disk`, recovers what is there and starts a fresh file.
    ///
    /// A full disk does not fail the open: reads work, and appends are refused with
    /// [`crate::AppendError::Full`] until there is room.
    ///
    /// # Errors
    /// [`OpenError`]; the directory stays as it was, or as a crash could have left it.
    pub fn open(disk: Arc<dyn Disk>, options: Options) -> Result<(Journal, Recovery), OpenError> {
        Journal::open_sharing(disk, options, None)
    }

    /// [`Journal::open`], with `resources` for a journal inside another program. It then has no thread of its own, starts with a
    /// small file, and lowers the sizes that `options` leave at their defaults to its part of the memory.
    ///
    /// # Errors
    /// As [`Journal::open`].
    pub fn open_sharing(
        disk: Arc<dyn Disk>,
        options: Options,
        resources: Option<&'static ProcessResources>,
    ) -> Result<(Journal, Recovery), OpenError> {
        let options = Options {
            first_file_bytes: resources
                .map_or(options.first_file_bytes, |_| resources::first_file_bytes(&options)),
            file_bytes: block_ceil(options.file_bytes.max(FILE_BYTES_MIN)),
            flushes_in_flight_max: options.flushes_in_flight_max.max(1),
            ..options
        };
        let lock = disk.lock().map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => OpenError::Locked,
            io::ErrorKind::ResourceBusy => OpenError::Held,
            _ => OpenError::io("taking the lock")(error),
        })?;
        let io_path = disk.choose_io(options.io).map_err(OpenError::io("choosing the I/O path"))?;
        let handles = Handles::default();
        let found = recover::recover(&*disk, &handles)?;
        let marks = Arc::new(Marks::default());
        let (garbage, room) = (Garbage::new(options.file_bytes), Room::new(&*disk));
        let mut writer =
            Writer::new(found.next_sequence, found.next_base, &options, Arc::clone(&marks));
        writer.unsealed = found.unsealed.into();
        writer.supply.grows_with_load = resources.is_some();
        let random = disk.random();
        let headers = Vec::from_iter(found.files.values().map(|it| it.header));
        let family = FileFamily::of(&headers, random);
        let files = RwLock::new(found.files);
        let id = family.new_id(random);
        if disk.is_read_only() {
            writer.closed = true;
        } else if let Some(first) = first_file(&*disk, &options, id, &mut writer, &marks)? {
            files.write().insert(first.header.sequence, first);
        }
        let opened_at = writer.taken;
        let shared = Arc::new(Shared {
            measured: Measured::new(disk.space(options.file_bytes)),
            disk,
            process: Process::current(),
            options,
            io_path,
            streams: found.streams,
            files,
            family,
            handles,
            writer: Mutex::new(writer),
            marks,
            lead: Worker::default(),
            tick: Worker::default(),
            prepare: Worker::default(),
            prepared: Condvar::new(),
            pace: Condvar::new(),
            seal: Worker::default(),
            flush_times: Latency::default(),
            garbage,
            regrouping: Default::default(),
            room,
            lock: Mutex::new(Some(lock)),
        });
        let workers = Workers::start(&shared, opened_at, resources)
            .map_err(OpenError::io("starting threads"))?;
        Ok((Journal { shared, workers: Arc::new(ProcessLocal::new(workers)) }, found.recovery))
    }

    /// The handle of one stream. Cheap; a stream unknown so far begins with its first append.
    #[must_use]
    pub fn log(&self, stream: StreamId) -> Log {
        Log { journal: self.clone(), stream: self.shared.streams.get_or_create(stream) }
    }

    /// Whether a file may have entries of `stream`, even dead ones, or may have them again after a crash.
    #[must_use]
    pub fn may_have(&self, stream: StreamId) -> bool {
        // A file whose removal is not durable yet keeps references to its streams, so they are not forgotten.
        self.shared.streams.get(stream).is_some()
    }

    /// The highest stream id in use. Right after the open, this includes streams of which only a trim mark is left.
    #[must_use]
    pub fn last_stream(&self) -> Option<StreamId> {
        self.shared.streams.last()
    }

    /// A number that is equal for the handles of one journal, whose positions can be compared. Once all of them are
    /// dropped, another journal may get the same number.
    #[must_use]
    pub fn identity(&self) -> usize {
        Arc::as_ptr(&self.shared).addr()
    }

    /// Blocks until everything before `at` has reached `level`. If a flush can start, the calling thread runs it on
    /// behalf of all waiters.
    ///
    /// # Errors
    /// [`FlushError`] when a flush failed or the journal was closed; the bytes may be on disk.
    pub fn wait(&self, at: Position, level: Durability) -> Result<(), FlushError> {
        self.shared.wait(at.0, level)
    }

    /// [`Journal::wait`] for `disk`, without effect on how the next file is prepared.
    ///
    /// # Errors
    /// As [`Journal::wait`].
    pub fn flush_bookkeeping(&self, at: Position) -> Result<(), FlushError> {
        self.shared.process.check()?;
        self.shared.wait_unasked(at.0, Durability::Disk)
    }

    /// Whether everything before `at` is safe at `level` already. Never blocks.
    #[must_use]
    pub fn reached(&self, at: Position, level: Durability) -> bool {
        self.shared.is_reached(at.0, level)
    }

    /// Calls `then` once everything before `at` has reached `level`, or has failed to. If the result is already known,
    /// the call is immediate; otherwise it comes from another thread. Callbacks run one at a time in the order of the
    /// calls; they must not block.
    pub fn when(&self, at: Position, level: Durability, then: Then) {
        self.shared.when(at.0, level, then);
    }

    /// Applies backpressure. Returns at once unless the device lags far behind the appends. In that case it throttles
    /// appends to the speed of the device, and blocks if that is not enough. Appends with a level weaker than `disk`
    /// are also throttled while other callers wait for `disk`.
    ///
    /// [`crate::Log::append`] calls this itself, with level `disk` and without holding a lock of the journal. A caller
    /// that appends under a contended lock of its own should call this before taking that lock. Concurrent callers may
    /// exceed the limits by one append each.
    ///
    /// # Errors
    /// [`AppendError::Behind`] after [`crate::Options::behind_wait_max`], or the error that an append gets from a
    /// stopped or closed journal.
    pub fn keep_pace(&self, level: Durability) -> Result<(), AppendError> {
        self.shared.keep_pace(level)
    }

    /// Calls `listener` whenever a [`Journal::reclaim`] is worth its cost: after a certain number of bytes were
    /// written, and also immediately if the disk is nearly full. It may be called several times before the next reclaim
    /// begins. The listener MUST return at once and not call the journal. It replaces the previous listener.
    pub fn when_worth_reclaiming(&self, listener: impl Fn() + Send + Sync + 'static) {
        self.shared.garbage.listen(Arc::new(listener), &*self.shared.disk);
    }

    /// Which I/O path was chosen, and why.
    #[must_use]
    pub fn io_path(&self) -> IoPath {
        self.shared.io_path.clone()
    }

    /// The age of the oldest unfinished change on a local disk. Never waits for that disk.
    #[must_use]
    pub fn disk_stall(&self) -> std::time::Duration {
        self.shared.disk.timer().map(crate::disk::CallTimer::stall).unwrap_or_default()
    }

    /// Why appends are refused, or will be as soon as the active file is full. If the disk had no space for the next
    /// file and now has, this call also retries creating that file. It also checks that the active file still has its
    /// name.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        if let Err(forked) = self.shared.process.check() {
            return Some(Refusal::Poisoned { reason: forked.to_string().into() });
        }
        self.shared.check_active_name();
        let writer = self.shared.writer.lock();
        if let Some(reason) = &writer.poisoned {
            return Some(Refusal::Poisoned { reason: Arc::clone(reason) });
        }
        let reason = writer.supply.full.clone();
        drop(writer);
        let space = self.shared.measure();
        if self.shared.measured.is_full() {
            return Some(Refusal::Full { reason: space.to_string().into() });
        }
        let reason = reason.or_else(|| self.shared.lack_of_room())?;
        if self.shared.disk.free_bytes().is_ok_and(|free| free > 0) {
            self.shared.retry_file();
        }
        Some(Refusal::Full { reason })
    }

    /// The current metrics. Iterates over all streams.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let mut stats = Stats::default();
        for stream in self.shared.streams.all() {
            let index = stream.index.lock();
            stats.streams += 1;
            stats.live_bytes += index.runs.iter().map(|run| index.live_bytes(run)).sum::<u64>();
        }
        for file in self.shared.files.read().values() {
            stats.files += 1;
            stats.file_bytes += file.disk_bytes();
        }
        stats.regrouped_bytes = self.shared.regrouping.written_bytes.load(Ordering::Relaxed);
        stats.regroup_due_bytes = self.shared.regrouping.due_bytes.load(Ordering::Relaxed);
        let writer = self.shared.writer.lock();
        stats.appended_bytes = writer.appended_bytes;
        stats.flushes = writer.flushes;
        let undurable = writer.undurable();
        stats.unflushed_bytes = undurable.bytes;
        stats.unsealed_files = undurable.files;
        stats.poisoned = writer.poisoned.as_deref().map(str::to_owned);
        stats
    }

    /// Bytes of memory that the journal keeps as a cache for reads of full files.
    #[must_use]
    pub fn cache_bytes(&self) -> usize {
        self.shared.handles.cache_bytes()
    }

    /// The appended bytes that may wait for the operating system: [`Options::tail_cache_bytes`], or less in a shared budget.
    #[must_use]
    pub fn backlog_bytes_max(&self) -> u64 {
        self.shared.writer.lock().tail.bytes_max()
    }

    /// Frees the read caches, except for memory that a reader still holds.
    pub fn drop_caches(&self) {
        self.shared.handles.drop_caches();
    }

    /// A position close to the end of the last flush. After any crash, the journal's [`extent`](crate::extent())
    /// reaches at least this position. Zero until the first flush after the open.
    #[must_use]
    pub fn flushed(&self) -> Position {
        // A flush may end in a gap that is too short for a pad.
        Position(
            self.shared.writer.lock().flushed.saturating_sub(crate::format::frame::HEADER as u64),
        )
    }

    /// The durations of the flushes that made data durable.
    #[must_use]
    pub fn flush_times(&self) -> LatencySnapshot {
        self.shared.flush_times.snapshot()
    }

    /// Speeds up an upcoming close: removes the prepared files, and prepares no more unless an append waits for one.
    /// Appends continue. Returns when that is done, or when one step of it takes longer than `timeout`.
    pub fn wind_down(&self, timeout: Duration) {
        let shared = &self.shared;
        shared.marks.close();
        let mut writer = shared.writer.lock();
        writer.supply.stop_preparing();
        writer.supply.discard_prepared();
        shared.prepare.notify_one();
        while !(writer.closed
            || writer.supply.is_preparer_idle && writer.supply.unwanted.is_empty())
        {
            if shared.prepared.wait_for(&mut writer, timeout).timed_out() {
                return;
            }
        }
    }

    /// Flushes everything, seals the active file with its footer and unlocks the directory. Reads continue to work;
    /// appends are refused. Closing again does nothing.
    ///
    /// # Errors
    /// [`FlushError`] when not everything could be flushed, or the journal has lost a file. The directory is unlocked
    /// anyway.
    pub fn close(&self) -> Result<(), FlushError> {
        let shared = &self.shared;
        shared.process.check()?;
        let mut writer = shared.writer.lock();
        if std::mem::replace(&mut writer.closed, true) {
            return Ok(());
        }
        shared.marks.close();
        let end = writer.end;
        drop(writer);
        let outcome = shared.wait(end, Durability::Disk);
        self.workers.stop();
        shared.check_at_close();
        let mut writer = shared.writer.lock();
        if outcome.is_ok() && writer.halted.is_none() {
            writer.retire_active();
            writer.release_closed();
        }
        let unsealed = std::mem::take(&mut writer.unsealed);
        let mut unused = std::mem::take(&mut writer.supply.unwanted);
        unused.extend(std::mem::take(&mut writer.supply.prepared));
        drop(writer);
        for file in unsealed {
            if let Err(error) = shared.seal_file(&file) {
                tracing::warn!(%error, file = file.name(), "could not seal; the next open will");
                break;
            }
        }
        let halted = shared.writer.lock().halted.clone();
        for file in unused.into_iter().filter(|_| halted.is_none()) {
            // If this fails, the next open removes the file.
            let _ = shared.disk.remove(&file.name());
        }
        // Handles on this journal may outlive it. An open file would keep its space after the next leader removes it.
        shared.files.read().values().for_each(|file| Handles::close_file(file));
        let _publishing = shared.regrouping.publishing.lock();
        shared.lock.lock().take();
        halted.map_or(outcome, |reason| Err(FlushError::Poisoned { reason }))
    }
}

/// Creates the first file to append to. It is prepared for `disk`, because no level has been requested yet. `None` on a
/// full disk.
fn first_file(
    disk: &dyn Disk,
    options: &Options,
    id: u64,
    writer: &mut Writer,
    marks: &Marks,
) -> Result<Option<Arc<JournalFile>>, OpenError> {
    let bytes_max = options.file_bytes.min(disk.space(options.file_bytes).file_bytes_max());
    let header = FileHeader {
        id,
        sequence: writer.supply.next_sequence,
        base: writer.supply.next_base,
        bytes: block_ceil(bytes_max.min(options.first_file_bytes.max(FILE_BYTES_MIN))),
    };
    match prepare(disk, header, Use::Disk, &Pace::at_once(marks)) {
        Ok(file) => {
            let file = Arc::new(file);
            writer.supply.next_sequence += 1;
            writer.supply.next_base += header.bytes;
            writer.install(Arc::clone(&file));
            writer.supply.plan_second(&header);
            Ok(Some(file))
        }
        Err(error) if is_full(&error) => {
            tracing::warn!(%error, "the disk is full; the journal opens for reading");
            writer.supply.next_sequence += 1;
            writer.supply.full = Some(error.to_string().into());
            Ok(None)
        }
        Err(error) => Err(OpenError::io("preparing the first file")(error)),
    }
}
