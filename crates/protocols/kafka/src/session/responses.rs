//! The way back to a client: responses leave in the order of the requests. Owns how they are written.

use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use thetis_net::Connection;
use thetis_net::memory::{Held, PACE_INTERVAL, SMALL_BYTES, STALL_MAX};
use thetis_net::window::Slot;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::sync::{Notify, mpsc, watch};

use super::login::UNFRAMED;
use super::throttle::Mute;
use super::{Outstanding, RequestContext, SessionError};
use crate::api::Reply;
use crate::broker::Broker;
use crate::charge::{Current, Load};
use crate::listener::Listener;
use crate::wire::{ApiKey, ErrorCode, Response, SaslAuthenticateResponse};

/// Segments handed to the system in one write.
const WRITE_SEGMENTS_MAX: usize = 256;

/// The way back to the client.
pub(super) struct Responses {
    pub(super) broker: Arc<Broker>,
    pub(super) listener: Arc<Listener>,
    /// Requests whose responses are not written.
    pub(super) waiting: AtomicUsize,
    /// Those of them behind which no other request is taken.
    pub(super) behind: AtomicUsize,
    /// Notified when such a request has its response.
    pub(super) unblocked: Notify,
    pub(super) load: Arc<Load>,
    pub(super) current: Current,
    /// How long a client that is over its quota has to wait.
    pub(super) mute: Mute,
}

impl Responses {
    /// Whether a request waits for its response.
    pub(super) fn are_awaited(&self) -> bool {
        self.waiting.load(Ordering::Acquire) > 0
    }

    /// Waits until a request may be taken; false when the node stops first.
    pub(super) async fn unblocked(&self, stop: &mut watch::Receiver<bool>) -> bool {
        while self.behind.load(Ordering::Acquire) > 0 {
            tokio::select! {
                // A request whose turn came before the stop still gets its response.
                biased;
                () = self.unblocked.notified() => {}
                () = thetis_net::told_to_stop(stop) => return false,
            }
        }
        true
    }

    pub(super) async fn write_all(
        &self,
        mut outstanding: mpsc::Receiver<(Outstanding, Slot)>,
        mut writer: WriteHalf<Connection>,
    ) -> Result<(), SessionError> {
        while let Some((request, _slot)) = outstanding.recv().await {
            self.write(request, &mut writer).await?;
            self.waiting.fetch_sub(1, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Waits for the response to a request and sends it.
    async fn write(
        &self,
        outstanding: Outstanding,
        writer: &mut WriteHalf<Connection>,
    ) -> Result<(), SessionError> {
        let Outstanding { asked, reply, blocks } = outstanding;
        let RequestContext { api, arrived, version, correlation_id, mut metered, charge, .. } =
            asked;
        // These wait for other members. What a group keeps of them counts towards the memory of coordinators.
        let waits = matches!(api, ApiKey::JoinGroup | ApiKey::SyncGroup);
        self.current.set(charge.filter(|_| !waits));
        let reply = metered.timed_async(reply).await;
        let now = self.broker.catalog.environment().clock.monotonic();
        self.broker.request_times.record(api, now.saturating_sub(arrived));
        if blocks {
            self.behind.fetch_sub(1, Ordering::AcqRel);
            self.unblocked.notify_one();
        }
        let mut reply = reply?;
        let wait = metered.finish(reply.as_mut().map(|reply| &mut reply.response), now);
        self.mute.extend(&self.broker, wait, now);
        if let Some(Reply { mut response, memory: held }) = reply {
            if let Some(other) = &self.listener.other {
                other.readdress(&self.broker.cluster, &mut response);
            }
            let segments = match &response {
                Response::SaslAuthenticate(body) if version == UNFRAMED => unframed(body),
                response => response.encode(version, correlation_id)?,
            };
            drop(response);
            let held = match held {
                None => self.room_for(segments.iter().map(Bytes::len).sum()).await?,
                held => held,
            };
            self.current.release();
            write_segments(self, writer, segments).await?;
            drop(held);
        }
        self.current.release();
        Ok(())
    }

    /// Memory for an encoded response, for as long as the client takes to read it.
    async fn room_for(&self, bytes: usize) -> Result<Option<Held>, SessionError> {
        if bytes <= SMALL_BYTES || self.listener.is_for_nodes {
            return Ok(None);
        }
        let memory = &self.broker.settings.clients.memory;
        if let Some(held) = memory.try_whole_answer(bytes) {
            return Ok(Some(held));
        }
        // It exists already, so it needs memory to wait in.
        self.current.release();
        let _waiting = memory.try_decoded(bytes).ok_or(SessionError::NoMemory(bytes))?;
        Ok(Some(memory.whole_answer(bytes).await))
    }

    /// Whether a client that has taken nothing for so long holds memory that others wait for.
    fn is_in_the_way(&self, stalled: Duration) -> bool {
        let memory = &self.broker.settings.clients.memory;
        (self.load.holds_memory() && memory.is_short_for_requests())
            || (stalled >= STALL_MAX && memory.is_short_for_answers())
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
    responses: &Responses,
    writer: &mut WriteHalf<Connection>,
    segments: Vec<Bytes>,
) -> Result<(), SessionError> {
    let mut segments = std::collections::VecDeque::from(segments);
    while !segments.is_empty() {
        let slices: Vec<IoSlice<'_>> =
            segments.iter().take(WRITE_SEGMENTS_MAX).map(|segment| IoSlice::new(segment)).collect();
        let mut stalled = Duration::ZERO;
        let mut written = loop {
            match tokio::time::timeout(PACE_INTERVAL, writer.write_vectored(&slices)).await {
                Ok(written) => break written?,
                Err(_elapsed) => stalled += PACE_INTERVAL,
            }
            if responses.is_in_the_way(stalled) {
                return Err(SessionError::Stalled(stalled));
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
