//! The runtime of a node. While the load fits one thread, that thread receives, flushes and responds. Owns the flush at the
//! end of a turn; `watchdog` decides when other threads help. The reasons are in `docs/design/event-loop.md`.

#[cfg(test)]
mod tests;
mod watchdog;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::available_parallelism;

use parking_lot::Mutex;
use thetis_types::event_loop::{self, EventLoop, Flush};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

use self::watchdog::Watchdog;

/// While one flushes, another must be able to serve.
const WORKERS_MIN: usize = 2;

/// Starts a runtime with a worker for each processor.
///
/// # Errors
/// No thread can be started.
pub fn start() -> io::Result<Runtime> {
    start_with(available_parallelism().map_or(1, usize::from).max(WORKERS_MIN))
}

fn start_with(workers: usize) -> io::Result<Runtime> {
    let slot = Arc::new(Slot::default());
    let enter = {
        let slot = slot.clone();
        move || event_loop::enter(slot.clone())
    };
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(workers).on_thread_start(enter).enable_all().build()?;
    let watchdog = Watchdog::start(runtime.handle().clone())?;
    runtime.spawn(Flusher { slot, watchdog }.run());
    Ok(runtime)
}

/// The one flush that the runtime has at a time.
#[derive(Default)]
struct Slot {
    /// From the offer of a flush until it has nothing more to do.
    is_taken: AtomicBool,
    offered: Mutex<Option<Box<dyn Flush>>>,
    is_offered: Notify,
}

impl EventLoop for Slot {
    fn is_free(&self) -> bool {
        !self.is_taken.load(Ordering::Relaxed)
    }

    fn offer(&self, flush: Box<dyn Flush>) {
        let mut offered = self.offered.lock();
        if !self.is_taken.swap(true, Ordering::Relaxed) {
            *offered = Some(flush);
            drop(offered);
            self.is_offered.notify_one();
        }
    }
}

/// The task that flushes.
struct Flusher {
    slot: Arc<Slot>,
    watchdog: Watchdog,
}

impl Flusher {
    async fn run(self) {
        loop {
            self.slot.is_offered.notified().await;
            let Some(mut flush) = self.slot.offered.lock().take() else { continue };
            let mut has_more = true;
            while has_more {
                // The tasks that are ready go first, so that one flush takes all their appends.
                give_way().await;
                has_more = self.watchdog.during_flush(|| flush.run());
            }
            self.slot.is_taken.store(false, Ordering::Relaxed);
        }
    }
}

impl Drop for Flusher {
    /// The runtime ends. Storage flushes on its own threads from now on.
    fn drop(&mut self) {
        let mut offered = self.slot.offered.lock();
        self.slot.is_taken.store(true, Ordering::Relaxed);
        let flush = offered.take();
        drop((offered, flush));
    }
}

/// Returns when the worker has run the tasks that were ready.
///
/// SUBTLE: a task may block its worker only after this. A worker keeps the task that it has woken last in a place from
/// which no other worker can take it, and that place is empty now.
async fn give_way() {
    tokio::task::yield_now().await;
}
