//! The runtime under a node's part in the cluster, and the bridge from callers that block to it.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use thetis_meta::{Cause, MetaError};
use thetis_types::thread::Builder;
use thetis_types::{boxed, response_channel};
use tokio::runtime::{Handle, Runtime};

/// Threads that work for the cluster. Those that wait for a disk are replaced meanwhile.
const THREADS: usize = 2;

/// When a spare thread ends. Tokio wakes them in turn, so with its default of 10 s the threads of one burst would all stay.
const IDLE_MAX: Duration = Duration::from_millis(250);

/// How long work that is under way may take at the end.
const END_MAX: Duration = Duration::from_secs(10);

/// A runtime that may be used and dropped from anywhere, also from the thread of another one.
pub(crate) struct Engine {
    runtime: Option<Runtime>,
}

impl Engine {
    pub(crate) fn start() -> io::Result<Engine> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_keep_alive(IDLE_MAX)
            .thread_name("raft")
            .enable_all()
            .build()?;
        Ok(Engine { runtime: Some(runtime) })
    }

    pub(crate) fn handle(&self) -> &Handle {
        self.runtime.as_ref().expect("it ends with the engine").handle()
    }

    /// Blocks until the work is done.
    pub(crate) fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, MetaError>> + Send + 'static,
    ) -> Result<T, MetaError> {
        let (respond, receiver) = response_channel();
        self.handle().spawn(boxed(async move { respond(work.await) }));
        receiver.recv().unwrap_or_else(|_| {
            let cause: Cause = Arc::new(io::Error::other("the work was broken off"));
            Err(MetaError::Unknown { cause })
        })
    }
}

impl Drop for Engine {
    /// Waits until everything has let go of its files.
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        let end = Builder::new().spawn(move || runtime.shutdown_timeout(END_MAX));
        if let Ok(end) = end {
            let _ = end.join();
        }
    }
}
