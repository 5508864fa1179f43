//! Committing an object: the metadata write that makes its slices part of their logs. This module
//! has the two ways to commit. `writer` orders the commits, and `checkpoint` moves commit records
//! into the indexes.
//!
//! | form | writes | what keeps a former writer out |
//! |---|---|---|
//! | a commit record | one for the object | the metadata store ([`super::ObjectWal::with_commit_records`]) |
//! | the head of each log | one for each log | the version of that head: only the log that was taken over stops |
//!
//! The first slice of a log is always committed by a write of its index head. So a commit record
//! never creates a log, and a commit record that arrives very late cannot revive a deleted log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_meta::{Condition, UPDATE_ATTEMPTS_MAX, Version, Versioned, Write};
use thetis_types::Head;

use super::Shared;
use super::backlog::Source;
use super::index::{Filed, Index};
use super::log::LogState;
use super::piece::{ObjectId, Piece};
use super::record::{self, IndexHead, ObjectRecord, ObjectState, Share};
use super::resend::ResolvedWrite;
use crate::{LogId, Position};

/// An object that is uploaded but not committed.
pub(crate) struct Made {
    pub(crate) object: ObjectId,
    /// The version of its object record.
    pub(crate) version: Version,
    pub(crate) record: ObjectRecord,
    pub(crate) pieces: Vec<Arc<Piece>>,
}

/// One log's part of a commit.
struct Step {
    log: Arc<LogState>,
    piece: Arc<Piece>,
    before: Arc<Index>,
    after: Index,
    /// Place of the head's write among the writes of the batch.
    place: usize,
}

impl Shared {
    /// Commits an object. `None` when the engine stops.
    pub(crate) fn commit(&self, mut made: Made, last: Position) -> Option<()> {
        let began = self.clock.monotonic();
        let may_record = self.may_write_commit_records.get().is_some_and(|may| may());
        let _publishing = self.publishing.lock();
        let mut recorded = Vec::new();
        if may_record {
            made.pieces.retain(|piece| match self.known(piece.log).filter(|it| goes_on(it)) {
                Some(log) => {
                    recorded.push((log, Arc::clone(piece)));
                    false
                }
                None => true,
            });
        }
        let mut named = self.commit_by_record(&recorded, last)?;
        let in_doubt = self.commit_by_heads(&mut made, last, &mut named)?;
        self.figures.committed.fetch_add(named.len() as u64, Ordering::Relaxed);
        // A log whose write certainly lost does not reference the object. If any outcome is
        // unknown, leave the object record unchanged for the collector to resolve.
        match in_doubt {
            true => drop(self.unfinished.lock().insert(made.object, 0)),
            false => {
                let record = ObjectRecord { logs: named, ..made.record };
                self.backlog.lock().add(0, Source::new(made.object, &record), &self.options);
                self.settle(made.object, made.version, record);
            }
        }
        self.figures.commits.record(self.clock.monotonic().saturating_sub(began));
        Some(())
    }

    /// Commits slices of one object by a commit record, and returns each slice's entry for the
    /// object's metadata record.
    fn commit_by_record(
        &self,
        slices: &[(Arc<LogState>, Arc<Piece>)],
        last: Position,
    ) -> Option<Vec<Share>> {
        let values = record::commit::encode(slices.iter().map(|(_, piece)| &**piece), self.form());
        let mut keys = Vec::new();
        let mut writes = Vec::new();
        for value in values {
            let number = self.figures.commit_records.fetch_add(1, Ordering::Relaxed);
            let key = record::commit_key(self.run, number);
            // No other write uses this key, so the put needs no condition and is safe to repeat.
            writes.push(Write::put(key.clone(), value));
            keys.push(key);
        }
        self.write(writes)?;
        for (log, piece) in slices {
            log.recorded(piece, last);
        }
        // Add the keys last: a checkpoint that deletes a record must find its pieces in the logs.
        self.commit_records.lock().extend(keys);
        Some(slices.iter().map(|(_, piece)| piece.share()).collect())
    }

    /// Commits the remaining slices of `made`, each by a conditional write of its log's index head.
    /// Adds the committed slices to `named`. Returns whether any outcome is unknown.
    fn commit_by_heads(
        &self,
        made: &mut Made,
        last: Position,
        named: &mut Vec<Share>,
    ) -> Option<bool> {
        let mut pending = std::mem::take(&mut made.pieces);
        let mut in_doubt = false;
        let mut attempts = 0;
        while !pending.is_empty() {
            attempts += 1;
            let mut writes = Vec::new();
            let mut steps: Vec<Step> = Vec::new();
            for piece in pending.drain(..) {
                if let Some(step) = self.step(piece, made.version, &mut writes)? {
                    steps.push(step);
                }
            }
            let fates = self.write(writes)?;
            let new = steps.iter().filter(|step| step.before.version.is_none());
            let gone = self.gone_among(new.map(|step| step.log.id))?;
            for step in steps {
                match fates[step.place] {
                    ResolvedWrite::Done(version) if gone.contains(&step.log.id) => {
                        self.undo_beginning(&step.log, version)?;
                    }
                    ResolvedWrite::Done(version) => {
                        named.push(step.piece.share());
                        step.log.committed(step.after.stored(version), last);
                    }
                    ResolvedWrite::Lost { ref current, in_doubt: doubt } => {
                        // SUBTLE: a collector that removes an abandoned object rewrites heads
                        // unchanged. That is not a takeover, but the removed object may be this
                        // one. Check the object's record, which the collector changes first.
                        let untouched = untouched(&step.log, &step.before, current.as_ref());
                        if let Some(same) = untouched
                            && attempts < UPDATE_ATTEMPTS_MAX
                            && self.is_prepared(made.object)?
                        {
                            step.log.lock().install(same);
                            pending.push(step.piece);
                            self.figures.repeated.fetch_add(1, Ordering::Relaxed);
                            continue;
                        }
                        in_doubt |= doubt;
                        self.figures.lost.fetch_add(1, Ordering::Relaxed);
                        step.log.fence(taken_over(&step.log, current.as_ref()));
                    }
                }
            }
        }
        Some(in_doubt)
    }

    /// Adds the writes that commit `piece`, or none if the log was fenced. `announced` is the
    /// version of the object's metadata record.
    fn step(
        &self,
        piece: Arc<Piece>,
        announced: Version,
        writes: &mut Vec<Write>,
    ) -> Option<Option<Step>> {
        let Some(log) = self.known(piece.log) else { return Some(None) };
        let before = self.until_read(|| log.index(&*self.meta))?;
        // A discarded log needs no commit, because it will never be read.
        if log.is_fenced() || log.lock().discarded {
            return Some(None);
        }
        if before.head.head != log.lock().committed || before.head.discarded_ms != 0 {
            log.fence(format!("{} continues elsewhere: {:?}", log.id, before.head.head));
            return Some(None);
        }
        // SUBTLE: a collector that removes an abandoned object rewrites the heads, so that the
        // uploader's commit fails. If we read the head after that rewrite, our commit would
        // succeed, so check the object's record.
        if before.read_at > Some(announced) && !self.is_prepared(piece.object)? {
            log.fence(format!(
                "{} was considered abandoned, and was reclaimed",
                piece.object.key()
            ));
            return Some(None);
        }
        let (number, now) = (self.entropy.next_u64(), self.clock.wall_ms());
        let (after, filed) =
            before.appended(Arc::clone(&piece), self.options.head_pieces_max, number, now);
        if let Some(filed) = filed {
            self.figures.filed.fetch_add(1, Ordering::Relaxed);
            writes.push(self.index_record_write(log.id, &filed));
            self.wants_collecting(&log);
        }
        let place = writes.len();
        writes.push(self.head_write(log.id, &before, &after.head));
        Some(Some(Step { log, piece, before, after, place }))
    }

    /// The conditional write that changes a log's index head from `before` to `after`.
    pub(crate) fn head_write(&self, log: LogId, before: &Index, after: &IndexHead) -> Write {
        let condition = before.version.map_or(Condition::Absent, Condition::Version);
        self.with_token(
            Write::put(record::head_key(log), after.encode(self.form())).only_if(condition),
        )
    }

    /// The write that creates an index record of `log`.
    pub(crate) fn index_record_write(&self, log: LogId, filed: &Filed) -> Write {
        let put =
            Write::put(record::record_key(log, filed.number), filed.record.encode(self.form()));
        self.with_token(put.only_if(Condition::Absent))
    }

    /// Whether an object is still `Prepared`, so that its uploader may commit it.
    fn is_prepared(&self, object: ObjectId) -> Option<bool> {
        let stored = self.until_read(|| self.meta.get(&record::object_key(object)))?;
        let record = stored.and_then(|stored| ObjectRecord::decode(&stored.value).ok());
        Some(record.is_some_and(|it| it.state == ObjectState::Prepared))
    }
}

/// Whether a log has a head and accepts more slices.
fn goes_on(log: &LogState) -> bool {
    let inner = log.lock();
    inner.committed != Head::default() && inner.fenced.is_none() && !inner.discarded
}

/// Returns `before` with the version of the stored index head, if that head's content is unchanged.
pub(crate) fn untouched(
    log: &LogState,
    before: &Index,
    current: Option<&Versioned>,
) -> Option<Index> {
    let current = current?;
    let mut now = IndexHead::decode(&current.value, log.id).ok()?;
    now.catch_up(&log.lock().unsaved);
    // The stored head may still list objects whose release is complete, so ignore that field.
    let left = before.head.left.clone();
    let is_same = IndexHead { stream: before.head.stream, left, ..now } == before.head;
    is_same.then(|| before.clone().read_again(current.version))
}

pub(crate) fn taken_over(log: &LogState, current: Option<&Versioned>) -> String {
    let head = current.and_then(|stored| IndexHead::decode(&stored.value, log.id).ok());
    let where_to = head
        .map_or("nowhere".to_owned(), |now| format!("{} under {}", now.head.end, now.head.epoch));
    format!("{} of {} was taken over by another leader, now at {where_to}", log.id, log.stream)
}
