//! The tasks and jobs of a node. A task that ends or panics before the node stops fails the node, with its name: a node
//! that goes on without one of its parts looks healthy and is not.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use thetis::SystemClock;
use thetis_net::told_to_stop;
use thetis_types::jobs::{Job, Jobs, Next, Waker};
use thetis_types::{Fault, boxed, boxed_fn};
use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};

use crate::Error;
use crate::service::Listening;

/// How often the jobs are checked for a panic.
const PANIC_CHECK_EVERY: Duration = Duration::from_secs(2);

/// How long a stop waits for jobs, which may hang in a bucket. No partition is served meanwhile.
const JOBS_WAIT_MAX: Duration = Duration::from_secs(3);

const BUG_HINT: &str = "this is a bug; the log has the details. Start the node again";

/// Becomes true when the node stops.
pub(crate) type Stop = watch::Receiver<bool>;

/// Dropping the set aborts its tasks, and stops its jobs.
pub(crate) struct Tasks {
    pub(crate) jobs: Jobs,
    /// Where the tasks accept clients, in the order of their start.
    pub(crate) listeners: Vec<Listening>,
    running: JoinSet<Result<(), Error>>,
    names: HashMap<Id, &'static str>,
    stop: watch::Sender<bool>,
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.jobs.stop();
    }
}

impl Tasks {
    pub(crate) fn new() -> Tasks {
        let runtime = tokio::runtime::Handle::current();
        let jobs = Jobs::within(Arc::new(SystemClock::default()), move |body| {
            let _runtime = runtime.enter();
            body();
        });
        let (listeners, running, names, stop) = Default::default();
        let mut tasks = Tasks { jobs: jobs.clone(), listeners, running, names, stop };
        tasks.guard("the watch over jobs", async move {
            loop {
                tokio::time::sleep(PANIC_CHECK_EVERY).await;
                if let Some(fault) = jobs.faults().into_iter().find(Fault::is_stopped) {
                    return Err(Error::failed(fault.what).hint(BUG_HINT));
                }
            }
        });
        tasks
    }

    /// The signal for tasks to end.
    pub(crate) fn stop(&self) -> Stop {
        self.stop.subscribe()
    }

    /// Runs a task that ends by itself after the [signal](Tasks::stop), and not before.
    pub(crate) fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let handle = self.running.spawn(boxed(async move {
            task.await;
            Ok(())
        }));
        self.names.insert(handle.id(), name);
    }

    /// Runs a task that waits for an error. It is dropped when the node stops.
    pub(crate) fn guard(
        &mut self,
        name: &'static str,
        task: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) {
        let mut stop = self.stop();
        let handle = self.running.spawn(boxed(async move {
            tokio::select! {
                () = told_to_stop(&mut stop) => Ok(()),
                ended = task => ended,
            }
        }));
        self.names.insert(handle.id(), name);
    }

    /// Starts a background job.
    pub(crate) fn job<N: Into<Next>>(
        &mut self,
        job: Job,
        step: impl FnMut() -> N + Send + 'static,
    ) -> Option<Waker> {
        self.require(self.jobs.start(job, step))
    }

    /// Fails the node if jobs could not be started.
    pub(crate) fn require<T>(&mut self, started: std::io::Result<T>) -> Option<T> {
        let fail = |error| {
            let error = Error::failed(format!("no thread for a background job: {error}"));
            self.guard("the start of a job", async { Err(error) });
        };
        started.map_err(fail).ok()
    }

    /// Waits until a task ends. Cancel safe.
    pub(crate) async fn failed(&mut self) -> Error {
        match self.running.join_next_with_id().await {
            Some(Ok((_, Err(error)))) => error,
            Some(Ok((id, Ok(())))) => Error::failed(format!("{} ended", self.names[&id])),
            Some(Err(error)) => self.panicked(&error),
            None => std::future::pending().await,
        }
    }

    /// Signals the stop, and waits until all tasks have ended.
    pub(crate) async fn end(mut self) {
        self.stop.send_replace(true);
        let jobs = self.jobs.clone();
        blocking(move || jobs.stop_within(JOBS_WAIT_MAX)).await;
        while let Some(ended) = self.running.join_next().await {
            if let Err(error) = ended.unwrap_or_else(|error| Err(self.panicked(&error))) {
                tracing::error!(%error, "a task failed while the node stopped");
            }
        }
    }

    fn panicked(&self, error: &JoinError) -> Error {
        Error::failed(format!("{} ended: {error}", self.names[&error.id()])).hint(BUG_HINT)
    }
}

/// Does `work` on a thread that may block. A panic there is a panic of the calling task, which fails the node.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(boxed_fn(work)).await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the calling task next.
        Err(Err(_)) => std::future::pending().await,
    }
}
