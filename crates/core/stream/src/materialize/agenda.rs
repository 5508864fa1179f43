//! Which streams the materializer looks at, and when. Streams that are not behind are not on it.

use std::collections::BTreeSet;
use std::time::Duration;

use thetis_types::StreamId;
use thetis_types::clock::Clock;
use thetis_types::sync::{Condvar, Mutex};

/// Streams by the time at which they want to be looked at.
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
    /// `stream` is moved from `before` to `due`.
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

    /// A stream that is due at `now`; it is on the agenda no more.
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
                    // Somebody else sees to the next one.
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

    /// Nobody looks at anything any more.
    pub(crate) fn close(&self) {
        self.inner.lock().is_closed = true;
        self.changed.notify_all();
    }
}
