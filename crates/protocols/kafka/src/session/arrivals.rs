//! The bytes that a client sends. Owns the wait for more, which also ends when the client is idle or the node stops.

use std::time::Duration;

use bytes::BytesMut;
use thetis_net::Standing;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::SessionError;

/// Room made for arriving bytes at a time.
pub(super) const READ_BYTES: usize = 64 << 10;

/// With less room than this, more is made. Requests that wait for their responses still use the buffer, so it is a new one.
const ROOM_BYTES_MIN: usize = 16 << 10;

pub(super) struct Arrivals<R> {
    reader: R,
    /// Bytes that arrived and were not taken yet.
    pub(super) buffer: BytesMut,
    pub(super) stop: watch::Receiver<bool>,
    pub(super) idle_max: Duration,
    stopped: Standing,
    /// PERF: it is not set for each wait. It ends early, and is then set for the rest of the time.
    idle_timer: Standing,
}

impl<R: AsyncRead + Unpin> Arrivals<R> {
    pub(super) fn new(reader: R, stop: watch::Receiver<bool>, idle_max: Duration) -> Arrivals<R> {
        let mut watched = stop.clone();
        Arrivals {
            reader,
            buffer: BytesMut::new(),
            stop,
            idle_max,
            stopped: Standing::new(async move { thetis_net::told_to_stop(&mut watched).await }),
            idle_timer: Standing::new(async {}),
        }
    }

    pub(super) fn set_idle_max(&mut self, idle_max: Duration) {
        if std::mem::replace(&mut self.idle_max, idle_max) > idle_max {
            self.idle_timer = Standing::new(async {});
        }
    }

    /// Waits until more has arrived; false when nothing more will, or the node stops.
    pub(super) async fn more(&mut self) -> Result<bool, SessionError> {
        // The front of a buffer that is not shared is still in the processor's cache.
        let is_reused = self.buffer.try_reclaim(READ_BYTES);
        if !is_reused && self.buffer.capacity() - self.buffer.len() < ROOM_BYTES_MIN {
            self.buffer.reserve(READ_BYTES);
        }
        let since = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = &mut self.stopped => return Ok(false),
                count = self.reader.read_buf(&mut self.buffer) => return Ok(count? > 0),
                () = &mut self.idle_timer => {}
            }
            self.idle_timer = match since.checked_add(self.idle_max) {
                Some(end) if end <= Instant::now() => {
                    return Err(SessionError::Idle(self.idle_max));
                }
                Some(end) => Standing::new(sleep_until(end)),
                None => Standing::new(std::future::pending()),
            };
        }
    }
}
