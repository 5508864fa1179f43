//! Locks at which the scheduler changes threads only if they are held. They draw no random number while they are free.

use std::panic::Location;

use super::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};

/// As [`parking_lot::Mutex`].
#[derive(Debug, Default)]
pub struct Mutex<T>(super::Mutex<T>);

impl<T> Mutex<T> {
    /// A lock around `value`.
    pub const fn new(value: T) -> Mutex<T> {
        Mutex(super::Mutex::new(value))
    }

    /// Waits for the lock.
    #[track_caller]
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.again(Location::caller())
    }
}

/// As [`parking_lot::RwLock`].
#[derive(Debug, Default)]
pub struct RwLock<T>(super::RwLock<T>);

impl<T> RwLock<T> {
    /// A lock around `value`.
    pub const fn new(value: T) -> RwLock<T> {
        RwLock(super::RwLock::new(value))
    }

    /// Waits until nobody writes.
    #[track_caller]
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.read_now(Location::caller())
    }

    /// Waits until nobody reads or writes.
    #[track_caller]
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.write_now(Location::caller())
    }
}
