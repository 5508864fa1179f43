//! Reclaims space. Removes files without live data. Also evacuates mostly dead files, which means copying their live
//! entries to the end of the journal, and then removes them too. Only the stream's owner decides what is live (`trim`,
//! `discard`); this module never guesses.
//!
//! The steps in order, and what a crash after each leaves:
//!
//! 1. Live entries of the file are appended again as copies; trim marks are appended where the
//!    file's absence would look like a hole. (Crash: copies and originals both there, row @N.)
//! 2. The copies and the trim marks are made durable. (Crash: as after step 1.)
//! 3. The index switches to the copies, and drops the dead runs.
//! 4. The file is removed and the directory synced. (Crash before the sync: the file may be back,
//!    row @N, or its dead entries are; the next reclaim removes it again.)
//!
//! Copies and marks may use the whole reserve (`space`). While space is low, the steps are repeated for a few files at
//! a time. If nothing can be appended, only files that need neither a copied entry nor a trim mark are removed.
//! That includes a file that is waiting for room for its footer, which would otherwise block all further reclaims.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_types::{
    BrokenInvariant, ColdSort, Durability, Offset, StreamId, invariant, jobs, set_of,
};

use crate::error::{AppendError, ReclaimError};
use crate::files::{Handles, JournalFile};
use crate::format::file;
use crate::format::footer::Row;
use crate::format::frame::{FrameHeader, Kind};
use crate::index::{Run, Stream};
use crate::journal::{Journal, Log, Position};
use crate::read::entries::view;
use crate::read::fetch::Part;
use crate::recovery::integrity::SealedFile;
use crate::space::reclaim_policy::{FileRuns, Filling, Runs, Unfinished, Victim};
use crate::space::reserve::Space;

/// Payload bytes read at once while copying.
const COPY_BYTES_MAX: u64 = 1 << 20;
/// One pass copies about `1 / COPY_SHARE` of the free space at most, because other journals may share the disk.
const COPY_SHARE: u64 = 4;
/// Passes of one reclaim while space is low.
const PASSES_MAX: usize = 32;

/// What a reclaim did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReclaimReport {
    /// Files removed.
    pub removed_files: usize,
    /// Their bytes.
    pub freed_bytes: u64,
    /// Entries copied out of files before their removal.
    pub relocated_entries: u64,
    /// Payload bytes of them.
    pub relocated_bytes: u64,
    /// Files that were kept because one of their live entries cannot be read.
    pub kept_damaged: usize,
}

/// What is in a file.
struct Contents {
    file: Arc<JournalFile>,
    runs: Runs,
    live_bytes: u64,
}

impl Journal {
    /// Removes full files without live data, after copying the few live entries out of mostly dead files. One call runs
    /// at a time, concurrently with appends and reads. Files with fenced-off damage are kept as evidence. Also frees
    /// unused read buffers.
    ///
    /// # Errors
    /// [`ReclaimError`]. Files already removed stay removed, and nothing live is lost. A later call continues the work.
    pub fn reclaim(&self) -> Result<ReclaimReport, ReclaimError> {
        self.shared.process.check().map_err(|forked| ReclaimError::Flush(forked.into()))?;
        self.shared.handles.buffers.shrink();
        self.shared.handles.demand.lock().forget_old(self.shared.disk.elapsed());
        self.shared
            .garbage
            .seal_failure
            .lock()
            .iter()
            .for_each(|why| jobs::delayed("sealing", why));
        let mut report = ReclaimReport::default();
        for _ in 0..PASSES_MAX {
            let space = self.shared.measure();
            if self.shared.measured.is_full() {
                self.shared.release_large_files(space);
            }
            let removed_before = report.removed_files;
            report = self.reclaim_files(Some(space), report)?;
            if !space.is_low() || report.removed_files == removed_before {
                break;
            }
        }
        Ok(report)
    }

    /// Removes only the files that need no append first, neither a copied entry nor a trim mark. Meant for storage on
    /// which an append could block indefinitely.
    ///
    /// # Errors
    /// As [`Journal::reclaim`].
    pub fn reclaim_without_appends(&self) -> Result<ReclaimReport, ReclaimError> {
        self.reclaim_files(None, ReclaimReport::default())
    }

    /// One pass, which adds to `report`. Without `space` it appends nothing.
    fn reclaim_files(
        &self,
        space: Option<Space>,
        mut report: ReclaimReport,
    ) -> Result<ReclaimReport, ReclaimError> {
        let mut unfinished = self.shared.garbage.unfinished.lock();
        let Unfinished { going, evacuated, held } = &mut *unfinished;
        let free_bytes = space.map_or(0, |it| it.free_bytes);
        let copied_bytes_max = self.shared.garbage.begin_reclaim().min(free_bytes / COPY_SHARE);
        report.kept_damaged = 0;
        // Finish earlier removals first. A file that still exists, or could reappear, might precede a hole that this
        // reclaim leaves.
        self.remove(going, Vec::new(), &mut report)?;
        // SUBTLE: choose the sealed files before listing their runs. A file that is sealed later, while others are
        // evacuated into it, holds copies that are not in the list, and would look dead.
        let sealed = |file: &&Arc<JournalFile>| {
            file.sealed.load(Ordering::Acquire) || file.lacks_room.load(Ordering::Acquire)
        };
        let files: Vec<_> = {
            let files = self.shared.files.read();
            evacuated.retain(|sequence, _| files.contains_key(sequence));
            let free = files.values().filter(|file| !held.contains(&file.header.sequence));
            free.filter(sealed).cloned().collect()
        };
        let (found, mut worth_it) = self.going_or_worth_evacuating(files, copied_bytes_max);
        let mut victims = Vec::new();
        let mut full = None;
        for Contents { file, runs, live_bytes } in found {
            let sequence = file.header.sequence;
            if live_bytes > 0 {
                if !jobs::advance() || space.is_none() || !worth_it.contains(&sequence) {
                    continue;
                }
                let room = self.make_room_to_copy(&file, &runs, live_bytes);
                match room.and_then(|()| self.evacuate(&file, &runs, &mut report)) {
                    Ok(true) => drop(evacuated.insert(sequence, runs.clone())),
                    Ok(false) => {
                        report.kept_damaged += 1;
                        self.note_damage(
                            file.name(),
                            "it stays, because an entry cannot be copied".into(),
                        );
                        continue;
                    }
                    Err(error) if is_full(&error) => {
                        worth_it.clear();
                        full = Some(error);
                        continue;
                    }
                    Err(error) => return Err(error),
                }
            }
            let runs = evacuated.get(&sequence).cloned().unwrap_or(runs);
            victims.push((file, runs));
        }
        match space.map(|_| self.mark_trims(&victims)) {
            None => self.remove_oldest(going, victims, &mut report)?,
            Some(Ok(())) => self.remove(going, victims, &mut report)?,
            Some(Err(error)) if is_full(&error) => {
                full = Some(error);
                self.remove_oldest(going, victims, &mut report)?;
            }
            Some(Err(error)) => return Err(error),
        }
        // Drop the runs of removed files. Runs keep their file open, and an open file keeps its space after it is
        // unlinked.
        let files = self.shared.files.read();
        evacuated.retain(|sequence, _| files.contains_key(sequence));
        drop(files);
        self.shared.streams.forget_empty();
        if report.removed_files > 0 {
            self.shared.made_room();
        }
        // If some space was freed, a full disk is no error: a later call does the rest.
        full.filter(|_| report.removed_files == 0).map_or(Ok(report), Err)
    }

    /// Returns the contents of the files that have no live data or are worth evacuating. Also returns the sequence
    /// numbers of the files that are worth evacuating.
    fn going_or_worth_evacuating(
        &self,
        mut files: Vec<Arc<JournalFile>>,
        copied_bytes_max: u64,
    ) -> (Vec<Contents>, BTreeSet<u64>) {
        files.retain(|file| file.fences.lock().is_empty());
        let mut live = HashMap::<u64, u64>::new();
        for stream in self.shared.streams.all() {
            let index = stream.index.lock();
            for run in &index.runs {
                *live.entry(run.file.header.sequence).or_default() += index.live_bytes(run);
            }
        }
        let live_bytes = |file: &JournalFile| live.get(&file.header.sequence).copied().unwrap_or(0);
        self.forget_damage_unless(|sequence| live.get(&sequence).is_some_and(|bytes| *bytes > 0));
        let sealed = files.iter().filter(|file| file.sealed.load(Ordering::Acquire));
        let sealed = sealed.map(|file| Filling::of(file, live_bytes(file)));
        let worth_it = self.shared.worth_evacuating(sealed, copied_bytes_max);
        files.retain(|file| live_bytes(file) == 0 || worth_it.contains(&file.header.sequence));
        let sequences = set_of(files.iter().map(|file| file.header.sequence));
        let mut by_file = match sequences.is_empty() {
            true => FileRuns::new(),
            false => self.runs_in(|sequence| sequences.contains(&sequence)),
        };
        let contents = files.into_iter().map(|file| {
            let runs = by_file.remove(&file.header.sequence).unwrap_or_default();
            Contents { live_bytes: live_bytes(&file), file, runs }
        });
        (contents.collect(), worth_it)
    }

    /// Keeps the list for [`missing_files`](crate::missing_files) from now on. Call it before the first reclaim.
    pub fn keep_file_list(&self) {
        *self.shared.garbage.keeps_file_list.lock() = true;
        self.shared.list_files();
    }

    /// Adds a file to [`Journal::damaged_files`].
    pub fn note_damage(&self, file: String, why: String) {
        self.shared.garbage.damaged.lock().entry(file).or_insert(why);
    }

    /// The files in use that are known to be damaged, and what is wrong. Reads nothing.
    #[must_use]
    pub fn damaged_files(&self) -> Vec<(String, String)> {
        self.shared.garbage.damaged.lock().clone().into_iter().collect()
    }

    fn forget_damage_unless(&self, is_used: impl Fn(u64) -> bool) {
        let mut damaged = self.shared.garbage.damaged.lock();
        damaged.retain(|name, _| SealedFile::sequence_of(name).is_some_and(&is_used));
    }

    /// The runs in the files whose sequence numbers are wanted.
    pub(crate) fn runs_in(&self, is_wanted: impl Fn(u64) -> bool) -> FileRuns {
        let mut by_file = FileRuns::new();
        for stream in self.shared.streams.all() {
            let index = stream.index.lock();
            for run in index.runs.iter().filter(|run| is_wanted(run.file.header.sequence)) {
                // Do not copy the rows: a sealed file has them in its footer.
                let run = view(run, run.record.end, 0);
                let sequence = run.file.header.sequence;
                by_file.entry(sequence).or_default().push((Arc::clone(&stream), run));
            }
        }
        by_file
    }

    /// Copies the live entries of a file to the end of the journal and makes them durable; false
    /// when one of them cannot be read.
    fn evacuate(
        &self,
        file: &Arc<JournalFile>,
        runs: &[(Arc<Stream>, Run)],
        report: &mut ReclaimReport,
    ) -> Result<bool, ReclaimError> {
        let readable = self.copy_runs(runs, report);
        if readable.is_err() {
            // Abandon the copies made so far. Their file can be removed like any other dead file.
            for (stream, _) in runs {
                let mut index = stream.index.lock();
                let rare = index.rare_mut();
                rare.shadowed |= !std::mem::take(&mut rare.moving).is_empty();
            }
        }
        let readable = readable?;
        // A stream may have several runs in the file. They are next to each other.
        for its in runs.chunk_by(|one, next| one.0.id == next.0.id) {
            let mut index = its[0].0.index.lock();
            if readable {
                let copies = index.rare().moving.iter().map(|copy| &copy.record);
                let copied = index.check_copied(|run| Arc::ptr_eq(&run.file, file), copies);
                copied.map_err(|broken| self.keep(file, broken))?;
                index.runs.retain(|run| !Arc::ptr_eq(&run.file, file));
            }
            index.settle();
        }
        Ok(readable)
    }

    /// Copies the live entries of all runs and makes the copies durable. Returns false if an entry cannot be read.
    fn copy_runs(
        &self,
        runs: &[(Arc<Stream>, Run)],
        report: &mut ReclaimReport,
    ) -> Result<bool, ReclaimError> {
        let mut last = None;
        let mut readable = true;
        for (stream, run) in runs {
            if !stream.index.lock().is_live(run) {
                continue;
            }
            match self.copy_run(stream, run, report)? {
                Some(at) => last = last.max(Some(at)),
                None => readable = false,
            }
        }
        if let Some(at) = last {
            self.shared.wait_unasked(at.0, Durability::Disk).map_err(ReclaimError::Flush)?;
        }
        Ok(readable)
    }

    /// Copies the live entries of one run. Returns `None` if an entry cannot be read.
    fn copy_run(
        &self,
        stream: &Arc<Stream>,
        run: &Run,
        report: &mut ReclaimReport,
    ) -> Result<Option<Position>, ReclaimError> {
        let log = Log { journal: self.clone(), stream: Arc::clone(stream) };
        let seen = view(run, run.record.first, usize::MAX);
        let Ok(rows) = log.rows(seen) else { return Ok(None) };
        let rows: Vec<Row> = rows.within(Offset(0), Offset(u64::MAX)).collect();
        let trim = stream.index.lock().trim;
        let live = rows.partition_point(|row| row.end() <= trim);
        // Even if all entries are trimmed, the last one is live, because it carries the head.
        let live = live.min(rows.len().saturating_sub(1));
        let sum =
            |rows: &[Row]| -> u64 { rows.iter().map(|row| u64::from(row.payload_bytes)).sum() };
        let mut stream_bytes = run.record.bytes_before + sum(&rows[..live]);
        let mut last = None;
        let mut place = live;
        while place < rows.len() {
            let from = place;
            let mut bytes = 0;
            while place < rows.len() && (place == from || bytes < COPY_BYTES_MAX) {
                bytes += u64::from(rows[place].payload_bytes);
                place += 1;
            }
            let mut copies = Vec::with_capacity(place - from);
            let fetched =
                log.fetch(&run.file, &rows[from..place], Part::Whole, |header, payload| {
                    copies.push((header, payload));
                    Some(())
                });
            if fetched.is_err() {
                return Ok(None);
            }
            for (header, payload) in copies {
                stream_bytes += payload.len() as u64;
                let mut header = FrameHeader { kind: Kind::Relocated, stream_bytes, ..header };
                let mut index = stream.index.lock();
                let at = self.shared.append_copy(&mut index, &mut header, &payload);
                last =
                    Some(at.map_err(|source| ReclaimError::Append {
                        file: run.file.name(),
                        source,
                    })?);
                report.relocated_entries += 1;
                report.relocated_bytes += payload.len() as u64;
            }
        }
        Ok(last)
    }

    /// Writes trim marks for streams that still have dead entries in other files. Without a mark, the next open could
    /// not distinguish the gap that the removal leaves from lost entries.
    fn mark_trims(&self, victims: &[Victim]) -> Result<(), ReclaimError> {
        let mut last = None;
        let mut marks = Vec::new();
        let gone = |sequence: u64| victims.iter().any(|(file, _)| file.header.sequence == sequence);
        let with_marks = victims.iter().flat_map(|(file, _)| file.trims.lock().clone());
        let with_marks = with_marks.filter_map(|(id, _)| self.shared.streams.get(id));
        let with_runs =
            victims.iter().flat_map(|(_, runs)| runs.iter().map(|(stream, _)| Arc::clone(stream)));
        let mut streams: Vec<_> = with_runs.chain(with_marks).collect();
        streams.cold_sort_by_key(|stream| stream.id);
        streams.dedup_by_key(|stream| stream.id);
        let firsts = first_offsets(victims);
        for stream in streams {
            let (trim, marked) = {
                let index = stream.index.lock();
                let trim = index.trim;
                let outside = index.runs.iter().take_while(|run| run.record.first < trim);
                let outside = outside.filter(|run| !gone(run.file.header.sequence)).count();
                // Use the earlier listing. The runs of evacuated files have left the index by now, but those files may
                // reappear after a crash.
                let inside = firsts.get(&stream.id).into_iter().flatten();
                let inside = inside.filter(|first| **first < trim).count();
                // A crash may bring back any one of several removed files. Its dead entries could then precede a hole,
                // even one that was explained by a mark in another removed file.
                let unmarked = index.rare().mark.is_some_and(|(_, file)| gone(file));
                let alone = inside < if unmarked { 1 } else { 2 };
                // Duplicates that the index does not list (`shadowed`) may precede the hole, too.
                if outside == 0 && alone && !index.rare().shadowed {
                    continue;
                }
                (trim, index.rare().mark)
            };
            if marked.is_some_and(|(offset, file)| offset >= trim && !gone(file)) {
                continue;
            }
            let appended = self.shared.append_trim(stream.id, trim);
            let (file, at) = appended
                .map_err(|source| ReclaimError::Append { file: victims[0].0.name(), source })?;
            last = last.max(Some(at));
            marks.push((stream, trim, file));
        }
        if let Some(at) = last {
            self.shared.wait_unasked(at.0, Durability::Disk).map_err(ReclaimError::Flush)?;
        }
        for (stream, trim, file) in marks {
            stream.index.lock().rare_mut().mark = Some((trim, file));
        }
        Ok(())
    }

    /// Removes `victims` and the files in `going`. A file stays in `going` until a sync of the directory has made its
    /// removal durable.
    fn remove(
        &self,
        going: &mut Vec<Victim>,
        victims: Vec<Victim>,
        report: &mut ReclaimReport,
    ) -> Result<(), ReclaimError> {
        for (file, runs) in &victims {
            self.check_dead(file, runs).map_err(|broken| self.keep(file, broken))?;
        }
        going.extend(victims);
        let Some((last, _)) = going.last() else { return Ok(()) };
        let name = last.name();
        // Nothing is removed from a directory that was moved away or replaced.
        self.shared.check_active_name();
        let running = self.shared.check_not_halted();
        running.map_err(|source| ReclaimError::Remove { file: name.clone(), source })?;
        self.shared.without_file_list(|| {
            going.iter().try_for_each(|(file, runs)| self.remove_file(file, runs, report))
        })?;
        let synced = self.shared.disk.sync_dir();
        synced.map_err(|source| ReclaimError::Remove { file: name, source })?;
        going.clear();
        Ok(())
    }

    /// An evacuated run has left the index, so any run that is still in a file to be removed must be dead.
    fn check_dead(&self, file: &Arc<JournalFile>, runs: &Runs) -> Result<(), BrokenInvariant> {
        self.shared.writer.lock().check_retired(file)?;
        runs.iter().try_for_each(|(stream, _)| {
            let index = stream.index.lock();
            let is_needed = |run: &Run| Arc::ptr_eq(&run.file, file) && index.is_live(run);
            let is_dead = !index.runs.iter().any(is_needed);
            invariant!("COLLECT-SAFE", is_dead, "{} has live entries of {}", file.name(), stream.id)
        })
    }

    /// Halts the journal instead of removing `file`.
    fn keep(&self, file: &JournalFile, broken: BrokenInvariant) -> ReclaimError {
        self.shared.halt(&broken);
        ReclaimError::Remove { file: file.name(), source: broken.into() }
    }

    /// Removes the files that need no trim mark, because their streams have no earlier entries. Removes them one at a
    /// time, so that this stays true after any crash.
    fn remove_oldest(
        &self,
        going: &mut Vec<Victim>,
        victims: Vec<Victim>,
        report: &mut ReclaimReport,
    ) -> Result<(), ReclaimError> {
        for (file, runs) in victims {
            let first = runs.iter().all(|(stream, run)| {
                let before = |other: &Run| other.record.first < run.record.first;
                !stream.index.lock().runs.iter().any(before)
            });
            let explains = file.trims.lock().iter().any(|(id, trim)| {
                let before =
                    |other: &Run| other.record.first < *trim && !Arc::ptr_eq(&other.file, &file);
                let stream = self.shared.streams.get(*id);
                stream.is_some_and(|stream| stream.index.lock().runs.iter().any(before))
            });
            if first && !explains {
                self.remove(going, vec![(file, runs)], report)?;
            }
        }
        Ok(())
    }

    fn remove_file(
        &self,
        file: &Arc<JournalFile>,
        runs: &Runs,
        report: &mut ReclaimReport,
    ) -> Result<(), ReclaimError> {
        // SUBTLE: this waits until the file's spare is written. A spare written after the removal would make a replica
        // treat the file as lost.
        *file.is_reclaimed.lock() = true;
        for (stream, _) in runs {
            stream.index.lock().runs.retain(|run| !Arc::ptr_eq(&run.file, file));
        }
        for (id, _) in file.trims.lock().iter() {
            let Some(stream) = self.shared.streams.get(*id) else { continue };
            let mut index = stream.index.lock();
            let rare = index.rare_mut();
            rare.mark = rare.mark.filter(|(_, at)| *at != file.header.sequence);
        }
        self.shared.files.write().remove(&file.header.sequence);
        self.shared.handles.forget_rows(file.header.sequence);
        let chunks = {
            let mut writer = self.shared.writer.lock();
            writer.unsealed.retain(|unsealed| !Arc::ptr_eq(unsealed, file));
            writer.tail.forget_chunks(file)
        };
        // Drop the chunks outside the lock, because the last one unmaps the file.
        drop(chunks);
        let is_removed = self.remove_name(file.name());
        // An open file keeps its space. `going` would hold it until the last removal, and for ever if the term ends before.
        Handles::close_file(file);
        if is_removed? {
            report.removed_files += 1;
            report.freed_bytes += file.disk_bytes();
        }
        // CRASH: if only the spare is left, the next open removes it.
        self.remove_name(file::spare_name(file.header.sequence)).map(drop)
    }
}

/// For each stream, its first offset in each file of `victims` that holds entries of the stream.
fn first_offsets(victims: &[Victim]) -> HashMap<StreamId, Vec<Offset>> {
    let mut firsts = HashMap::<_, Vec<_>>::new();
    for (_, runs) in victims {
        for its in runs.chunk_by(|one, next| one.0.id == next.0.id) {
            firsts.entry(its[0].0.id).or_default().push(its[0].1.record.first);
        }
    }
    firsts
}

/// Whether an append failed because the disk is full.
fn is_full(error: &ReclaimError) -> bool {
    matches!(error, ReclaimError::Append { source: AppendError::Full { .. }, .. })
}
