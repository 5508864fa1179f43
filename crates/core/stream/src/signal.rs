//! A signal that wakes all of its listeners, and wakes them only when it is raised.
//!
//! SUBTLE: `event_listener` is designed for locks. A listener that is dropped after it was notified
//! passes its notification to the next one. Two tasks that each replace their listener when they
//! wake would then wake each other forever. A [`Listener`] does not pass notifications on. No
//! notification is lost, because a signal always notifies all listeners.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use event_listener::{Event, EventListener, Listener as _};
use thetis_types::thread::{self, Thread};

/// Tells any number of tasks and threads that something has changed.
#[derive(Debug, Default)]
pub struct Signal(Event);

/// A future that completes when its signal is next raised. It may be dropped at any time.
#[derive(Debug)]
#[must_use = "a listener does nothing unless it is awaited"]
pub struct Listener(Option<EventListener>);

impl Signal {
    /// Starts to listen. Call this before checking the state, so that no change falls between the check and the wait.
    pub fn listen(&self) -> Listener {
        Listener(Some(self.0.listen()))
    }

    /// Wakes all listeners that exist now.
    pub fn raise(&self) {
        self.0.notify(usize::MAX);
    }

    /// How many listeners exist now.
    #[must_use]
    pub fn listener_count(&self) -> usize {
        self.0.total_listeners()
    }
}

impl Future for Listener {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if let Some(listener) = &mut self.0 {
            std::task::ready!(Pin::new(listener).poll(context));
            self.0 = None;
        }
        Poll::Ready(())
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(listener) = self.0.take() {
            listener.discard();
        }
    }
}

/// Wakes a thread that blocks.
pub(crate) struct Unpark(pub(crate) Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks until `listener` fires, or for about `most`. Returns whether it fired.
pub(crate) fn block_on(mut listener: Listener, most: Option<Duration>) -> bool {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut context = Context::from_waker(&waker);
    // Consume a wake-up left over from an earlier wait.
    thread::park_timeout(Duration::ZERO);
    let mut is_over = false;
    while Pin::new(&mut listener).poll(&mut context).is_pending() {
        match most {
            _ if is_over => return false,
            Some(most) => thread::park_timeout(most),
            None => thread::park(),
        }
        is_over = most.is_some();
    }
    true
}
