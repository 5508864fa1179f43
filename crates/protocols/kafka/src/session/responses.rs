//! The way back to a client: responses leave in the order of the requests. Owns how they are written.

use std::io::{self, IoSlice};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use thetis_net::Connection;
use thetis_net::memory::{Held, PACE_INTERVAL, SMALL_BYTES, STALL_MAX};
use thetis_net::window::Slot;
use tokio::io::{AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::sync::{Notify, mpsc, watch};

use super::gaps::Gaps;
use super::login::UNFRAMED;
use super::misdirected::Misdirected;
use super::throttle::Mute;
use super::{Outstanding, RequestContext, SessionError};
use crate::api::{Consumer, Reply};
use crate::broker::Broker;
use crate::charge::{Current, Load};
use crate::listener::Listener;
use crate::wire::{ApiKey, ErrorCode, Outcome, Outgoing, Response, SaslAuthenticateResponse};

/// The way back to the client.
pub(super) struct Responses {
    pub(super) broker: Arc<Broker>,
    pub(super) listener: Arc<Listener>,
    pub(super) consumer: Consumer,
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
        let (mut misdirected, mut gaps) = (Misdirected::default(), Gaps::default());
        while let Some((request, _slot)) = outstanding.recv().await {
            self.write(request, &mut writer, &mut misdirected, &mut gaps).await?;
            self.waiting.fetch_sub(1, Ordering::AcqRel);
        }
        Ok(())
    }

    /// Waits for the response to a request and sends it.
    async fn write(
        &self,
        outstanding: Outstanding,
        writer: &mut WriteHalf<Connection>,
        misdirected: &mut Misdirected,
        gaps: &mut Gaps,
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
            let is_cut_off = || self.broker.catalog.leadership.is_cut_off();
            let mut is_in_vain = api == ApiKey::Metadata && misdirected.keeps_looking_up(now);
            if !self.listener.is_for_nodes && misdirected.note(&response, now, is_cut_off) {
                return Err(SessionError::Misdirected);
            }
            if let Response::Produce(response) = &mut response {
                let is_librdkafka = self.consumer.is_librdkafka();
                if is_librdkafka || self.broker.catalog.leadership.may_have_other_leaders() {
                    gaps.make_retriable(response, is_librdkafka);
                }
            }
            if let Some(other) = &self.listener.other {
                other.readdress(&self.broker.cluster, &mut response);
            }
            let outgoing = match response {
                Response::SaslAuthenticate(body) if version == UNFRAMED => unframed(&body).into(),
                Response::Fetch(body) => Outgoing::of_fetch(body, version, correlation_id)?,
                response => {
                    let (frame, outcome) = response.encode_with_outcome(version, correlation_id)?;
                    self.note(api, outcome);
                    is_in_vain |= matches!(outcome, Outcome::Failed(_));
                    frame.into()
                }
            };
            let held = match held {
                None => self.room_for(outgoing.len_bytes()).await?,
                held => held,
            };
            self.current.release();
            write_frame(writer, outgoing, |stalled| self.is_in_the_way(stalled)).await?;
            drop(held);
            // Clients repeat such a request on the connection that they have, for as long as they have it.
            if is_in_vain && self.is_better_closed() {
                return Err(SessionError::Misdirected);
            }
        }
        self.current.release();
        Ok(())
    }

    /// Whether another node may serve the client better, and closing loses no response that this one could still give.
    fn is_better_closed(&self) -> bool {
        let leadership = &self.broker.catalog.leadership;
        let is_last = self.waiting.load(Ordering::Acquire) == 1;
        !self.listener.is_for_nodes
            && ((is_last && leadership.lacks_metadata()) || leadership.is_cut_off())
    }

    /// A request of another node is counted there, with its client's.
    fn note(&self, api: ApiKey, outcome: Outcome) {
        let (outcomes, kind) = (&self.broker.settings.clients.outcomes, ("kafka", api.name()));
        match outcome {
            _ if self.listener.is_for_nodes => {}
            Outcome::Served => outcomes.succeeded(kind),
            Outcome::Failed(code) => outcomes.failed(kind, &code),
            Outcome::Refused => {}
        }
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

async fn write_frame(
    writer: &mut (impl AsyncWrite + Unpin),
    mut outgoing: Outgoing,
    is_in_the_way: impl Fn(Duration) -> bool + Copy,
) -> Result<(), SessionError> {
    while let Some(mut slices) = outgoing.next_write() {
        let mut rest = &mut slices[..];
        while !rest.is_empty() {
            match unless_stalled(writer.write_vectored(rest), is_in_the_way).await? {
                0 => return Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                written => IoSlice::advance_slices(&mut rest, written),
            }
        }
    }
    // Encrypted bytes may wait behind the writer.
    unless_stalled(writer.flush(), is_in_the_way).await
}

/// Waits for `write`. Fails if the client stalls while it holds memory that other clients need.
async fn unless_stalled<T>(
    write: impl Future<Output = io::Result<T>>,
    is_in_the_way: impl Fn(Duration) -> bool,
) -> Result<T, SessionError> {
    let (mut write, mut stalled) = (pin!(write), Duration::ZERO);
    // PERF: most writes need no timer.
    if let Some(done) = write.as_mut().now_or_never() {
        return Ok(done?);
    }
    loop {
        match tokio::time::timeout(PACE_INTERVAL, write.as_mut()).await {
            Ok(done) => return Ok(done?),
            Err(_elapsed) => stalled += PACE_INTERVAL,
        }
        if is_in_the_way(stalled) {
            return Err(SessionError::Stalled(stalled));
        }
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::testing::WAIT_MAX;

    use super::*;

    #[tokio::test]
    async fn a_client_also_stalls_if_the_rest_waits_in_a_buffer_as_with_tls() {
        let (socket, _client) = tokio::io::duplex(1);
        let (mut writer, frame) = (tokio::io::BufWriter::new(socket), vec!["response".into()]);
        let written =
            tokio::time::timeout(WAIT_MAX, write_frame(&mut writer, frame.into(), |_| true));
        assert!(matches!(written.await, Ok(Err(SessionError::Stalled(_)))));
    }
}
