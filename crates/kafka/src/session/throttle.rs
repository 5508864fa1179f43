//! Clients that are over their quota: they are answered at once, told how long they have to wait, and not listened to
//! until then (KIP-219). Owns what is counted.

use std::sync::Arc;

use thetis_access::{Caller, Limit, Meter};

use crate::wire::{ApiKey, Response};

/// By what the requests of one connection are counted.
#[derive(Default)]
pub(crate) struct Throttle {
    /// The state of quotas and the client id for which the others hold.
    known: Option<(u64, String)>,
    produced: Option<Arc<Meter>>,
    consumed: Option<Arc<Meter>>,
}

impl Throttle {
    /// By what a request is counted; nothing for most.
    pub(crate) fn meter(
        &mut self,
        caller: &Caller,
        api: ApiKey,
        client_id: Option<&str>,
    ) -> Option<Arc<Meter>> {
        if !matches!(api, ApiKey::Produce | ApiKey::Fetch | ApiKey::ShareFetch)
            || !caller.has_quotas()
        {
            return None;
        }
        let (generation, client_id) = (caller.generation(), client_id.unwrap_or_default());
        let is_known =
            self.known.as_ref().is_some_and(|(at, id)| *at == generation && id == client_id);
        if !is_known {
            self.known = Some((generation, client_id.to_owned()));
            self.produced = caller.meter(Limit::Produced, client_id);
            self.consumed = caller.meter(Limit::Consumed, client_id);
        }
        if api == ApiKey::Produce { self.produced.clone() } else { self.consumed.clone() }
    }
}

/// Bytes of records that a client is sent.
pub(crate) fn taken_bytes(response: &Response) -> usize {
    if let Response::ShareFetch(body) = response {
        let partitions = body.responses.iter().flat_map(|topic| &topic.partitions);
        return partitions.map(|partition| partition.records.len_bytes()).sum();
    }
    let Response::Fetch(body) = response else { return 0 };
    let partitions = body.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.records.len_bytes()).sum()
}

/// Tells a client how long it has to wait.
pub(crate) fn tell(response: &mut Response, wait_ms: i32) {
    match response {
        Response::Produce(body) => body.throttle_time_ms = wait_ms,
        Response::Fetch(body) => body.throttle_time_ms = wait_ms,
        Response::ShareFetch(body) => body.throttle_time_ms = wait_ms,
        _ => {}
    }
}
