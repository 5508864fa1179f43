//! A channel made of the scheduled locks.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{RecvError, RecvTimeoutError, TrySendError};
use std::time::Duration;

use super::{Condvar, Mutex};

struct Channel<T> {
    inner: Mutex<Inner<T>>,
    moved: Condvar,
    most: usize,
}

struct Inner<T> {
    waiting: VecDeque<T>,
    is_closed: bool,
}

/// As [`std::sync::mpsc::SyncSender`], with a single owner.
pub struct SyncSender<T>(Arc<Channel<T>>);

/// As [`std::sync::mpsc::Receiver`].
pub struct Receiver<T>(Arc<Channel<T>>);

/// A channel in which at most `most` wait.
#[must_use]
pub fn sync_channel<T>(most: usize) -> (SyncSender<T>, Receiver<T>) {
    let inner = Mutex::new(Inner { waiting: VecDeque::new(), is_closed: false });
    let channel = Arc::new(Channel { inner, moved: Condvar::new(), most });
    (SyncSender(Arc::clone(&channel)), Receiver(channel))
}

impl<T> SyncSender<T> {
    /// Sends without waiting.
    ///
    /// # Errors
    /// It is full, or nobody receives.
    pub fn try_send(&self, value: T) -> Result<(), TrySendError<T>> {
        let mut inner = self.0.inner.lock();
        if inner.is_closed {
            return Err(TrySendError::Disconnected(value));
        }
        if inner.waiting.len() >= self.0.most {
            return Err(TrySendError::Full(value));
        }
        inner.waiting.push_back(value);
        drop(inner);
        self.0.moved.notify_one();
        Ok(())
    }
}

impl<T> Receiver<T> {
    /// Waits for the next one.
    ///
    /// # Errors
    /// There will be none.
    pub fn recv(&self) -> Result<T, RecvError> {
        self.next(None).map_err(|_| RecvError)
    }

    /// The same for a limited time.
    ///
    /// # Errors
    /// There will be none, or none came in time.
    pub fn recv_timeout(&self, most: Duration) -> Result<T, RecvTimeoutError> {
        self.next(Some(most))
    }

    fn next(&self, most: Option<Duration>) -> Result<T, RecvTimeoutError> {
        let mut inner = self.0.inner.lock();
        loop {
            if let Some(value) = inner.waiting.pop_front() {
                return Ok(value);
            }
            if inner.is_closed {
                return Err(RecvTimeoutError::Disconnected);
            }
            match most {
                None => self.0.moved.wait(&mut inner),
                Some(most) if self.0.moved.wait_for(&mut inner, most).timed_out() => {
                    return Err(RecvTimeoutError::Timeout);
                }
                Some(_) => {}
            }
        }
    }
}

impl<T> Drop for SyncSender<T> {
    fn drop(&mut self) {
        self.0.inner.lock().is_closed = true;
        self.0.moved.notify_all();
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.0.inner.lock().is_closed = true;
    }
}
