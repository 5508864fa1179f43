//! Where one kind of background work waits: on threads of its own, or without a thread in the pool of the process.

use std::ops::ControlFlow;
use std::sync::OnceLock;
use std::time::Duration;

use thetis_types::pool::PooledTask;
use thetis_types::sync::{Condvar, MutexGuard};

/// How a worker's loop ends. It breaks to leave a pooled thread, with the time until it is called again unless it is notified.
/// It continues if the journal has stopped.
pub(crate) type WorkerExit = ControlFlow<Option<Duration>>;

#[derive(Default)]
pub(crate) struct Worker {
    /// Short waits use it directly, and keep a pooled thread.
    pub(crate) notified: Condvar,
    pub(crate) tasks: OnceLock<Vec<PooledTask>>,
}

impl Worker {
    /// Has the worker look at the writer's state.
    #[inline]
    pub(crate) fn notify_one(&self) {
        if !self.notified.notify_one()
            && let Some(tasks) = self.tasks.get()
        {
            let _ = tasks.iter().any(PooledTask::wake);
        }
    }

    /// Waits for a notification, or for `timeout`. In a pool it breaks instead, and the loop is entered again from its top.
    #[track_caller]
    pub(crate) fn pause<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        timeout: Option<Duration>,
    ) -> WorkerExit {
        match timeout {
            _ if self.tasks.get().is_some() => return ControlFlow::Break(timeout),
            Some(timeout) => _ = self.notified.wait_for(guard, timeout),
            None => self.notified.wait(guard),
        }
        ControlFlow::Continue(())
    }
}
