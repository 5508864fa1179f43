//! Recovery of an existing journal: reads the footers, scans files that have none, truncates a torn tail, and fences
//! off and keeps damaged ranges.
//!
//! `@A` and the like name rows of the crash table in `docs/formats/journal.md`. `examine`, `classify` and
//! this module decide which rows apply; [`Recovery::rows`] reports them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_types::{StreamId, invariant};

use crate::disk::{Disk, Promise, is_full, read_vec};
use crate::error::OpenError;
use crate::files::{Handles, JournalFile};
use crate::format::BLOCK;
use crate::format::file::{self, FRAMES_AT};
use crate::format::footer::Fence;
use crate::index::Streams;
use crate::recovery::classify::{Verdict, classify, data_end, scanned_entries};
use crate::recovery::examine::{
    Candidate, Content, CrashRow, Damage, Expected, RecoveredStream, Recovery, TornTail,
    close_last_if_many, examine,
};
use crate::recovery::progress::{self, Progress};
use crate::recovery::scan::WINDOW;
use crate::recovery::spare;
use crate::write::seal;

/// A scanned file with more streams than this is sealed later, so that it does not delay the open. Sealing takes a
/// second for a million streams.
const SEALED_AT_ONCE_MAX: usize = 10_000;

/// Upper bound on the number of streams for which the index reserves capacity in advance.
const STREAMS_EXPECTED_MAX: usize = 1 << 20;

/// The result of recovery, from which the open continues.
pub(crate) struct Found {
    pub(crate) recovery: Recovery,
    pub(crate) streams: Streams,
    pub(crate) files: BTreeMap<u64, Arc<JournalFile>>,
    /// Files that are to be sealed later.
    pub(crate) unsealed: Vec<Arc<JournalFile>>,
    pub(crate) next_sequence: u64,
    pub(crate) next_base: u64,
}

/// Recovers the journal on `disk`, whose lock is held.
pub(crate) fn recover(disk: &dyn Disk, handles: &Handles) -> Result<Found, OpenError> {
    progress::logging(|progress| recover_telling(disk, handles, progress))
}

fn recover_telling(
    disk: &dyn Disk,
    handles: &Handles,
    progress: &Progress,
) -> Result<Found, OpenError> {
    let mut recovery = Recovery::default();
    let (sequences, spares) = list(disk, &mut recovery)?;
    recovery.files = sequences.len();
    let next_sequence = sequences.last().map_or(1, |last| last + 1);
    progress.files_total.store(recovery.files, Ordering::Relaxed);
    let mut candidates = Vec::new();
    for sequence in sequences {
        let before = candidates.last().is_some_and(|it: &Candidate| match &it.content {
            Content::Scanned(scan) => scan.has_room(),
            Content::Sealed(_) => false,
        });
        let next = if before { Expected::Unused } else { Expected::Frames };
        candidates.extend(examine(disk, sequence, next, &mut recovery)?);
        close_last_if_many(&mut candidates);
        progress.files.fetch_add(1, Ordering::Relaxed);
        progress.scanned_bytes.store(recovery.scanned_bytes, Ordering::Relaxed);
    }
    let next_base = candidates.iter().map(|it| it.end().next_multiple_of(BLOCK)).max().unwrap_or(0);
    let verdicts = classify(&candidates, &mut recovery)?;
    check_cut(&candidates, &verdicts).map_err(OpenError::io("cutting a torn tail"))?;
    let (candidates, verdicts) = cut_behind(disk, candidates, verdicts, &mut recovery)?;
    let streams = Streams::default();
    let mut files = BTreeMap::new();
    let mut unsealed = Vec::new();
    let touched = index(&streams, &candidates, &verdicts);
    // Everything below this position is proven to have been durable.
    let proven = candidates.iter().map(Candidate::proves).max().unwrap_or(0);
    for ((candidate, verdict), touched) in candidates.iter().zip(&verdicts).zip(touched) {
        let file = &candidate.file;
        files.insert(file.header.sequence, Arc::clone(file));
        if let Content::Scanned(scan) = &candidate.content {
            let end = verdict.cut.unwrap_or_else(|| data_end(scan, verdict));
            if disk.is_read_only() {
                file.set_data_end(end);
                candidate.io().truncate(end).map_err(OpenError::io("hiding a torn tail"))?;
                continue;
            }
            write_again(candidate, proven, end)
                .map_err(OpenError::io("writing the end of a file again"))?;
            seal(&streams, candidate, end, &touched, &mut unsealed)?;
        }
        let is_new = matches!(candidate.content, Content::Scanned(_));
        let has_spare = !is_new && spares.contains(&file.header.sequence);
        if !has_spare && !disk.is_read_only() && file.sealed.load(Ordering::Acquire) {
            let io = file.io_if_open().map_or_else(|| disk.open(&file.name()), Ok);
            spare::write_or_tell(disk, file, &*io.map_err(OpenError::io("opening a file"))?);
        }
        handles.opened(file);
    }
    settle(&streams, &mut recovery);
    match disk.is_read_only() {
        // A write in progress looks torn, and nothing was cut.
        true => recovery.cut = None,
        false => log(&recovery),
    }
    Ok(Found { recovery, streams, files, unsealed, next_sequence, next_base })
}

/// The sequence numbers of all files in order, and of the files that have a spare. Removes half-prepared files.
fn list(disk: &dyn Disk, recovery: &mut Recovery) -> Result<(Vec<u64>, BTreeSet<u64>), OpenError> {
    let names = disk.list().map_err(OpenError::io("listing the directory"))?;
    let (mut sequences, mut spares) = (Vec::new(), BTreeSet::new());
    for name in names {
        if let Some(sequence) = file::sequence(&name) {
            sequences.push(sequence);
        } else if let Some(sequence) = file::spare_sequence(&name) {
            spares.insert(sequence);
        } else if name.ends_with(file::TEMPORARY) {
            // CRASH(@I): never renamed, so never written to.
            recovery.rows.extend((name != file::LIST).then_some(CrashRow::I));
            match disk.remove(&name) {
                // A regrouping that is just ending may have removed its own temporary file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.map_err(OpenError::io("removing an unfinished file"))?,
            }
        }
    }
    // A file is removed before its spare, so a crash can leave the spare behind.
    sequences.sort_unstable();
    for alone in spares.iter().filter(|it| sequences.binary_search(it).is_err()) {
        let removed = disk.remove(&file::spare_name(*alone));
        removed.map_err(OpenError::io("removing the spare of a removed file"))?;
    }
    Ok((sequences, spares))
}

/// Rewrites, unchanged, the bytes that a scan found after the `proven` position, so that the next sync makes them
/// durable. Otherwise this could happen:
///
/// 1. A flush fails. The kernel keeps the pages but marks them clean.
/// 2. The process exits.
/// 3. The next process scans those pages, and its sync has nothing to write.
/// 4. A power loss destroys records that readers have seen since.
pub(crate) fn write_again(candidate: &Candidate, proven: u64, end: u64) -> io::Result<()> {
    let mut at = proven.saturating_sub(candidate.file.header.base).max(FRAMES_AT);
    while at < end {
        let bytes = read_vec(candidate.io(), at, (end - at).min(WINDOW))?;
        candidate.io().write_at(&[IoSlice::new(&bytes)], at, Promise::Handed)?;
        at += bytes.len() as u64;
    }
    Ok(())
}

/// INVARIANT(COLLECT-SAFE): only bytes that were never durable are cut. So no later file may prove otherwise.
fn check_cut(candidates: &[Candidate], verdicts: &[Verdict]) -> io::Result<()> {
    let first_cut = verdicts.iter().enumerate().find_map(|(index, it)| Some((index, it.cut?)));
    let Some((index, at)) = first_cut else { return Ok(()) };
    let file = &candidates[index].file;
    for later in &candidates[index + 1..] {
        invariant!(
            "COLLECT-SAFE",
            later.proves() <= file.header.base + at,
            "{} proves byte {at} of {} durable, so nothing was cut",
            later.file.name(),
            file.name()
        )?;
    }
    Ok(())
}

/// Removes the unused files, and all files after the point where a torn tail was cut off. Data after that point was
/// written before the preceding bytes were durable, so it was never acknowledged as durable. Keeping it would leave a
/// hole in its streams.
fn cut_behind(
    disk: &dyn Disk,
    candidates: Vec<Candidate>,
    verdicts: Vec<Verdict>,
    recovery: &mut Recovery,
) -> Result<(Vec<Candidate>, Vec<Verdict>), OpenError> {
    let mut kept = Vec::new();
    let mut removed = Vec::new();
    let mut behind_cut = false;
    for (candidate, verdict) in candidates.into_iter().zip(verdicts) {
        let empty = match &candidate.content {
            Content::Sealed(_) => false,
            Content::Scanned(scan) => scan.frames.is_empty() && verdict.fenced.is_empty(),
        };
        if behind_cut || empty {
            let row = if empty { CrashRow::H } else { CrashRow::L };
            recovery.rows.insert(row);
            removed.push(candidate.file.name());
            // A file of which nothing is left may still have held frames that were lost.
            behind_cut |= verdict.cut.is_some();
            continue;
        }
        behind_cut = verdict.cut.is_some();
        kept.push((candidate, verdict));
    }
    // CRASH(@L): remove the newest file first, make each removal durable before the next, and finish before the cut
    // file is sealed. Only the first frame of a file reveals that the zeros at the end of the previous file were
    // frames. If a file in the middle were gone, the next open would take the later ones for complete.
    for name in removed.iter().rev() {
        disk.remove(name).map_err(OpenError::io("removing an unused file"))?;
        disk.sync_dir().map_err(OpenError::io("syncing the directory"))?;
    }
    Ok(kept.into_iter().unzip())
}

/// Fills the index from footers and scans; returns the streams each file holds.
fn index(streams: &Streams, candidates: &[Candidate], verdicts: &[Verdict]) -> Vec<Vec<StreamId>> {
    let mut all_touched = Vec::new();
    let mut streams = streams.fill();
    let runs = candidates.iter().map(|it| match &it.content {
        Content::Sealed(footer) => footer.runs.len(),
        Content::Scanned(scan) => scan.frames.len(),
    });
    // There are usually at least as many streams as there are runs in the file with the most runs.
    streams.reserve(runs.max().unwrap_or(0).min(STREAMS_EXPECTED_MAX));
    for (candidate, verdict) in candidates.iter().zip(verdicts) {
        let file = &candidate.file;
        let mut touched = Vec::new();
        match &candidate.content {
            Content::Sealed(footer) => {
                *file.trims.lock() = footer.trims.clone();
                *file.fences.lock() = footer.fences.clone();
                for record in &footer.runs {
                    let stream = streams.get_or_create(record.stream);
                    stream.index.lock().found_run(file, record);
                }
            }
            Content::Scanned(scan) => {
                let fences = verdict.fenced.iter().map(|it| Fence { at: it.at, bytes: it.bytes });
                *file.fences.lock() = fences.collect();
                for (at, header) in scanned_entries(candidate, scan, verdict) {
                    let stream = streams.get_or_create(header.stream);
                    let mut index = stream.index.lock();
                    if !index.is_in(file) {
                        touched.push(header.stream);
                    }
                    index.found_frame(file, &header, at);
                }
            }
        }
        for (stream, trim) in file.trims.lock().iter() {
            let stream = streams.get_or_create(*stream);
            let mut index = stream.index.lock();
            index.trim = index.trim.max(*trim);
            if index.rare().mark.is_none_or(|(marked, _)| marked <= *trim) {
                index.rare_mut().mark = Some((*trim, file.header.sequence));
            }
        }
        all_touched.push(touched);
    }
    all_touched
}

/// Sorts each stream's runs and reports the streams that have entries. Must run after the footers are written, because
/// they list all runs.
fn settle(streams: &Streams, recovery: &mut Recovery) {
    for stream in streams.all() {
        let mut index = stream.index.lock();
        let found = index.runs_and_copies().count();
        index.settle();
        if index.runs.len() < found {
            // CRASH(@N): copies were durable, or a removed file reappeared. The duplicates have the same bytes.
            recovery.rows.insert(CrashRow::N);
        }
        if let (Some(first), Some(head)) = (index.runs.first(), index.head()) {
            let start = first.record.first.max(index.trim).min(head.end);
            recovery.streams.push(RecoveredStream { stream: stream.id, start, head });
        }
    }
}

/// Ends a scanned file for good: nothing is ever appended to it again.
///
/// CRASH(@B): the file is truncated at the torn tail, usually after a footer that overwrites the tail. This is durable
/// before any read. After an earlier crash, recovery repeats this step.
fn seal(
    streams: &Streams,
    candidate: &Candidate,
    end: u64,
    touched: &[StreamId],
    unsealed: &mut Vec<Arc<JournalFile>>,
) -> Result<(), OpenError> {
    let file = &candidate.file;
    file.set_data_end(end);
    // A footer says that the files before it had theirs, so it waits for one that was put off.
    let must_wait = unsealed.iter().any(|it| it.touched.lock().len() > SEALED_AT_ONCE_MAX);
    if touched.len() <= SEALED_AT_ONCE_MAX && !must_wait {
        match seal::seal(streams, candidate.io(), file, touched) {
            Ok(()) => return Ok(()),
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(OpenError::io("sealing a recovered file")(error)),
        }
    }
    // Without a footer, truncating is enough: the next scan ends there.
    let cut = || candidate.io().truncate(end).and_then(|()| candidate.io().sync());
    cut().map_err(OpenError::io("cutting a torn tail"))?;
    // A replica would take a file that ends with its last frame for one that has lost its tail.
    let padded = candidate.io().truncate(end.next_multiple_of(BLOCK) + BLOCK);
    match padded.and_then(|()| candidate.io().sync()) {
        Err(error) if is_full(&error) => {}
        padded => padded.map_err(OpenError::io("padding a recovered file"))?,
    }
    *file.touched.lock() = touched.to_vec();
    // On a full disk it must be removable meanwhile, to make room for that footer.
    file.lacks_room.store(must_wait, Ordering::Release);
    unsealed.push(Arc::clone(file));
    Ok(())
}

fn log(recovery: &Recovery) {
    for damage in &recovery.damage {
        let Damage { file, at, len, why, .. } = damage;
        tracing::error!(file, at, len, why, "journal bytes are damaged; they are fenced off");
    }
    if let Some(TornTail { file, at, bytes }) = &recovery.cut {
        tracing::warn!(file, at, bytes, "cut a torn tail");
    }
}
