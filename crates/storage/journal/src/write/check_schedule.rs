//! Decides which flushes check that their file is still in its place, and which frames they look for. `file_checks`
//! does the checks.

use std::time::Duration;

use crate::format::frame::HEADER;

/// The time between two checks of the name, for flushes that only callbacks wait for.
///
/// PERF: a server needs about eight system calls for a round of requests, so one more for each flush would be costly.
const NAME_INTERVAL: Duration = Duration::from_millis(250);

/// The time between two checks of the contents, which may read from the device.
const CONTENTS_INTERVAL: Duration = Duration::from_secs(2);

/// The checks of one flush.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Checks {
    /// Whether to check the name and the length, after the write.
    pub(crate) name: bool,
    /// The positions of durable frames to look for, before the write. A copy that overwrites a file keeps its inode,
    /// and perhaps its length.
    pub(crate) frames: [Option<u64>; 2],
}

#[derive(Default)]
pub(crate) struct CheckSchedule {
    /// When the next check of each kind is due.
    name_at: Duration,
    contents_at: Duration,
    /// The position of the last frame that was appended.
    pub(crate) last_frame: Option<u64>,
    /// A frame that is about to be durable.
    pending: Option<u64>,
    /// A recent durable frame.
    recent: Option<u64>,
    /// `recent` at the last check of the contents. It reveals a copy that later flushes have written into.
    earlier: Option<u64>,
}

impl CheckSchedule {
    /// The checks of a flush that begins at `now`, when everything before `durable` is durable.
    pub(crate) fn due(&mut self, now: Duration, durable: u64) -> Checks {
        let is_durable = |at: &u64| at + HEADER as u64 <= durable;
        if self.pending.as_ref().is_none_or(is_durable) {
            self.recent = std::mem::replace(&mut self.pending, self.last_frame).or(self.recent);
        }
        let mut checks = Checks::default();
        if now >= self.name_at {
            self.name_at = now + NAME_INTERVAL;
            checks.name = true;
        }
        if now >= self.contents_at {
            self.contents_at = now + CONTENTS_INTERVAL;
            checks.frames = [std::mem::replace(&mut self.earlier, self.recent), self.recent];
        }
        checks
    }

    /// The frames to look for when everything is durable.
    pub(crate) fn at_close(&self) -> [Option<u64>; 2] {
        [self.earlier, self.last_frame]
    }

    /// Makes the next flush check the name.
    pub(crate) fn check_name_soon(&mut self) {
        self.name_at = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_between_two_intervals_check_nothing_and_only_durable_frames_are_looked_for() {
        let mut schedule = CheckSchedule::default();
        let mut flush = |now, last_frame, durable| {
            schedule.last_frame = Some(last_frame);
            schedule.due(now, durable)
        };
        assert_eq!(flush(Duration::ZERO, 1_000, 0), Checks { name: true, frames: [None; 2] });
        assert_eq!(flush(NAME_INTERVAL / 2, 2_000, 2_000), Checks::default());
        assert_eq!(flush(NAME_INTERVAL, 3_000, 2_000), Checks { name: true, frames: [None; 2] });
        assert_eq!(flush(CONTENTS_INTERVAL, 4_000, 2_000).frames, [None, Some(1_000)]);
        assert_eq!(flush(2 * CONTENTS_INTERVAL, 5_000, 5_000).frames, [Some(1_000), Some(2_000)]);
    }
}
