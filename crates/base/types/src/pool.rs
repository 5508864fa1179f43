//! Threads that many owners of background work share. A [`PooledTask`] takes a thread only while it runs a step, and not while
//! it waits for its time or for a wake.
//!
//! Threads start when work would otherwise wait, and end when they are idle. One thread stays free while anything is pending,
//! to watch the time. Steps may block, even for each other: if all threads are stuck, the pool grows beyond its usual size.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle, Thread, ThreadId};
use std::time::Duration;
use std::{io, mem};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::clock::Clock;

/// Steps that run at once, unless they are stuck.
const BUSY_THREADS_MAX: usize = 10;
/// If no step has begun for this long although some are due, one more may run at once.
const STUCK_AFTER: Duration = Duration::from_millis(250);
/// If steps stay stuck for this long, a disk has stalled, and more will follow. The pool then grows at a shorter interval.
const STALLED_AFTER: Duration = Duration::from_millis(750);
const STALLED_GROWTH_INTERVAL: Duration = Duration::from_millis(25);
/// A thread without work ends after this time, unless it is the last one.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// Returns the time until the next step, or `None` to wait for a wake.
type TaskStep = Box<dyn FnMut() -> Option<Duration> + Send>;

/// Shared threads. It has none while it has no task. Clones are the same pool.
#[derive(Clone)]
pub struct ThreadPool(Arc<PoolCore>);

struct PoolCore {
    clock: Arc<dyn Clock>,
    schedule: Mutex<Schedule>,
    /// A task or a thread has ended, or a task was added.
    changed: Condvar,
}

#[derive(Default)]
struct Schedule {
    tasks: BTreeMap<u64, TaskSlot>,
    last_id: u64,
    ready: VecDeque<u64>,
    /// By the time at which they become ready.
    timers: BTreeSet<(Duration, u64)>,
    /// Parked threads, each with the time at which it wakes by itself. The last one is used first, so that the others end.
    parked: Vec<(Thread, Duration)>,
    /// Threads that are about to look for a step.
    looking: usize,
    busy: usize,
    last_begun: Duration,
    /// Steps that may run beyond [`BUSY_THREADS_MAX`], in place of stuck ones.
    extra: usize,
    /// When `extra` first rose, unless a long step has ended since.
    stuck_since: Option<Duration>,
    /// Also of threads that have ended since the last one was started.
    handles: Vec<JoinHandle<()>>,
}

struct TaskSlot {
    /// `None` while it runs.
    step: Option<TaskStep>,
    phase: TaskPhase,
    is_woken: Arc<AtomicBool>,
    is_stopped: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TaskPhase {
    Waiting { until: Option<Duration> },
    Ready,
    Running(ThreadId),
}

/// Work that is done in steps, one at a time. A drop ends it after the current step.
pub struct PooledTask {
    pool: Arc<PoolCore>,
    id: u64,
    /// A step will begin that has not begun yet. It lets most wakes return without the lock.
    is_woken: Arc<AtomicBool>,
}

impl ThreadPool {
    /// Only the monotonic time of `clock` is used.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> ThreadPool {
        ThreadPool(Arc::new(PoolCore {
            clock,
            schedule: Mutex::default(),
            changed: Condvar::new(),
        }))
    }

    /// Adds a task that waits for a wake. Its step returns the time until the next one, or `None` to wait for a wake again.
    /// A panic ends the task.
    ///
    /// # Errors
    /// The pool has no thread, and none can be started.
    pub fn task(&self, step: TaskStep) -> io::Result<PooledTask> {
        let mut schedule = self.0.schedule.lock();
        // From now on there is a thread, so a later wake cannot fail.
        if schedule.threads() == 0 {
            self.0.start_thread(&mut schedule)?;
        }
        schedule.last_id += 1;
        let (id, is_woken) = (schedule.last_id, Arc::<AtomicBool>::default());
        let phase = TaskPhase::Waiting { until: None };
        let slot =
            TaskSlot { step: Some(step), phase, is_woken: is_woken.clone(), is_stopped: false };
        schedule.tasks.insert(id, slot);
        self.0.changed.notify_all();
        Ok(PooledTask { pool: self.0.clone(), id, is_woken })
    }

    /// Runs `work` once.
    ///
    /// # Errors
    /// As [`ThreadPool::task`].
    pub fn run_once(&self, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
        let mut work = Some(work);
        let task = self.task(Box::new(move || {
            work.take().into_iter().for_each(|work| work());
            None
        }))?;
        task.wake();
        Ok(())
    }
}

impl PooledTask {
    /// Has a step begin as soon as possible. Returns false if that has to wait for the current one. Does not block.
    pub fn wake(&self) -> bool {
        if self.is_woken.load(Ordering::SeqCst) {
            return false;
        }
        let mut schedule = self.pool.schedule.lock();
        self.is_woken.store(true, Ordering::SeqCst);
        let Some(TaskPhase::Waiting { until }) = schedule.tasks.get(&self.id).map(|it| it.phase)
        else {
            return false;
        };
        schedule.make_ready(self.id, until);
        self.pool.find_thread(schedule);
        true
    }

    /// Begins no further step, and waits for the current one unless that is the caller.
    pub fn stop(&self) {
        let mut schedule = self.pool.schedule.lock();
        while let Some(slot) = schedule.tasks.get_mut(&self.id) {
            slot.is_stopped = true;
            match slot.phase {
                TaskPhase::Running(id) if id == thread::current().id() => return,
                TaskPhase::Running(_) => self.pool.changed.wait(&mut schedule),
                TaskPhase::Waiting { .. } | TaskPhase::Ready => {
                    schedule = self.pool.remove(schedule, self.id)
                }
            }
        }
        self.pool.join_if_unused(schedule);
    }
}

impl Drop for PooledTask {
    /// A step for which the task was woken still runs.
    fn drop(&mut self) {
        let mut schedule = self.pool.schedule.lock();
        match schedule.tasks.get_mut(&self.id) {
            Some(TaskSlot { phase: TaskPhase::Waiting { .. }, .. }) => {
                self.pool.join_if_unused(self.pool.remove(schedule, self.id))
            }
            Some(slot) => slot.is_stopped = true,
            None => {}
        }
    }
}

impl Schedule {
    fn threads(&self) -> usize {
        self.parked.len() + self.looking + self.busy
    }

    fn make_ready(&mut self, id: u64, timer: Option<Duration>) {
        if let Some(due) = timer {
            self.timers.remove(&(due, id));
        }
        self.tasks.entry(id).and_modify(|it| it.phase = TaskPhase::Ready);
        self.ready.push_back(id);
    }

    /// When the next step may begin.
    fn next_due(&self) -> Option<Duration> {
        let due = match self.ready.is_empty() {
            true => self.timers.first()?.0,
            false => Duration::ZERO,
        };
        let is_stalled = self.stuck_since.is_some_and(|it| self.last_begun >= it + STALLED_AFTER);
        let interval = if is_stalled { STALLED_GROWTH_INTERVAL } else { STUCK_AFTER };
        Some(if self.is_crowded() { due.max(self.last_begun + interval) } else { due })
    }

    fn is_crowded(&self) -> bool {
        self.busy >= BUSY_THREADS_MAX + self.extra
    }

    /// Counts the end of a step that `took` so long.
    fn end_step(&mut self, took: Duration) {
        self.extra = self.extra.min(self.busy.saturating_sub(BUSY_THREADS_MAX));
        self.busy -= 1;
        if took >= STUCK_AFTER {
            self.extra = self.extra.saturating_sub(1);
        }
        if took >= STUCK_AFTER || self.extra == 0 {
            self.stuck_since = None;
        }
    }

    /// [`Schedule::next_due`], if no parked thread wakes by then.
    fn unwatched_due(&self) -> Option<Duration> {
        self.next_due().filter(|due| self.parked.iter().all(|(_, until)| until > due))
    }

    /// Gives the next step that is due to the calling thread.
    fn begin_step(&mut self, now: Duration) -> Option<(u64, TaskStep)> {
        while let Some(&(due, id)) = self.timers.first()
            && due <= now
        {
            self.make_ready(id, Some(due));
        }
        self.next_due().filter(|due| *due <= now)?;
        let id = self.ready.pop_front()?;
        let slot = self.tasks.get_mut(&id)?;
        slot.phase = TaskPhase::Running(thread::current().id());
        slot.is_woken.store(false, Ordering::SeqCst);
        let step = slot.step.take()?;
        self.last_begun = now;
        if self.is_crowded() {
            self.extra = self.busy + 1 - BUSY_THREADS_MAX;
            self.stuck_since.get_or_insert(now);
        }
        Some((id, step))
    }
}

impl PoolCore {
    fn start_thread(self: &Arc<Self>, schedule: &mut Schedule) -> io::Result<()> {
        let pool = self.clone();
        let handle =
            thread::Builder::new().name("thetis-shared".into()).spawn(move || pool.work())?;
        schedule.handles.retain(|it| !it.is_finished());
        schedule.handles.push(handle);
        schedule.looking += 1;
        Ok(())
    }

    /// Makes sure that a thread looks at the schedule by the time that the next step is due.
    fn find_thread(self: &Arc<Self>, mut schedule: MutexGuard<'_, Schedule>) {
        if schedule.looking > 0 || schedule.unwatched_due().is_none() {
            return;
        }
        match schedule.parked.pop() {
            Some((thread, _)) => {
                schedule.looking += 1;
                drop(schedule);
                thread.unpark();
            }
            // If this fails, the step waits for a busy thread.
            None => drop(self.start_thread(&mut schedule)),
        }
    }

    /// Removes a task that does not run. Its step is dropped outside the lock, because that may drop other tasks.
    fn remove<'a>(
        &'a self,
        mut schedule: MutexGuard<'a, Schedule>,
        id: u64,
    ) -> MutexGuard<'a, Schedule> {
        let slot = schedule.tasks.remove(&id);
        match slot.as_ref().map(|it| it.phase) {
            Some(TaskPhase::Waiting { until: Some(due) }) => _ = schedule.timers.remove(&(due, id)),
            Some(TaskPhase::Ready) => schedule.ready.retain(|it| *it != id),
            _ => {}
        }
        if schedule.tasks.is_empty() {
            schedule.looking += schedule.parked.len();
            mem::take(&mut schedule.parked).iter().for_each(|(thread, _)| thread.unpark());
        }
        MutexGuard::unlocked(&mut schedule, || drop(slot));
        schedule
    }

    /// The life of a thread. It counts as `looking` whenever it holds the lock.
    fn work(self: Arc<Self>) {
        let mut schedule = self.schedule.lock();
        let mut idle_since = None;
        loop {
            let now = self.clock.monotonic();
            if let Some((id, step)) = schedule.begin_step(now) {
                schedule = self.run_step(schedule, id, step);
                idle_since = None;
                continue;
            }
            schedule.looking -= 1;
            let ends_at = *idle_since.get_or_insert(now) + IDLE_MAX;
            let until = match schedule.unwatched_due() {
                Some(due) => due,
                None if schedule.tasks.is_empty() => break,
                None if schedule.threads() == 0 => Duration::MAX,
                None if now >= ends_at => break,
                None => ends_at,
            };
            let me = thread::current();
            schedule.parked.push((me.clone(), until));
            MutexGuard::unlocked(&mut schedule, || thread::park_timeout(until.saturating_sub(now)));
            // Unless another thread has woken this one, and done this for it.
            if let Some(index) = schedule.parked.iter().position(|(it, _)| it.id() == me.id()) {
                schedule.parked.remove(index);
                schedule.looking += 1;
            }
        }
        self.changed.notify_all();
    }

    /// Waits for the threads to end if no task is left, so that none outlasts the last owner. A thread of the pool never waits
    /// here, because it calls out only for a task.
    fn join_if_unused(&self, mut schedule: MutexGuard<'_, Schedule>) {
        while schedule.tasks.is_empty() && schedule.threads() > 0 {
            self.changed.wait(&mut schedule);
        }
        if schedule.tasks.is_empty() {
            let handles = mem::take(&mut schedule.handles);
            drop(schedule);
            handles.into_iter().for_each(|it| _ = it.join());
        }
    }

    fn run_step<'a>(
        self: &'a Arc<Self>,
        mut schedule: MutexGuard<'a, Schedule>,
        id: u64,
        mut step: TaskStep,
    ) -> MutexGuard<'a, Schedule> {
        schedule.looking -= 1;
        schedule.busy += 1;
        let begun = schedule.last_begun;
        self.find_thread(schedule);
        let outcome = catch_unwind(AssertUnwindSafe(&mut step));
        let now = self.clock.monotonic();
        let mut schedule = self.schedule.lock();
        let slot = schedule.tasks.get_mut(&id).expect("a running task is not removed");
        match outcome {
            Ok(_) if slot.is_woken.load(Ordering::SeqCst) && !slot.is_stopped => {
                slot.step = Some(step);
                schedule.make_ready(id, None);
            }
            Ok(pause) if !slot.is_stopped => {
                let until = pause.map(|pause| now.saturating_add(pause));
                (slot.step, slot.phase) = (Some(step), TaskPhase::Waiting { until });
                schedule.timers.extend(until.map(|due| (due, id)));
            }
            _ => {
                // While the task still counts as running: a stop returns only when its step has let go of everything.
                MutexGuard::unlocked(&mut schedule, || drop(step));
                schedule = self.remove(schedule, id);
                self.changed.notify_all();
            }
        }
        schedule.end_step(now.saturating_sub(begun));
        schedule.looking += 1;
        schedule
    }
}
