//! A thread that looks at the runtime while it flushes. Owns two things: that a flush or a task which hangs holds up no other
//! client, and that all workers but one rest while one is enough.
//!
//! PERF: tokio wakes another worker whenever two tasks are ready, which costs more than a small task.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::slot::Slot;

/// The time between two looks. A worker that is stuck holds up other clients for at most twice as long.
const LOOK_EVERY: Duration = Duration::from_millis(10);

/// The time over which the load is measured. After one without a flush, all workers are awake and the watchdog sleeps.
const PERIOD: Duration = Duration::from_millis(100);

/// Workers begin to rest below the first load, and stop above the second; in percent of one worker's time, flushes left out.
const REST_BELOW_PERCENT: u32 = 60;
const WAKE_ABOVE_PERCENT: u32 = 75;

/// The thread ends when this is dropped.
pub(super) struct Watchdog {
    shared: Arc<Shared>,
    thread: Thread,
}

#[derive(Default)]
struct Shared {
    /// Rises before and after each flush, so it is odd during one.
    flush_steps: AtomicU64,
    flush_nanos: AtomicU64,
    /// Rises when a rest begins and when it ends.
    rest_steps: Mutex<u64>,
    rest_ended: Condvar,
    is_closed: AtomicBool,
}

impl Watchdog {
    pub(super) fn start(
        runtime: Handle,
        slot: &Arc<Slot>,
        turn_max: Duration,
    ) -> io::Result<Watchdog> {
        let shared = Arc::new(Shared::default());
        let watch = Watch { shared: shared.clone(), runtime, slot: slot.clone(), turn_max };
        let thread = thread::Builder::new().name("watchdog".into()).spawn(move || watch.run())?;
        slot.watchdog.get_or_init(|| thread.thread().clone());
        Ok(Watchdog { shared, thread: thread.thread().clone() })
    }

    /// Runs `flush`, which blocks its worker.
    pub(super) fn during_flush<T>(&self, flush: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        self.shared.flush_steps.fetch_add(1, Ordering::Release);
        let outcome = flush();
        self.shared.flush_steps.fetch_add(1, Ordering::Release);
        let nanos = u64::try_from(began.elapsed().as_nanos()).unwrap_or(0);
        self.shared.flush_nanos.fetch_add(nanos, Ordering::Relaxed);
        outcome
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// The counters of the runtime at one look.
#[derive(Clone, Copy)]
struct Look {
    at: Instant,
    flush_steps: u64,
    /// How often the workers have gone to sleep or woken up. During a rest, it is odd while the one worker sleeps.
    sleep_steps: u64,
    /// How long they have run tasks, flushes left out.
    busy: Duration,
}

impl Look {
    /// Whether one flush has lasted since `before`.
    fn has_flush_of(&self, before: &Look) -> bool {
        self.flush_steps == before.flush_steps && self.flush_steps % 2 == 1
    }

    /// Whether the one worker has not slept since `before`: it is stuck, or has too much to do.
    fn is_awake_since(&self, before: &Look) -> bool {
        self.sleep_steps == before.sleep_steps && self.sleep_steps.is_multiple_of(2)
    }

    fn is_busier_than(&self, percent: u32, since: &Look) -> bool {
        self.busy.saturating_sub(since.busy) * 100 > (self.at - since.at) * percent
    }
}

struct Watch {
    shared: Arc<Shared>,
    runtime: Handle,
    slot: Arc<Slot>,
    turn_max: Duration,
}

impl Watch {
    fn run(&self) {
        let mut is_resting = false;
        while !self.shared.is_closed.load(Ordering::Acquire) {
            let (first, last, is_stuck) = self.watch_period(is_resting);
            let has_flushes = last.flush_steps != first.flush_steps;
            let percent_max = if is_resting { WAKE_ABOVE_PERCENT } else { REST_BELOW_PERCENT };
            let may_rest = has_flushes && !is_stuck && !last.is_busier_than(percent_max, &first);
            if is_resting && !may_rest {
                self.end_rest();
            }
            is_resting = may_rest && (is_resting || self.begin_rest());
            if is_stuck {
                self.wake_worker();
            } else if !has_flushes && last.flush_steps.is_multiple_of(2) {
                thread::park();
            }
        }
        if is_resting {
            self.end_rest();
        }
    }

    /// The first and the last look of a period, and whether it has ended early because a worker needs help.
    fn watch_period(&self, is_resting: bool) -> (Look, Look, bool) {
        let mut before = self.look();
        // Not the look above: workers whose rest has just ended count it as busy time.
        let mut first = None;
        loop {
            thread::sleep(LOOK_EVERY);
            if self.slot.withdraw_after(self.turn_max) {
                self.wake_worker();
            }
            let now = self.look();
            let first = *first.get_or_insert(now);
            let is_stuck = now.has_flush_of(&before) || (is_resting && now.is_awake_since(&before));
            if is_stuck || now.at - first.at >= PERIOD {
                return (first, now, is_stuck);
            }
            before = now;
        }
    }

    fn look(&self) -> Look {
        let metrics = self.runtime.metrics();
        let workers = || 0..metrics.num_workers();
        let busy: Duration = workers().map(|it| metrics.worker_total_busy_duration(it)).sum();
        let flushing = Duration::from_nanos(self.shared.flush_nanos.load(Ordering::Relaxed));
        Look {
            at: Instant::now(),
            flush_steps: self.shared.flush_steps.load(Ordering::Acquire),
            sleep_steps: workers().map(|it| metrics.worker_park_unpark_count(it)).sum(),
            busy: busy.saturating_sub(flushing),
        }
    }

    /// Tokio cannot take a worker out of service. But it does not wake one that runs a task, so each gets a task that blocks.
    /// Returns false if that takes long.
    fn begin_rest(&self) -> bool {
        let step = self.shared.take_rest_step();
        let (starting, all_rest) = mpsc::channel::<()>();
        for _ in 1..self.runtime.metrics().num_workers() {
            let (shared, starting) = (self.shared.clone(), starting.clone());
            self.runtime.spawn(async move {
                super::give_way().await;
                drop(starting);
                shared.rest_ended.wait_while(&mut shared.rest_steps.lock(), |now| *now == step);
            });
        }
        drop(starting);
        let has_begun = all_rest.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Disconnected);
        if has_begun {
            self.wake_worker()
        } else {
            self.end_rest()
        }
        has_begun
    }

    fn end_rest(&self) {
        self.shared.take_rest_step();
        self.shared.rest_ended.notify_all();
    }

    /// Has a worker poll the sockets. The one that did so last may be blocked now, and the others asleep.
    fn wake_worker(&self) {
        self.runtime.spawn(async {});
    }
}

impl Shared {
    fn take_rest_step(&self) -> u64 {
        let mut steps = self.rest_steps.lock();
        *steps += 1;
        *steps
    }
}
