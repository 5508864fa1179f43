//! Charges the large responses of one listener until they are sent. A listener gets a quarter of the node's memory for responses,
//! so its slow clients hold up neither consumers nor another listener. A body that comes in pieces charges these itself.

use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::response::Response;
use hyper::body::Body as _;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::deadline::Deadline;
use crate::memory::{Memory, PACE_INTERVAL, SMALL_BYTES};

/// A listener's share is this fraction of the whole budget.
const SHARE_DIVISOR: usize = 8;

/// How long a response waits for room.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// While one waits: how long a client may take no byte of a charged response.
pub(super) const STALL_MAX: Duration = Duration::from_secs(5);

/// What a client is told in place of a response without room.
pub(super) const NO_ROOM: &str = "the request was served, but the node has no memory for the response now (clients.memory); send it again";

/// Among the extensions of a response: its request must not be repeated, so it waits for room however long that takes. Only
/// for a listener with few connections.
#[derive(Clone, Copy, Debug)]
pub struct Unrepeatable;

pub(super) struct Outbox {
    memory: Memory,
    /// Of each of the two below, in units of [`SMALL_BYTES`].
    units_max: usize,
    sending: Arc<Semaphore>,
    waiting: Semaphore,
}

/// The charged responses of one connection: each has a clone.
#[derive(Default)]
pub(super) struct Unsent(Arc<()>);

impl Outbox {
    pub(super) fn new(memory: Memory) -> Outbox {
        let units_max = (memory.bytes_max() / SHARE_DIVISOR / SMALL_BYTES).max(1);
        let sending = Arc::new(Semaphore::new(units_max));
        Outbox { memory, units_max, sending, waiting: Semaphore::new(units_max) }
    }

    /// The response with its charge; none if there is no room.
    pub(super) async fn charge(&self, response: Response, unsent: &Unsent) -> Option<Response> {
        if response.body().size_hint().exact().is_none_or(|it| it <= SMALL_BYTES as u64) {
            return Some(response);
        }
        let (head, body) = response.into_parts();
        let body = to_bytes(body, usize::MAX).await.ok()?;
        let units = u32::try_from((body.len() / SMALL_BYTES).min(self.units_max)).ok()?;
        let room = async {
            let share = self.sending.clone().acquire_many_owned(units).await;
            let counted = body.len().min(self.units_max * SMALL_BYTES);
            (share, self.memory.whole_answer(counted).await, unsent.0.clone())
        };
        let charge = if head.extensions.get::<Unrepeatable>().is_some() {
            let _place = self.waiting.acquire_many(units).await;
            room.await
        } else {
            let place = self.waiting.try_acquire_many(units);
            timeout(if place.is_ok() { WAIT_MAX } else { Duration::ZERO }, room).await.ok()?
        };
        Some(Response::from_parts(head, Body::from(charged(body, charge))))
    }

    /// Ends when the client has stopped reading a charged response while another one waits.
    pub(super) async fn stalled(&self, unsent: &Unsent, deadline: &Deadline) {
        loop {
            // Polled after the connection, in the same task, so it sees each new response without a waker.
            let is_charged = || Arc::strong_count(&unsent.0) > 1;
            std::future::poll_fn(|_| if is_charged() { Poll::Ready(()) } else { Poll::Pending })
                .await;
            sleep(PACE_INTERVAL).await;
            let is_short = self.waiting.available_permits() < self.units_max
                || self.memory.is_short_for_answers();
            if is_short && is_charged() && deadline.stalled_for() >= STALL_MAX {
                return;
            }
        }
    }
}

/// The same bytes, which keep `charge` until the last of them is sent.
pub fn charged(bytes: Bytes, charge: impl Send + 'static) -> Bytes {
    struct Charged<C>(Bytes, C);
    impl<C> AsRef<[u8]> for Charged<C> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Charged(bytes, charge))
}
