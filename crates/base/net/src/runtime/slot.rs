//! The one flush that the runtime has at a time, while it waits for the end of a turn.
//!
//! SUBTLE: the task that flushes may be queued behind a long task, where no other worker can take it. So the flush stays
//! here until it begins, and the watchdog can return it to the storage's threads.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::Thread;
use std::time::Duration;

use parking_lot::Mutex;
use thetis_types::event_loop::{EventLoop, Flush};
use tokio::sync::Notify;
use tokio::time::Instant;

#[derive(Default)]
pub(super) struct Slot {
    /// From the offer of a flush until the task that flushes is ready for the next one.
    is_taken: AtomicBool,
    /// The flush, and since when it waits.
    waiting: Mutex<Option<(Box<dyn Flush>, Instant)>>,
    pub(super) is_offered: Notify,
    pub(super) watchdog: OnceLock<Thread>,
}

impl EventLoop for Slot {
    fn is_free(&self) -> bool {
        !self.is_taken.load(Ordering::Relaxed)
    }

    fn offer(&self, flush: Box<dyn Flush>) {
        let mut waiting = self.waiting.lock();
        if !self.is_taken.swap(true, Ordering::Relaxed) {
            *waiting = Some((flush, Instant::now()));
            drop(waiting);
            self.wake_watchdog();
            self.is_offered.notify_one();
        }
    }
}

impl Slot {
    /// Takes the flush to run it; `None` if it was withdrawn.
    pub(super) fn take(&self) -> Option<Box<dyn Flush>> {
        self.waiting.lock().take().map(|(flush, _)| flush)
    }

    /// Makes a flush that has more to do wait for another turn.
    pub(super) fn put_back(&self, flush: Box<dyn Flush>) {
        *self.waiting.lock() = Some((flush, Instant::now()));
        self.wake_watchdog();
    }

    /// Drops a flush that has waited for `wait_max`, and returns whether there was one. The slot stays taken, because the
    /// next flush would wait behind the same task.
    pub(super) fn withdraw_after(&self, wait_max: Duration) -> bool {
        let late = self.waiting.lock().take_if(|(_, since)| since.elapsed() >= wait_max);
        late.is_some()
    }

    /// Accepts the next offer.
    pub(super) fn release(&self) {
        self.is_taken.store(false, Ordering::Relaxed);
    }

    /// Drops the flush, and accepts no other.
    pub(super) fn close(&self) {
        self.is_taken.store(true, Ordering::Relaxed);
        drop(self.take());
    }

    fn wake_watchdog(&self) {
        if let Some(watchdog) = self.watchdog.get() {
            watchdog.unpark();
        }
    }
}
