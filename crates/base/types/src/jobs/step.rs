//! What code can tell the runner during a step. It may also run outside a job, as in a command: progress is then ignored,
//! and failures are only logged.

use std::cell::RefCell;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::progress::Progress;
use super::{REST_SHARE, Running, Waker};
use crate::thread;

/// How long a step waits for the parts of [`each`].
const PARTS_WAIT_MAX: Duration = Duration::from_secs(1);

thread_local! {
    /// The job and the part that this thread works for.
    static CURRENT: RefCell<Option<(Arc<Running>, String)>> = const { RefCell::new(None) };
    /// Set during [`failures_of`].
    static FAILURES: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Does the work of a part that has begun, and ends the part.
pub(super) fn run<T>(running: &Arc<Running>, part: &str, work: impl FnOnce() -> T) -> T {
    CURRENT.set(Some((Arc::clone(running), part.to_owned())));
    let outcome = catch_unwind(AssertUnwindSafe(work));
    CURRENT.set(None);
    let now = running.clock.monotonic();
    running.progress.lock().end(part, now);
    outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("see the log");
        running.progress.lock().panic = Some(text.to_owned());
        resume_unwind(panic)
    })
}

fn current() -> Option<Arc<Running>> {
    CURRENT.try_with(|it| it.borrow().as_ref().map(|(running, _)| Arc::clone(running))).ok()?
}

fn note<T>(change: impl FnOnce(&mut Progress, &str, Duration) -> T) -> Option<T> {
    let noted = CURRENT.try_with(|current| {
        let current = current.borrow();
        let (running, part) = current.as_ref()?;
        let now = running.clock.monotonic();
        Some(change(&mut running.progress.lock(), part, now))
    });
    noted.ok()?
}

/// Notes progress. Returns false if the job is stopping, and the step should end.
pub fn advance() -> bool {
    note(|progress, part, now| progress.advance(part, None, now));
    current().is_none_or(|running| !running.is_stopped())
}

/// Notes progress, and what the step turns to, so that a stall can be named.
pub fn work_on(subject: impl Display) {
    note(|progress, part, now| progress.advance(part, Some(subject.to_string()), now));
}

/// Notes that due work on `subject` has failed, and logs that unless it also failed in the last step. The step should go
/// on with its other subjects.
pub fn failed(subject: impl Display, error: impl Display) {
    let running = current();
    if fail(&subject, &error, Duration::ZERO) && running.as_ref().is_none_or(|it| !it.is_stopped())
    {
        let job = running.map(|it| it.job.name);
        tracing::warn!(job, %subject, %error, "background work failed, and will be retried");
    }
}

/// [`failed`] without a warning, for failures that are usual for a moment, such as during a failover.
pub fn delayed(subject: impl Display, error: impl Display) {
    behind(subject, error, Duration::ZERO);
}

/// [`delayed`] for work that is known to have been due for `age`.
pub fn behind(subject: impl Display, error: impl Display, age: Duration) {
    if fail(&subject, &error, age) {
        let job = current().map(|it| it.job.name);
        tracing::debug!(job, %subject, %error, "background work is delayed");
    }
}

/// Returns whether the failure is new.
fn fail(subject: &dyn Display, error: &dyn Display, age: Duration) -> bool {
    let (subject, error) = (subject.to_string(), error.to_string());
    let _ = FAILURES.try_with(|all| {
        all.borrow_mut().as_mut().map(|all| all.push(format!("{subject}: {error}")))
    });
    note(|progress, part, now| progress.fail(part, subject, error, age, now)).unwrap_or(true)
}

/// Does a job's work on request, and also returns what [`failed`] in it.
pub fn failures_of<T>(work: impl FnOnce() -> T) -> (T, Vec<String>) {
    let Ok(outer) = FAILURES.try_with(|all| all.replace(Some(Vec::new()))) else {
        return (work(), Vec::new());
    };
    (work(), FAILURES.replace(outer).unwrap_or_default())
}

/// Does each named part on its own thread, so that none holds up another, and waits a moment for them. A part that still
/// runs from an earlier step is left out. If the job was woken, another step follows when that part has ended.
pub fn each<W: FnOnce() + Send + 'static>(parts: impl IntoIterator<Item = (String, W)>) {
    let Some(running) = current() else {
        return parts.into_iter().for_each(|(_, work)| work());
    };
    let mut begun = Vec::new();
    for (part, work) in parts {
        match start_part(&running, part.clone(), Box::new(work)) {
            Ok(is_begun) => begun.extend(is_begun.then_some(part)),
            Err(error) => failed(part, error),
        }
    }
    let until = running.clock.monotonic() + PARTS_WAIT_MAX;
    while begun.iter().any(|part| running.progress.lock().runs(part))
        && let Some(left) = until.checked_sub(running.clock.monotonic()).filter(|it| !it.is_zero())
    {
        thread::park_timeout(left);
    }
}

/// Does `work` on its own thread, and wakes the job when it has ended.
///
/// # Errors
/// No thread can be started.
///
/// # Panics
/// Outside a job.
pub fn spawn(work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    let running = current().expect("only a step has parts");
    let part = running.progress.lock().name_part();
    let waker = Waker(Arc::clone(&running));
    let work = move || {
        work();
        waker.wake();
    };
    start_part(&running, part, Box::new(work)).map(drop)
}

/// Returns false if the part still runs, or rests.
fn start_part(
    running: &Arc<Running>,
    part: String,
    work: Box<dyn FnOnce() + Send>,
) -> std::io::Result<bool> {
    let now = running.clock.monotonic();
    if !running.progress.lock().begin(&part, now) {
        return Ok(false);
    }
    let (own, name) = (Arc::clone(running), part.clone());
    let work = move || {
        run(&own, &name, work);
        let ended = own.clock.monotonic();
        let rest = ended.saturating_sub(now).saturating_mul(REST_SHARE).min(own.job.interval);
        if own.progress.lock().rest(&name, ended + rest) {
            own.is_repeated.store(true, Ordering::Release);
        }
        own.unpark();
    };
    let started = running.start_thread(Box::new(work));
    started.map(|_| true).inspect_err(|_| running.progress.lock().end(&part, now))
}
