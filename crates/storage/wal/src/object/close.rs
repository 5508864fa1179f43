//! Closes the engine: waits for the last uploads, or gives them up, and ends its threads.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use thetis_types::sync::mpsc;
use thetis_types::thread::{self, JoinHandle};

use super::{ObjectWal, Shared};
use crate::{FlushError, Position};

impl Shared {
    /// Waits for the commits up to `end`, and then writes what spares the next open some work.
    fn wind_up(&self, end: Position) -> Result<(), FlushError> {
        self.await_turn_of(end)?;
        self.tell_last_starts();
        // Write the pending object records now, so that the next open need not check the last
        // object.
        if self.write_settled().is_ok() && self.fault().is_none() {
            // If this fails, the next open reads the commit records.
            let _ = self.checkpoint();
        }
        Ok(())
    }
}

impl ObjectWal {
    /// Makes a close give up the unacknowledged appends after `wait`. Their uploads may go on, so use it only if the
    /// process ends, or if the metadata refuses this engine's writes once another has opened.
    #[must_use]
    pub fn with_closing_wait(mut self, wait: Duration) -> ObjectWal {
        self.closing_wait = Some(wait);
        self
    }

    pub(super) fn flush_and_stop(&self) -> Result<(), FlushError> {
        let shared = &self.shared;
        let end = {
            let mut queue = shared.queue.lock();
            queue.is_closing = true;
            shared.work.notify_all();
            shared.retry.notify_all();
            queue.waiting.end()
        };
        let flushed = match self.closing_wait {
            Some(wait) => self.finish_within(end, wait),
            None => shared.wind_up(end),
        };
        self.stop("the engine was closed");
        flushed
    }

    fn finish_within(&self, end: Position, wait: Duration) -> Result<(), FlushError> {
        let promised = || Position(self.shared.promised.load(Ordering::Relaxed));
        let (shared, (sender, finished)) = (Arc::clone(&self.shared), mpsc::sync_channel(1));
        let finish = move || drop(sender.try_send(shared.wind_up(end)));
        if thread::Builder::new().name("objects-close".to_owned()).spawn(finish).is_err() {
            return self.shared.wind_up(end);
        }
        finished.recv_timeout(wait).unwrap_or_else(|_| {
            let flushed = self.shared.await_turn_of(promised());
            self.signal_stop("the bucket did not respond while the engine was closed");
            // They may hang in their requests.
            self.shared.workers.lock().clear();
            flushed
        })
    }

    fn signal_stop(&self, why: &str) {
        self.shared.stop(self.shared.queue.lock(), FlushError { detail: why.to_owned() });
    }

    fn stop(&self, why: &str) {
        self.signal_stop(why);
        // A callback may drop the last reference to the engine, so this thread may be a worker. A
        // worker must not join the others: they may be waiting for a lock that it holds.
        let is_this = |worker: &JoinHandle<()>| worker.thread().id() == thread::current().id();
        if self.shared.workers.lock().iter().any(is_this) {
            return;
        }
        // Pop one at a time: a running worker may still start another one.
        for worker in std::iter::from_fn(|| self.shared.workers.lock().pop()) {
            if worker.join().is_err() {
                tracing::error!("a thread of the object log had panicked");
            }
        }
    }
}

impl Drop for ObjectWal {
    /// Uncommitted appends are lost, as in a crash. Close the engine first to keep them.
    fn drop(&mut self) {
        self.stop("the engine is gone");
    }
}
