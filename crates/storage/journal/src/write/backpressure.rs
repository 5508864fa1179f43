//! How far the device may lag behind the appends, and when an append may proceed (invariant BOUNDED). This module only
//! computes decisions; the waiting and the syncing are in `background_flush`.

use std::collections::VecDeque;
use std::time::Duration;

use crate::error::AppendError;

/// Approximate size of one sync step. A step ends at a frame boundary.
///
/// PERF: appends at the limit wait for one step. Also, a sync of 45 MiB delays other syncs by 35 ms, including the
/// syncs of the next file.
const STEP_BYTES: u64 = 4 << 20;
/// Maximum number of steps in one sync, and of steps written back ahead of it, while no caller waits for `disk`.
///
/// PERF: each sync ends with a flush of the device, which is then idle until the next sync submits its pages. With one
/// step at a time, a device capable of 700 MB/s reached 300 to 450.
const STEPS_AT_ONCE_MAX: usize = 8;
/// Maximum number of full files without a footer. Their space cannot be reclaimed, their rows are in memory, and
/// recovery after a crash reads them whole.
pub(crate) const UNSEALED_FILES_MAX: usize = 32;

/// Unflushed bytes above which `os` and `memory` appends are throttled while a caller waits for `disk`. That caller has
/// to wait for all of these bytes.
const BESIDE_DISK_BYTES: u64 = 2 << 20;
/// How long the throttling lasts after the last wait for `disk`. A sequential writer will soon wait again.
const BESIDE_DISK_TIME: Duration = Duration::from_millis(100);

const MIB: u64 = 1 << 20;

/// The data that is appended but not yet durable.
#[derive(Clone, Copy)]
pub(crate) struct Undurable {
    pub(crate) bytes: u64,
    /// Files that are full and have no footer.
    pub(crate) files: usize,
}

/// Tracks the sync steps that are outstanding, and the speed of the device.
pub(crate) struct Lag {
    pub(crate) unflushed_bytes_max: u64,
    pub(crate) unsealed_files_max: usize,
    /// The end position of each outstanding step. Each is the end of a frame that is not yet durable.
    steps: VecDeque<u64>,
    /// The first frame that ends at or after this position completes the next step.
    next_step: u64,
    /// Until when waiters for `disk` have priority over weaker appends; zero if there are none.
    disk_first: Duration,
    pace: Pace,
}

impl Lag {
    pub(crate) fn new(unflushed_bytes_max: u64, end: u64) -> Lag {
        Lag {
            unflushed_bytes_max,
            unsealed_files_max: UNSEALED_FILES_MAX,
            steps: VecDeque::new(),
            next_step: end,
            disk_first: Duration::ZERO,
            pace: Pace::default(),
        }
    }

    /// Whether appends are to wait for the device.
    pub(crate) fn is_behind(&self, undurable: Undurable) -> bool {
        undurable.bytes > self.unflushed_bytes_max || undurable.files > self.unsealed_files_max
    }

    /// Whether appends must be throttled. Checked on every append.
    pub(crate) fn is_nearly_behind(&self, undurable: Undurable) -> bool {
        undurable.bytes > self.paced_from() || undurable.files > self.unsealed_files_max
    }

    /// Whether weaker appends must be throttled in favour of waiters for `disk`.
    pub(crate) fn is_in_the_way(&self, undurable: Undurable) -> bool {
        !self.disk_first.is_zero() && undurable.bytes > BESIDE_DISK_BYTES
    }

    /// Records that a caller waits for `disk`.
    pub(crate) fn put_disk_first(&mut self, now: Duration) {
        self.disk_first = now + BESIDE_DISK_TIME;
    }

    /// Ends the priority of waiters for `disk` if it has expired. Returns whether it did so.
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

    /// When an append that arrives at `now` may proceed. `end` is the current end of the journal.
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

    /// The error for an append that timed out after `waited`.
    pub(crate) fn refusal(&self, undurable: Undurable, waited: Duration) -> AppendError {
        AppendError::Behind {
            unflushed_bytes: undurable.bytes,
            unflushed_bytes_max: self.unflushed_bytes_max,
            unsealed_files: undurable.files,
            unsealed_files_max: self.unsealed_files_max,
            waited,
        }
    }

    /// Records that a frame ends at `end`, which makes `end` a possible end of a sync step.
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

    /// Drops the steps that end at or before `durable`. If none remain, the next step gets its full size.
    pub(crate) fn made_durable(&mut self, durable: u64) {
        while self.steps.front().is_some_and(|step| *step <= durable) {
            self.steps.pop_front();
        }
        if self.steps.is_empty() {
            self.next_step = durable + STEP_BYTES;
        }
    }

    /// Where the next sync towards `until` ends: after one step, or after several if many are outstanding and no caller
    /// waits for `disk`.
    pub(crate) fn step_towards(&self, until: u64) -> u64 {
        let more = if self.disk_first.is_zero() { self.steps.len() / STEPS_AT_ONCE_MAX } else { 0 };
        let step = self.steps.get(more.min(STEPS_AT_ONCE_MAX - 1)).filter(|step| **step < until);
        step.copied().unwrap_or(until)
    }

    /// How far past `from` writeback should start while we wait for the sync up to `from`.
    pub(crate) fn begin_until(&self, from: u64) -> u64 {
        let ahead = self.steps.iter().filter(|step| **step > from && self.disk_first.is_zero());
        ahead.take(STEPS_AT_ONCE_MAX).last().copied().unwrap_or(from)
    }

    /// Records that the device synced `bytes` in `took`.
    pub(crate) fn synced(&mut self, bytes: u64, took: Duration) {
        self.pace.synced(bytes, took);
    }
}

/// Throttles appends to the speed of the device when the backlog nears its limit. This leaves headroom for periods in
/// which the device stalls, so that appends need not wait for a stall to end.
#[derive(Default)]
struct Pace {
    /// Average time that the device needs for one MiB.
    mib: Duration,
    /// The bytes before this position have been accounted for.
    seen: u64,
    /// When the next append may proceed.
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

    /// When an append may proceed, given that the journal ends at `end`. `pressure` is 0 where throttling begins and 1
    /// at the limit. At 0.5, appends run at the speed of the device.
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
