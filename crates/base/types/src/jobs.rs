//! Runs background work (`docs/design/jobs.md`). A job is a function that does one bounded step. The runner gives each
//! job a thread, or a task in a pool, and owns timing, backoff, stopping and reporting.
//!
//! Code at any depth of a step reports through the free functions of this module, which find the job by the thread.

mod progress;
mod step;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

// Never held across a wait, so a simulation need not schedule it.
use parking_lot::Mutex;

pub use self::progress::JobReport;
use self::progress::{MAIN_PART, Progress};
pub use self::step::{advance, behind, delayed, each, failed, failures_of, spawn, work_on};
use crate::clock::Clock;
use crate::pool::{PooledTask, ThreadPool};
use crate::retry::DoublingBackoff;
use crate::{Fault, thread};

/// How long work may fail, or by default make no progress, before it is overdue.
pub const OVERDUE_AFTER: Duration = Duration::from_secs(60);

/// The pauses after failures.
const BACKOFF: DoublingBackoff = DoublingBackoff::from_millis(1_000, 10_000);
/// Before a retry or an early step, a job rests so many times what its last step took, to leave the processor to clients.
const REST_SHARE: u32 = 4;
/// The longest rest before an early step: clients go on filling the disk meanwhile.
const REST_MAX: Duration = Duration::from_secs(1);
const STOP_POLL: Duration = Duration::from_millis(2);

/// The name and the timing of a job.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    /// What operators call it.
    pub name: &'static str,
    /// The time before the first step, and between two steps.
    pub interval: Duration,
    /// The least time between a step and the next one that [`Waker::wake`] asks for.
    pub rest_min: Duration,
    /// How long a step may run without [progress](advance) before it is overdue.
    pub stall_max: Duration,
    /// How long a stop waits for a step. Leaving one behind must be as safe as a crash.
    pub stop_wait: Duration,
}

impl Job {
    /// A job with the usual limits.
    #[must_use]
    pub const fn every(name: &'static str, interval: Duration) -> Job {
        let stop_wait = Duration::from_secs(10);
        Job { name, interval, rest_min: Duration::ZERO, stall_max: OVERDUE_AFTER, stop_wait }
    }

    /// The same job, for whose step a stop waits only a moment.
    #[must_use]
    pub const fn unawaited(self) -> Job {
        Job { stop_wait: Duration::from_millis(200), ..self }
    }
}

/// When a job's next step is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// After its interval, or sooner if something failed.
    Usual,
    /// After this time.
    After(Duration),
}

impl From<()> for Next {
    fn from((): ()) -> Next {
        Next::Usual
    }
}

/// What a test makes of a job's steps.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Obstacle {
    Hang,
    Failure,
}

/// Calls the body of a thread, within whatever that needs.
type Context = Arc<dyn Fn(Box<dyn FnOnce() + '_>) + Send + Sync>;

/// Jobs that stop together. Clones share them.
#[derive(Clone)]
pub struct Jobs {
    clock: Arc<dyn Clock>,
    context: Context,
    pool: Option<ThreadPool>,
    all: Arc<Mutex<Vec<Arc<Running>>>>,
}

/// Asks a job for a step before its time.
#[derive(Clone)]
pub struct Waker(Arc<Running>);

struct Running {
    job: Job,
    clock: Arc<dyn Clock>,
    context: Context,
    progress: Mutex<Progress>,
    thread: Mutex<Option<thread::JoinHandle<()>>>,
    task: OnceLock<PooledTask>,
    parked: Mutex<Option<thread::Thread>>,
    obstacle: Mutex<Option<Obstacle>>,
    is_woken: AtomicBool,
    /// A part has ended that a woken step had to leave out.
    is_repeated: AtomicBool,
    is_stopped: AtomicBool,
}

/// When a job's next step is due: `pause` after `since`, or `rest` after it if the job is woken.
struct StepTiming {
    since: Duration,
    rest: Duration,
    pause: Duration,
    backoff: DoublingBackoff,
}

impl Jobs {
    /// No jobs yet. Only the monotonic time of `clock` is used.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> Jobs {
        Jobs::within(clock, |body| body())
    }

    /// The same for jobs that need something on their threads, such as an async runtime. `context` calls each thread's body.
    pub fn within(
        clock: Arc<dyn Clock>,
        context: impl Fn(Box<dyn FnOnce() + '_>) + Send + Sync + 'static,
    ) -> Jobs {
        Jobs { clock, context: Arc::new(context), pool: None, all: Arc::default() }
    }

    /// The same for jobs that take a thread of `pool` only during a step.
    #[must_use]
    pub fn in_pool(clock: Arc<dyn Clock>, pool: ThreadPool) -> Jobs {
        Jobs { pool: Some(pool), ..Jobs::new(clock) }
    }

    /// Calls `step` whenever it is due, until [`Jobs::stop`].
    ///
    /// # Errors
    /// No thread can be started.
    pub fn start<N: Into<Next>>(
        &self,
        job: Job,
        mut step: impl FnMut() -> N + Send + 'static,
    ) -> std::io::Result<Waker> {
        self.start_boxed(job, Box::new(move || step().into()))
    }

    fn start_boxed(
        &self,
        job: Job,
        mut step: Box<dyn FnMut() -> Next + Send>,
    ) -> std::io::Result<Waker> {
        let running = Arc::new(Running {
            job,
            clock: Arc::clone(&self.clock),
            context: Arc::clone(&self.context),
            progress: Mutex::default(),
            thread: Mutex::default(),
            task: OnceLock::new(),
            parked: Mutex::default(),
            obstacle: Mutex::default(),
            is_woken: AtomicBool::new(false),
            is_repeated: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
        });
        let own = Arc::clone(&running);
        let mut timing = None;
        let mut run = move || {
            let left = own.run_while_due(&mut timing, &mut *step);
            // A stop may not have waited for the step, and the task holds all that the job uses.
            own.task.get().filter(|_| left.is_none()).inspect(|task| task.stop());
            left
        };
        match &self.pool {
            Some(pool) => {
                let task = pool.task(Box::new(run))?;
                running.task.get_or_init(|| task).wake();
            }
            None => {
                let body = move || std::iter::from_fn(&mut run).for_each(thread::park_timeout);
                let thread = running.start_thread(Box::new(body))?;
                *running.thread.lock() = Some(thread);
            }
        }
        self.all.lock().push(Arc::clone(&running));
        Ok(Waker(running))
    }

    /// How each job is doing. Never waits for one.
    #[must_use]
    pub fn reports(&self) -> Vec<JobReport> {
        let now = self.clock.monotonic();
        self.all().iter().map(|it| it.progress.lock().report(&it.job, now)).collect()
    }

    /// A fault for each job that is overdue.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        self.reports().into_iter().filter_map(|report| report.fault).collect()
    }

    /// Begins no further step, and tells the running ones through [`advance`].
    pub fn signal_stop(&self) {
        for running in self.all() {
            running.is_stopped.store(true, Ordering::Release);
            running.unpark();
        }
    }

    /// [`Jobs::signal_stop`], and waits for each job up to its [`Job::stop_wait`].
    pub fn stop(&self) {
        self.stop_within(Duration::MAX);
    }

    /// [`Jobs::stop`] that waits at most `wait_max` for the jobs that may be left behind.
    pub fn stop_within(&self, wait_max: Duration) {
        self.signal_stop();
        let mut waited = Duration::ZERO;
        for running in self.all() {
            let Job { name, stop_wait, .. } = running.job;
            let mut thread = running.thread.lock().take();
            if thread.is_none() && running.task.get().is_none() {
                continue;
            }
            let mut join = || {
                // A panic was reported when it happened.
                drop(thread.take().map(thread::JoinHandle::join));
                running.task.get().inspect(|task| task.stop());
            };
            if stop_wait == Duration::MAX {
                join();
            }
            let is_busy = || running.progress.lock().is_busy();
            while is_busy() && waited < stop_wait.min(wait_max) {
                thread::sleep(STOP_POLL);
                waited += STOP_POLL;
            }
            if is_busy() {
                tracing::debug!(job = name, "stopping without waiting for a job");
            } else {
                join();
            }
        }
    }

    /// For tests: puts an obstacle before the steps of a job, as if it had been there for long, or removes it.
    #[doc(hidden)]
    pub fn obstruct(&self, name: &str, obstacle: Option<Obstacle>) {
        for running in self.all().into_iter().filter(|it| it.job.name == name) {
            *running.obstacle.lock() = obstacle;
            Waker(running).wake();
        }
    }

    fn all(&self) -> Vec<Arc<Running>> {
        self.all.lock().clone()
    }
}

impl Waker {
    /// The next step begins as soon as the job has rested. Does not block.
    pub fn wake(&self) {
        if !self.0.is_woken.swap(true, Ordering::AcqRel) {
            self.0.unpark();
        }
    }
}

impl Running {
    fn start_thread(
        &self,
        body: Box<dyn FnOnce() + Send>,
    ) -> std::io::Result<thread::JoinHandle<()>> {
        let context = Arc::clone(&self.context);
        thread::Builder::new().name(self.job.name.into()).spawn(move || context(body))
    }

    /// Does the steps that are due. Returns the time until the next one, or `None` if the job is stopped.
    fn run_while_due(
        self: &Arc<Running>,
        timing: &mut Option<StepTiming>,
        step: &mut dyn FnMut() -> Next,
    ) -> Option<Duration> {
        *self.parked.lock() = Some(thread::current());
        let timing = timing.get_or_insert_with(|| StepTiming {
            since: self.clock.monotonic(),
            rest: Duration::ZERO,
            pause: self.job.interval,
            backoff: BACKOFF,
        });
        while !self.is_stopped() {
            let is_early =
                self.is_woken.load(Ordering::Acquire) || self.is_repeated.load(Ordering::Acquire);
            let time = if is_early { timing.rest.min(timing.pause) } else { timing.pause };
            let left = time.saturating_sub(self.clock.monotonic().saturating_sub(timing.since));
            if !left.is_zero() {
                return Some(left);
            }
            self.is_repeated.store(false, Ordering::Release);
            self.progress.lock().is_woken = self.is_woken.swap(false, Ordering::AcqRel);
            self.run_step(timing, step);
        }
        None
    }

    fn run_step(self: &Arc<Running>, timing: &mut StepTiming, step: &mut dyn FnMut() -> Next) {
        let began = self.clock.monotonic();
        self.progress.lock().begin(MAIN_PART, began);
        // SUBTLE: checked again, because a stop that found the job idle waits for its thread without a limit.
        let is_wanted = || !self.is_stopped() && !self.is_obstructed();
        let next = step::run(self, MAIN_PART, || is_wanted().then(step));
        let earned = self.clock.monotonic().saturating_sub(began).saturating_mul(REST_SHARE);
        let is_failing = self.progress.lock().is_failing();
        timing.rest = earned.min(REST_MAX).max(self.job.rest_min);
        let retry_after = timing.backoff.next_pause();
        timing.pause = match next {
            Some(Next::After(time)) => time,
            _ if is_failing => retry_after.max(earned).min(self.job.interval),
            _ => self.job.interval,
        };
        if !is_failing {
            timing.backoff = BACKOFF;
        }
        timing.since = self.clock.monotonic();
    }

    fn is_obstructed(&self) -> bool {
        let obstacle = || *self.obstacle.lock();
        let found = obstacle();
        self.progress.lock().is_impatient = found.is_some();
        while obstacle() == Some(Obstacle::Hang) && !self.is_stopped() {
            thread::sleep(STOP_POLL);
        }
        if found == Some(Obstacle::Failure) {
            failed("its step", "a test has made it fail");
            thread::sleep(STOP_POLL);
        }
        found.is_some()
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    fn unpark(&self) {
        let parked = self.parked.lock().clone();
        if let Some(thread) = parked {
            thread.unpark();
        }
        self.task.get().inspect(|task| _ = task.wake());
    }
}
