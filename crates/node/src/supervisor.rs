//! The one set of tasks of a node. A task that ends or panics before the node stops fails the node, with its name: a node
//! that goes on without one of its parts looks healthy and is not.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_net::told_to_stop;
use tokio::sync::watch;
use tokio::task::{Id, JoinError, JoinSet};

use crate::Error;
use crate::service::Service;

/// How long a stop waits for a service's round of maintenance, which may itself wait for an unavailable store.
const ROUND_END_WAIT_MAX: Duration = Duration::from_secs(10);

/// Becomes true when the node stops.
pub(crate) type Stop = watch::Receiver<bool>;

/// Dropping the set aborts its tasks.
#[derive(Default)]
pub(crate) struct Tasks {
    running: JoinSet<Result<(), Error>>,
    names: HashMap<Id, &'static str>,
    stop: watch::Sender<bool>,
}

impl Tasks {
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
        let handle = self.running.spawn(async move {
            task.await;
            Ok(())
        });
        self.names.insert(handle.id(), name);
    }

    /// Runs a task that waits for an error. It is dropped when the node stops.
    pub(crate) fn guard(
        &mut self,
        name: &'static str,
        task: impl Future<Output = Result<(), Error>> + Send + 'static,
    ) {
        let mut stop = self.stop();
        let handle = self.running.spawn(async move {
            tokio::select! {
                () = told_to_stop(&mut stop) => Ok(()),
                ended = task => ended,
            }
        });
        self.names.insert(handle.id(), name);
    }

    /// Runs the maintenance of a service every `interval`. Each service has its own task, so a long round delays no other.
    pub(crate) fn maintain(&mut self, service: Arc<dyn Service>, interval: Duration) {
        let Some(name) = service.maintenance_name() else { return };
        let mut stop = self.stop();
        self.spawn(name, async move {
            while tokio::time::timeout(interval, told_to_stop(&mut stop)).await.is_err() {
                let round = blocking({
                    let service = service.clone();
                    let stop = stop.clone();
                    move || service.maintain(&stop)
                });
                let overdue = async {
                    told_to_stop(&mut stop).await;
                    tokio::time::sleep(ROUND_END_WAIT_MAX).await;
                };
                tokio::select! {
                    () = round => {}
                    () = overdue => tracing::warn!("stopping without waiting for {name}"),
                }
            }
        });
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
        while let Some(ended) = self.running.join_next().await {
            if let Err(error) = ended.unwrap_or_else(|error| Err(self.panicked(&error))) {
                tracing::error!(%error, "a task failed while the node stopped");
            }
        }
    }

    fn panicked(&self, error: &JoinError) -> Error {
        Error::failed(format!("{} ended: {error}", self.names[&error.id()]))
            .hint("this is a bug; the log has the details. Start the node again")
    }
}

/// Does `work` on a thread that may block. A panic there is a panic of the calling task, which fails the node.
pub(crate) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops the calling task next.
        Err(Err(_)) => std::future::pending().await,
    }
}
