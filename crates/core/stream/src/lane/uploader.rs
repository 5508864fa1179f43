//! Copies committed entries from the journal to objects.
//! [`crate::materialize`] decides when to copy.

use std::sync::Arc;
use std::time::Duration;

use thetis_types::{Durability, Entry, Head, Offset, Profile, StoredEntry};
use thetis_wal::{Append as WalAppend, FlushError, Log, LogId, Position};

use super::stored_copies::StoredCopy;
use super::{Lane, Open, Stream};
use crate::materialize::{Copying, Point, is_copied};

/// Pause between two tries to read back entries that were copied to objects.
const READ_BACK_PAUSE: Duration = Duration::from_millis(500);

/// One range to copy from the journal to objects.
struct UploadStep {
    id: LogId,
    from: Point,
    until: Offset,
    source: Arc<dyn Log>,
    target: Arc<dyn Log>,
    log_end: Offset,
}

/// Copies the entries of one stream.
pub(crate) struct Uploader<'a> {
    lane: &'a Arc<Lane>,
}

impl Uploader<'_> {
    pub(crate) fn of(stream: &Stream) -> Uploader<'_> {
        Uploader { lane: &stream.lane }
    }

    /// Passes the next ranges to the object engine, and wakes the producers whose wait for the copy
    /// has timed out.
    pub(crate) fn copy_some(&self) {
        self.read_back();
        for step in self.next_steps() {
            self.take_step(&step);
        }
    }

    fn take_step(&self, step: &UploadStep) {
        let lane = self.lane;
        if step.target.awaits_repair(Offset(0)).is_some() {
            self.repair();
        }
        let handed = self.hand_over(step);
        let mut open = lane.open.lock();
        let Open { state, copies: Some(copies), .. } = &mut *open else { return };
        let Some((copy, _)) = copies.copy_of(step.id, state.head) else { return };
        let handed = match handed {
            Ok((at, start, end, bytes)) => Some((at, copy.hand_over(step.from, start, end, bytes))),
            Err(error) => {
                tracing::warn!(stream = %lane.id, error, "could not copy to objects yet");
                copy.refuse(lane.shared.clock.monotonic());
                None
            }
        };
        lane.put_on_agenda(copies, state.head);
        drop(open);
        let Some((at, point)) = handed else { return };
        // A weak reference, so that a slow upload does not keep the directory open.
        let (lane, id) = (Arc::downgrade(lane), step.id);
        let then = move |result| {
            let Some(lane) = lane.upgrade() else { return };
            let uploader = Uploader { lane: &lane };
            match (result, lane.profile()) {
                (Ok(()), Profile::BookKeeperWalSyncObject) => uploader.read_back_soon(id, point),
                (result, _) => uploader.heard_of(id, point, result),
            }
        };
        step.target.when(at, Durability::Disk, Box::new(then));
    }

    /// Copies again what is known to be damaged in objects, as far as the journal still has it. Blocks.
    pub(crate) fn repair(&self) {
        let pairs = {
            let Open { state, log, copies: Some(copies) } = &*self.lane.open.lock() else { return };
            let home = self.lane.profile().home();
            copies.with_sources(StoredCopy::new(
                home,
                copies.held_from,
                state.head.end,
                log.clone(),
            ))
        };
        for (copy, source) in pairs {
            copy.repair(&*source.log, source.held.range);
        }
    }

    /// Reads back the uploaded entries, and publishes them if they are readable.
    fn read_back(&self) {
        let lane = self.lane;
        let mut open = lane.open.lock();
        let Some(copy) = open.copies.as_mut().and_then(|copies| copies.copy.as_mut()) else {
            return;
        };
        let now = lane.shared.clock.monotonic();
        let Some((point, _)) = copy.unread.filter(|(_, at)| *at <= now) else { return };
        copy.unread = Some((point, now.saturating_add(READ_BACK_PAUSE)));
        let (id, target) = (copy.id, copy.log.clone());
        let mut next = copy.published.offset.max(copy.held_from);
        drop(open);
        while next < point.offset {
            let read = target.read(next, point.offset, lane.shared.limits.materializing.step_bytes);
            let Ok([.., last]) = read.as_deref() else {
                tracing::warn!(stream = %lane.id, error = ?read.err(), "a copy in objects cannot be read back yet");
                return;
            };
            next = last.range().end;
        }
        self.heard_of(id, point, Ok(()));
    }

    /// Starts up to two copy steps, where they are due: one for the oldest sealed segment that is
    /// not fully copied, and one for the open segment.
    fn next_steps(&self) -> Vec<UploadStep> {
        let lane = self.lane;
        let rules = &lane.shared.limits.materializing;
        let mut open = lane.open.lock();
        let Open { state, log, copies: Some(copies) } = &mut *open else { return Vec::new() };
        copies.due = None;
        let now = lane.shared.clock.monotonic();
        let begin = |copy: &mut Copying, source: &Arc<dyn Log>, head: Head| {
            copy.begin(head, now, rules).map(|from| UploadStep {
                id: copy.id,
                from,
                until: head.end,
                source: source.clone(),
                target: copy.log.clone(),
                log_end: copy.log_end,
            })
        };
        let sealed = copies.unfinished.first_mut();
        let mut steps =
            Vec::from_iter(sealed.and_then(|it| begin(&mut it.copy, &it.source, it.head)));
        let mut is_late = false;
        let has_work = |copy: &&mut Copying| {
            is_copied(lane.profile()) && copy.published.offset < state.head.end
        };
        if let Some(copy) = copies.copy.as_mut().filter(has_work) {
            copy.see(state.head.end, now);
            is_late = copy.is_late(now, rules.publish_timeout);
            steps.extend(begin(copy, log, state.head));
        }
        lane.put_on_agenda(copies, state.head);
        drop(open);
        if is_late {
            lane.changes.raise();
        }
        steps
    }

    /// Appends one step to the object engine. Returns its position, its offset range and its bytes.
    fn hand_over(&self, step: &UploadStep) -> Result<(Position, Offset, Offset, u64), String> {
        let bytes_max = self.lane.shared.limits.materializing.step_bytes;
        let stored = step.source.read(step.from.offset, step.until, bytes_max);
        let stored = stored.map_err(|error| error.to_string())?;
        let stored = &stored[..stored.len().min(thetis_types::limits::APPEND_ENTRIES_MAX)];
        let (Some(first), Some(last)) = (stored.first(), stored.last()) else {
            return Err("the journal gave nothing where something is committed".into());
        };
        if first.base_offset > step.log_end {
            // The offsets in the gap were trimmed before they were copied.
            step.target.trim(first.base_offset);
        }
        let entries: Vec<Entry> = stored.iter().map(entry).collect();
        let appends: Vec<_> = stored.iter().zip(&entries).map(append).collect();
        let at = step.target.append(&appends).map_err(|error| error.to_string())?;
        let bytes = stored.iter().map(|entry| entry.payload.len() as u64).sum();
        Ok((at, first.base_offset, last.range().end, bytes))
    }

    /// Advances the copy to `start`, because the offsets below are trimmed and need not be copied.
    pub(super) fn skip_to(&self, start: Offset) {
        let (id, log, head) = {
            let Open { state, log, copies: Some(copies) } = &*self.lane.open.lock() else { return };
            // Segments that end at or before `start` are gone, so only the oldest copy can lag
            // `start`.
            let sealed = copies.unfinished.first().map(|it| (&it.copy, &it.source, it.head));
            match sealed.or(copies.copy.as_ref().map(|copy| (copy, log, state.head))) {
                Some((copy, log, head)) if copy.published.offset < start => {
                    (copy.id, log.clone(), head)
                }
                _ => return,
            }
        };
        let left = log.bytes_between(start, head.end).unwrap_or(0);
        let point = Point { offset: start, bytes: head.bytes.saturating_sub(left) };
        let Open { state, copies: Some(copies), .. } = &mut *self.lane.open.lock() else { return };
        if let Some((copy, head)) = copies.copy_of(id, state.head) {
            copy.publish(point, head.end);
            self.lane.put_on_agenda(copies, state.head);
        }
    }

    /// Schedules a read-back of the copy `id` up to `point`, on a thread that may block.
    fn read_back_soon(&self, id: LogId, point: Point) {
        let mut open = self.lane.open.lock();
        let Open { state, copies: Some(copies), .. } = &mut *open else { return };
        let Some(copy) = copies.copy.as_mut().filter(|copy| copy.id == id) else {
            // No acknowledgement waits for a sealed segment.
            drop(open);
            return self.heard_of(id, point, Ok(()));
        };
        copy.unread = copy.unread.max(Some((point, Duration::ZERO)));
        self.lane.put_on_agenda(copies, state.head);
    }

    /// Handles the object engine's result for the copy `id` up to `point`.
    fn heard_of(&self, id: LogId, point: Point, result: Result<(), FlushError>) {
        let mut open = self.lane.open.lock();
        let Open { state, log, copies: Some(copies) } = &mut *open else { return };
        let held_from = copies.held_from;
        // The segment may have been trimmed or rewritten meanwhile.
        let Some((copy, head)) = copies.copy_of(id, state.head) else { return };
        match result {
            Ok(()) => {
                // Trim the journal one step late, so that readers of the tail still find it there.
                let given_back = copy.published.offset.min(point.offset);
                // INVARIANT(COLLECT-SAFE): the journal has the only sound copy of what is damaged in objects.
                let damaged = copy.log.awaits_repair(held_from);
                let given_back = damaged.map_or(given_back, |it| it.min(given_back));
                copy.publish(point, head.end);
                // The test fails for a sealed segment, which lies before the open one.
                if is_copied(self.lane.profile())
                    && given_back > held_from
                    && !self.lane.is_backed_up()
                {
                    copies.held_from = given_back;
                    log.trim(given_back);
                }
                copies.follow_unfinished();
            }
            Err(error) => {
                tracing::warn!(stream = %self.lane.id, %error, "a copy to objects is made again");
                copy.lose(self.lane.shared.clock.monotonic());
            }
        }
        self.lane.put_on_agenda(copies, state.head);
        drop(open);
        self.lane.changes.raise();
    }
}

pub(super) fn entry(stored: &StoredEntry) -> Entry {
    Entry {
        record_count: stored.record_count,
        max_timestamp: stored.max_timestamp,
        format: stored.format,
        payload: stored.payload.clone(),
    }
}

fn append<'a>((stored, entry): (&StoredEntry, &'a Entry)) -> WalAppend<'a> {
    WalAppend {
        epoch: stored.epoch,
        version: stored.version,
        base_offset: stored.base_offset,
        attempt: stored.attempt,
        entry,
    }
}
