//! From the body of a request to the request, within the node's memory. A large one is decoded off the threads that serve
//! others, and none stays decoded while it waits for memory.

use bytes::Bytes;
use thetis_net::memory::USUAL_REQUEST_BYTES_MAX;

use super::SessionError;
use super::responses::Responses;
use crate::api::cost::{self, ELEMENT_BYTES};
use crate::charge::Charge;
use crate::wire::{ApiKey, DecodeError, DecodeFault, Request};

/// Elements of a request that is decoded on a thread that serves others.
pub(super) const USUAL_ELEMENTS_MAX: usize = USUAL_REQUEST_BYTES_MAX / ELEMENT_BYTES;

/// What a request may cost however small the budget is. With a larger one, it may cost half of that.
const COST_BYTES_MAX: usize = 256 << 20;

/// A request that is not decoded yet.
pub(super) struct Encoded<'a> {
    pub(super) responses: &'a Responses,
    pub(super) api: ApiKey,
    pub(super) version: i16,
    pub(super) body: Bytes,
}

#[expect(clippy::large_enum_variant, reason = "nearly all are the large one")]
enum Attempt {
    Charged(Request, Charge),
    NeedsBytes(usize),
}

impl Encoded<'_> {
    pub(super) async fn decode(self) -> Result<(Request, Charge), SessionError> {
        let Responses { broker, listener, load, .. } = self.responses;
        // Nodes ask on behalf of requests that hold memory, so two nodes could wait for each other.
        if listener.is_for_nodes {
            return Ok((Request::decode(self.api, self.version, self.body)?, load.charge(0, None)));
        }
        let clients = &broker.settings.clients;
        let is_small = self.api == ApiKey::Produce || self.body.len() <= USUAL_REQUEST_BYTES_MAX;
        let attempt = match is_small.then(|| self.attempt(USUAL_ELEMENTS_MAX)) {
            None
            | Some(Err(SessionError::Decode(DecodeError {
                fault: DecodeFault::Elements(_),
                ..
            }))) => {
                clients.turns.long(|| self.attempt(self.cost_bytes_max() / ELEMENT_BYTES)).await?
            }
            Some(attempt) => attempt?,
        };
        let (request, charge) = match attempt {
            Attempt::Charged(request, charge) => (Some(request), charge),
            Attempt::NeedsBytes(bytes) => {
                (None, load.charge(bytes, Some(clients.memory.decoded(bytes).await)))
            }
        };
        if load.is_large() {
            // The session is polled on a thread of its own from now on.
            tokio::task::yield_now().await;
        }
        let request = request.map_or_else(|| self.decoded(usize::MAX).map(|it| it.0), Ok)?;
        Ok((request, charge))
    }

    fn attempt(&self, elements_max: usize) -> Result<Attempt, SessionError> {
        let Responses { broker, load, .. } = self.responses;
        let (request, asked) = self.decoded(elements_max)?;
        if asked > self.cost_bytes_max() {
            return Err(SessionError::Costly {
                api: self.api,
                bytes: asked,
                max: self.cost_bytes_max(),
            });
        }
        // A slice keeps the whole frame. Batches leave theirs while its own memory is still held.
        let frame = if self.api == ApiKey::Produce { 0 } else { self.body.len() };
        let bytes = asked + frame + cost::listed_bytes(broker, &request, self.version);
        Ok(match load.try_charge(&broker.settings.clients, bytes) {
            Some(charge) => Attempt::Charged(request, charge),
            None => Attempt::NeedsBytes(bytes),
        })
    }

    /// The request, and the bytes that it asks for.
    fn decoded(&self, elements_max: usize) -> Result<(Request, usize), DecodeError> {
        let (mut request, size) =
            Request::decode_within(self.api, self.version, self.body.clone(), elements_max)?;
        cost::drop_repeats(&mut request);
        let bytes = cost::asked_bytes(&request, size);
        Ok((request, bytes))
    }

    fn cost_bytes_max(&self) -> usize {
        COST_BYTES_MAX.max(self.responses.broker.settings.clients.memory.bytes_max() / 2)
    }
}
