//! The way back to a client: responses leave in the order of the requests. Owns how they are written, and for how long a
//! client that is over its quota is not listened to.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use thetis_access::Meter;
use thetis_net::Attended;
use thetis_net::memory::{Memory, STALL_MAX};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};

use super::login::UNFRAMED;
use super::throttle::{taken_bytes, tell};
use super::{Asked, Outstanding, SessionError};
use crate::api::Reply;
use crate::broker::Broker;
use crate::listener::Listener;
use crate::wire::{ErrorCode, Response, SaslAuthenticateResponse};

/// Segments handed to the system in one write.
const WRITE_SEGMENTS_MAX: usize = 256;

/// The way back to the client.
pub(super) struct Responses {
    pub(super) broker: Arc<Broker>,
    pub(super) listener: Arc<Listener>,
    pub(super) connection: Attended,
    /// Requests whose responses are not written.
    pub(super) waiting: AtomicUsize,
    /// Those of them before which no Produce may run ahead.
    pub(super) behind: AtomicUsize,
    /// When the client is listened to again, in milliseconds of the monotonic clock; over its quota, it has to wait.
    pub(super) muted_until_ms: AtomicU64,
}

impl Responses {
    /// Whether a request waits for its response.
    pub(super) fn are_awaited(&self) -> bool {
        self.waiting.load(Ordering::Acquire) > 0
    }

    pub(super) async fn write_all(
        &self,
        mut outstanding: mpsc::Receiver<Outstanding>,
    ) -> Result<(), SessionError> {
        while let Some(request) = outstanding.recv().await {
            self.write(request).await?;
            self.waiting.fetch_sub(1, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Counts what a client has sent or taken; returns how long it is not listened to.
    pub(super) fn count(&self, meter: &Meter, bytes: usize, now: Duration) -> Duration {
        if bytes == 0 {
            return Duration::ZERO;
        }
        let wait = meter.count(bytes, now);
        if !wait.is_zero() {
            let until = u64::try_from((now + wait).as_millis()).unwrap_or(u64::MAX);
            self.muted_until_ms.fetch_max(until, Ordering::Relaxed);
        }
        wait
    }

    /// Waits until the client is listened to; false when the node stops before.
    pub(super) async fn unmuted(&self, stop: &mut watch::Receiver<bool>) -> bool {
        let until = self.muted_until_ms.load(Ordering::Relaxed);
        if until == 0 {
            return true;
        }
        let now = self.broker.catalog.environment().clock.monotonic();
        let wait = Duration::from_millis(until).saturating_sub(now);
        tokio::select! {
            () = thetis_net::told_to_stop(stop) => false,
            () = tokio::time::sleep(wait) => true,
        }
    }

    /// Waits for the response to a request and sends it.
    pub(super) async fn write(&self, outstanding: Outstanding) -> Result<(), SessionError> {
        let Outstanding { asked, reply, blocks } = outstanding;
        let Asked { api, arrived, version, correlation_id, metered } = asked;
        let reply = reply.await;
        let now = self.broker.catalog.environment().clock.monotonic();
        self.broker.request_times.record(api, now.saturating_sub(arrived));
        if blocks {
            self.behind.fetch_sub(1, Ordering::AcqRel);
        }
        let mut reply = reply?;
        if let (Some((wait, meter)), Some(reply)) = (metered, &mut reply) {
            let wait = wait.max(self.count(&meter, taken_bytes(&reply.response), now));
            tell(&mut reply.response, i32::try_from(wait.as_millis()).unwrap_or(i32::MAX));
        }
        if let Some(Reply { mut response, memory: held }) = reply {
            if let Some(other) = &self.listener.other {
                other.readdress(&self.broker.cluster, &mut response);
            }
            let segments = match &response {
                Response::SaslAuthenticate(body) if version == UNFRAMED => unframed(body),
                response => response.encode(version, correlation_id)?,
            };
            drop(response);
            let memory = &self.broker.settings.clients.memory;
            write_segments(&mut &self.connection, segments, memory).await?;
            drop(held);
        }
        Ok(())
    }
}

/// The response to a token that came without header. A refusal has no form there: the connection just ends.
fn unframed(response: &SaslAuthenticateResponse) -> Vec<Bytes> {
    if response.error_code != ErrorCode::None {
        return Vec::new();
    }
    let token = response.auth_bytes.clone();
    let length = i32::try_from(token.len()).unwrap_or(i32::MAX).to_be_bytes();
    vec![Bytes::copy_from_slice(&length), token]
}

/// Writes segments without copying them together.
async fn write_segments(
    writer: &mut (impl AsyncWrite + Unpin),
    segments: Vec<Bytes>,
    memory: &Memory,
) -> Result<(), SessionError> {
    let mut segments = std::collections::VecDeque::from(segments);
    while !segments.is_empty() {
        let slices: Vec<IoSlice<'_>> =
            segments.iter().take(WRITE_SEGMENTS_MAX).map(|segment| IoSlice::new(segment)).collect();
        let mut written = loop {
            match tokio::time::timeout(STALL_MAX, writer.write_vectored(&slices)).await {
                Ok(written) => break written?,
                Err(_elapsed) if memory.is_short_for_answers() => {
                    return Err(SessionError::Stalled("taken"));
                }
                Err(_elapsed) => {}
            }
        };
        if written == 0 && segments.iter().any(|segment| !segment.is_empty()) {
            return Err(io::Error::from(io::ErrorKind::WriteZero).into());
        }
        while let Some(first) = segments.front_mut() {
            if written < first.len() {
                first.advance(written);
                break;
            }
            written -= first.len();
            segments.pop_front();
        }
    }
    // Encrypted bytes may wait behind the writer.
    Ok(writer.flush().await?)
}
