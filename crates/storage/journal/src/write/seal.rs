//! Sealing of full files: writes the footer of each and releases the memory held for it.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_types::sync::MutexGuard;
use thetis_types::{StreamId, invariant};

use crate::disk::{File, Promise, is_full};
use crate::files::JournalFile;
use crate::format::footer::{self, Footer, ROW, Row};
use crate::format::{BLOCK, mem};
use crate::index::{Rows, Streams};
use crate::memory::chunk::{CHUNK, Chunk};
use crate::memory::pages::Pages;
use crate::recovery::spare;
use crate::shared::Shared;
use crate::write::worker::WorkerExit;

/// Pause between attempts to seal a file that could not be sealed.
const SEAL_RETRY: Duration = Duration::from_secs(1);

/// Bytes of mapped files that stay in the page cache for readers after they leave the tail cache. Older pages are
/// dropped, so that the next file can reuse the memory. The kernel may evict pages sooner.
const PAGE_CACHE_BYTES_MAX: u64 = 2 << 30;

/// Writes the footers of full files, and releases their memory.
pub(crate) struct Sealer {
    shared: Arc<Shared>,
    /// Released windows whose bytes are still in the page cache, as file and offset.
    kept: VecDeque<(Weak<JournalFile>, u64)>,
}

impl Sealer {
    pub(crate) fn new(shared: Arc<Shared>) -> Sealer {
        Sealer { shared, kept: VecDeque::new() }
    }

    /// Releases windows of mapped files. Once `kept` exceeds its limit, also drops the oldest from the page cache.
    ///
    /// PERF: the next file reuses the dropped pages. That memory is warm and, on a virtual machine, already backed by
    /// the host: 64 MiB of zeros take 12 ms there, but 50 to 100 ms in untouched memory. If pages were dropped at once,
    /// a reader that starts after the writers finish would read everything from the device.
    fn release_windows(&mut self, evicted: Vec<(Arc<JournalFile>, u64, Arc<Chunk>)>) {
        for (file, at, window) in evicted {
            // Dropping the last window unmaps the file. That takes milliseconds, but blocks no append here.
            drop(window);
            self.kept.push_back((Arc::downgrade(&file), at));
            while self.kept.len() as u64 * CHUNK as u64 > PAGE_CACHE_BYTES_MAX {
                let Some((file, at)) = self.kept.pop_front() else { break };
                if let Some(io) = file.upgrade().and_then(|file| self.shared.io(&file).ok()) {
                    io.forget(at..at + CHUNK as u64);
                }
            }
        }
    }

    /// Seals files as they fill until the journal stops.
    pub(crate) fn run(&mut self) -> WorkerExit {
        let shared = &Arc::clone(&self.shared);
        let mut writer = shared.writer.lock();
        loop {
            if !writer.tail.evicted.is_empty() {
                let evicted = std::mem::take(&mut writer.tail.evicted);
                MutexGuard::unlocked(&mut writer, || self.release_windows(evicted));
                continue;
            }
            if writer.stop {
                return ControlFlow::Continue(());
            }
            let Some(file) = writer.unsealed.front().filter(|_| writer.halted.is_none()).cloned()
            else {
                *shared.garbage.seal_failure.lock() = None;
                shared.seal.pause(&mut writer, None)?;
                continue;
            };
            drop(writer);
            let outcome = shared.seal_file(&file);
            let failure = outcome.as_ref().err().filter(|error| !is_full(error));
            *shared.garbage.seal_failure.lock() =
                failure.map(|it| format!("{}: {it}", file.name()));
            writer = shared.writer.lock();
            if !writer.unsealed.front().is_some_and(|front| Arc::ptr_eq(front, &file)) {
                // The file had no live data and was reclaimed in the meantime.
                continue;
            }
            if let Err(error) = outcome {
                // Its frames are durable; the next open scans them and tries again. No later file may be sealed before
                // it, or recovery would treat a torn tail in this file as damage.
                tracing::warn!(%error, file = file.name(), "could not seal a journal file");
                file.lacks_room.store(is_full(&error), Ordering::Release);
                if writer.stop {
                    return ControlFlow::Continue(());
                }
                shared
                    .seal
                    .pause(&mut writer, Some(shared.options.os_flush_interval.max(SEAL_RETRY)))?;
                continue;
            }
            writer.unsealed.pop_front();
            writer.publish();
            let is_behind = writer.is_behind();
            MutexGuard::unlocked(&mut writer, || {
                if !is_behind {
                    shared.pace.notify_all();
                }
                if shared.disk.lacks_descriptors() {
                    shared.handles.close();
                }
                shared.list_files();
                shared.garbage.sealed(&file, &*shared.disk);
            });
        }
    }
}

impl Shared {
    /// Writes the footer of one file, and moves its rows from memory to that footer.
    pub(crate) fn seal_file(&self, file: &Arc<JournalFile>) -> io::Result<()> {
        let is_reclaimed = file.is_reclaimed.lock();
        if *is_reclaimed {
            return Ok(());
        }
        let retired = self.writer.lock().check_retired(file);
        retired.inspect_err(|broken| drop(self.halt(broken)))?;
        self.check_not_halted()?;
        let mut touched = std::mem::take(&mut *file.touched.lock());
        touched.sort_unstable();
        touched.dedup();
        let outcome = self.io(file).and_then(|io| {
            seal(&self.streams, &*io, file, &touched)?;
            spare::write_or_tell(&*self.disk, file, &*io);
            Ok(())
        });
        match &outcome {
            Ok(()) => {
                file.unmap();
                self.handles.sealed(file);
            }
            Err(error) => {
                *file.touched.lock() = touched;
                self.halt_if_broken(error);
            }
        }
        outcome
    }
}

/// The rows of a file, encoded for its footer.
struct FooterRows {
    pages: Pages,
    bytes: usize,
    /// Where the last payload ends.
    frames_end: u64,
}

impl FooterRows {
    fn new() -> FooterRows {
        FooterRows { pages: Pages::new(64 << 10), bytes: 0, frames_end: 0 }
    }

    fn extend(&mut self, rows: &[Row]) {
        let end = self.bytes + rows.len() * ROW;
        self.pages.grow(end, self.bytes);
        for (row, out) in rows.iter().zip(self.pages[self.bytes..end].as_chunks_mut().0) {
            *out = row.encoded();
            self.frames_end = self.frames_end.max(row.at + u64::from(row.payload_bytes));
        }
        self.bytes = end;
    }
}

/// Writes the footer of a file whose frames end at `footer.data_end` and are durable, and truncates the file after the
/// footer. Returns the file's new size.
///
/// CRASH(@F): until the sync returns, the footer may be partly there and the file still long. The
/// frames say the same as before, so the next open scans them and writes the footer again.
fn write_footer(io: &dyn File, id: u64, footer: &mut Footer, rows: &FooterRows) -> io::Result<u64> {
    // INVARIANT(COLLECT-SAFE): the footer overwrites and cuts off all that lies behind the frames. In a damaged file,
    // rows may stand for frames that are gone.
    let (end, needed) = (footer.data_end, rows.frames_end);
    invariant!(
        "COLLECT-SAFE",
        needed <= end || !footer.fences.is_empty(),
        "a footer at byte {end} would cut frames that reach byte {needed}"
    )?;
    let rows = &rows.pages[..rows.bytes];
    let (at, head, tail) = footer::encode_around(id, footer, rows);
    let size = at + (head.len() + rows.len() + tail.len()) as u64;
    // Keep the file longer than its final size, so that it never ends with a partial footer. Keep it only one block
    // longer, so that unused prewritten zeros need not reach the device.
    if io.len()? != size + BLOCK {
        io.truncate(size + BLOCK)?;
    }
    let gap = vec![0; mem(at - footer.data_end)];
    io.write_at(
        &[&gap, &head[..], rows, &tail].map(IoSlice::new),
        footer.data_end,
        Promise::Handed,
    )?;
    io.sync()?;
    // The file gets its final length only after the footer is durable, so that a whole file with a
    // bad footer is damage and never an interrupted sealing.
    io.truncate(size)?;
    io.sync()?;
    Ok(size)
}

/// Writes the footer of a file whose frames are durable. The index then reads the file's rows from that footer.
pub(crate) fn seal(
    streams: &Streams,
    io: &dyn File,
    file: &Arc<JournalFile>,
    touched: &[StreamId],
) -> io::Result<()> {
    let mut footer = Footer {
        data_end: file.data_end(),
        runs: Vec::new(),
        trims: file.trims.lock().clone(),
        fences: file.fences.lock().clone(),
    };
    let mut owners = Vec::with_capacity(touched.len());
    let mut all_rows = FooterRows::new();
    for id in touched {
        let Some(stream) = streams.get(*id) else { continue };
        let mut index = stream.index.lock();
        for run in index.runs_and_copies() {
            if let Rows::Memory(rows) = &run.rows
                && Arc::ptr_eq(&run.file, file)
            {
                footer.runs.push(run.record);
                owners.push(Arc::clone(&stream));
                all_rows.extend(rows);
            }
        }
    }
    let size = write_footer(io, file.header.id, &mut footer, &all_rows)?;
    drop(all_rows);
    for (record, stream) in footer.runs.iter().zip(owners) {
        let mut index = stream.index.lock();
        for run in index.runs_and_copies() {
            // An abandoned copy and its retry may start at the same offset in the same file.
            let same = (run.record.first, run.record.end, run.record.relocated)
                == (record.first, record.end, record.relocated);
            if same && Arc::ptr_eq(&run.file, file) {
                run.record = *record;
                run.rows = Rows::Footer;
            }
        }
    }
    file.size.store(size, Ordering::Release);
    file.sealed.store(true, Ordering::Release);
    Ok(())
}
