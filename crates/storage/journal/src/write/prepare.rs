//! Making the next file before the one in use is full, so that no append waits for it.
//!
//! The preparer and the sealer (`seal`) are separate workers. An append may wait for a file while it holds its
//! stream's lock, and the sealer takes those locks, so a single one could deadlock.

use std::io::{self, IoSlice};
use std::ops::ControlFlow;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::sync::MutexGuard;
use thetis_types::thread;

use crate::disk::{Disk, File, Promise, is_full};
use crate::files::{Handles, JournalFile};
use crate::format::file::{self, FRAMES_AT, FileHeader};
use crate::format::{block_ceil, mem};
use crate::memory::chunk::CHUNK;
use crate::memory::huge_page::ReadBuffer;
use crate::shared::Shared;
use crate::space::reserve::Space;
use crate::write::file_supply::{FileRequest, file_bytes_for};
use crate::write::watermarks::{Marks, Use};
use crate::write::worker::WorkerExit;
use crate::write::writer::Writer;

/// Average flush size from which new files are no longer filled with zeros.
const LARGE_FLUSH: u64 = 64 << 10;

/// The most zeros in one write.
const STEP_BYTES_MAX: u64 = 1 << 20;

/// How long to observe the first flushes before choosing how to prepare a file.
const LOOK: Duration = Duration::from_millis(2);

/// Creates an empty file, durably and under its final name.
///
/// CRASH(@I): before the rename it has a temporary name and is never read. CRASH(@H): after it,
/// it has a header and no frames, and is removed at the next open.
pub(crate) fn prepare(
    disk: &dyn Disk,
    header: FileHeader,
    made_for: Use,
    pace: &Pace<'_>,
) -> io::Result<JournalFile> {
    let name = file::name(header.sequence);
    let temporary = format!("{name}{}", file::TEMPORARY);
    let fill = || {
        let io = disk.create(&temporary, header.bytes)?;
        io.write_at(&[IoSlice::new(&header.encode())], 0, Promise::Handed)?;
        io.sync()?;
        match made_for {
            // PERF: write all zeros now and sync once. A durable write to a block that was never written commits the
            // file system's journal, which takes as long as writing 1 MiB.
            Use::Disk => write_zeros(&*io, header.bytes, Promise::Nothing, pace)?,
            Use::Bulk => {}
            // Put zeros in the page cache, so that it uses large folios and no page fault has to fill a hole.
            Use::Weaker | Use::Both => write_zeros(&*io, header.bytes, Promise::Handed, pace)?,
        }
        if matches!(made_for, Use::Disk | Use::Both) {
            io.sync()?;
        }
        let mapping = if made_for.is_direct() { None } else { io.map()? };
        if made_for == Use::Weaker && mapping.is_none() {
            // Sync before the direct writes begin: they must not run while the page cache holds unwritten bytes.
            io.sync()?;
        }
        // A rename that fails may have happened, unless the name was taken.
        let named = disk.rename_new(&temporary, &name).and_then(|()| disk.sync_dir());
        if named.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::AlreadyExists) {
            let _ = disk.remove(&name);
        }
        named?;
        Ok(JournalFile::fresh(header, io, mapping))
    };
    // Remove the partial file, so that its space is free for the next attempt.
    fill().inspect_err(|_| drop(disk.remove(&temporary)))
}

/// Paces the preparation of a file to the rate at which the active file fills. This leaves the device to flushes while
/// there is time.
pub(crate) struct Pace<'a> {
    marks: &'a Marks,
    /// The durable position, and the free bytes of the active file, when the preparation began.
    durable: u64,
    room: u64,
}

impl Pace<'_> {
    /// No pacing, for a file that the journal's open is waiting for.
    pub(crate) fn at_once(marks: &Marks) -> Pace<'_> {
        Pace { marks, durable: 0, room: 0 }
    }

    /// Bytes to write at once when `done` of `all` are written.
    ///
    /// PERF: a flush has to wait for the write in progress, which takes 0.9 ms for 1 MiB. But between flushes, small
    /// writes reach only 300 MB/s and large ones 1 GB/s.
    fn step(&self, done: u64, all: u64) -> u64 {
        const SMALL: u64 = 128 << 10;
        let filled = self.marks.durable().saturating_sub(self.durable);
        let is_late =
            u128::from(filled) * u128::from(all) >= u128::from(done) * u128::from(self.room);
        if is_late { STEP_BYTES_MAX } else { SMALL }
    }
}

fn write_zeros(io: &dyn File, until: u64, promise: Promise, pace: &Pace<'_>) -> io::Result<()> {
    // Not from the allocator, which would keep this much for each thread of a pool.
    let zeros = ReadBuffer::default();
    let mut at = FRAMES_AT;
    // Stop early if the journal is closing: the close waits for this loop, and is unlikely to need the file.
    while at < until && !pace.marks.is_closing() {
        let now = (until - at).min(pace.step(at - FRAMES_AT, until - FRAMES_AT));
        io.write_at(&[IoSlice::new(&zeros[..mem(now)])], at, promise)?;
        at += now;
    }
    Ok(())
}

/// Creates the files that the writer's `FileSupply` lacks.
pub(crate) struct Preparer {
    shared: Arc<Shared>,
    /// How many flushes had begun when a file was last prepared, and where the last of them ended.
    before: Option<(u64, u64)>,
    has_looked: bool,
}

impl Preparer {
    /// `opened_at` is for a preparer that first runs long after the open, and so need not wait to see some flushes.
    pub(crate) fn new(shared: Arc<Shared>, opened_at: Option<u64>) -> Preparer {
        Preparer { shared, before: opened_at.map(|at| (0, at)), has_looked: opened_at.is_some() }
    }

    /// Closes files if descriptors are scarce. Many files may be waiting for the sealer, and each holds two
    /// descriptors.
    fn free_descriptors(&self, unsealed: Vec<Arc<JournalFile>>) {
        if self.shared.disk.lacks_descriptors() {
            unsealed.into_iter().for_each(|file| Handles::close_file(&file));
            self.shared.handles.close();
        }
    }

    /// Prepares files as they are wanted until the journal stops.
    pub(crate) fn run(&mut self) -> WorkerExit {
        let mut writer = self.shared.writer.lock();
        let mut measured = None;
        loop {
            let before = *self.before.get_or_insert((0, writer.taken));
            writer.supply.is_preparer_idle = false;
            let space = measured.take();
            if writer.halted.is_some() {
                // Their names may belong to other files by now. The next open removes those that are unused.
                writer.supply.unwanted.clear();
            }
            if let Some(unwanted) = writer.supply.unwanted.pop() {
                drop(writer);
                if let Err(error) = self.shared.disk.remove(&unwanted.name()) {
                    tracing::warn!(%error, file = unwanted.name(), "could not remove unused file");
                }
                writer = self.shared.writer.lock();
                continue;
            }
            if writer.stop {
                return ControlFlow::Continue(());
            }
            // Wait until a durability level was requested, because that determines how to prepare the file.
            let (Some(bytes), Some(made_for), false) = (
                writer.supply.wanted(),
                self.shared.marks.used(),
                writer.closed || writer.halted.is_some(),
            ) else {
                self.rest(&mut writer)?;
                continue;
            };
            if made_for == Use::Disk && !std::mem::replace(&mut self.has_looked, true) {
                let _ = self.shared.prepare.notified.wait_for(&mut writer, LOOK);
                continue;
            }
            let Some(bytes_max) = space.map(Space::file_bytes_max) else {
                measured = Some(MutexGuard::unlocked(&mut writer, || self.shared.measure()));
                continue;
            };
            let unflushed_bytes_max = writer.lag.unflushed_bytes_max;
            writer.supply.limit_ahead(bytes_max, unflushed_bytes_max);
            if writer.supply.wanted().is_none() {
                continue;
            }
            let made_for = fitting_use(&writer, made_for, before);
            let first = self.next_header(&mut writer, bytes, bytes_max, made_for);
            let others = 1..writer.supply.missing();
            let others = others
                .map(|_| self.next_header(&mut writer, 0, bytes_max, made_for))
                .collect::<Vec<_>>();
            let is_asked = matches!(writer.supply.request, FileRequest::Wanted(_));
            self.shared.marks.forget_use();
            writer.supply.was_direct = made_for.is_direct();
            self.before = Some((writer.flushes, writer.taken));
            let pace = Pace {
                marks: &self.shared.marks,
                durable: writer.durable,
                room: writer.active.as_ref().map_or(0, |it| it.file.header.bytes - it.end),
            };
            let unsealed: Vec<_> = writer.unsealed.iter().cloned().collect();
            drop(writer);
            self.free_descriptors(unsealed);
            self.prepare_all(first, others, made_for, &pace, is_asked);
            writer = self.shared.writer.lock();
        }
    }

    /// Waits for work. Once a burst is over, gives up the files that were prepared for it.
    fn rest(&self, writer: &mut MutexGuard<'_, Writer>) -> WorkerExit {
        let (end, now) = (writer.end, self.shared.disk.elapsed());
        let active = writer.active.as_ref().map(|it| it.file.header);
        let left = active.and_then(|active| writer.supply.end_burst(&active, end, now));
        if !writer.supply.unwanted.is_empty() {
            return ControlFlow::Continue(());
        }
        writer.supply.is_preparer_idle = true;
        self.shared.prepared.notify_all();
        self.shared.prepare.pause(writer, left)
    }

    /// Prepares the files and hands them over. `is_asked` says whether an append waits for the first.
    fn prepare_all(
        &self,
        first: FileHeader,
        others: Vec<FileHeader>,
        made_for: Use,
        pace: &Pace<'_>,
        is_asked: bool,
    ) {
        let prepare = |header| prepare(&*self.shared.disk, header, made_for, pace);
        // PERF: preparing a file spends half its time waiting for the device, so several are prepared in parallel.
        thread::scope(|scope| {
            let start = |header| {
                let thread = thread::Builder::new().name("journal-prepare".into());
                thread.spawn_scoped(scope, move || prepare(header))
            };
            let others: Vec<_> = others.into_iter().map(start).collect();
            self.hand_over(prepare(first), is_asked);
            for other in others {
                let joined = |it: thread::ScopedJoinHandle<'_, _>| it.join();
                let outcome = other.map(joined);
                let outcome = outcome.and_then(|it| it.unwrap_or_else(|it| resume_unwind(it)));
                self.hand_over(outcome, false);
            }
        });
    }

    /// Passes a prepared file, or the error, to the appending threads. `is_asked` says whether an append was already
    /// waiting when the preparation began. Files arrive in sequence order.
    fn hand_over(&self, outcome: io::Result<JournalFile>, is_asked: bool) {
        match &outcome {
            Ok(_) => {}
            // The directory may have been deleted, which says more than this error.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.shared.check_active_name()
            }
            Err(error) => self.shared.halt_if_taken(error),
        }
        self.shared.measure();
        let mut writer = self.shared.writer.lock();
        let full = outcome.as_ref().err().filter(|error| is_full(error));
        writer.supply.full = full.map(|error| error.to_string().into());
        let is_full = writer.supply.full.is_some();
        writer.supply.request = match outcome {
            // An append that needs a larger file will request one again.
            Ok(file) => {
                let is_needed = is_asked || !self.shared.marks.is_closing();
                match is_needed {
                    true => writer.supply.prepared.push_back(Arc::new(file)),
                    false => writer.supply.unwanted.push(Arc::new(file)),
                }
                FileRequest::Idle
            }
            // A request arrived during this attempt, perhaps after space was freed. Try again for it.
            Err(_) if !is_asked && matches!(writer.supply.request, FileRequest::Wanted(_)) => {
                return;
            }
            Err(error) => {
                tracing::warn!(%error, "could not prepare a journal file");
                FileRequest::Failed { full: is_full, reason: error.to_string().into() }
            }
        };
        drop(writer);
        if is_full {
            self.shared.garbage.lacks_room();
        }
        self.shared.prepared.notify_all();
    }

    /// The header of the next file, which has room for frames of `bytes` bytes. It exceeds `bytes_max` only if they
    /// need that.
    fn next_header(
        &self,
        writer: &mut Writer,
        bytes: u64,
        bytes_max: u64,
        made_for: Use,
    ) -> FileHeader {
        let usual = writer.active.as_ref().map_or(writer.supply.file_bytes, |active| {
            let now = self.shared.disk.elapsed();
            writer.supply.next_bytes(active.file.header.bytes, made_for.is_direct(), now)
        });
        let bytes = block_ceil(file_bytes_for(bytes));
        let header = FileHeader {
            id: self.shared.family.new_id(self.shared.disk.random()),
            sequence: writer.supply.next_sequence,
            base: writer.supply.next_base,
            bytes: bytes.max(block_ceil(usual.min(bytes_max))),
        };
        writer.supply.next_sequence += 1;
        writer.supply.next_base += header.bytes;
        header
    }
}

/// What to prepare the next file for, if appends have `asked` for this. `before` is as for [`is_in_bulk`].
fn fitting_use(writer: &Writer, asked: Use, before: (u64, u64)) -> Use {
    match asked {
        // PERF: if files fill as fast as the device can write, syncing the zeros would halve the throughput.
        // The few waiters for `disk` have to wait for the other writers' bytes anyway.
        Use::Both if writer.supply.ahead > 1 => Use::Weaker,
        // Direct writes need whole chunks of our own memory. The system can take back the pages of a mapped file.
        Use::Disk if writer.supply.grows_with_load && writer.tail.bytes_max() < CHUNK as u64 => {
            Use::Both
        }
        Use::Disk if is_in_bulk(writer, before) => Use::Bulk,
        asked => asked,
    }
}

/// Whether the flushes since the given flush count and position were large on average. Includes flushes in progress.
fn is_in_bulk(writer: &Writer, (flushes, taken): (u64, u64)) -> bool {
    let flushes = writer.flushes - flushes;
    flushes > 0 && writer.taken - taken >= flushes * LARGE_FLUSH
}

#[cfg(test)]
mod tests {
    use thetis_types::Durability;
    use thetis_types::testing::eventually;

    use super::*;
    use crate::journal::Journal;
    use crate::options::Options;
    use crate::sim::SimDisk;

    #[test]
    fn a_full_disk_stops_being_reported_without_an_append() {
        let disk = SimDisk::new(1);
        let journal = Journal::open(Arc::new(disk.clone()), Options::default()).unwrap().0;
        let shared = &journal.shared;
        disk.set_capacity(disk.used());
        let writer = shared.writer.lock();
        shared.marks.ask(Durability::Disk);
        shared.prepare.notify_one();
        drop(writer);
        eventually("no file fits", || shared.writer.lock().supply.full.is_some());
        disk.set_capacity(u64::MAX);
        eventually("the refusal has ended", || journal.refusal().is_none());
    }

    /// Of a lone writer, one is nearly always under way. With only the bytes of those that ended, its flushes of 64 KiB
    /// looked smaller, and the zeros of the second file held them up.
    #[test]
    fn flushes_under_way_count_with_their_bytes() {
        let mut writer = Writer::new(1, 0, &Options::default(), Arc::default());
        assert!(!is_in_bulk(&writer, (0, 0)));
        (writer.flushes, writer.taken, writer.durable) = (3, 3 * LARGE_FLUSH, 2 * LARGE_FLUSH);
        assert!(is_in_bulk(&writer, (0, 0)));
        assert!(!is_in_bulk(&writer, (0, LARGE_FLUSH)));
    }
}
