//! Checkpoints. A checkpoint writes the pieces that exist only in commit records to the indexes of
//! their logs, and then deletes the commit records. This module schedules checkpoints and reads the
//! commit records at open; `commit` writes them.
//!
//! ```text
//!  commit record --> unsaved pieces of each log --> index records, head --> the commit record is deleted
//! ```
//!
//! A log's index in memory always includes its unsaved pieces, so every write of a head saves them.
//! A crash at any step may leave a piece in two places, but never loses it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_meta::{Key, MetaStore, Write, items, keyspace};
use thetis_types::{ColdSort, Head, jobs};

use super::commit::{taken_over, untouched};
use super::log::LogState;
use super::piece::{ObjectId, Piece};
use super::record::{self, IndexHead};
use super::resend::ResolvedWrite;
use super::{OpenError, Shared};
use crate::error::refused;
use crate::{AppendError, LogId};

/// A checkpoint is due when a log with a slice in every object could fill this many index records:
/// after 64 objects by default. Opening an engine reads all commit records, so no new object is
/// started while there are twice as many commit records as make a checkpoint due.
const INDEX_RECORDS_DUE: usize = 4;

/// Logs that are saved in one step. Commits wait meanwhile.
const LOGS_AT_ONCE: usize = 128;

/// What the commit records in metadata hold.
#[derive(Default)]
pub(crate) struct Recorded {
    pub(crate) keys: Vec<Key>,
    pieces: BTreeMap<LogId, Vec<Arc<Piece>>>,
}

impl Recorded {
    /// Reads all commit records.
    ///
    /// SUBTLE: read the commit records before the index heads. A commit record is deleted only
    /// after the heads have its pieces, so this order may see a piece twice but never misses one.
    pub(crate) fn read(meta: &dyn MetaStore) -> Result<Recorded, OpenError> {
        let mut recorded = Recorded::default();
        for item in items(meta, keyspace::OBJECT_COMMITS.key()) {
            let item = item?;
            let pieces = record::commit::decode(&item.stored.value).map_err(|error| {
                OpenError::Commit { key: item.key.to_string(), detail: error.to_string() }
            })?;
            for piece in pieces {
                recorded.pieces.entry(piece.log).or_default().push(Arc::new(piece));
            }
            recorded.keys.push(item.key);
        }
        Ok(recorded)
    }

    /// Takes the pieces of `log` that its stored index `head` lacks, in order.
    pub(crate) fn take_unsaved(
        &mut self,
        log: LogId,
        head: &IndexHead,
    ) -> Result<Vec<Arc<Piece>>, OpenError> {
        let mut pieces = self.pieces.remove(&log).unwrap_or_default();
        pieces.retain(|piece| head.lacks(piece));
        pieces.cold_sort_by_key(|piece| piece.range.start);
        let mut before = head.head;
        for piece in &pieces {
            // Offsets may skip a trimmed range, but the byte count is always contiguous.
            let bytes = before.bytes.checked_add(piece.payload_bytes);
            if piece.range.start < before.end || bytes != Some(piece.head.bytes) {
                let detail = format!(
                    "it ends at {}, and the next commit record does not continue from there",
                    before.end
                );
                return Err(OpenError::Record { log, detail });
            }
            before = piece.head;
        }
        Ok(pieces)
    }
}

impl Shared {
    /// Makes a checkpoint if one is due and no other thread is making one. With too many commit
    /// records, blocks until a checkpoint has been made.
    pub(crate) fn checkpoint_if_due(&self) {
        let due = self.options.head_pieces_max.max(1).saturating_mul(INDEX_RECORDS_DUE);
        let records = || self.commit_records.lock().len();
        let is_overdue = || records() >= due.saturating_mul(2);
        let mut tries = 0;
        while records() >= due {
            let checkpointing = match is_overdue() {
                true => Some(self.checkpointing.lock()),
                false => self.checkpointing.try_lock(),
            };
            if checkpointing.is_none() || records() < due {
                break;
            }
            let Err(error) = self.save_all() else { break };
            drop(checkpointing);
            if !is_overdue() || !self.pause(&mut tries, &error) {
                tracing::debug!(%error, "no checkpoint of the object log was made");
                return;
            }
        }
        if tries > 0 {
            self.is_back();
        }
    }

    /// Makes a checkpoint: afterwards the indexes in metadata have all that was committed before the call.
    pub(crate) fn checkpoint(&self) -> Result<(), AppendError> {
        let _checkpointing = self.checkpointing.lock();
        self.save_all()
    }

    fn save_all(&self) -> Result<(), AppendError> {
        let keys = self.commit_records.lock().clone();
        if keys.is_empty() {
            return Ok(());
        }
        let pieces_max = self.options.head_pieces_max.max(1);
        let mut logs: Vec<Arc<LogState>> = self.logs.read().values().cloned().collect();
        logs.retain(|log| log.needs_saving(pieces_max));
        logs.cold_sort_by_key(|log| log.id);
        self.save(&logs, &BTreeSet::new())?;
        let count = keys.len();
        self.write(keys.into_iter().map(Write::delete).collect()).ok_or(AppendError::Closed)?;
        self.commit_records.lock().drain(..count);
        self.figures.checkpoints.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Writes the index heads of `logs`. Pieces that do not fit in a head are written to index
    /// records first. So are those in the objects that are to be `merged`, because only the pieces
    /// of index records can be replaced.
    pub(crate) fn save(
        &self,
        logs: &[Arc<LogState>],
        merged: &BTreeSet<ObjectId>,
    ) -> Result<(), AppendError> {
        for logs in logs.chunks(LOGS_AT_ONCE) {
            jobs::advance();
            // Load the indexes first, so that commits do not wait for these reads.
            for log in logs {
                log.index(&*self.meta).map_err(refused)?;
            }
            let mut pending = logs.to_vec();
            while !pending.is_empty() {
                pending = self.try_to_save(&pending, merged)?;
            }
        }
        Ok(())
    }

    /// Returns the logs that must be retried.
    fn try_to_save(
        &self,
        logs: &[Arc<LogState>],
        merged: &BTreeSet<ObjectId>,
    ) -> Result<Vec<Arc<LogState>>, AppendError> {
        let pieces_max = self.options.head_pieces_max.max(1);
        let to_file =
            |pieces: &[Arc<Piece>]| match pieces.iter().rposition(|it| merged.contains(&it.object))
            {
                Some(last) => Some(pieces_max.min(last + 1)),
                None => (pieces.len() > pieces_max).then_some(pieces_max),
            };
        let _publishing = self.publishing.lock();
        let now = self.clock.wall_ms();
        let mut writes = Vec::new();
        let mut steps = Vec::new();
        for log in logs {
            let before = log.index(&*self.meta).map_err(refused)?;
            let mut after = (*before).clone();
            // A log without entries gets no head: its stream may have dropped it without a discard.
            if !merged.is_empty() && before.head.head != Head::default() {
                // INVARIANT(COLLECT-SAFE): a merge leaves out only what the stored head calls trimmed.
                after.head.start = after.head.start.max(log.lock().trim);
            }
            let is_changed =
                after.head.start != before.head.start || to_file(&after.head.pieces).is_some();
            let is_ours = log.lock().committed == before.head.head;
            if !(log.needs_saving(pieces_max) || is_changed && is_ours) {
                continue;
            }
            while let Some(count) = to_file(&after.head.pieces) {
                let (next, filed) = after.with_filed(count, self.entropy.next_u64(), now);
                writes.push(self.index_record_write(log.id, &filed));
                self.figures.filed.fetch_add(1, Ordering::Relaxed);
                self.wants_collecting(log);
                after = next;
            }
            writes.push(self.head_write(log.id, &before, &after.head));
            steps.push((log, before, after, writes.len() - 1));
        }
        let fates = self.write(writes).ok_or(AppendError::Closed)?;
        let mut again = Vec::new();
        let mut lost = None;
        for (log, before, after, place) in steps {
            match &fates[place] {
                ResolvedWrite::Done(version) => log.lock().saved(after.stored(*version)),
                ResolvedWrite::Lost { current, .. } => {
                    match untouched(log, &before, current.as_ref()) {
                        Some(same) => {
                            log.lock().install(same);
                            again.push(Arc::clone(log));
                        }
                        // Keep the commit records: they may be the only reference to acknowledged
                        // records.
                        None => {
                            let detail = taken_over(log, current.as_ref());
                            log.fence(detail.clone());
                            lost = Some(AppendError::Fenced { detail });
                        }
                    }
                }
            }
        }
        lost.map_or(Ok(again), Err)
    }
}
