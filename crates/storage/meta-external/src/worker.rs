//! The thread that talks to a store for callers that block.

use thetis_types::{boxed, response_channel};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use crate::{ExternalError, StoreUrl, Trouble};

pub(crate) struct Worker {
    place: String,
    runtime: Option<Runtime>,
    is_stopped: watch::Sender<bool>,
}

impl Worker {
    pub(crate) fn start(url: &StoreUrl) -> Result<Worker, ExternalError> {
        let is_stopped = watch::Sender::new(false);
        let mut worker = Worker { place: url.place().to_owned(), runtime: None, is_stopped };
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("metadata")
            .enable_all()
            .build();
        worker.runtime =
            Some(runtime.map_err(|error| worker.error(Trouble::Setup(error.to_string())))?);
        Ok(worker)
    }

    pub(crate) fn error(&self, trouble: Trouble) -> ExternalError {
        ExternalError { store: self.place.clone(), trouble }
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("it ends with the worker")
    }

    /// Gives up all present and later work.
    pub(crate) fn stop(&self) {
        self.is_stopped.send_replace(true);
    }

    /// Blocks until the work is done. Unlike `block_on`, this may be called on the thread of another runtime.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Trouble>> + Send + 'static,
    ) -> Result<T, ExternalError> {
        let (respond, receiver) = response_channel();
        let mut is_stopped = self.is_stopped.subscribe();
        self.runtime().spawn(boxed(async move {
            let outcome = tokio::select! {
                biased;
                _ = is_stopped.wait_for(|it| *it) => Err(Trouble::Unanswered("this node stops".to_owned())),
                outcome = work => outcome,
            };
            respond(outcome);
        }));
        receiver.recv().unwrap_or_else(|_| Err(Trouble::incomplete())).map_err(|it| self.error(it))
    }
}

impl Drop for Worker {
    /// Does not wait, which the thread of another runtime must not.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
