//! The runtime of a node. While the load fits one thread, that thread receives, flushes and responds. Owns the flush at the
//! end of a turn; `watchdog` decides when other threads help. The reasons are in `docs/design/event-loop.md`.

mod slot;
#[cfg(test)]
mod tests;
mod watchdog;

use std::io;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use thetis_types::event_loop;
use tokio::runtime::{Builder, Runtime};

use self::slot::Slot;
use self::watchdog::Watchdog;

/// While one flushes, another must be able to serve.
const WORKERS_MIN: usize = 2;

/// The watchdog withdraws a flush that has waited this long for the end of a turn.
const TURN_MAX: Duration = Duration::from_millis(5);

/// Starts a runtime with a worker for each processor.
///
/// # Errors
/// No thread can be started.
pub fn start() -> io::Result<Runtime> {
    start_with(available_parallelism().map_or(1, usize::from).max(WORKERS_MIN), TURN_MAX)
}

fn start_with(workers: usize, turn_max: Duration) -> io::Result<Runtime> {
    let slot = Arc::new(Slot::default());
    let enter = {
        let slot = slot.clone();
        move || event_loop::enter(slot.clone())
    };
    let mut builder = Builder::new_multi_thread();
    let runtime = builder.worker_threads(workers).on_thread_start(enter).enable_all().build()?;
    let watchdog = Watchdog::start(runtime.handle().clone(), &slot, turn_max)?;
    runtime.spawn(Flusher { slot, watchdog }.run());
    Ok(runtime)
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
            let finished = loop {
                // The tasks that are ready go first, so that one flush takes all their appends.
                give_way().await;
                let Some(mut flush) = self.slot.take() else { break None };
                if !self.watchdog.during_flush(|| flush.run()) {
                    break Some(flush);
                }
                self.slot.put_back(flush);
            };
            // In this order, or an append in between would find the loop taken, and wake a thread.
            self.slot.release();
            drop(finished);
        }
    }
}

impl Drop for Flusher {
    /// The runtime ends. Storage flushes on its own threads from now on.
    fn drop(&mut self) {
        self.slot.close();
    }
}

/// Returns when the worker has run the tasks that were ready.
///
/// SUBTLE: a task may block its worker only after this. A worker keeps the task that it has woken last in a place from
/// which no other worker can take it, and that place is empty now.
async fn give_way() {
    tokio::task::yield_now().await;
}
