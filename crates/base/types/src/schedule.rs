//! The scheduler of a simulation: real threads of which one runs at a time, chosen by a seed, in a time
//! that jumps to the next alarm when nobody can run. The same seed gives the same history.
//!
//! Owns who runs and what time it is. Every lock, wait and start of a thread (`sync`, `thread`) asks it
//! whether somebody else goes on; in a thread of no simulation they are the real ones.
//!
//! ```text
//! ready --chosen--> running --waits--> waiting --told, or time is up--> ready
//!                      |
//!                      \--> over
//! ```

pub(crate) mod sync;
mod tasks;
pub(crate) mod thread;

use std::cell::RefCell;
use std::fmt;
use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use tasks::State;
pub(crate) use tasks::{Is, On};

/// Steps after which a simulation is taken for one that never ends, unless its setting allows more.
const STEPS_MAX: u64 = 30_000_000;

/// Real time without a step after which one is taken for stuck.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// What running a seed gave.
#[derive(Clone, Debug)]
pub struct Report {
    /// What went wrong, if anything did: a panic, or who waits for what for ever.
    pub failure: Option<String>,
    /// A number that two runs share only if they did the same in the same order.
    pub fingerprint: u64,
    /// Places at which somebody else could have gone on.
    pub steps: u64,
    /// Simulated time.
    pub elapsed: Duration,
    /// What happened, if it was to be recorded.
    pub trace: Vec<String>,
}

struct World {
    state: Mutex<State>,
    ended: Condvar,
    /// The fault that is planted in the code, if any.
    planted: &'static str,
    steps_max: u64,
}

/// What to run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Setting {
    /// Decides everything.
    pub seed: u64,
    /// The fault to plant in the code; none when empty.
    pub planted: &'static str,
    /// Whether to keep a line for each of the last steps.
    pub is_recorded: bool,
    /// For a history that needs more steps than others do.
    pub steps_max: Option<u64>,
}

/// A thread of a simulation, as seen by itself.
#[derive(Clone)]
pub(crate) struct Here {
    world: Arc<World>,
    task: usize,
}

/// The right to run.
#[derive(Default)]
struct Turn {
    is_mine: AtomicBool,
    thread: OnceLock<std::thread::Thread>,
}

thread_local! {
    static HERE: RefCell<Option<Here>> = const { RefCell::new(None) };
}

/// Whether this process has run a simulation. The server of the `dev` build asks at every lock.
static HAS_SIMULATED: AtomicBool = AtomicBool::new(false);

/// The calling thread, if it belongs to a simulation.
#[inline]
pub(crate) fn here() -> Option<Here> {
    // Relaxed, because a thread of a simulation has set it itself.
    if HAS_SIMULATED.load(Ordering::Relaxed) { look_up_here() } else { None }
}

#[inline(never)]
fn look_up_here() -> Option<Here> {
    HERE.try_with(|here| here.borrow().clone()).ok().flatten()
}

/// Runs `main` and every thread it starts until all have ended, or one panics, or all wait for each
/// other. What is left of a failed run stays in memory.
pub fn run(setting: Setting, main: impl FnOnce() + Send + 'static) -> Report {
    static TELLS_PANICS: Once = Once::new();
    if !cfg!(debug_assertions) {
        panic!(
            "only a build with debug assertions has the locks of a simulation; leave out --release"
        );
    }
    TELLS_PANICS.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| match here() {
            Some(here) => here.world.fail(here.world.state.lock(), panic.to_string()),
            None => before(panic),
        }));
    });
    let state = Mutex::new(State::new(setting.seed, setting.is_recorded));
    let (planted, steps_max) = (setting.planted, setting.steps_max.unwrap_or(STEPS_MAX));
    let world = Arc::new(World { state, ended: Condvar::new(), planted, steps_max });
    let task = world.state.lock().begin("main", None);
    let first = Here { world: Arc::clone(&world), task };
    let turn = first.turn();
    let main = std::thread::Builder::new().name("main".into()).spawn(move || first.live(main));
    let main = main.expect("the machine has room for a thread");
    turn.give(main.thread());
    let mut state = world.state.lock();
    while state.ended.is_none() {
        let before = state.steps;
        let is_silent = world.ended.wait_for(&mut state, SILENCE_MAX).timed_out();
        if is_silent && state.steps == before {
            let who = state.waiting();
            let why = format!("somebody holds a lock that is not the simulation's:{who}");
            state.ended.get_or_insert(Some(why));
        }
    }
    Report {
        failure: state.ended.clone().flatten(),
        fingerprint: state.fingerprint,
        steps: state.steps,
        elapsed: state.now,
        trace: std::mem::take(&mut state.trace),
    }
}

/// Simulated time since the simulation began.
///
/// # Panics
/// Outside of a simulation.
#[must_use]
pub fn elapsed() -> Duration {
    inside().world.state.lock().now
}

/// The steps of all threads since the simulation began.
///
/// # Panics
/// Outside of a simulation.
#[must_use]
pub fn steps() -> u64 {
    inside().world.state.lock().steps
}

/// A random number of the simulation.
///
/// # Panics
/// Outside of a simulation.
#[must_use]
pub fn draw() -> u64 {
    inside().world.state.lock().draw()
}

/// Puts a line into the trace. Two runs of a seed that say different things differ.
///
/// # Panics
/// Outside of a simulation.
pub fn note(what: fmt::Arguments<'_>) {
    let here = inside();
    here.world.state.lock().note(here.task, what);
}

/// Whether `fault` is planted in the calling thread's simulation.
pub(crate) fn is_planted(fault: &str) -> bool {
    here().is_some_and(|here| here.world.planted == fault)
}

fn inside() -> Here {
    here().expect("only threads of a simulation ask for this")
}

impl World {
    /// Ends the simulation; its threads stay where they are.
    fn fail(&self, mut state: MutexGuard<'_, State>, why: String) {
        state.ended.get_or_insert(Some(why));
        self.ended.notify_all();
    }
}

impl Turn {
    fn give(&self, to: &std::thread::Thread) {
        self.is_mine.store(true, Ordering::Release);
        to.unpark();
    }

    fn take(&self) {
        while !self.is_mine.swap(false, Ordering::Acquire) {
            std::thread::park();
        }
    }
}

impl Here {
    fn turn(&self) -> Arc<Turn> {
        Arc::clone(&self.world.state.lock().tasks[self.task].turn)
    }

    /// The life of a thread of the simulation.
    fn live<T>(self, run: impl FnOnce() -> T) -> T {
        let turn = self.turn();
        let _ = turn.thread.set(std::thread::current());
        turn.take();
        HAS_SIMULATED.store(true, Ordering::Relaxed);
        HERE.set(Some(self.clone()));
        let result = run();
        let mut state = self.state();
        state.end(self.task);
        if state.tasks.iter().all(|task| matches!(task.is, Is::Over)) {
            state.ended.get_or_insert(None);
            self.world.ended.notify_all();
        } else {
            self.pass(state);
        }
        HERE.set(None);
        result
    }

    /// The state of a simulation that goes on; a thread of one that has failed stays here.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.world.state.lock();
        let steps_max = self.world.steps_max;
        if state.steps > steps_max && state.ended.is_none() {
            let who = state.waiting();
            self.world.fail(state, format!("no end after {steps_max} steps:{who}"));
            state = self.world.state.lock();
        }
        if state.ended.is_some() {
            drop(state);
            loop {
                std::thread::park();
            }
        }
        state
    }

    /// A place where somebody else may go on.
    pub(crate) fn point(&self, at: &'static Location<'static>) {
        let mut state = self.state();
        if state.step(self.task, at) {
            self.pass(state);
        }
    }

    /// Waits to be told, or until the simulation is `until` old. Whether it was told.
    pub(crate) fn wait(
        &self,
        on: On,
        until: Option<Duration>,
        at: &'static Location<'static>,
    ) -> bool {
        let mut state = self.state();
        let _ = state.step(self.task, at);
        state.set(self.task, Is::Waiting { on, until, at });
        self.pass(state);
        self.state().tasks[self.task].was_told
    }

    /// Whoever waits `on` this is told: all, or one of them.
    pub(crate) fn tell(&self, on: On, all: bool) {
        self.state().tell(on, all);
    }

    /// Lets the next one run, and returns when it is this one's turn again, unless it is over.
    fn pass(&self, mut state: MutexGuard<'_, State>) {
        let Some(next) = state.choose() else {
            let who = state.waiting();
            self.world.fail(state, format!("everybody waits:{who}"));
            return drop(self.state());
        };
        if next == self.task {
            return;
        }
        let is_over = matches!(state.tasks[self.task].is, Is::Over);
        let (mine, other) =
            (Arc::clone(&state.tasks[self.task].turn), Arc::clone(&state.tasks[next].turn));
        drop(state);
        other.give(other.thread.get().expect("set before it is ready"));
        if !is_over {
            mine.take();
        }
    }

    pub(crate) fn after(&self, time: Duration) -> Duration {
        self.world.state.lock().now.saturating_add(time)
    }
}
