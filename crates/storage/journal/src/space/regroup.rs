//! Regrouping rewrites the live entries of old files (the sources) into new files, stream by stream. This module runs
//! the steps in order; `docs/design/regrouping.md` says what a crash after each step leaves.
//!
//! 1. The sources are protected from reclaiming, and sequence numbers are reserved for the new files.
//! 2. Every replica builds the new files from its own copies of the sources.
//! 3. The journal rolls over to a file after the reserved numbers, and seals all earlier files.
//! 4. The new files get their names and spares, durably.
//! 5. The index switches to the new files. The sources then have no live data, and a reclaim removes them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_types::{BrokenInvariant, Durability, Offset, map_of, planted, set_of, thread};

use crate::disk::RegroupReplicas;
use crate::error::RegroupError;
use crate::files::JournalFile;
use crate::format::BLOCK;
use crate::format::file;
use crate::index::{Index, Rows, Run};
use crate::journal::Journal;
use crate::read::fetch::Part;
use crate::recovery::spare;
use crate::shared::Shared;
use crate::space::reclaim_policy::{FREE_FILES_MIN, FileRuns, Runs};
use crate::space::regroup_build::{Regrouped, build_regrouped};
use crate::space::regroup_plan::{Plan, SEQUENCES, unfinished_name};
use crate::space::regroup_policy::{
    BATCH_FILES_MAX, Batch, Due, LARGE_PIECE_BYTES, Live, Outlook, Regrouping, Seen, WAITS_MAX,
    newest_batch, next_batch,
};

/// How often the other replicas are polled while the files are built.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// The polling interval while waiting.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Maximum number of polls for the earlier files to be sealed, which normally takes milliseconds.
const SEAL_LOOKS_MAX: usize = 1_000;
/// Number of runs sampled to decide whether a file is already in large pieces.
const SAMPLE_RUNS: usize = 16;

/// A file that is worth regrouping: sequence number, time waited, live bytes.
type Candidate = (u64, Duration, u64);

/// What a regrouping did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegroupReport {
    /// Files whose live entries were copied.
    pub sources: usize,
    /// Bytes of the new files.
    pub written_bytes: u64,
}

impl Journal {
    /// Regroups one batch of files if one is due, which takes minutes. Call it periodically, and call
    /// [`Journal::reclaim`] after it has done something. A file's age counts from the first call that finds it full. It
    /// may run concurrently with appends, reads and reclaims. Closing the journal stops it.
    ///
    /// # Errors
    /// [`RegroupError`]; nothing is lost, and the files are due again after [`Regrouping::after`].
    pub fn regroup(&self, how: Regrouping) -> Result<Option<RegroupReport>, RegroupError> {
        let shared = &*self.shared;
        let mut seen = shared.regrouping.seen.lock();
        if shared.writer.lock().refusal().is_err() || shared.disk.lacks_descriptors() {
            return Ok(None);
        }
        let chosen = self.choose(&mut seen, how.after)?;
        let Some((plan, sources)) = self.hold(&chosen) else { return Ok(None) };
        let outcome = self.carry_out(&plan, sources, how.bytes_per_second);
        shared.garbage.unfinished.lock().held.clear();
        let postponed = match &outcome {
            Ok(_) => Vec::new(),
            Err(RegroupError::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                return Ok(None);
            }
            Err(RegroupError::Io(_)) => Vec::from_iter(chosen),
            Err(RegroupError::Damaged { file, .. }) => {
                drop(shared.disk.report_damage(file));
                Vec::from_iter(file::sequence(file))
            }
        };
        seen.since.extend(postponed.into_iter().map(|it| (it, Some(shared.disk.elapsed()))));
        outcome.map(Some)
    }

    /// The sequence numbers of the next batch; empty if no batch is ready.
    fn choose(&self, seen: &mut Seen, after: Duration) -> io::Result<BTreeSet<u64>> {
        let (shared, now) = (&*self.shared, self.shared.disk.elapsed());
        let worthy = shared.worth_regrouping(seen, now, after);
        let (due, young): (Vec<_>, Vec<_>) = worthy.into_iter().partition(|it| it.1 >= after);
        shared.regrouping.due_bytes.store(due.iter().map(|it| it.2).sum(), Ordering::Relaxed);
        let outlook = match due.first() {
            None => return Ok(BTreeSet::new()),
            Some((_, waited, _)) if *waited >= after.saturating_mul(WAITS_MAX) => Outlook::Nothing,
            Some(_) if young.is_empty() => Outlook::MoreRecords,
            Some(_) => Outlook::MoreFiles,
        };
        let file_bytes = shared.options.file_bytes;
        let room = shared.disk.free_bytes()?.saturating_sub(FREE_FILES_MIN * file_bytes) / 4;
        let (due, outlook) = match self.newest_if_behind(&due, room) {
            Some(newest) => (newest, Outlook::Nothing),
            None => (&due[..due.len().min(BATCH_FILES_MAX)], outlook),
        };
        let (runs, due) = self.contents_of(due);
        let passed_over = match next_batch(&due, room, outlook) {
            Batch::Wait => Vec::new(),
            Batch::PassOver(count) => runs.keys().take(count).collect(),
            Batch::Regroup(count) => {
                let in_order = runs.iter().take(count).filter(|it| shared.is_in_large_pieces(it.1));
                let in_order = Vec::from_iter(in_order.map(|it| it.0));
                if in_order.is_empty() {
                    return Ok(set_of(runs.into_keys().take(count)));
                }
                in_order
            }
        };
        seen.since.extend(passed_over.into_iter().map(|sequence| (*sequence, None)));
        Ok(BTreeSet::new())
    }

    /// The newest full batch of the `due` files, if regrouping has fallen behind.
    fn newest_if_behind<'a>(&self, due: &'a [Candidate], room: u64) -> Option<&'a [Candidate]> {
        let (_, mut newest) = self.contents_of(due.rchunks(BATCH_FILES_MAX).next()?);
        newest.reverse();
        let Batch::Regroup(count) = next_batch(&newest, room, Outlook::MoreFiles) else {
            return None;
        };
        let files = self.shared.files.read();
        let positions = due.iter().map(|it| Some(files.get(&it.0)?.positions()));
        newest_batch(&positions.collect::<Option<Vec<_>>>()?, count).map(|batch| &due[batch])
    }

    /// The runs in `files`, and a summary of each file that has any.
    fn contents_of(&self, files: &[Candidate]) -> (FileRuns, Vec<Due>) {
        let live: BTreeMap<u64, u64> = map_of(files.iter().map(|it| (it.0, it.2)));
        let runs = self.runs_in(|sequence| live.contains_key(&sequence));
        let due = Vec::from_iter(runs.iter().map(|(sequence, runs)| Due {
            live_bytes: live[sequence],
            entries: runs.iter().map(|(_, run)| u64::from(run.record.rows)).sum(),
            streams: runs.iter().map(|(stream, _)| stream.id).collect(),
        }));
        (runs, due)
    }

    /// Step 1: protects the chosen files from reclaiming, and makes the plan. `None` if a reclaim has taken one of them
    /// meanwhile.
    fn hold(&self, chosen: &BTreeSet<u64>) -> Option<(Plan, FileRuns)> {
        let shared = &*self.shared;
        chosen.first()?;
        let mut unfinished = shared.garbage.unfinished.lock();
        let sources = self.runs_in(|sequence| chosen.contains(&sequence));
        if sources.len() < chosen.len() {
            return None;
        }
        unfinished.held.clone_from(chosen);
        let mut starts = BTreeMap::new();
        for (stream, _) in sources.values().flatten() {
            starts.entry(stream.id).or_insert_with(|| first_needed(&stream.index.lock()));
        }
        let files = Vec::from_iter(sources.values().map(|runs| &runs[0].1.file));
        let bytes: u64 = files.iter().map(|file| file.data_end()).sum();
        let mut writer = shared.writer.lock();
        let plan = Plan {
            first_id: shared.family.new_id(shared.disk.random()),
            first_sequence: writer.supply.next_sequence,
            // The sources may have been written with a larger `file_bytes`.
            file_bytes: shared.options.file_bytes.max(bytes / (SEQUENCES / 2)),
            sources: files.iter().map(|file| (file.header.sequence, file.header.id)).collect(),
            starts,
        };
        writer.supply.next_sequence += SEQUENCES;
        Some((plan, sources))
    }

    /// Steps 2 to 5: builds the new files and puts them into use.
    fn carry_out(
        &self,
        plan: &Plan,
        sources: FileRuns,
        bytes_per_second: u64,
    ) -> Result<RegroupReport, RegroupError> {
        let (shared, encoded) = (&*self.shared, plan.encode());
        let replicas = shared.disk.begin_regrouping(&encoded, bytes_per_second)?;
        let (own, rate) = match &replicas {
            Some(replicas) => (replicas.own(), replicas.bytes_per_second()),
            None => (Arc::clone(&shared.disk), bytes_per_second),
        };
        let mut watch = Watch { shared, replicas, asked_at: shared.disk.elapsed() };
        let built = build_regrouped(&own, &encoded, rate, &mut || watch.goes_on())?;
        while !watch.have_built(built.digest)? {
            thread::sleep(10 * LOOK_EVERY);
        }
        if !planted("regroup: the new files stand behind an open one") {
            watch.pass(plan.first_sequence)?;
        }
        watch.have_built(built.digest)?;
        let report = RegroupReport {
            sources: sources.len(),
            written_bytes: built.files.iter().map(|it| it.size).sum(),
        };
        shared.publish(&built, watch.replicas.as_deref(), sources)?;
        shared.regrouping.written_bytes.fetch_add(report.written_bytes, Ordering::Relaxed);
        watch.replicas.inspect(|replicas| replicas.await_adoption());
        Ok(report)
    }
}

/// The offset from which the entries of a stream are live. The last entry is always live, because it carries the head.
fn first_needed(index: &Index) -> Offset {
    match index.head().filter(|_| !index.rare().discarded) {
        Some(head) => index.trim.min(Offset(head.end.0 - 1)),
        None => Offset(u64::MAX),
    }
}

/// Before the new files take the place of `sources`, which a reclaim then removes.
fn check_copies(built: &Regrouped, sources: &FileRuns) -> Result<(), BrokenInvariant> {
    let mut copies = HashMap::<_, Vec<_>>::new();
    for record in built.files.iter().flat_map(|file| &file.footer.runs) {
        copies.entry(record.stream).or_default().push(record);
    }
    let streams = sources.values().flatten().map(|(stream, _)| (stream.id, stream));
    map_of(streams).into_iter().try_for_each(|(id, stream)| {
        let is_source = |run: &Run| sources.contains_key(&run.file.header.sequence);
        stream.index.lock().check_copied(is_source, copies.remove(&id).into_iter().flatten())
    })
}

/// Ends a regrouping when the journal is closed or a replica gives up.
struct Watch<'a> {
    shared: &'a Shared,
    replicas: Option<Box<dyn RegroupReplicas>>,
    asked_at: Duration,
}

impl Watch<'_> {
    fn goes_on(&mut self) -> io::Result<()> {
        let is_due = self.shared.disk.elapsed().saturating_sub(self.asked_at) >= ASK_EVERY;
        if is_due { self.digests().map(drop) } else { self.shared.check_open() }
    }

    fn digests(&mut self) -> io::Result<Vec<Option<u32>>> {
        self.shared.check_open()?;
        self.asked_at = self.shared.disk.elapsed();
        self.replicas.as_mut().map_or(Ok(Vec::new()), |replicas| replicas.digests())
    }

    /// Whether all other replicas have the files of this digest.
    fn have_built(&mut self, digest: u32) -> io::Result<bool> {
        let digests = self.digests()?;
        if digests.iter().flatten().any(|it| *it != digest) {
            return Err(io::Error::other("a replica has built other files"));
        }
        Ok(digests.iter().all(Option::is_some))
    }

    /// Step 3: rolls over to a file after `sequence`, and waits until the earlier files are sealed. This is needed because
    /// recovery removes all files after a torn one, and looks for unsealed files only after the last sealed one.
    fn pass(&mut self, sequence: u64) -> io::Result<()> {
        let shared = self.shared;
        let at = shared.go_on_behind(sequence).map_err(io::Error::other)?;
        shared.wait_unasked(at.0, Durability::Disk).map_err(io::Error::other)?;
        for _ in 0..SEAL_LOOKS_MAX {
            let is_before = |file: &Arc<JournalFile>| file.header.sequence < sequence;
            let writer = shared.writer.lock();
            if !writer.unsealed.iter().chain(writer.closing.iter().map(|it| &it.0)).any(is_before) {
                return Ok(());
            }
            drop(writer);
            thread::sleep(LOOK_EVERY);
            self.goes_on()?;
        }
        Err(io::Error::other("earlier files are not sealed"))
    }
}

impl Shared {
    fn check_open(&self) -> io::Result<()> {
        let refusal = self.writer.lock().refusal();
        refusal.map_err(|why| io::Error::new(io::ErrorKind::WouldBlock, why))
    }

    /// The full files that are worth regrouping, oldest first. Empty unless one is due.
    fn worth_regrouping(&self, seen: &mut Seen, now: Duration, after: Duration) -> Vec<Candidate> {
        let files = Vec::from_iter(self.files.read().values().cloned());
        let sound = files.iter().filter(|file| {
            file.sealed.load(Ordering::Acquire)
                && !file.is_regrouped()
                && file.fences.lock().is_empty()
        });
        let since = |sequence| (sequence, seen.since.get(&sequence).copied().unwrap_or(Some(now)));
        seen.since = map_of(sound.map(|file| since(file.header.sequence)));
        seen.note_trims(now, after, || {
            let trims = self.streams.all().into_iter().map(|it| (it.id, it.index.lock().trim));
            trims.filter(|(_, trim)| trim.0 > 0).collect()
        });
        if !seen.since.values().flatten().any(|since| now.saturating_sub(*since) >= after) {
            return Vec::new();
        }
        let mut live = HashMap::<u64, Live>::new();
        for stream in self.streams.all() {
            let index = stream.index.lock();
            let expected = seen.expected_trim(stream.id, index.trim);
            for run in index.runs.iter().filter(|run| !run.file.is_regrouped()) {
                let expires = expected > index.trim && run.record.end <= expected;
                let sum = live.entry(run.file.header.sequence).or_default();
                sum.add(&run.record, index.live_bytes(run), run.file.data_end(), expires);
            }
        }
        let mut worthy = Vec::new();
        for (sequence, since) in &mut seen.since {
            let live = live.get(sequence).copied().unwrap_or_default();
            *since = since.filter(|_| live.may_become_worth_it());
            let since = since.filter(|_| live.is_worth_regrouping());
            worthy.extend(since.map(|since| (*sequence, now.saturating_sub(since), live.bytes)));
        }
        worthy
    }

    /// Whether the streams of a file were written one after the other, judged by some of its runs.
    fn is_in_large_pieces(&self, runs: &Runs) -> bool {
        let (mut bytes, mut pieces) = (0, 0);
        for (_, run) in runs.iter().step_by(runs.len().div_ceil(SAMPLE_RUNS)) {
            let Ok(rows) = self.handles.rows(&*self.disk, &run.file, &run.record) else { continue };
            let pairs = rows.iter().zip(rows.iter().skip(1));
            pieces +=
                1 + pairs.filter(|(one, next)| next.at > Part::Whole.end(one) + BLOCK).count();
            bytes += run.record.bytes;
        }
        bytes > LARGE_PIECE_BYTES * pieces as u64
    }

    /// Steps 4 and 5: gives the new files their names and spares, and switches the index to them.
    fn publish(
        &self,
        built: &Regrouped,
        replicas: Option<&dyn RegroupReplicas>,
        sources: FileRuns,
    ) -> io::Result<()> {
        let _publishing = self.regrouping.publishing.lock();
        self.check_open()?;
        // Recovery treats the positions of a sealed file as durable. Those of a new file begin at 0, so they exceed the
        // durable position only in a very young journal.
        let durable = self.writer.lock().durable;
        if built.files.iter().any(|it| it.footer.data_end > durable) {
            return Err(io::Error::other("the journal is shorter than a new file"));
        }
        let files = Vec::from_iter(
            built
                .files
                .iter()
                .map(|it| Arc::new(JournalFile::sealed(it.header, it.footer.data_end, it.size))),
        );
        check_copies(built, &sources).inspect_err(|broken| drop(self.halt(broken)))?;
        let named = self.give_names(&files, replicas).inspect_err(|it| self.halt_if_taken(it));
        let mut unfinished = self.garbage.unfinished.lock();
        if let Err(error) = named {
            unfinished.going.extend(files.into_iter().map(|file| (file, Vec::new())));
            return Err(error);
        }
        let mut copies = HashMap::<_, Vec<Run>>::new();
        for (file, built) in files.into_iter().zip(&built.files) {
            for record in &built.footer.runs {
                let run = Run { file: Arc::clone(&file), record: *record, rows: Rows::Footer };
                copies.entry(record.stream).or_default().push(run);
            }
            self.files.write().insert(file.header.sequence, file);
        }
        let streams = sources.values().flatten().map(|(stream, _)| (stream.id, stream));
        for (id, stream) in map_of(streams) {
            let mut index = stream.index.lock();
            index.runs.retain(|run| !sources.contains_key(&run.file.header.sequence));
            index.runs.extend(copies.remove(&id).unwrap_or_default());
            index.settle();
        }
        unfinished.evacuated.extend(sources);
        Ok(())
    }

    /// CRASH(@N): any subset of the new files may exist alongside all sources.
    fn give_names(
        &self,
        files: &[Arc<JournalFile>],
        replicas: Option<&dyn RegroupReplicas>,
    ) -> io::Result<()> {
        for file in files {
            let (from, to) = (unfinished_name(file.header.id), file.name());
            match replicas {
                Some(replicas) => replicas.adopt(&from, &to)?,
                None => self.disk.rename_new(&from, &to)?,
            }
        }
        if !planted("regroup: the new names are not flushed") {
            self.disk.sync_dir()?;
        }
        files.iter().try_for_each(|file| spare::write(&*self.disk, file, &*self.io(file)?))
    }
}
