//! Threads with the interface of `std::thread`, of a simulation where the thread that starts them is.

use std::io;
use std::panic::Location;
use std::time::Duration;

use super::{Here, On, here};

/// What a thread runs. Boxed, so that the code that starts one is not compiled for each caller.
type Body<'a, T> = Box<dyn FnOnce() -> T + Send + 'a>;

/// As [`std::thread::Thread`].
#[derive(Clone)]
pub struct Thread {
    real: std::thread::Thread,
    here: Option<Here>,
}

impl Thread {
    /// Its id.
    #[must_use]
    pub fn id(&self) -> std::thread::ThreadId {
        self.real.id()
    }

    /// Wakes it, or has its next [`park`] return at once.
    pub fn unpark(&self) {
        let Some(here) = &self.here else { return self.real.unpark() };
        let mut state = here.world.state.lock();
        // Nobody else goes on here: whoever wakes may hold locks that are not the simulation's.
        state.tasks[here.task].is_unparked = true;
        state.tell(On::Unpark(here.task), true);
    }
}

/// The calling thread.
#[must_use]
pub fn current() -> Thread {
    Thread { real: std::thread::current(), here: here() }
}

/// Sleeps until unparked.
#[track_caller]
pub fn park() {
    match here() {
        Some(here) => here.park(None, Location::caller()),
        None => std::thread::park(),
    }
}

/// Sleeps until unparked, or for `most`.
#[track_caller]
pub fn park_timeout(most: Duration) {
    match here() {
        Some(here) => here.park(Some(here.after(most)), Location::caller()),
        None => std::thread::park_timeout(most),
    }
}

/// Sleeps for `time`.
#[track_caller]
pub fn sleep(time: Duration) {
    match here() {
        Some(here) => {
            here.wait(On::Time, Some(here.after(time)), Location::caller());
        }
        None => std::thread::sleep(time),
    }
}

/// Lets others run.
#[track_caller]
pub fn yield_now() {
    match here() {
        Some(here) => here.point(Location::caller()),
        None => std::thread::yield_now(),
    }
}

/// Starts a thread.
#[track_caller]
pub fn spawn<T: Send + 'static>(run: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    Builder::new().spawn(run).expect("the machine has room for a thread")
}

impl Here {
    fn body<'a, T: 'a>(self, run: Body<'a, T>) -> Body<'a, T> {
        Box::new(move || self.live(run))
    }

    fn park(&self, until: Option<Duration>, at: &'static Location<'static>) {
        let is_unparked = |here: &Here| {
            let state = &mut here.state();
            std::mem::take(&mut state.tasks[here.task].is_unparked)
        };
        if !is_unparked(self) {
            self.wait(On::Unpark(self.task), until, at);
            is_unparked(self);
        }
    }

    /// Starts a thread by `start`, which is handed what the thread has to run.
    fn begin<T>(
        &self,
        name: &str,
        scope: Option<u64>,
        start: impl FnOnce(Here) -> io::Result<T>,
        thread: impl FnOnce(&T) -> std::thread::Thread,
        at: &'static Location<'static>,
    ) -> io::Result<(usize, T)> {
        let task = self.state().begin(name, scope);
        let child = Here { world: self.world.clone(), task };
        let turn = child.turn();
        let started = start(child).inspect_err(|_| self.state().end(task))?;
        let _ = turn.thread.set(thread(&started));
        self.point(at);
        Ok((task, started))
    }

    fn join(&self, task: usize, at: &'static Location<'static>) {
        while !matches!(self.state().tasks[task].is, super::Is::Over) {
            self.wait(On::End(task), None, at);
        }
    }
}

/// As [`std::thread::Builder`].
#[derive(Default)]
pub struct Builder {
    name: String,
}

impl Builder {
    /// A thread without a name.
    #[must_use]
    pub fn new() -> Builder {
        Builder::default()
    }

    /// Gives it a name.
    #[must_use]
    pub fn name(self, name: String) -> Builder {
        Builder { name }
    }

    fn real(&self) -> std::thread::Builder {
        std::thread::Builder::new().name(self.name.clone())
    }

    /// Starts it.
    ///
    /// # Errors
    /// The machine has no room for a thread.
    #[track_caller]
    pub fn spawn<T: Send + 'static>(
        self,
        run: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        self.spawn_boxed(Box::new(run))
    }

    #[track_caller]
    fn spawn_boxed<T: Send + 'static>(self, run: Body<'static, T>) -> io::Result<JoinHandle<T>> {
        let Some(here) = here() else {
            return self.real().spawn(run).map(|real| JoinHandle { real, task: None });
        };
        let start = |child: Here| self.real().spawn(child.body(run));
        let thread = |real: &std::thread::JoinHandle<T>| real.thread().clone();
        let (task, real) = here.begin(&self.name, None, start, thread, Location::caller())?;
        Ok(JoinHandle { real, task: Some(Here { task, ..here }) })
    }

    /// Starts it within `scope`.
    ///
    /// # Errors
    /// The machine has no room for a thread.
    #[track_caller]
    pub fn spawn_scoped<'scope, T: Send + 'scope>(
        self,
        scope: Scope<'scope, '_>,
        run: impl FnOnce() -> T + Send + 'scope,
    ) -> io::Result<ScopedJoinHandle<'scope, T>> {
        self.spawn_scoped_boxed(scope, Box::new(run))
    }

    #[track_caller]
    fn spawn_scoped_boxed<'scope, T: Send + 'scope>(
        self,
        scope: Scope<'scope, '_>,
        run: Body<'scope, T>,
    ) -> io::Result<ScopedJoinHandle<'scope, T>> {
        let Some(here) = here() else {
            let real = self.real().spawn_scoped(scope.real, run)?;
            return Ok(ScopedJoinHandle { real, task: None });
        };
        let start = |child: Here| self.real().spawn_scoped(scope.real, child.body(run));
        let thread = |real: &std::thread::ScopedJoinHandle<'scope, T>| real.thread().clone();
        let number = Some(scope.number);
        let (task, real) = here.begin(&self.name, number, start, thread, Location::caller())?;
        Ok(ScopedJoinHandle { real, task: Some(Here { task, ..here }) })
    }
}

/// As [`std::thread::ScopedJoinHandle`].
pub struct ScopedJoinHandle<'scope, T> {
    real: std::thread::ScopedJoinHandle<'scope, T>,
    task: Option<Here>,
}

impl<T> ScopedJoinHandle<'_, T> {
    /// Waits for its end.
    ///
    /// # Errors
    /// It panicked.
    #[track_caller]
    pub fn join(self) -> std::thread::Result<T> {
        if let (Some(here), Some(other)) = (here(), &self.task) {
            here.join(other.task, Location::caller());
        }
        self.real.join()
    }
}

/// As [`std::thread::JoinHandle`].
pub struct JoinHandle<T> {
    real: std::thread::JoinHandle<T>,
    task: Option<Here>,
}

impl<T> JoinHandle<T> {
    /// The thread.
    #[must_use]
    pub fn thread(&self) -> Thread {
        Thread { real: self.real.thread().clone(), here: self.task.clone() }
    }

    /// Waits for its end.
    ///
    /// # Errors
    /// It panicked.
    #[track_caller]
    pub fn join(self) -> std::thread::Result<T> {
        if let (Some(here), Some(other)) = (here(), &self.task) {
            here.join(other.task, Location::caller());
        }
        self.real.join()
    }
}

/// As [`std::thread::Scope`].
#[derive(Clone, Copy)]
pub struct Scope<'scope, 'env: 'scope> {
    real: &'scope std::thread::Scope<'scope, 'env>,
    number: u64,
}

impl<'scope> Scope<'scope, '_> {
    /// Starts a thread within it.
    #[track_caller]
    pub fn spawn<T: Send + 'scope>(
        self,
        run: impl FnOnce() -> T + Send + 'scope,
    ) -> ScopedJoinHandle<'scope, T> {
        Builder::new().spawn_scoped(self, run).expect("the machine has room for a thread")
    }
}

/// As [`std::thread::scope`].
#[track_caller]
pub fn scope<'env, T>(run: impl for<'scope> FnOnce(Scope<'scope, 'env>) -> T) -> T {
    let (here, at) = (here(), Location::caller());
    let (number, first_task) = here.as_ref().map_or((0, 0), |here| {
        let mut state = here.state();
        state.scopes += 1;
        (state.scopes, state.tasks.len())
    });
    std::thread::scope(|real| {
        let result = run(Scope { real, number });
        if let Some(here) = here {
            let tasks = here.state().tasks.len();
            for task in first_task..tasks {
                if here.state().tasks[task].scope == Some(number) {
                    here.join(task, at);
                }
            }
        }
        result
    })
}
