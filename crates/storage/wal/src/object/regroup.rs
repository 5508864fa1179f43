//! Carries out the passes that `backlog` and `erasure` choose. Each step downloads the slices of the
//! next logs, stores them in shared objects, and publishes an index record for each new slice
//! (invariant PUBLISH). The collector later deletes the sources.
//!
//! Slices are sorted by log in every object, so a step needs one range of each source.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use thetis_object::ObjectStore;
use thetis_object::metered::Purpose;
use thetis_types::{Offset, jobs, map_of};

use super::Shared;
use super::backlog::{LEVELS, Pass, Source, generation_after, is_large};
use super::collect::Collector;
use super::fetch::{Download, FetchError};
use super::gather::SLICES_MAX;
use super::index::{Filed, Index, Run};
use super::log::{LoadError, LogState};
use super::merge;
use super::piece::{ObjectId, Piece};
use super::record::{IndexRecord, ObjectRecord};
use super::resend::ResolvedWrite;
use crate::error::refused;
use crate::{AppendError, LogId};

/// No step begins after this time, so that deleting gets its turn.
const ROUND_TIME_MAX: Duration = Duration::from_secs(120);
/// Index records that are written in one batch. Commits wait meanwhile.
const RECORDS_AT_ONCE: usize = 256;

/// The passes in progress: one for each level, and one erasure.
pub(crate) type Passes = [Option<Pass>; LEVELS as usize + 1];

/// A merged object that is planned.
pub(super) struct Planned {
    pub(super) level: u32,
    /// It will not be merged again. Such slices are kept apart, so that they are not copied with others.
    pub(super) is_final: bool,
    pub(super) runs: Vec<(Arc<LogState>, Run)>,
}

/// What one step holds in memory.
#[derive(Default)]
struct Step {
    objects: Vec<Planned>,
    bytes: u64,
    /// The logs that are done after it.
    finished: Vec<LogId>,
}

impl Step {
    fn add(&mut self, log: &Arc<LogState>, run: Run, level: u32, is_final: bool) {
        self.bytes += run.bytes;
        let has_room = |it: &&mut Planned| {
            (it.level, it.is_final) == (level, is_final)
                && it.runs.len() < SLICES_MAX
                && it.runs.last().is_none_or(|(last, _)| last.id != log.id)
        };
        let run = (Arc::clone(log), run);
        match self.objects.iter_mut().find(has_room) {
            Some(planned) => planned.runs.push(run),
            None => self.objects.push(Planned { level, is_final, runs: vec![run] }),
        }
    }

    fn runs(&self) -> impl Iterator<Item = &(Arc<LogState>, Run)> {
        self.objects.iter().flat_map(|planned| &planned.runs)
    }
}

impl Shared {
    fn open_log(&self, log: LogId) -> Option<Arc<LogState>> {
        self.known(log).filter(|log| !log.is_fenced() && !log.lock().discarded)
    }

    /// Takes the runs of the next logs, up to the size of one merged object.
    fn plan(&self, pass: &Pass) -> Result<Step, AppendError> {
        let bytes_max = self.options.merged_bytes_max;
        let mut step = Step::default();
        for (id, from) in &pass.logs {
            if let Some(log) = self.open_log(*id) {
                let index = log.index(&*self.meta).map_err(refused)?;
                let mut runs = index.runs(&pass.objects, *from, bytes_max).into_iter().peekable();
                while let Some(run) = runs.next() {
                    if step.bytes > 0 && step.bytes + run.bytes > bytes_max {
                        return Ok(step);
                    }
                    let level = pass.level_after(run.level);
                    // Only the last run can get neighbours to merge with.
                    let is_final =
                        runs.peek().is_some() || is_large(level, run.bytes, &self.options);
                    step.add(&log, run, level, is_final);
                }
            }
            step.finished.push(*id);
        }
        Ok(step)
    }

    fn quarantine_damaged(
        &self,
        step: &Step,
        first: &Download,
        objects: &dyn ObjectStore,
    ) -> Result<(), AppendError> {
        let pieces = step.runs().flat_map(|(log, run)| run.pieces.iter().map(move |it| (log, it)));
        let suspect =
            Vec::from_iter(pieces.filter(|(_, it)| first.visit(it, &mut |_| {}).is_err()));
        // The bytes may have been corrupted in transit.
        let again = Download::new(objects, suspect.iter().map(|(_, piece)| piece.as_ref()));
        let again = again.map_err(refused)?;
        for (log, piece) in suspect {
            match again.visit(piece, &mut |_| {}) {
                Ok(()) => {}
                Err(error @ FetchError::Unavailable { .. }) => return Err(refused(error)),
                Err(error) => {
                    jobs::failed("merging", error);
                    self.quarantine(log, piece);
                    self.suspect(log, piece);
                    self.damage.save(&*self.meta);
                }
            }
        }
        Ok(())
    }

    /// Reloads a log's index from metadata.
    pub(crate) fn reload(&self, log: &LogState) -> Result<Arc<Index>, LoadError> {
        // During a commit, the loaded index may already be stale. Cache it only if we hold the
        // lock.
        let publishing = self.publishing.try_lock();
        let index = log.load(&*self.meta)?;
        Ok(match publishing {
            Some(_) => log.lock().install(index),
            None => Arc::new(index),
        })
    }

    /// Marks `piece` as damaged or missing, and counts that. The caller saves the list of damage.
    pub(crate) fn quarantine(&self, log: &LogState, piece: &Piece) {
        if log.quarantine(piece) {
            self.figures.quarantined.fetch_add(1, Ordering::Relaxed);
            self.damage.add(log.id, piece.object, piece.range);
            self.suspect(log, piece);
        }
    }

    /// Has the log's owner look at `piece`.
    pub(super) fn suspect(&self, log: &LogState, piece: &Piece) {
        let at = piece.range.start.max(log.lock().trim);
        self.suspects.lock().insert(log.id, at);
    }
}

impl Collector {
    /// Lets the passes take steps in turn, until none is due or the round's limits are reached.
    pub(crate) fn merge_due(&mut self, shared: &Shared) -> Result<(), AppendError> {
        let new_bytes = std::mem::take(&mut shared.backlog.lock().new_bytes);
        let mut bytes_left =
            shared.options.round_bytes_max.saturating_add(new_bytes * u64::from(LEVELS));
        let until = shared.clock.monotonic() + ROUND_TIME_MAX;
        let (mut idle_turns, mut outcome) = (0, Ok(()));
        let mut failed = Vec::new();
        while idle_turns <= LEVELS
            && bytes_left > 0
            && shared.clock.monotonic() < until
            && jobs::advance()
        {
            let turn = self.turn;
            self.turn = (turn + 1) % (LEVELS + 1);
            idle_turns += 1;
            if failed.contains(&turn) {
                continue;
            }
            let pass = match self.passes[turn as usize].take() {
                None if turn == LEVELS => self.erasure.take_erasure(shared, &self.passes)?,
                None => shared.backlog.lock().take_due(turn, &shared.options),
                begun => begun,
            };
            let Some(mut pass) = pass else { continue };
            idle_turns = 0;
            match self.merge_step(shared, &mut pass) {
                Ok(bytes) => bytes_left = bytes_left.saturating_sub(bytes),
                Err(error) => {
                    failed.push(turn);
                    outcome = Err(error);
                }
            }
            self.passes[turn as usize] = Some(pass).filter(|pass| !pass.logs.is_empty());
        }
        outcome
    }

    /// Returns the bytes that the step has read. After an error, it can be repeated.
    fn merge_step(&mut self, shared: &Shared, pass: &mut Pass) -> Result<u64, AppendError> {
        if !pass.is_prepared {
            self.prepare_pass(shared, pass)?;
            pass.is_prepared = true;
        }
        let step = shared.plan(pass)?;
        let act = shared.metered.for_act(Purpose::Merge);
        let copied = self.copy(shared, &step, &*act.store, pass);
        let shares = Vec::from_iter(step.runs().map(|(log, run)| (log.id, run.bytes)));
        shared.ledger.share(Purpose::Merge, &act.asked(), &shares);
        copied.map(|()| step.bytes)
    }

    fn prepare_pass(&mut self, shared: &Shared, pass: &mut Pass) -> Result<(), AppendError> {
        let logs = shared.with_indexes(pass.logs.keys().filter_map(|log| shared.open_log(*log)))?;
        pass.logs = map_of(logs.iter().map(|log| (log.id, Offset(0))));
        shared.save(&logs, &pass.objects)?;
        // After other passes, the next one takes the neighbours.
        if pass.is_erasure {
            self.set_apart(shared, &logs, &pass.objects)?;
        }
        Ok(())
    }

    /// Gives new index records to the pieces that share theirs with a piece in `objects`.
    pub(super) fn set_apart(
        &mut self,
        shared: &Shared,
        logs: &[Arc<LogState>],
        objects: &BTreeSet<ObjectId>,
    ) -> Result<(), AppendError> {
        let mut records = Vec::new();
        for log in logs {
            let index = log.index(&*shared.meta).map_err(refused)?;
            let neighbours = index.neighbours(objects, shared.clock.wall_ms());
            records.extend(neighbours.into_iter().map(|record| (log.id, record)));
            shared.wants_collecting(log);
        }
        self.publish(shared, &records).map(drop)
    }

    fn copy(
        &mut self,
        shared: &Shared,
        step: &Step,
        objects: &dyn ObjectStore,
        pass: &mut Pass,
    ) -> Result<(), AppendError> {
        // Only the collector deletes objects, so the sources stay.
        let pieces = step.runs().flat_map(|(_, run)| &run.pieces).map(Arc::as_ref);
        let download = Download::new(objects, pieces).map_err(refused)?;
        for planned in &step.objects {
            jobs::advance();
            let object = shared.next_object();
            let runs = planned.runs.iter().map(|(log, run)| (log.stream, run));
            let Ok(built) = merge::build(&download, object, runs) else {
                shared.unprepared.lock().remove(&object.sequence);
                // The next step plans around the damage.
                return shared.quarantine_damaged(step, &download, objects);
            };
            if !self.store(shared, planned, built, objects)? {
                return Ok(());
            }
        }
        for (log, run) in step.runs() {
            pass.logs.entry(log.id).and_modify(|done: &mut Offset| *done = run.end.max(*done));
        }
        for log in &step.finished {
            pass.logs.remove(log);
        }
        Ok(())
    }

    /// Creates the object that was built for `planned`, and publishes its slices. Returns false if another writer has a record
    /// for its name.
    pub(super) fn store(
        &mut self,
        shared: &Shared,
        planned: &Planned,
        (parts, pieces): (Vec<Bytes>, Vec<Piece>),
        objects: &dyn ObjectStore,
    ) -> Result<bool, AppendError> {
        let object = pieces[0].object;
        let mut record = ObjectRecord::prepared(&parts, &pieces, shared.clock.wall_ms());
        // `merge` does not report lost responses, so assume that there was one.
        record.may_come_late = true;
        let Some(version) = shared.prepare(object, &record).ok_or(AppendError::Closed)? else {
            return Ok(false);
        };
        if let Err(error) = merge::store(objects, &parts, &pieces) {
            shared.settle(object, version, ObjectRecord { logs: Vec::new(), ..record });
            return Err(refused(error));
        }
        // If this fails, the collector finds out which logs refer to the object.
        let in_doubt = |_: &AppendError| _ = shared.unfinished.lock().insert(object, 0);
        let published = self.publish_slices(shared, planned, pieces).inspect_err(in_doubt)?;
        record.logs.retain(|share| published.binary_search(&share.log).is_ok());
        if !planned.is_final {
            shared.backlog.lock().add(planned.level, Source::new(object, &record), &shared.options);
        }
        shared.settle(object, version, record);
        shared.write_settled()?;
        Ok(true)
    }

    /// Publishes the slices of a merged object, and returns the logs that now refer to it, in order.
    fn publish_slices(
        &mut self,
        shared: &Shared,
        planned: &Planned,
        pieces: Vec<Piece>,
    ) -> Result<Vec<LogId>, AppendError> {
        let since_ms = shared.clock.wall_ms();
        let mut records = Vec::new();
        for ((log, run), piece) in planned.runs.iter().zip(pieces) {
            if piece.range.start < run.from {
                self.erasure.cuts.insert(log.id, (piece.object, run.from));
            }
            let generation = generation_after(run.generation, planned.level);
            records.push((
                log.id,
                IndexRecord { generation, since_ms, pieces: vec![Arc::new(piece)] },
            ));
            shared.figures.merged_pieces.fetch_add(run.pieces.len() as u64, Ordering::Relaxed);
        }
        shared.figures.merges.fetch_add(1, Ordering::Relaxed);
        self.publish(shared, &records)
    }

    /// Writes index records, except for fenced and discarded logs. Returns the logs that got theirs.
    fn publish(
        &mut self,
        shared: &Shared,
        records: &[(LogId, IndexRecord)],
    ) -> Result<Vec<LogId>, AppendError> {
        let kept_until = shared.clock.wall_ms().saturating_add(shared.options.sources_kept_ms());
        let mut published = Vec::new();
        for records in records.chunks(RECORDS_AT_ONCE) {
            let _publishing = shared.publishing.lock();
            let (mut writes, mut filed) = (Vec::new(), Vec::new());
            for (log, record) in records {
                let Some(log) = shared.open_log(*log) else { continue };
                // Loaded now, or it would have the new record twice.
                log.index(&*shared.meta).map_err(refused)?;
                let new = Filed { number: shared.entropy.next_u64(), record: record.clone() };
                writes.push(shared.index_record_write(log.id, &new));
                filed.push((log, Arc::new(new)));
            }
            let fates = shared.write(writes).ok_or(AppendError::Closed)?;
            for ((log, filed), fate) in filed.into_iter().zip(fates) {
                if matches!(fate, ResolvedWrite::Done(_)) {
                    let index = log.index(&*shared.meta).map_err(refused)?;
                    log.lock().install(index.filed(filed));
                    shared.figures.filed.fetch_add(1, Ordering::Relaxed);
                    self.merged.push((kept_until, log.id));
                    published.push(log.id);
                }
            }
        }
        Ok(published)
    }
}
