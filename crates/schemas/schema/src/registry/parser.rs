//! The one thread that parses large schemas, started for the first of them. glibc keeps freed memory in an arena for each
//! thread, so every thread that has ever parsed a large schema would keep the tens of megabytes that this takes.

use std::panic::{UnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;
use std::sync::mpsc::{SendError, Sender, channel};
use std::thread;

use thetis_types::turn;

type Job = Box<dyn FnOnce() + Send>;

static JOBS: LazyLock<Sender<Job>> = LazyLock::new(|| {
    let (jobs, due) = channel::<Job>();
    // If it cannot start, the channel is closed, and callers do their own work.
    let _ = thread::Builder::new()
        .name("schema-parser".to_owned())
        .spawn(|| due.into_iter().for_each(|job| job()));
    jobs
});

/// Does `work` on that thread, after the work of earlier callers. Blocks.
pub(super) fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + UnwindSafe + 'static) -> T {
    // Readers of records must not wait for a turn meanwhile.
    turn::end_if(|| true);
    let (done, outcome) = channel();
    let job = Box::new(move || drop(done.send(catch_unwind(work))));
    if let Err(SendError(job)) = JOBS.send(job) {
        job();
    }
    outcome
        .recv()
        .expect("every job sends its outcome")
        .unwrap_or_else(|panic| resume_unwind(panic))
}
