//! Clients that are over their quota: they are answered at once, told how long they have to wait, and not listened to
//! until then (KIP-219). Owns what is counted, and the waiting. The handlers of fetches keep a response within the quota.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use thetis_access::{Caller, Limit, Meter};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::broker::Broker;
use crate::wire::{ApiKey, Response};

/// How often a connection that waits looks whether quotas have changed.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// By what the requests of one connection are counted.
#[derive(Default)]
pub(super) struct Throttle {
    /// The state of quotas and the client id for which the others hold.
    known: Option<(u64, String)>,
    produced: Option<Arc<Meter>>,
    consumed: Option<Arc<Meter>>,
    time: Option<Arc<Meter>>,
}

/// By what one request is counted.
#[derive(Default)]
pub(super) struct Metered {
    /// When the quota allows the bytes that the client has sent, on the monotonic clock.
    sent_until: Duration,
    consumed: Option<Arc<Meter>>,
    time: Option<Arc<Meter>>,
    /// How long a thread has worked on it.
    spent: Duration,
}

impl Throttle {
    /// Counts a request of `bytes` that has just arrived.
    pub(super) fn meter(
        &mut self,
        caller: &Caller,
        (api, bytes): (ApiKey, usize),
        client_id: Option<&str>,
        now: Duration,
    ) -> Metered {
        // A client may ask for the versions before it has said who it is.
        if !caller.has_quotas() || api == ApiKey::ApiVersions {
            return Metered::default();
        }
        let (generation, client_id) = (caller.generation(), client_id.unwrap_or_default());
        let is_known =
            self.known.as_ref().is_some_and(|(at, id)| *at == generation && id == client_id);
        if !is_known {
            self.known = Some((generation, client_id.to_owned()));
            self.produced = caller.meter(Limit::Produced, client_id);
            self.consumed = caller.meter(Limit::Consumed, client_id);
            self.time = caller.meter(Limit::RequestTime, client_id);
        }
        let produced = self.produced.as_ref().filter(|_| api == ApiKey::Produce);
        let is_fetch = matches!(api, ApiKey::Fetch | ApiKey::ShareFetch);
        Metered {
            sent_until: produced.map_or(now, |meter| now.saturating_add(meter.count(bytes, now))),
            consumed: self.consumed.clone().filter(|_| is_fetch),
            time: self.time.clone(),
            spent: Duration::ZERO,
        }
    }
}

impl Metered {
    /// How long the client has to wait for the bytes that it has sent.
    pub(super) fn wait(&self, now: Duration) -> Duration {
        self.sent_until.saturating_sub(now)
    }

    /// Does a part of the request's work, and notes how long that has held a thread.
    pub(super) fn timed<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let began = self.time.is_some().then(Instant::now);
        let done = work();
        self.spent += began.map_or(Duration::ZERO, |began| began.elapsed());
        done
    }

    /// The same for work that waits in between. The waiting does not count.
    pub(super) async fn timed_async<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        std::future::poll_fn(|context| self.timed(|| work.as_mut().poll(context))).await
    }

    /// Counts the time and the response. Returns how long the client has to wait, and tells it in the response.
    pub(super) fn finish(self, response: Option<&mut Response>, now: Duration) -> Duration {
        let mut wait = self.wait(now);
        if let Some(meter) = self.time {
            let micros = usize::try_from(self.spent.as_micros()).unwrap_or(usize::MAX);
            wait = wait.max(meter.count(micros, now));
        }
        let Some(response) = response else { return wait };
        if let Some(meter) = self.consumed {
            wait = wait.max(meter.count(taken_bytes(response), now));
        }
        if !wait.is_zero() {
            response.set_throttle_time(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX));
        }
        wait
    }
}

/// Bytes of records that a client is sent.
fn taken_bytes(response: &Response) -> usize {
    if let Response::ShareFetch(body) = response {
        let partitions = body.responses.iter().flat_map(|topic| &topic.partitions);
        return partitions.map(|partition| partition.records.len_bytes()).sum();
    }
    let Response::Fetch(body) = response else { return 0 };
    let partitions = body.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.records.len_bytes()).sum()
}

/// For how long a connection is not listened to.
#[derive(Default)]
pub(super) struct Mute {
    /// In milliseconds of the monotonic clock; 0 if it is listened to.
    until_ms: AtomicU64,
    /// [`thetis_access::Access::generation`] when that was last raised.
    generation: AtomicU64,
}

impl Mute {
    /// Has the connection wait for at least `wait` from `now` on.
    pub(super) fn extend(&self, broker: &Broker, wait: Duration, now: Duration) {
        if !wait.is_zero() {
            let until = u64::try_from(now.saturating_add(wait).as_millis()).unwrap_or(u64::MAX);
            self.until_ms.fetch_max(until, Ordering::Relaxed);
            self.generation.store(broker.access.generation(), Ordering::Relaxed);
        }
    }

    /// Waits until the client is listened to; false when the node stops before. A change of quotas ends the wait, which
    /// may be for hours. A client that is still over its quota waits again after its next request.
    pub(super) async fn ended(&self, broker: &Broker, stop: &mut watch::Receiver<bool>) -> bool {
        loop {
            let until = self.until_ms.load(Ordering::Relaxed);
            if until == 0 {
                return true;
            }
            let now = broker.catalog.environment().clock.monotonic();
            let left = Duration::from_millis(until).saturating_sub(now);
            let has_changed = broker.access.generation() != self.generation.load(Ordering::Relaxed);
            if left.is_zero() || has_changed {
                self.until_ms.store(0, Ordering::Relaxed);
                return true;
            }
            tokio::select! {
                () = thetis_net::told_to_stop(stop) => return false,
                () = tokio::time::sleep(left.min(LOOK_EVERY)) => {}
            }
        }
    }
}
