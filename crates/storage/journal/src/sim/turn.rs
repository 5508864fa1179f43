//! Scheduling of the calls to a simulated disk. Threads may be delayed around a call, to produce interleavings that an
//! idle machine would not.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use thetis_types::sync::{Condvar, Mutex, MutexGuard};
use thetis_types::thread;

use super::{Sim, State};

impl Sim {
    /// Locks the state for one call. The thread may be delayed before and after the call.
    pub(super) fn call(&self) -> Turn<'_> {
        let turns = {
            let state = self.state.lock();
            if state.shaken { (state.next(), state.next()) } else { (0, 0) }
        };
        hold_up(turns.0);
        Turn { state: Some(self.state.lock()), after: turns.1 }
    }
}

/// Whether calls that make bytes durable wait.
#[derive(Default)]
pub(super) struct Stall(Mutex<bool>, Condvar);

impl Stall {
    pub(super) fn set(&self, stalled: bool) {
        *self.0.lock() = stalled;
        self.1.notify_all();
    }

    pub(super) fn pass(&self) {
        let mut stalled = self.0.lock();
        while *stalled {
            self.1.wait(&mut stalled);
        }
    }
}

/// The locked state of the disk, and how long to delay the thread after it releases the lock.
pub(super) struct Turn<'a> {
    state: Option<MutexGuard<'a, State>>,
    after: u64,
}

impl Deref for Turn<'_> {
    type Target = State;
    fn deref(&self) -> &State {
        self.state.as_ref().expect("taken by the drop alone")
    }
}

impl DerefMut for Turn<'_> {
    fn deref_mut(&mut self) -> &mut State {
        self.state.as_mut().expect("taken by the drop alone")
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.state.take();
        hold_up(self.after);
    }
}

/// Half of the calls go through, most others let another thread run, a few sleep.
fn hold_up(turn: u64) {
    match turn % 16 {
        0..8 => {}
        8..15 => (0..turn / 16 % 8).for_each(|_| thread::yield_now()),
        _ => thread::sleep(Duration::from_micros(turn / 16 % 500)),
    }
}
