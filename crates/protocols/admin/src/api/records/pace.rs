//! The pace of searches. A process runs one at a time: at full speed while it has nothing else to do, and otherwise for a
//! small share of the time. Waiting for a device counts as work, so the share holds for the disk as for a processor.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::sync::{Mutex, MutexGuard};

use super::budget::{self, now};
use crate::Backend;

/// On a busy node, a search pauses this many times as long as it has worked.
const PAUSE_FACTOR: u32 = 15;

/// Shorter pauses are added up. Longer ones are cut: such work has waited for something far away.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The node is busy if other work takes more than this percentage of one processor in an interval.
const BUSY_PERCENT: u32 = 5;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// How long a request waits for other searches, before it returns without progress.
const TURN_WAIT_MAX: Duration = Duration::from_secs(5);

static PACE: Mutex<Pace> = Mutex::const_new(Pace {
    is_busy: true,
    owed: Duration::ZERO,
    sampled_at: Duration::ZERO,
    explained_cpu: Duration::ZERO,
});

/// It outlasts requests, so that many short ones are paced like a long one.
pub(super) struct Pace {
    is_busy: bool,
    /// The pause that is due.
    owed: Duration,
    sampled_at: Duration,
    /// The CPU time of the process at that moment, plus what searches have used since.
    explained_cpu: Duration,
}

impl Pace {
    /// Waits for the searches that came earlier.
    pub(super) fn turn() -> Option<MutexGuard<'static, Pace>> {
        budget::wait(TURN_WAIT_MAX, PACE.lock())
    }

    /// Does one step of a search, after the pause that the steps before it have made due.
    pub(super) fn step<T>(&mut self, backend: &Backend, work: impl FnOnce() -> T) -> T {
        self.sample(now(backend));
        if !self.is_busy {
            self.owed = Duration::ZERO;
        } else if self.owed >= PAUSE_MIN {
            std::thread::sleep(std::mem::take(&mut self.owed).min(PAUSE_MAX));
        }
        let (begun, cpu_before) = (now(backend), cpu_time(ClockId::ThreadCPUTime));
        let result = work();
        self.explained_cpu += cpu_time(ClockId::ThreadCPUTime).saturating_sub(cpu_before);
        self.owed += now(backend).saturating_sub(begun) * PAUSE_FACTOR;
        result
    }

    fn sample(&mut self, now: Duration) {
        let interval = now.abs_diff(self.sampled_at);
        if interval >= SAMPLE_INTERVAL {
            let cpu = cpu_time(ClockId::ProcessCPUTime);
            self.is_busy = cpu.saturating_sub(self.explained_cpu) * 100 > interval * BUSY_PERCENT;
            self.sampled_at = now;
            self.explained_cpu = cpu;
        }
    }
}

fn cpu_time(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}
