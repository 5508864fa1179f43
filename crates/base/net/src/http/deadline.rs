//! When an HTTP connection that makes no progress is closed. hyper's own timeout cannot tell an idle connection from a
//! slow head, and does not notice a client that stops reading.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Timeouts;
use crate::Connection;

/// What a connection waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The rest of a request's head.
    Head,
    /// The body, which has its own timeout, and the handler.
    Handling,
    /// The client, to read the response or to send the next request.
    Idle,
}

/// The phase of one connection, and since when. Clones share it.
#[derive(Clone)]
pub(super) struct Deadline {
    timeouts: Timeouts,
    state: watch::Sender<(Phase, Instant)>,
}

impl Deadline {
    pub(super) fn new(timeouts: Timeouts) -> Deadline {
        Deadline { timeouts, state: watch::Sender::new((Phase::Head, Instant::now())) }
    }

    pub(super) fn enter(&self, phase: Phase) {
        self.state.send_replace((phase, Instant::now()));
    }

    fn enter_if_idle(&self, phase: Phase) {
        let is_idle = self.state.borrow().0 == Phase::Idle;
        if is_idle {
            self.enter(phase);
        }
    }

    /// How long the client has taken no byte of a response.
    pub(super) fn stalled_for(&self) -> std::time::Duration {
        self.state.borrow().1.elapsed()
    }

    /// Waits until a phase has taken too long, and says which.
    pub(super) async fn passed(&self) -> Phase {
        let mut state = self.state.subscribe();
        loop {
            let (phase, since) = *state.borrow_and_update();
            let limit = match phase {
                Phase::Head => Some(self.timeouts.head),
                Phase::Handling => None,
                Phase::Idle => Some(self.timeouts.idle),
            };
            // `changed` cannot fail: this is the sender.
            match limit {
                None => drop(state.changed().await),
                Some(limit) => {
                    if tokio::time::timeout_at(since + limit, state.changed()).await.is_err() {
                        return phase;
                    }
                }
            }
        }
    }
}

/// A connection whose traffic moves its deadline.
pub(super) struct Watched {
    pub(super) connection: Connection,
    pub(super) deadline: Deadline,
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.connection).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.deadline.enter_if_idle(Phase::Head);
        }
        read
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    /// Otherwise hyper copies each body into a buffer of its own, and drops the charge with the original.
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.connection).poll_write_vectored(context, slices);
        if matches!(written, Poll::Ready(Ok(1..))) {
            self.deadline.enter_if_idle(Phase::Idle);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}
