//! Tells a process from the children that it forks.
//!
//! A child inherits the memory, descriptors and file locks of a store, but none of its threads. It would overwrite what
//! the parent writes, and wait for ever for a mutex that another thread held at the fork.

#![expect(
    unsafe_code,
    reason = "`pthread_atfork` has no safe wrapper, and a lock may be held at a fork"
)]

use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Grows with each fork between the first process and this one.
///
/// PERF: a check is one load. `getpid` would be a system call for each record.
static FORKS: AtomicU64 = AtomicU64::new(0);

extern "C" fn count_fork() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}

/// A store was used in a child of the process that opened it. The call did nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "nothing was done: the store was opened before a fork, and belongs to the parent process; use it there, or open it after the \
     fork"
)]
pub struct Forked;

/// The process in which this value was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process(u64);

impl Process {
    /// The calling process.
    ///
    /// # Panics
    /// The C library has no memory left.
    #[must_use]
    pub fn current() -> Process {
        // Not a `Once`, which a child may inherit while it runs. Threads that race here only make a fork count twice.
        static COUNTS_FORKS: AtomicBool = AtomicBool::new(false);
        if !COUNTS_FORKS.load(Ordering::Acquire) {
            // SAFETY: the handler only changes an atomic, which the child of a process with threads may do.
            let code = unsafe { libc::pthread_atfork(None, None, Some(count_fork)) };
            assert_eq!(code, 0, "no memory for a fork handler");
            COUNTS_FORKS.store(true, Ordering::Release);
        }
        Process(FORKS.load(Ordering::Relaxed))
    }

    /// Checks that the caller runs in this process.
    ///
    /// # Errors
    /// It runs in a child.
    #[inline]
    pub fn check(self) -> Result<(), Forked> {
        if self.0 == FORKS.load(Ordering::Relaxed) { Ok(()) } else { Err(Forked) }
    }
}

/// A value whose destructor runs only in the process that made it. A child leaks it.
#[derive(Clone, Debug)]
pub struct ProcessLocal<T> {
    /// `None` only on the way out.
    value: Option<T>,
    process: Process,
}

impl<T> ProcessLocal<T> {
    /// Ties `value` to the calling process.
    #[inline]
    pub fn new(value: T) -> ProcessLocal<T> {
        ProcessLocal { value: Some(value), process: Process::current() }
    }

    /// The value, after a check of the process. `Deref` gives it without one.
    ///
    /// # Errors
    /// The caller runs in a child.
    #[inline]
    pub fn owned(&self) -> Result<&T, Forked> {
        self.process.check().map(|()| &**self)
    }

    /// Takes the value out.
    ///
    /// # Errors
    /// The caller runs in a child.
    #[inline]
    pub fn into_owned(mut self) -> Result<T, Forked> {
        self.process.check()?;
        Ok(self.value.take().expect("it is taken only on the way out"))
    }
}

impl<T> Deref for ProcessLocal<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("it is taken only on the way out")
    }
}

impl<T> DerefMut for ProcessLocal<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("it is taken only on the way out")
    }
}

impl<T> Drop for ProcessLocal<T> {
    fn drop(&mut self) {
        if self.process.check().is_err() {
            std::mem::forget(self.value.take());
        }
    }
}

/// A value that all of a process shares, for a `static`. A forked child gets a new one, because it may have inherited the
/// parent's while that was locked. No value is ever dropped.
pub struct PerProcess<T: 'static> {
    newest: AtomicPtr<(Process, T)>,
    make: fn() -> T,
}

impl<T: Send + Sync> PerProcess<T> {
    /// `make` is called at the first use in each process. If threads race there, the values of all but one are dropped unused.
    pub const fn new(make: fn() -> T) -> PerProcess<T> {
        PerProcess { newest: AtomicPtr::new(std::ptr::null_mut()), make }
    }

    /// The value of the calling process.
    pub fn get(&self) -> &'static T {
        loop {
            let newest = self.newest.load(Ordering::Acquire);
            // SAFETY: it is null, or from a box that was published below and is never freed.
            if let Some((process, value)) = unsafe { newest.as_ref() }
                && process.check().is_ok()
            {
                return value;
            }
            let made = Box::into_raw(Box::new((Process::current(), (self.make)())));
            let published =
                self.newest.compare_exchange(newest, made, Ordering::AcqRel, Ordering::Acquire);
            if published.is_err() {
                // SAFETY: no other thread has seen this box.
                drop(unsafe { Box::from_raw(made) });
            }
        }
    }
}

/// A value that its users in one process share, for a `static`. It lasts as long as any of them.
pub struct ProcessShared<T: 'static>(PerProcess<Mutex<Weak<T>>>);

impl<T: Default + Send + Sync> ProcessShared<T> {
    /// One that has no value yet.
    #[must_use]
    pub const fn unused() -> ProcessShared<T> {
        ProcessShared(PerProcess::new(Mutex::default))
    }

    /// The value that is in use in the calling process, or else a new one.
    pub fn get(&self) -> Arc<T> {
        let mut in_use = self.0.get().lock().unwrap_or_else(PoisonError::into_inner);
        let value = in_use.upgrade().unwrap_or_default();
        *in_use = Arc::downgrade(&value);
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_shared_while_it_is_used_but_not_with_a_child() {
        static SHARED: ProcessShared<AtomicU64> = ProcessShared::unused();
        let number = || SHARED.get().load(Ordering::Relaxed);
        let user = SHARED.get();
        user.store(7, Ordering::Relaxed);
        let locked = SHARED.0.get().lock();
        // SAFETY: the C library keeps its allocator usable in the child, which never returns from here. The alarm ends one
        // that hangs.
        unsafe {
            let (pid, mut status) = (libc::fork(), -1);
            if pid == 0 {
                libc::alarm(120);
                libc::_exit((number() != 0).into());
            }
            assert_eq!((libc::waitpid(pid, &raw mut status, 0), status), (pid, 0));
        }
        drop(locked);
        assert_eq!(number(), 7);
        drop(user);
        assert_eq!(number(), 0);
    }
}
