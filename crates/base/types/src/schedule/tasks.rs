//! The threads of one simulation as plain values: who is ready, who waits for what, and whom the seed
//! chooses. Knows no real thread but as something to hand back.

use std::collections::BTreeSet;
use std::fmt;
use std::fmt::Write as _;
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use super::Turn;
use crate::clock::{Entropy, SeededEntropy};

/// What a step takes.
const STEP: Duration = Duration::from_nanos(500);

/// Steps at the end of a trace, at least; notes are all kept.
const TRACE_STEPS: usize = 200_000;
/// Marks a note among steps.
const NOTE: &str = "> ";

/// What a thread waits for. Places in memory only tell waits apart; they reach no trace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum On {
    /// A lock, by its place.
    Lock(usize),
    /// A condition variable, by its place.
    Condvar(usize),
    /// To be unparked.
    Unpark(usize),
    /// The end of a thread.
    End(usize),
    /// Nothing but time.
    Time,
}

#[derive(Clone, Copy)]
pub(crate) enum Is {
    Ready,
    Waiting { on: On, until: Option<Duration>, at: &'static Location<'static> },
    Over,
}

pub(super) struct Task {
    name: String,
    /// Changed only by [`State::set`].
    pub(super) is: Is,
    pub(super) turn: Arc<Turn>,
    /// The scope whose end waits for it.
    pub(super) scope: Option<u64>,
    /// The last wait ended because it was told, not because of the time.
    pub(super) was_told: bool,
    /// Unparked while it did not wait.
    pub(super) is_unparked: bool,
}

pub(super) struct State {
    random: SeededEntropy,
    pub(super) now: Duration,
    pub(super) tasks: Vec<Task>,
    /// Indexes of the tasks, so that a step among thousands of threads costs no more than one among few.
    ready: BTreeSet<usize>,
    waiters: BTreeSet<(On, usize)>,
    alarms: BTreeSet<(Duration, usize)>,
    /// One step in so many lets somebody else go on.
    steadiness: u64,
    /// One step in so many holds the thread up for a while.
    naps: u64,
    pub(super) steps: u64,
    pub(super) fingerprint: u64,
    is_recorded: bool,
    pub(super) trace: Vec<String>,
    /// Lines at which steps are left out.
    trace_limit: usize,
    /// The simulation is over: with what failure, if any.
    pub(super) ended: Option<Option<String>>,
    pub(super) scopes: u64,
}

impl State {
    pub(super) fn new(seed: u64, is_recorded: bool) -> State {
        let mut state = State {
            random: SeededEntropy::new(seed),
            now: Duration::ZERO,
            tasks: Vec::new(),
            ready: BTreeSet::new(),
            waiters: BTreeSet::new(),
            alarms: BTreeSet::new(),
            steadiness: 0,
            naps: 0,
            steps: 0,
            fingerprint: 0,
            is_recorded,
            trace: Vec::new(),
            trace_limit: 2 * TRACE_STEPS,
            ended: None,
            scopes: 0,
        };
        state.steadiness = [2, 8, 32, 128][state.below(4)];
        state.naps = [300, 3_000, u64::MAX][state.below(3)];
        state
    }

    pub(super) fn draw(&self) -> u64 {
        self.random.next_u64()
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.draw() % bound as u64).expect("below a usize")
    }

    pub(super) fn begin(&mut self, name: &str, scope: Option<u64>) -> usize {
        self.tasks.push(Task {
            name: name.to_owned(),
            is: Is::Ready,
            turn: Arc::default(),
            scope,
            was_told: false,
            is_unparked: false,
        });
        let task = self.tasks.len() - 1;
        self.ready.insert(task);
        task
    }

    pub(super) fn end(&mut self, task: usize) {
        self.set(task, Is::Over);
        self.tell(On::End(task), true);
    }

    /// A step of `task`. Whether somebody else may go on.
    pub(super) fn step(&mut self, task: usize, at: &'static Location<'static>) -> bool {
        self.steps += 1;
        self.now += STEP;
        self.mix(task as u64 ^ u64::from(at.line()) << 32 ^ u64::from(at.column()) << 56);
        if self.is_recorded {
            self.record(task, format_args!("{at}"));
        }
        if self.draw().is_multiple_of(self.naps) {
            let long = Duration::from_micros(1 << self.below(18));
            let until = Some(self.now + long);
            self.set(task, Is::Waiting { on: On::Time, until, at });
            return true;
        }
        self.draw().is_multiple_of(self.steadiness)
    }

    pub(super) fn note(&mut self, task: usize, what: fmt::Arguments<'_>) {
        for byte in what.to_string().bytes() {
            self.mix(u64::from(byte));
        }
        if self.is_recorded {
            self.record(task, format_args!("{NOTE}{what}"));
        }
    }

    fn record(&mut self, task: usize, what: fmt::Arguments<'_>) {
        if self.trace.len() >= self.trace_limit {
            let mut left = self.trace.len();
            self.trace.retain(|line| {
                left -= 1;
                left < TRACE_STEPS || line.contains(NOTE)
            });
            self.trace_limit = self.trace.len() + TRACE_STEPS;
        }
        let (now, name) = (self.now, &self.tasks[task].name);
        self.trace.push(format!("{:>12.6} {task:>3} {name}: {what}", now.as_secs_f64()));
    }

    fn mix(&mut self, value: u64) {
        let mixed = (self.fingerprint ^ value).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.fingerprint = mixed ^ (mixed >> 29);
    }

    /// Changes what a task is, and the indexes with it.
    pub(super) fn set(&mut self, task: usize, is: Is) {
        match std::mem::replace(&mut self.tasks[task].is, is) {
            Is::Ready => _ = self.ready.remove(&task),
            Is::Waiting { on, until, .. } => {
                self.waiters.remove(&(on, task));
                if let Some(until) = until {
                    self.alarms.remove(&(until, task));
                }
            }
            Is::Over => {}
        }
        match is {
            Is::Ready => _ = self.ready.insert(task),
            Is::Waiting { on, until, .. } => {
                self.waiters.insert((on, task));
                self.alarms.extend(until.map(|until| (until, task)));
            }
            Is::Over => {}
        }
    }

    pub(super) fn tell(&mut self, on: On, all: bool) {
        let waiters = self.waiters.range((on, 0)..=(on, usize::MAX));
        let mut waiting: Vec<usize> = waiters.map(|(_, task)| *task).collect();
        if !all && waiting.len() > 1 {
            waiting = vec![waiting[self.below(waiting.len())]];
        }
        for task in waiting {
            self.set(task, Is::Ready);
            self.tasks[task].was_told = true;
        }
    }

    /// Who goes on; time passes if nobody can. `None` when that does not help either.
    pub(super) fn choose(&mut self) -> Option<usize> {
        loop {
            while let Some(&(_, task)) = self.alarms.first().filter(|(at, _)| *at <= self.now) {
                self.set(task, Is::Ready);
                self.tasks[task].was_told = false;
            }
            if !self.ready.is_empty() {
                let chosen = self.below(self.ready.len());
                return self.ready.iter().nth(chosen).copied();
            }
            self.now = self.alarms.first()?.0;
        }
    }

    /// Who waits for what, for people.
    pub(super) fn waiting(&self) -> String {
        let mut out = String::new();
        for task in &self.tasks {
            let _ = match task.is {
                Is::Waiting { on, at, .. } => write!(out, "\n  {} for {on:?} at {at}", task.name),
                Is::Ready => write!(out, "\n  {} is ready", task.name),
                Is::Over => Ok(()),
            };
        }
        out
    }
}
