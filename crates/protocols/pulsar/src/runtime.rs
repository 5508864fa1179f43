//! Where sessions and subscriptions get tasks and timers: from tokio, or from the [`Executor`] of the calling thread.
//!
//! The simulation is the only executor. Code that it runs calls no `tokio::spawn` and no `tokio::time`, has no
//! `select!` without `biased`, and takes locks that are held across a call of the core from `thetis_types::sync`.

use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, Either, abortable};
use thetis_types::sync::{Mutex, MutexGuard};
use thetis_types::{boxed, boxed_fn};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

/// A future that an [`Executor`] runs or returns.
pub type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Takes the place of tokio's runtime.
pub trait Executor: Send + Sync {
    /// Runs `task` on a thread that has this executor. The task may block.
    fn spawn(self: Arc<Self>, task: Task);

    /// A future that is ready after `time`.
    fn sleep(&self, time: Duration) -> Task;

    /// Runs `task` to its end on the calling thread.
    fn block_on(&self, task: Pin<&mut dyn Future<Output = ()>>);
}

thread_local! {
    static EXECUTOR: RefCell<Option<Arc<dyn Executor>>> = const { RefCell::new(None) };
}

/// Has the calling thread use `executor` instead of tokio from now on.
pub fn set_executor(executor: Arc<dyn Executor>) {
    EXECUTOR.set(Some(executor));
}

fn executor() -> Option<Arc<dyn Executor>> {
    EXECUTOR.with_borrow(Clone::clone)
}

/// A handle for threads outside the runtime.
pub(crate) enum Runtime {
    Tokio(Handle),
    Other(Arc<dyn Executor>),
}

impl Runtime {
    pub(crate) fn current() -> Runtime {
        executor().map_or_else(|| Runtime::Tokio(Handle::current()), Runtime::Other)
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Spawned<T> {
        match self {
            Runtime::Tokio(handle) => Spawned::Tokio(handle.spawn(boxed(task))),
            Runtime::Other(executor) => {
                let ((task, abort), (sender, output)) = (abortable(task), oneshot::channel());
                let task = async move { drop(task.await.map(|output| sender.send(output))) };
                executor.clone().spawn(Box::pin(task));
                Spawned::Other(output, abort)
            }
        }
    }

    pub(crate) fn block_on<T>(&self, task: impl Future<Output = T>) -> T {
        match self {
            Runtime::Tokio(handle) => handle.block_on(task),
            Runtime::Other(executor) => {
                let mut output = None;
                executor.block_on(pin!(async { output = Some(task.await) }));
                output.expect("the task has run to its end")
            }
        }
    }
}

/// A task. It goes on when this is dropped.
pub(crate) enum Spawned<T> {
    Tokio(JoinHandle<T>),
    Other(oneshot::Receiver<T>, AbortHandle),
}

impl<T> Spawned<T> {
    /// Its output; none if it was cancelled or has panicked.
    pub(crate) async fn join(self) -> Option<T> {
        match self {
            Spawned::Tokio(task) => task.await.ok(),
            Spawned::Other(output, _) => output.await.ok(),
        }
    }

    pub(crate) fn abort(&self) {
        match self {
            Spawned::Tokio(task) => task.abort(),
            Spawned::Other(_, task) => task.abort(),
        }
    }
}

/// As [`tokio::spawn`].
pub(crate) fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> Spawned<T> {
    Runtime::current().spawn(task)
}

/// As [`tokio::task::spawn_blocking`].
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Spawned<T> {
    match Runtime::current() {
        Runtime::Tokio(handle) => Spawned::Tokio(handle.spawn_blocking(boxed_fn(work))),
        other => other.spawn(async { work() }),
    }
}

/// Runs a task that may compute for long between its waits, so that the runtime's other tasks go on meanwhile.
pub(crate) async fn off_thread<T>(task: impl Future<Output = T>) -> T {
    let mut task = pin!(task);
    std::future::poll_fn(|context| tokio::task::block_in_place(|| task.as_mut().poll(context)))
        .await
}

/// A lock that is mostly held for a moment, and sometimes while a large entry is converted. Who has to wait long for it
/// leaves the runtime's other tasks to another thread.
pub(crate) struct PatientMutex<T>(Mutex<T>);

impl<T> PatientMutex<T> {
    pub(crate) fn new(value: T) -> PatientMutex<T> {
        PatientMutex(Mutex::new(value))
    }

    #[track_caller]
    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        const MOMENT: Duration = Duration::from_millis(2);
        if EXECUTOR.with_borrow(Option::is_some) {
            return self.0.lock();
        }
        self.0.try_lock_for(MOMENT).unwrap_or_else(|| tokio::task::block_in_place(|| self.0.lock()))
    }
}

/// As [`tokio::time::sleep`].
pub(crate) async fn sleep(time: Duration) {
    match executor() {
        Some(executor) => executor.sleep(time).await,
        None => tokio::time::sleep(time).await,
    }
}

/// The time of a [`timeout`] has passed.
pub(crate) struct TimedOut;

/// As [`tokio::time::timeout`].
pub(crate) async fn timeout<T>(
    time: Duration,
    task: impl Future<Output = T>,
) -> Result<T, TimedOut> {
    let Some(executor) = executor() else {
        return tokio::time::timeout(time, task).await.map_err(|_| TimedOut);
    };
    tokio::select! {
        biased;
        output = task => Ok(output),
        () = executor.sleep(time) => Err(TimedOut),
    }
}

/// The output of the future that is ready first. Tokio chooses at random which it polls first, so that neither starves.
pub(crate) async fn either<L, R>(
    left: Pin<&mut impl Future<Output = L>>,
    right: Pin<&mut impl Future<Output = R>>,
) -> Either<L, R> {
    if executor().is_some() {
        return tokio::select! {
            biased;
            output = left => Either::Left(output),
            output = right => Either::Right(output),
        };
    }
    tokio::select! {
        output = left => Either::Left(output),
        output = right => Either::Right(output),
    }
}
