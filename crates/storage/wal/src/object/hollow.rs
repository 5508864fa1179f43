//! Hollow objects are mostly dead. Their live slices are rewritten elsewhere, so that the objects
//! can be deleted. This module chooses the objects and the slices; `regroup` copies them, and the
//! collector deletes the objects.
//!
//! Many logs share an object. After the large logs are trimmed or deleted, a few bytes of an idle
//! log would otherwise pin megabytes for as long as those bytes are retained.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thetis_meta::{Condition, Write};

use super::Shared;
use super::commit::{taken_over, untouched};
use super::log::LogState;
use super::piece::ObjectId;
use super::record::{self, ObjectRecord, ObjectState};
use super::regroup::Round;
use super::resend::ResolvedWrite;
use crate::error::refused;
use crate::{AppendError, LogId};

/// An object is hollow if at most this percentage of it is live. Journal files use the same
/// threshold.
const LIVE_PERCENT_MAX: u64 = 25;

/// Maximum tracked slices of hollow objects, at about 50 bytes each. Further slices are found after
/// the tracked slices are gone, or at the next open.
const SLICES_MAX: usize = 1 << 18;

/// Slices in hollow objects, each with its share of the dead bytes that moving it would free.
#[derive(Default)]
pub(crate) struct Hollow(BTreeMap<(LogId, ObjectId), u64>);

impl Hollow {
    /// Event: `record` is the current metadata record of `object`.
    pub(crate) fn see(&mut self, object: ObjectId, record: &ObjectRecord) {
        let live = record.live_bytes();
        let is_hollow = live.saturating_mul(100) <= record.bytes.saturating_mul(LIVE_PERCENT_MAX);
        if record.state != ObjectState::Named || !is_hollow {
            return;
        }
        let dead = (record.bytes - live) / (record.logs.len() as u64).max(1);
        let room = SLICES_MAX.saturating_sub(self.0.len());
        self.0.extend(record.logs.iter().take(room).map(|share| ((share.log, object), dead)));
    }

    /// Event: `logs` have released `object`.
    pub(crate) fn leave(&mut self, object: ObjectId, logs: &BTreeSet<LogId>) {
        for log in logs {
            self.0.remove(&(*log, object));
        }
    }

    /// Removes and returns the logs whose move would free at least `bytes_min`. Each log moves out
    /// of all its hollow objects at once.
    fn take_worthy(&mut self, bytes_min: u64) -> Vec<(LogId, BTreeSet<ObjectId>)> {
        let mut worth: BTreeMap<LogId, u64> = BTreeMap::new();
        for ((log, _), dead) in &self.0 {
            *worth.entry(*log).or_default() += dead;
        }
        worth.retain(|_, dead| *dead >= bytes_min);
        let mut taken: BTreeMap<LogId, BTreeSet<ObjectId>> = BTreeMap::new();
        self.0.retain(|(log, object), _| {
            let goes = worth.contains_key(log);
            if goes {
                taken.entry(*log).or_default().insert(*object);
            }
            !goes
        });
        taken.into_iter().collect()
    }
}

impl Shared {
    /// Moves logs out of hollow objects until the round's byte limit is reached. Adds the logs that
    /// moved to `moved`.
    pub(crate) fn empty_some(
        &self,
        hollow: &mut Hollow,
        round: &mut Round,
        moved: &mut Vec<LogId>,
    ) -> Result<(), AppendError> {
        let bytes_min = self.options.merged_bytes_min.max(1);
        for (id, objects) in hollow.take_worthy(bytes_min) {
            let Some(log) = self.known(id) else { continue };
            if round.bytes >= self.options.round_bytes_max {
                hollow.0.extend(objects.into_iter().map(|object| ((id, object), bytes_min)));
                continue;
            }
            if self.move_out(&log, &objects, round)? {
                moved.push(id);
            }
        }
        Ok(())
    }

    /// Rewrites a log's pieces in the `hollow` objects, and the pieces that share an index record
    /// with them. Returns whether anything was moved.
    fn move_out(
        &self,
        log: &Arc<LogState>,
        hollow: &BTreeSet<ObjectId>,
        round: &mut Round,
    ) -> Result<bool, AppendError> {
        self.file_head(log, hollow)?;
        let mut has_moved = false;
        loop {
            let index = log.index(&*self.meta).map_err(|error| refused(&error))?;
            if log.is_fenced() || log.lock().discarded {
                return Ok(has_moved);
            }
            let Some((generation, sources)) = index.to_move(hollow, self.options.merged()) else {
                return Ok(has_moved);
            };
            // Holding the index keeps the sources from being deleted during the merge.
            if !self.merge(log, generation + 1, &sources, round)? {
                return Ok(has_moved);
            }
            has_moved = true;
        }
    }

    /// Moves the pieces of a log's index head to an index record if one of them is in a `hollow`
    /// object. Only pieces in index records can be replaced.
    fn file_head(
        &self,
        log: &Arc<LogState>,
        hollow: &BTreeSet<ObjectId>,
    ) -> Result<(), AppendError> {
        let _publishing = self.publishing.lock();
        let before = log.index(&*self.meta).map_err(|error| refused(&error))?;
        let is_ours = log.lock().committed == before.head.head && !log.is_fenced();
        if !is_ours || !before.head.pieces.iter().any(|piece| hollow.contains(&piece.object)) {
            return Ok(());
        }
        let (after, filed) = before.with_head_filed(self.entropy.next_u64(), self.clock.wall_ms());
        let key = record::record_key(log.id, filed.number);
        let put = Write::put(key, filed.record.encode()).only_if(Condition::Absent);
        let writes = vec![self.with_token(put), self.head_write(log.id, &before, &after.head)];
        match self.write(writes).ok_or(AppendError::Closed)?.pop() {
            Some(ResolvedWrite::Done(version)) => log.lock().saved(after.stored(version)),
            Some(ResolvedWrite::Lost { current, .. }) => {
                match untouched(log, &before, current.as_ref()) {
                    Some(same) => drop(log.lock().install(same)),
                    None => log.fence(taken_over(log, current.as_ref())),
                }
            }
            None => {}
        }
        Ok(())
    }
}
