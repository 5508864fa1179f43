//! Locks with the interface of `parking_lot`, and a channel with that of `std`. In a thread of a
//! simulation nobody blocks but through its scheduler; elsewhere they are the real ones. No lock is
//! shared between the two.

mod channel;
pub(crate) mod quiet;

use std::ops::{Deref, DerefMut};
use std::panic::Location;
use std::time::Duration;

use super::{On, here};

/// A channel with a limit.
pub mod mpsc {
    pub use super::channel::{Receiver, SyncSender, sync_channel};
}

/// A place where another thread of a simulation may go on.
#[inline]
fn point(at: &'static Location<'static>) {
    if let Some(here) = here() {
        here.point(at);
    }
}

/// Takes a lock: by `block` outside a simulation, and otherwise by `attempt` whenever the lock may be free.
fn acquire<G>(
    on: On,
    block: impl FnOnce() -> G,
    attempt: impl Fn() -> Option<G>,
    at: &'static Location<'static>,
) -> G {
    let Some(here) = here() else { return block() };
    loop {
        match attempt() {
            Some(guard) => return guard,
            None => here.wait(on, None, at),
        };
    }
}

/// As [`parking_lot::Mutex`].
#[derive(Debug, Default)]
pub struct Mutex<T: ?Sized>(parking_lot::Mutex<T>);

impl<T> Mutex<T> {
    /// A lock around `value`.
    pub const fn new(value: T) -> Mutex<T> {
        Mutex(parking_lot::Mutex::new(value))
    }

    /// What it guards.
    pub fn into_inner(self) -> T {
        self.0.into_inner()
    }
}

impl<T: ?Sized> Mutex<T> {
    fn on(&self) -> On {
        On::Lock(std::ptr::from_ref(&self.0).addr())
    }

    /// Waits for the lock.
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        point(Location::caller());
        self.again(Location::caller())
    }

    /// The lock, without a turn for others before it.
    fn again(&self, at: &'static Location<'static>) -> MutexGuard<'_, T> {
        self.guard(acquire(self.on(), || self.0.lock(), || self.0.try_lock(), at))
    }

    /// The lock, if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock().map(|guard| self.guard(guard))
    }

    /// Waits for the lock, at most `time`.
    #[track_caller]
    pub fn try_lock_for(&self, time: Duration) -> Option<MutexGuard<'_, T>> {
        let Some(here) = here() else {
            return self.0.try_lock_for(time).map(|guard| self.guard(guard));
        };
        let until = here.after(time);
        while here.after(Duration::ZERO) < until {
            if let Some(guard) = self.0.try_lock() {
                return Some(self.guard(guard));
            }
            here.wait(self.on(), Some(until), Location::caller());
        }
        self.try_lock()
    }

    fn guard<'a>(&'a self, guard: parking_lot::MutexGuard<'a, T>) -> MutexGuard<'a, T> {
        MutexGuard { lock: self, real: Some(guard) }
    }
}

/// As [`parking_lot::MutexGuard`].
pub struct MutexGuard<'a, T: ?Sized> {
    lock: &'a Mutex<T>,
    real: Option<parking_lot::MutexGuard<'a, T>>,
}

const HELD: &str = "a guard holds its lock";

impl<T: ?Sized> MutexGuard<'_, T> {
    /// Runs `run` without the lock.
    #[track_caller]
    pub fn unlocked<U>(guard: &mut Self, run: impl FnOnce() -> U) -> U {
        guard.release();
        let result = run();
        guard.real = guard.lock.lock().real.take();
        result
    }

    fn release(&mut self) {
        if self.real.take().is_some()
            && let Some(here) = here()
        {
            here.tell(self.lock.on(), true);
        }
    }
}

impl<T: ?Sized> Deref for MutexGuard<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        self.real.as_ref().expect(HELD)
    }
}

impl<T: ?Sized> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.real.as_mut().expect(HELD)
    }
}

impl<T: ?Sized> Drop for MutexGuard<'_, T> {
    fn drop(&mut self) {
        self.release();
    }
}

/// As [`parking_lot::WaitTimeoutResult`].
#[derive(Clone, Copy, Debug)]
pub struct WaitTimeoutResult(bool);

impl WaitTimeoutResult {
    /// Whether nobody notified.
    #[must_use]
    pub fn timed_out(&self) -> bool {
        self.0
    }
}

/// As [`parking_lot::Condvar`].
#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

impl Condvar {
    /// Nobody waits.
    #[must_use]
    pub const fn new() -> Condvar {
        Condvar(parking_lot::Condvar::new())
    }

    fn on(&self) -> On {
        On::Condvar(std::ptr::from_ref(self).addr())
    }

    /// Waits without the lock until notified.
    #[track_caller]
    pub fn wait<T: ?Sized>(&self, guard: &mut MutexGuard<'_, T>) {
        self.wait_until(guard, None, Location::caller());
    }

    /// Waits without the lock until notified, or for `time`.
    #[track_caller]
    pub fn wait_for<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        time: Duration,
    ) -> WaitTimeoutResult {
        WaitTimeoutResult(!self.wait_until(guard, Some(time), Location::caller()))
    }

    /// Waits without the lock while `is_so`.
    #[track_caller]
    pub fn wait_while<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut is_so: impl FnMut(&mut T) -> bool,
    ) {
        while is_so(guard) {
            self.wait_until(guard, None, Location::caller());
        }
    }

    fn wait_until<T: ?Sized>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        time: Option<Duration>,
        at: &'static Location<'static>,
    ) -> bool {
        let Some(here) = here() else {
            let real = guard.real.as_mut().expect(HELD);
            return match time {
                Some(time) => !self.0.wait_for(real, time).timed_out(),
                None => {
                    self.0.wait(real);
                    true
                }
            };
        };
        // Nobody else runs between the two.
        guard.release();
        let was_told = here.wait(self.on(), time.map(|time| here.after(time)), at);
        guard.real = guard.lock.again(at).real.take();
        was_told
    }

    /// Wakes one of those who wait.
    pub fn notify_one(&self) -> bool {
        let Some(here) = here() else { return self.0.notify_one() };
        here.tell(self.on(), false);
        // A simulation does not tell whether a thread was waiting.
        true
    }

    /// Wakes all who wait.
    pub fn notify_all(&self) {
        match here() {
            Some(here) => here.tell(self.on(), true),
            None => drop(self.0.notify_all()),
        }
    }
}

/// As [`parking_lot::RwLock`].
#[derive(Debug, Default)]
pub struct RwLock<T: ?Sized>(parking_lot::RwLock<T>);

impl<T> RwLock<T> {
    /// A lock around `value`.
    pub const fn new(value: T) -> RwLock<T> {
        RwLock(parking_lot::RwLock::new(value))
    }
}

impl<T: ?Sized> RwLock<T> {
    fn on(&self) -> On {
        On::Lock(std::ptr::from_ref(&self.0).addr())
    }

    /// Waits until nobody writes.
    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        point(Location::caller());
        self.read_now(Location::caller())
    }

    fn read_now(&self, at: &'static Location<'static>) -> RwLockReadGuard<'_, T> {
        let real = acquire(self.on(), || self.0.read(), || self.0.try_read(), at);
        RwLockReadGuard { on: self.on(), real: Some(real) }
    }

    /// Waits until nobody reads or writes.
    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        point(Location::caller());
        self.write_now(Location::caller())
    }

    fn write_now(&self, at: &'static Location<'static>) -> RwLockWriteGuard<'_, T> {
        let real = acquire(self.on(), || self.0.write(), || self.0.try_write(), at);
        RwLockWriteGuard { on: self.on(), real: Some(real) }
    }
}

/// As [`parking_lot::RwLockReadGuard`].
pub type RwLockReadGuard<'a, T> = RwLockGuard<parking_lot::RwLockReadGuard<'a, T>>;

/// As [`parking_lot::RwLockWriteGuard`].
pub type RwLockWriteGuard<'a, T> = RwLockGuard<parking_lot::RwLockWriteGuard<'a, T>>;

/// A real guard of either kind, which tells the scheduler when it is dropped.
pub struct RwLockGuard<G> {
    on: On,
    real: Option<G>,
}

impl<G: Deref> Deref for RwLockGuard<G> {
    type Target = G::Target;
    fn deref(&self) -> &G::Target {
        self.real.as_deref().expect(HELD)
    }
}

impl<G: DerefMut> DerefMut for RwLockGuard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        self.real.as_deref_mut().expect(HELD)
    }
}

impl<G> Drop for RwLockGuard<G> {
    fn drop(&mut self) {
        drop(self.real.take());
        if let Some(here) = here() {
            here.tell(self.on, true);
        }
    }
}
