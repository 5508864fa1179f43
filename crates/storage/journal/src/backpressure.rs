//! How far the device may fall behind what is appended, and when an append is let through (invariant BOUNDED). Decides
//! on plain values; the waiting and the syncing are in `background_flush`.

use std::collections::VecDeque;
use std::time::Duration;

use crate::error::AppendError;

/// Bytes synced at once, about: a step ends where a frame does.
///
/// PERF: appends at the limit wait for one step; and 45 MiB in one keep other syncs waiting for 35 ms,
/// among them those of the next file.
const STEP_BYTES: u64 = 4 << 20;
/// Steps synced at once at most, and begun ahead of that, while nobody waits for `disk`.
///
/// PERF: each sync ends with a flush of the device, which then has nothing to do until the next one has named its
/// pages. With one step at a time it took 300 to 450 MB/s of 700.
const STEPS_AT_ONCE_MAX: usize = 8;
/// Files that are full and have no footer yet, at most. Their space cannot be given back, their rows
/// are in memory, and an open after a crash reads them whole.
const UNSEALED_FILES_MAX: usize = 32;

/// Bytes not durable from which on appends of a weaker level are let through at the device's pace while
/// somebody waits for `disk`, who waits for all of them.
const BESIDE_DISK_BYTES: u64 = 2 << 20;
/// For so long after the last time that somebody did: whoever appends one after the other comes again.
const BESIDE_DISK_TIME: Duration = Duration::from_millis(100);

const MIB: u64 = 1 << 20;

/// What is appended and not durable.
#[derive(Clone, Copy)]
pub(crate) struct Undurable {
    pub(crate) bytes: u64,
    /// Files that are full and have no footer.
    pub(crate) files: usize,
}

/// The steps in which the device follows, and its pace.
pub(crate) struct Lag {
    unflushed_bytes_max: u64,
    /// Ends of frames not durable, one for each step of the way there.
    steps: VecDeque<u64>,
    /// From where on the next one is noted.
    next_step: u64,
    /// Until when others let those go first who wait for `disk`; zero when nobody does.
    disk_first: Duration,
    pace: Pace,
}

impl Lag {
    pub(crate) fn new(unflushed_bytes_max: u64, end: u64) -> Lag {
        Lag {
            unflushed_bytes_max,
            steps: VecDeque::new(),
            next_step: end,
            disk_first: Duration::ZERO,
            pace: Pace::default(),
        }
    }

    /// Whether appends are to wait for the device.
    pub(crate) fn is_behind(&self, undurable: Undurable) -> bool {
        undurable.bytes > self.unflushed_bytes_max || undurable.files > UNSEALED_FILES_MAX
    }

    /// Whether appends are to be held back. Looked at with each of them.
    pub(crate) fn is_nearly_behind(&self, undurable: Undurable) -> bool {
        undurable.bytes > self.paced_from() || undurable.files > UNSEALED_FILES_MAX
    }

    /// Whether appends of a weaker level are to be held back for those who wait for `disk`.
    pub(crate) fn is_in_the_way(&self, undurable: Undurable) -> bool {
        !self.disk_first.is_zero() && undurable.bytes > BESIDE_DISK_BYTES
    }

    /// Notes that somebody waits for `disk`.
    pub(crate) fn put_disk_first(&mut self, now: Duration) {
        self.disk_first = now + BESIDE_DISK_TIME;
    }

    /// Forgets who waited for `disk` when that is long ago; whether it did.
    pub(crate) fn forget_disk_first(&mut self, now: Duration) -> bool {
        let is_over = !self.disk_first.is_zero() && self.disk_first < now;
        if is_over {
            self.disk_first = Duration::ZERO;
        }
        is_over
    }

    fn paced_from(&self) -> u64 {
        self.unflushed_bytes_max / 4 * 3
    }

    /// When the turn of an append is that comes `now` and finds everything up to `end` appended.
    pub(crate) fn turn(&mut self, end: u64, undurable: Undurable, now: Duration) -> Duration {
        let over = |from: u64, to: u64| {
            let over = undurable.bytes.saturating_sub(from) as f64;
            (over / (to - from).max(1) as f64).min(1.0)
        };
        let mut pressure = over(self.paced_from(), self.unflushed_bytes_max);
        if self.is_in_the_way(undurable) {
            pressure = pressure.max(over(BESIDE_DISK_BYTES, 2 * BESIDE_DISK_BYTES));
        }
        self.pace.turn(end, pressure, now)
    }

    /// The refusal of an append that has waited for so long.
    pub(crate) fn refusal(&self, undurable: Undurable, waited: Duration) -> AppendError {
        AppendError::Behind {
            unflushed_bytes: undurable.bytes,
            unflushed_bytes_max: self.unflushed_bytes_max,
            unsealed_files: undurable.files,
            unsealed_files_max: UNSEALED_FILES_MAX,
            waited,
        }
    }

    /// A frame ends at `end`: a sync may end there.
    pub(crate) fn appended(&mut self, end: u64) {
        if end >= self.next_step {
            self.steps.push_back(end);
            self.next_step = end + STEP_BYTES;
        }
    }

    /// Whether a step is full.
    pub(crate) fn has_steps(&self) -> bool {
        !self.steps.is_empty()
    }

    /// Everything before `durable` is: forgets steps that are made. The next one is a whole one.
    pub(crate) fn made_durable(&mut self, durable: u64) {
        while self.steps.front().is_some_and(|step| *step <= durable) {
            self.steps.pop_front();
        }
        if self.steps.is_empty() {
            self.next_step = durable + STEP_BYTES;
        }
    }

    /// Where a sync ends that is to reach `until`: a step on, or several when many more wait and nobody for `disk`.
    pub(crate) fn step_towards(&self, until: u64) -> u64 {
        let more = if self.disk_first.is_zero() { self.steps.len() / STEPS_AT_ONCE_MAX } else { 0 };
        let step = self.steps.get(more.min(STEPS_AT_ONCE_MAX - 1)).filter(|step| **step < until);
        step.copied().unwrap_or(until)
    }

    /// How far the device is to begin with what lies behind `from`, while everything before is waited for.
    pub(crate) fn begin_until(&self, from: u64) -> u64 {
        let ahead = self.steps.iter().filter(|step| **step > from && self.disk_first.is_zero());
        ahead.take(STEPS_AT_ONCE_MAX).last().copied().unwrap_or(from)
    }

    /// The device took so long for so many bytes.
    pub(crate) fn synced(&mut self, bytes: u64, took: Duration) {
        self.pace.synced(bytes, took);
    }
}

/// Lets appends through as fast as the device takes them, once it is nearly too far behind. So there is
/// room left for the times when it takes nothing for a while, and an append does not wait for their end.
#[derive(Default)]
struct Pace {
    /// What the device takes for a MiB, in the mean.
    mib: Duration,
    /// Everything before was let through.
    seen: u64,
    /// When the next append's turn is.
    turn: Duration,
}

impl Pace {
    fn synced(&mut self, bytes: u64, took: Duration) {
        if bytes < STEP_BYTES {
            return; // That tells what a flush takes, not what a MiB does.
        }
        let mib = took.mul_f64(MIB as f64 / bytes as f64);
        self.mib = if self.mib.is_zero() { mib } else { (self.mib * 7 + mib) / 8 };
    }

    /// When an append's turn is that finds everything up to `end` appended. `pressure` is 0 where
    /// pacing begins and 1 at the limit; half way the pace is the device's own.
    fn turn(&mut self, end: u64, pressure: f64, now: Duration) -> Duration {
        let bytes = (end - self.seen).min(STEP_BYTES);
        self.seen = end;
        self.turn =
            self.turn.max(now) + self.mib.mul_f64(2.0 * pressure * bytes as f64 / MIB as f64);
        self.turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_way_to_the_limit_the_pace_is_the_devices_own() {
        let ms = Duration::from_millis;
        let mut pace = Pace::default();
        pace.synced(4096, ms(8));
        pace.synced(4 * MIB, ms(8));
        let mut turn = |end, pressure, now| pace.turn(end * MIB, pressure, ms(now));
        assert_eq!(turn(1, 0.0, 100), ms(100), "where pacing begins nobody waits");
        assert_eq!(turn(2, 0.5, 100), ms(102));
        assert_eq!(turn(3, 0.5, 100), ms(104), "the next one behind the one before");
        assert_eq!(turn(4, 1.0, 200), ms(204), "what was not used is not saved");
        assert_eq!(turn(1000, 0.5, 300), ms(308), "no more than a step is made up for");
    }
}
