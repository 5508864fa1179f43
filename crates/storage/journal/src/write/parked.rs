//! Parks a thread until it is notified or a timeout expires. Independent of flushes. `tests/journal/orderings.rs`
//! checks every interleaving.

use std::time::Duration;

use crate::primitive::{Arc, AtomicU8, Ordering, Thread, park, thread};

const SLEEP: u8 = 0;

/// Why a parked thread is woken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum WakeReason {
    /// The position that it waits for has been reached.
    Reached = 1,
    /// It must check the state again: to lead a flush, or to see a failure.
    Look = 2,
}

/// A thread that sleeps, or is about to.
pub(crate) struct Parked {
    thread: Thread,
    told: AtomicU8,
    /// Whether it sleeps with a timeout.
    watches: bool,
}

impl Parked {
    /// A handle for the calling thread, not yet notified.
    pub(crate) fn here(watches: bool) -> Arc<Parked> {
        Arc::new(Parked { thread: thread::current(), told: AtomicU8::new(SLEEP), watches })
    }

    pub(crate) fn watches(&self) -> bool {
        self.watches
    }

    /// Notifies and wakes the thread. All earlier writes are visible to it.
    pub(crate) fn tell(&self, what: WakeReason) {
        self.told.store(what as u8, Ordering::Release);
        self.thread.unpark();
    }

    /// Sleeps until notified, or for at most `most`. Returns `None` on a timeout, although a notification may arrive at
    /// the same moment. Only the parked thread itself may call this.
    pub(crate) fn sleep(&self, most: Option<Duration>) -> Option<WakeReason> {
        let mut is_over = false;
        loop {
            match self.told.load(Ordering::Acquire) {
                SLEEP if is_over => return None,
                SLEEP => park(most),
                reached if reached == WakeReason::Reached as u8 => {
                    return Some(WakeReason::Reached);
                }
                _ => return Some(WakeReason::Look),
            }
            // A spurious wakeup counts as a timeout. That is allowed, because `most` is only an upper bound.
            is_over = most.is_some();
        }
    }
}
