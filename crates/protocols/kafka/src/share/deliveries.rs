//! The records of one partition in one share group (KIP-932): which are finished, who holds which and until when, and how
//! often each was delivered. Pure; `queue` reads the records and stores the progress.
//!
//! ```text
//!              acquire              accept, reject; a release of the last delivery
//!  available ----------> acquired ------------------------------------------------> finished
//!            <----------
//!              release, the lock ends, the session ends
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_cursor::{Cursor, RANGE_BYTES};
use thetis_types::{Offset, OffsetRange};

use crate::wire::{AcknowledgementBatch, AcquiredRecords, ErrorCode};

/// Types of acknowledgement. The others, 0 for a gap, 1 to accept and 3 to reject, finish a record.
const RELEASE: i8 = 2;
const RENEW: i8 = 4;

/// Bytes of stored progress: what the offsets log takes. Records of which it tells nothing are delivered again.
const TEXT_BYTES_MAX: usize = i16::MAX as usize;

/// Records that were delivered and are not finished, however large batches are.
const UNFINISHED_MAX: usize = 100_000;

/// The same while the node has no room for more.
const UNFINISHED_WITHOUT_ROOM_MAX: usize = 64;

/// Bytes of memory for such a record.
pub(super) const RECORD_BYTES: usize = 128;

/// A member at one moment, with the settings of its group.
pub(crate) struct Taker {
    pub(crate) member: Arc<str>,
    pub(crate) now: Duration,
    pub(crate) lock: Duration,
    pub(crate) deliveries_max: i16,
    /// No batch is begun this many offsets behind the first unfinished one.
    pub(crate) ahead_max: u64,
    /// For how many more records the node has room.
    pub(crate) room: usize,
}

#[derive(Debug, Default)]
struct Unfinished {
    /// Deliveries that ended without an acknowledgement that finishes it.
    failures: i16,
    /// Who has it, and until when.
    holder: Option<(Arc<str>, Duration)>,
}

/// See the top of the file.
#[derive(Debug, Default)]
pub(crate) struct Deliveries {
    cursor: Cursor,
    unfinished: BTreeMap<u64, Unfinished>,
    /// What [`Deliveries::encode`] gives has changed since this was reset.
    pub(crate) is_changed: bool,
}

impl Deliveries {
    /// Of a group that begins at `start`.
    pub(crate) fn new(start: Offset) -> Deliveries {
        Deliveries { cursor: Cursor::at(start), unfinished: BTreeMap::new(), is_changed: true }
    }

    /// For a partition that ends at `end`. If a power loss took finished records, others will get their offsets.
    pub(crate) fn until(self, end: Offset) -> Deliveries {
        let start = self.cursor.mark();
        let finished_end = self.cursor.ranges().last().map_or(start, |range| range.end);
        if finished_end <= end { self } else { Deliveries::new(start.min(end)) }
    }

    /// From what [`Deliveries::encode`] gave. Runs that cannot be read are left out.
    pub(crate) fn decode(start: Offset, text: &str) -> Deliveries {
        let mut deliveries = Deliveries { cursor: Cursor::at(start), ..Deliveries::default() };
        for run in text.split(' ') {
            let numbers: Option<Vec<u64>> = run.split(':').map(|it| it.parse().ok()).collect();
            let Some(&[distance, count, failures]) = numbers.as_deref() else { continue };
            let first = start.0.saturating_add(distance);
            let end = first.saturating_add(count);
            match u8::try_from(failures) {
                Ok(0) => {
                    deliveries.cursor.finish(OffsetRange::new(Offset(first), Offset(end)));
                }
                Ok(failures) => {
                    let offsets = (first..end).take(UNFINISHED_MAX - deliveries.unfinished.len());
                    deliveries
                        .unfinished
                        .extend(offsets.map(|at| {
                            (at, Unfinished { failures: failures.into(), holder: None })
                        }));
                }
                Err(_) => {}
            }
        }
        deliveries
    }

    /// The first unfinished offset, and what is known of later ones (`docs/formats/consumer-offsets.md`).
    pub(crate) fn encode(&self) -> (Offset, String) {
        let start = self.cursor.mark();
        let mut runs: Vec<_> = self.cursor.ranges().map(|it| (it.start.0, it.count(), 0)).collect();
        for (offset, record) in self.unfinished.range(start.0..).filter(|(_, it)| it.failures > 0) {
            match runs.last_mut() {
                Some((first, count, failures))
                    if *first + *count == *offset && *failures == record.failures =>
                {
                    *count += 1
                }
                _ => runs.push((*offset, 1, record.failures)),
            }
        }
        let mut text = String::new();
        for (first, count, failures) in runs {
            let run = format!("{}:{count}:{failures} ", first - start.0);
            if text.len() + run.len() <= TEXT_BYTES_MAX {
                text += &run;
            }
        }
        text.pop();
        (start, text)
    }

    /// How many records were delivered and are not finished.
    pub(crate) fn unfinished_count(&self) -> usize {
        self.unfinished.len()
    }

    /// About how much memory it takes.
    pub(crate) fn bytes(&self) -> usize {
        self.unfinished.len() * RECORD_BYTES + self.cursor.ranges().len() * RANGE_BYTES
    }

    /// How many records below `end` are not finished.
    pub(crate) fn lag(&self, end: Offset) -> u64 {
        self.cursor.backlog(end)
    }

    /// Nobody is to get these.
    pub(crate) fn finish(&mut self, range: OffsetRange) {
        self.is_changed |= self.cursor.finish(range);
        self.unfinished.extract_if(range.start.0..range.end.0, |_, _| true).for_each(drop);
    }

    fn available(&self, range: OffsetRange) -> impl Iterator<Item = u64> + '_ {
        let offsets = self.cursor.unfinished(range).flat_map(|part| part.start.0..part.end.0);
        offsets.filter(|offset| self.unfinished.get(offset).is_none_or(|it| it.holder.is_none()))
    }

    /// Where the records end that may be delivered now.
    pub(crate) fn window_end(&self, taker: &Taker) -> Offset {
        let known = self.unfinished.last_key_value().map_or(0, |(last, _)| last + 1);
        Offset(known.max(self.cursor.mark().0.saturating_add(taker.ahead_max)))
    }

    /// The first record below `end` that can be acquired.
    pub(crate) fn next(&self, taker: &Taker, end: Offset) -> Option<Offset> {
        let has_room = taker.room > 0 || self.unfinished.len() < UNFINISHED_WITHOUT_ROOM_MAX;
        self.available(OffsetRange::new(Offset(0), end.min(self.window_end(taker))))
            .next()
            .filter(|offset| has_room || self.unfinished.contains_key(offset))
            .map(Offset)
    }

    /// Gives a member up to `count_max` of the available records of a batch, and adds them to `acquired`. Returns how many.
    pub(crate) fn acquire(
        &mut self,
        taker: &Taker,
        batch: OffsetRange,
        count_max: usize,
        acquired: &mut Vec<AcquiredRecords>,
    ) -> usize {
        let end = self.cursor.mark().0.saturating_add(UNFINISHED_MAX as u64);
        // Those that come again need no more memory, and come first.
        let mut room =
            taker.room.max(UNFINISHED_WITHOUT_ROOM_MAX.saturating_sub(self.unfinished.len()));
        let fits = |offset: &u64| {
            self.unfinished.contains_key(offset)
                || room.checked_sub(1).map(|left| room = left).is_some()
        };
        let offsets: Vec<u64> = self
            .available(batch)
            .take_while(|it| *it < end)
            .take_while(fits)
            .take(count_max)
            .collect();
        for offset in &offsets {
            let record = self.unfinished.entry(*offset).or_default();
            record.holder = Some((taker.member.clone(), taker.now + taker.lock));
            let (offset, delivery_count) = (offset.cast_signed(), record.failures + 1);
            match acquired.last_mut() {
                Some(run)
                    if run.last_offset + 1 == offset && run.delivery_count == delivery_count =>
                {
                    run.last_offset = offset
                }
                _ => acquired.push(AcquiredRecords {
                    first_offset: offset,
                    last_offset: offset,
                    delivery_count,
                }),
            }
        }
        offsets.len()
    }

    /// Takes all these acknowledgements, or none. Those of records before the first unfinished one change nothing.
    pub(crate) fn acknowledge(
        &mut self,
        taker: &Taker,
        batches: &[AcknowledgementBatch],
    ) -> Result<(), ErrorCode> {
        let (mut acts, mut before) = (Vec::new(), -1);
        for AcknowledgementBatch { first_offset, last_offset, acknowledge_types: types } in batches
        {
            let (first, last) = (first_offset.cast_unsigned(), last_offset.cast_unsigned());
            let is_valid = before < *first_offset
                && first_offset <= last_offset
                && [1, last - first + 1].contains(&(types.len() as u64))
                && types.iter().all(|it| (0..=RENEW).contains(it));
            if !is_valid {
                return Err(ErrorCode::InvalidRequest);
            }
            before = *last_offset;
            for offset in first.max(self.cursor.mark().0)..=last {
                let holder = self.unfinished.get(&offset).and_then(|it| it.holder.as_ref());
                if holder.is_none_or(|(member, _)| *member != taker.member) {
                    return Err(ErrorCode::InvalidRecordState);
                }
                let own = usize::try_from(offset - first).ok().and_then(|at| types.get(at));
                acts.push((offset, *own.unwrap_or(&types[0])));
            }
        }
        for (offset, kind) in acts {
            match kind {
                RELEASE => self.release(taker, offset),
                RENEW => {
                    self.unfinished.entry(offset).or_default().holder =
                        Some((taker.member.clone(), taker.now + taker.lock))
                }
                _ => self.finish(OffsetRange::at(Offset(offset), 1)),
            }
        }
        Ok(())
    }

    /// Takes records back whose locks have ended, and all of the member's if it `leaves`.
    pub(crate) fn take_back(&mut self, taker: &Taker, leaves: bool) {
        let is_over = |(member, until): &(Arc<str>, Duration)| {
            *until <= taker.now || leaves && *member == taker.member
        };
        let over = self.unfinished.iter().filter(|(_, it)| it.holder.as_ref().is_some_and(is_over));
        for offset in over.map(|(offset, _)| *offset).collect::<Vec<_>>() {
            self.release(taker, offset);
        }
    }

    fn release(&mut self, taker: &Taker, offset: u64) {
        let record = self.unfinished.entry(offset).or_default();
        *record = Unfinished { failures: record.failures + 1, holder: None };
        self.is_changed = true;
        if record.failures >= taker.deliveries_max {
            self.finish(OffsetRange::at(Offset(offset), 1));
        }
    }
}
