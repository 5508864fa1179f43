//! The materializer's schedule. It contains only streams whose copy in objects lags.

use std::collections::BTreeSet;
use std::time::Duration;

use thetis_types::StreamId;
use thetis_types::clock::Clock;
use thetis_types::sync::{Condvar, Mutex};

/// Streams, ordered by the time at which they are due.
#[derive(Default)]
pub(crate) struct Agenda {
    inner: Mutex<Inner>,
    changed: Condvar,
}

#[derive(Default)]
struct Inner {
    /// Each stream at most once.
    due: BTreeSet<(Duration, StreamId)>,
    is_closed: bool,
}

impl Agenda {
    /// Reschedules `stream` from the time `before` to the time `due`.
    pub(crate) fn set(&self, stream: StreamId, before: Option<Duration>, due: Option<Duration>) {
        if before == due {
            return;
        }
        let mut inner = self.inner.lock();
        if let Some(before) = before {
            inner.due.remove(&(before, stream));
        }
        if let Some(due) = due {
            inner.due.insert((due, stream));
            if inner.due.first() == Some(&(due, stream)) {
                self.changed.notify_one();
            }
        }
    }

    /// Removes and returns a stream that is due at `now`.
    pub(crate) fn take(&self, now: Duration) -> Option<StreamId> {
        let mut inner = self.inner.lock();
        inner.due.first().filter(|(due, _)| *due <= now)?;
        inner.due.pop_first().map(|(_, stream)| stream)
    }

    /// Waits for a stream that is due; `None` when the agenda was closed.
    pub(crate) fn wait(&self, clock: &dyn Clock) -> Option<StreamId> {
        let mut inner = self.inner.lock();
        loop {
            if inner.is_closed {
                return None;
            }
            let now = clock.monotonic();
            match inner.due.first() {
                Some((due, _)) if *due <= now => {
                    // Wake another thread for the next stream.
                    self.changed.notify_one();
                    return inner.due.pop_first().map(|(_, stream)| stream);
                }
                Some((due, _)) => {
                    let wait = due.saturating_sub(now);
                    let _ = self.changed.wait_for(&mut inner, wait);
                }
                None => self.changed.wait(&mut inner),
            }
        }
    }

    /// Closes the agenda and wakes all waiting threads.
    pub(crate) fn close(&self) {
        self.inner.lock().is_closed = true;
        self.changed.notify_all();
    }
}
