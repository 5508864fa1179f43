//! Responses that are sent piece by piece. A piece is made only when the client has taken the one before and its quota allows
//! it. The response ends with an error when the node stops, its session or token ends, or the user loses the right to read.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use futures_util::{Stream, stream};
use thetis_access::rights::Row;
use thetis_access::{Caller, Limit, Resource};
use tokio::sync::SemaphorePermit;

use super::budget;
use crate::api::session::HeldToken;
use crate::api::{Error, Request};
use crate::{Backend, Phase};

/// How soon a source that had nothing is asked again.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Makes the pieces of a response.
pub(super) trait Source: Send + 'static {
    /// May block.
    fn next(&mut self, backend: &Backend) -> Result<Next, Error>;
}

pub(super) enum Next {
    Send(Bytes),
    Wait,
    End,
}

/// It has no backend, which a client that does not read would keep beyond the node's stop.
struct Sending<S> {
    source: S,
    phase: Phase,
    caller: Arc<Caller>,
    row: &'static Row,
    token: Option<HeldToken>,
    topic: String,
    _slot: SemaphorePermit<'static>,
}

pub(super) fn pieces<S: Source>(
    request: &Request,
    topic: String,
    slot: SemaphorePermit<'static>,
    source: S,
) -> impl Stream<Item = Result<Bytes, Error>> + Send + use<S> {
    let (phase, caller) = (request.phase.clone(), request.caller.clone());
    let token = HeldToken::of(request);
    let sending = Sending { source, phase, caller, row: request.row, token, topic, _slot: slot };
    stream::try_unfold(sending, |sending| async move {
        let phase = sending.phase.clone();
        tokio::select! {
            piece = sending.piece() => piece,
            () = phase.stopped() => Err(stopping()),
        }
    })
}

impl<S: Source> Sending<S> {
    async fn piece(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        loop {
            let polled = tokio::task::spawn_blocking(move || (self.poll(), self));
            let (next, sending) = polled.await.map_err(Error::ended_badly)?;
            self = sending;
            match next? {
                Next::Send(bytes) => return Ok(Some((bytes, self))),
                Next::Wait => tokio::time::sleep(POLL_INTERVAL).await,
                Next::End => return Ok(None),
            }
        }
    }

    fn poll(&mut self) -> Result<Next, Error> {
        let backend = self.phase.backend().ok_or_else(stopping)?;
        let count = |bytes| budget::count(&backend, &self.caller, Limit::Consumed, bytes);
        let next = if count(0).is_zero() { self.source.next(&backend)? } else { Next::Wait };
        // After the read, so that nothing is sent that was written after the right was revoked.
        self.caller.attempt(self.row).check(Resource::Topic, &self.topic)?;
        if let Some(token) = &mut self.token {
            token.check(&backend)?;
        }
        if let Next::Send(bytes) = &next {
            count(bytes.len());
        }
        Ok(next)
    }
}

fn stopping() -> Error {
    Error::unavailable("the node is stopping; continue at another node, or later")
}
