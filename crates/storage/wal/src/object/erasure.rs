//! Finds the objects in which live records keep deleted ones, and decides when the live ones are
//! moved out. `regroup` moves them, and the collector then deletes the objects.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_types::{Offset, jobs};

use super::Shared;
use super::backlog::{Pass, Source};
use super::log::LogState;
use super::options::millis;
use super::piece::ObjectId;
use super::record::{ObjectRecord, ObjectState};
use crate::error::refused;
use crate::{AppendError, LogId};

/// An object is hollow if at most this percentage of it is live. Journal files use the same
/// threshold.
const LIVE_PERCENT_MAX: u64 = 25;
/// Objects in one pass.
const OBJECTS_MAX: usize = 256;
/// The longest wait before another pass, if an object has survived one.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60 * 60);

/// The objects with dead bytes.
#[derive(Default)]
pub(crate) struct Erasure {
    objects: BTreeMap<ObjectId, Dead>,
    /// Merged slices whose first entry has the log's trim offset inside it. Entries are never split,
    /// so there is no more to erase until the log is trimmed again.
    pub(crate) cuts: BTreeMap<LogId, (ObjectId, Offset)>,
    /// Whether all that was dead when the engine opened has been noted.
    pub(crate) knows_earlier: bool,
}

/// Times are in milliseconds since 1970.
struct Dead {
    deadline_ms: i64,
    next_pass_ms: i64,
    had_pass: bool,
    /// The bytes that a pass would free, if the object is hollow.
    hollow_bytes: u64,
}

impl Erasure {
    /// Event: no log refers to the object any more.
    pub(crate) fn forget(&mut self, object: ObjectId) {
        self.objects.remove(&object);
    }

    /// Notes `object` if its current `record` shows that logs have released slices of it.
    pub(crate) fn note_released(
        &mut self,
        shared: &Shared,
        object: ObjectId,
        record: &ObjectRecord,
    ) -> Result<(), AppendError> {
        let live = record.live_bytes();
        if record.state != ObjectState::Named || live == record.bytes {
            return Ok(());
        }
        self.note_dead(shared, object)?;
        if let Some(dead) = self.objects.get_mut(&object).filter(|dead| !dead.had_pass)
            && live.saturating_mul(100) <= record.bytes.saturating_mul(LIVE_PERCENT_MAX)
        {
            dead.hollow_bytes = record.bytes - live;
        }
        Ok(())
    }

    /// Notes the objects with trimmed records that `log` cannot release, because live records share
    /// their slice or their index record.
    pub(crate) fn note_trimmed(
        &mut self,
        shared: &Shared,
        log: &LogState,
    ) -> Result<(), AppendError> {
        let start = log.dead_before();
        let cut = self.cuts.remove(&log.id).filter(|(_, at)| *at == start);
        self.cuts.extend(cut.map(|cut| (log.id, cut)));
        if log.is_fenced() {
            return Ok(());
        }
        let index = log.index(&*shared.meta).map_err(refused)?;
        let mut trimmed =
            index.pieces().filter(|it| it.range.start < start && cut != Some((it.object, start)));
        trimmed.try_for_each(|piece| self.note_dead(shared, piece.object))
    }

    /// The delay counts from the time in the object's record, so that no restart begins it anew.
    fn note_dead(&mut self, shared: &Shared, object: ObjectId) -> Result<(), AppendError> {
        if self.objects.contains_key(&object) {
            return Ok(());
        }
        let Some((mut record, version)) = shared.object_record(object)? else { return Ok(()) };
        let (now, delay) = (shared.clock.wall_ms(), shared.erasure_delay_ms());
        let is_old = now.saturating_sub(record.since_ms) > delay / 4;
        if is_old && self.knows_earlier && record.state == ObjectState::Named {
            record.since_ms = now;
            shared.replace(object, version, &record)?;
        }
        let next_pass_ms = record.since_ms.min(now).saturating_add(delay).max(now);
        let deadline_ms = next_pass_ms.saturating_add(delay);
        self.objects
            .insert(object, Dead { deadline_ms, next_pass_ms, had_pass: false, hollow_bytes: 0 });
        Ok(())
    }

    /// Makes objects due that need not wait for the delay, and reports a missed deadline.
    pub(crate) fn schedule_erasure(&mut self, shared: &Shared) {
        let now = shared.clock.wall_ms();
        let is_ordered = shared.is_erasure_ordered.swap(false, Ordering::Relaxed);
        let hollow_bytes: u64 = self.objects.values().map(|dead| dead.hollow_bytes).sum();
        let is_worthwhile = hollow_bytes >= shared.options.merged_bytes_min;
        // Objects that would soon be due share the pass of one that is.
        let is_any_due = self.objects.values().any(|dead| dead.next_pass_ms <= now);
        let soon = now.saturating_add(if is_any_due { shared.erasure_delay_ms() / 4 } else { 0 });
        for dead in self.objects.values_mut().filter(|dead| !dead.had_pass) {
            if is_ordered || (is_worthwhile && dead.hollow_bytes > 0) || dead.next_pass_ms <= soon {
                dead.next_pass_ms = now;
            }
        }
        if let Some((object, _)) = self.objects.iter().find(|(_, dead)| dead.deadline_ms < now) {
            let what = format!(
                "{} has kept deleted records for longer than objects.erase_within",
                object.key()
            );
            jobs::delayed("erasure", what);
        }
    }

    /// Takes the objects that are due, except those in one of the `others`.
    pub(crate) fn take_erasure(
        &mut self,
        shared: &Shared,
        others: &[Option<Pass>],
    ) -> Result<Option<Pass>, AppendError> {
        let now = shared.clock.wall_ms();
        let is_free = |object| others.iter().flatten().all(|it| !it.objects.contains(object));
        let due = self.objects.iter().filter(|(it, dead)| dead.next_pass_ms <= now && is_free(*it));
        let mut pass = Pass { is_erasure: true, ..Pass::default() };
        for object in Vec::from_iter(due.map(|(object, _)| *object).take(OBJECTS_MAX)) {
            match shared.object_record(object)?.filter(|(record, _)| !record.logs.is_empty()) {
                Some((record, _))
                    if record.logs.iter().all(|it| shared.known(it.log).is_none()) =>
                {
                    tracing::warn!(key = %object.key(), "an object is not erased, because it has records of a topic that was not recovered");
                    self.forget(object);
                }
                Some((record, _)) => pass.add(Source::new(object, &record)),
                None => self.forget(object),
            }
        }
        let retry_ms = (shared.erasure_delay_ms() / 4).clamp(1000, millis(RETRY_AFTER_MAX));
        for object in &pass.objects {
            self.objects.entry(*object).and_modify(|dead| {
                *dead =
                    Dead { next_pass_ms: now + retry_ms, had_pass: true, hollow_bytes: 0, ..*dead };
            });
        }
        if pass.objects.is_empty() {
            return Ok(None);
        }
        shared.backlog.lock().hand_to(&mut pass);
        Ok(Some(pass))
    }
}

impl Shared {
    /// How long dead bytes stay, in milliseconds. The other half of the deadline is for the work.
    pub(crate) fn erasure_delay_ms(&self) -> i64 {
        millis(self.options.erase_within / 2)
    }
}
