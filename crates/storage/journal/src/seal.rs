//! Ending full files: each gets its footer, and what memory held of it is let go of.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_types::StreamId;
use thetis_types::sync::MutexGuard;

use crate::chunk::{CHUNK, Chunk};
use crate::disk::{File, Promise, is_full};
use crate::files::JournalFile;
use crate::format::footer::{self, Footer, Row};
use crate::format::{BLOCK, mem};
use crate::index::{Rows, Streams};
use crate::shared::Shared;
use crate::spare;

/// Pause between attempts to seal a file that could not be sealed.
const SEAL_RETRY: Duration = Duration::from_secs(1);

/// Bytes of mapped files behind the tail cache that are left in the page cache for readers; beyond,
/// their memory is the next file's. The kernel takes what it needs sooner.
const PAGE_CACHE_BYTES_MAX: u64 = 2 << 30;

/// Windows let go of whose bytes are in the page cache, and where each begins in its file.
type Kept = VecDeque<(Weak<JournalFile>, u64)>;

impl Shared {
    /// Gives back windows of mapped files, and the page cache behind them once `kept` holds more
    /// of it than it may.
    ///
    /// PERF: pages given back are the next file's: memory that is warm, and on a virtual machine
    /// backed by the host (64 MiB of zeros take 12 ms there, 50 to 100 in memory never touched).
    /// Given back at once, a reader that begins when the writers are done reads all from the device.
    fn let_go(&self, evicted: Vec<(Arc<JournalFile>, u64, Arc<Chunk>)>, kept: &mut Kept) {
        for (file, at, window) in evicted {
            // The last window of a file unmaps it: milliseconds that no append waits for.
            drop(window);
            kept.push_back((Arc::downgrade(&file), at));
            while kept.len() as u64 * CHUNK as u64 > PAGE_CACHE_BYTES_MAX {
                let Some((file, at)) = kept.pop_front() else { break };
                if let Some(io) = file.upgrade().and_then(|file| self.io(&file).ok()) {
                    io.forget(at..at + CHUNK as u64);
                }
            }
        }
    }

    /// Seals files as they fill until the journal stops.
    pub(crate) fn seal_files(&self) {
        let mut kept = Kept::new();
        let mut writer = self.writer.lock();
        loop {
            if !writer.evicted.is_empty() {
                let evicted = std::mem::take(&mut writer.evicted);
                MutexGuard::unlocked(&mut writer, || self.let_go(evicted, &mut kept));
                continue;
            }
            if writer.stop {
                return;
            }
            let Some(file) = writer.unsealed.front().cloned() else {
                self.seal.wait(&mut writer);
                continue;
            };
            drop(writer);
            let outcome = self.seal_file(&file);
            writer = self.writer.lock();
            if !writer.unsealed.front().is_some_and(|front| Arc::ptr_eq(front, &file)) {
                // Nothing lived in it, and it was given back.
                continue;
            }
            if let Err(error) = outcome {
                // Its frames are durable; the next open scans them and tries again. No later file
                // may be sealed before it: that would call a torn tail here damage.
                tracing::warn!(%error, file = file.name(), "could not seal a journal file");
                file.lacks_room.store(is_full(&error), Ordering::Release);
                if writer.stop {
                    return;
                }
                let _ =
                    self.seal.wait_for(&mut writer, self.options.os_flush_interval.max(SEAL_RETRY));
                continue;
            }
            writer.unsealed.pop_front();
            writer.publish();
            let is_behind = writer.is_behind();
            MutexGuard::unlocked(&mut writer, || {
                if !is_behind {
                    self.pace.notify_all();
                }
                if self.disk.lacks_descriptors() {
                    self.handles.close();
                }
                self.garbage.sealed(&file, &*self.disk);
            });
        }
    }

    /// Gives one file its footer and lends its rows to it.
    pub(crate) fn seal_file(&self, file: &Arc<JournalFile>) -> io::Result<()> {
        let is_reclaimed = file.is_reclaimed.lock();
        if *is_reclaimed {
            return Ok(());
        }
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
                self.handles.opened(file);
            }
            Err(_) => *file.touched.lock() = touched,
        }
        outcome
    }
}

/// Writes the footer of a file whose frames end at `footer.data_end` and are durable, and cuts
/// the file off behind it. Returns the file's new size.
///
/// CRASH(@F): until the sync returns, the footer may be partly there and the file still long. The
/// frames say the same as before, so the next open scans them and writes the footer again.
fn write_footer(io: &dyn File, id: u64, footer: &mut Footer, rows: &[Row]) -> io::Result<u64> {
    let (at, bytes) = footer::encode(id, footer, rows);
    let size = at + bytes.len() as u64;
    // Longer than it will be, so that half a footer is never at the end of the file; but not by
    // much: zeros written ahead and never used need not reach the device.
    if io.len()? != size + BLOCK {
        io.truncate(size + BLOCK)?;
    }
    let gap = vec![0; mem(at - footer.data_end)];
    io.write_at(&[IoSlice::new(&gap), IoSlice::new(&bytes)], footer.data_end, Promise::Handed)?;
    io.sync()?;
    // The file gets its final length only after the footer is durable, so that a whole file with a
    // bad footer is damage and never an interrupted sealing.
    io.truncate(size)?;
    io.sync()?;
    Ok(size)
}

/// Gives a file whose frames are durable its footer, and lets the footer keep the rows.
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
    let mut all_rows = Vec::new();
    for id in touched {
        let Some(stream) = streams.get(*id) else { continue };
        let mut index = stream.index.lock();
        for run in index.runs_and_copies() {
            if let Rows::Memory(rows) = &run.rows
                && Arc::ptr_eq(&run.file, file)
            {
                footer.runs.push(run.record);
                owners.push(Arc::clone(&stream));
                all_rows.extend_from_slice(rows);
            }
        }
    }
    let size = write_footer(io, file.header.id, &mut footer, &all_rows)?;
    drop(all_rows);
    for (record, stream) in footer.runs.iter().zip(owners) {
        let mut index = stream.index.lock();
        for run in index.runs_and_copies() {
            // A copy given up half-way and its successor may begin alike, in one file.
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
