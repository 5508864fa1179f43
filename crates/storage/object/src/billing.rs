//! Counts every request that this process sends to a bucket, whichever store was opened for it. Owns the totals, and the
//! streams' shares of the requests that are made outside the object log, which has a ledger of its own. Knows no prices.
//!
//! Every call of a store blocks, so the calling thread says who pays. No wrapper of a store has to pass that on.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use thetis_os::PerProcess;
use thetis_types::StreamId;

use crate::Request;
use crate::metered::{Purpose, RequestCount};

/// Counters of streams, at about 60 bytes each. Further requests appear only in the totals.
const COUNTERS_MAX: usize = 1 << 17;
const MILLION: u64 = 1_000_000;

/// Millionths of requests, and bytes. The totals have no stream.
type Counters = BTreeMap<(Option<StreamId>, Purpose, Request), (u64, u64)>;

/// Not a lock of the simulation: several simulations of one process share it.
static COUNTERS: PerProcess<Mutex<Counters>> = PerProcess::new(Mutex::default);

thread_local! {
    static PAYER: RefCell<Payer> = RefCell::new(Payer::new(Purpose::Other, []));
    /// All requests and bytes of this thread, by kind.
    static SENT: RefCell<[(u64, u64); Request::ALL.len()]> = RefCell::default();
}

/// What requests are made for.
#[derive(Clone, Debug)]
pub struct Payer {
    purpose: Purpose,
    streams: Arc<[(StreamId, u64)]>,
}

impl Payer {
    /// The `streams` share each request in proportion to their weights.
    pub fn new(purpose: Purpose, streams: impl IntoIterator<Item = (StreamId, u64)>) -> Payer {
        Payer { purpose, streams: streams.into_iter().filter(|(_, weight)| *weight > 0).collect() }
    }

    /// The payer of this thread, for work that it hands to other threads.
    #[must_use]
    pub fn current() -> Payer {
        PAYER.try_with(|it| it.borrow().clone()).unwrap_or_else(|_| Payer::new(Purpose::Other, []))
    }

    /// Pays for the requests that `call` makes on this thread, unless it names another payer.
    pub fn pays<T>(&self, call: impl FnOnce() -> T) -> T {
        let _outer = PAYER.try_with(|it| Restore(it.replace(self.clone())));
        call()
    }
}

/// Puts a payer back, also after a panic.
struct Restore(Payer);

impl Drop for Restore {
    fn drop(&mut self) {
        PAYER.set(self.0.clone());
    }
}

fn counters() -> MutexGuard<'static, Counters> {
    COUNTERS.get().lock().unwrap_or_else(PoisonError::into_inner)
}

/// Counts requests and bytes for the payer of this thread.
pub(crate) fn add(request: Request, requests: u64, bytes: u64) {
    if requests == 0 && bytes == 0 {
        return;
    }
    SENT.with_borrow_mut(|sent| {
        sent[request as usize].0 += requests;
        sent[request as usize].1 += bytes;
    });
    let Payer { purpose, streams } = Payer::current();
    let all = streams.iter().map(|(_, weight)| weight).sum::<u64>().max(1);
    let shares = streams.iter().map(|(stream, weight)| (Some(*stream), *weight));
    let mut counters = counters();
    for (stream, weight) in shares.chain([(None, all)]) {
        let key = (stream, purpose, request);
        if stream.is_none() || counters.len() < COUNTERS_MAX || counters.contains_key(&key) {
            let counter = counters.entry(key).or_default();
            counter.0 += (requests * MILLION).saturating_mul(weight) / all;
            counter.1 += bytes.saturating_mul(weight) / all;
        }
    }
}

/// The result of `call`, and the requests that it has made on this thread to buckets and to metered stores.
pub fn counted<T>(call: impl FnOnce() -> T) -> (T, Vec<RequestCount>) {
    let before = SENT.with_borrow(|sent| *sent);
    let result = call();
    let after = SENT.with_borrow(|sent| *sent);
    let counts = Request::ALL.into_iter().map(|request| {
        let (before, after) = (before[request as usize], after[request as usize]);
        RequestCount { request, requests: after.0 - before.0, bytes: after.1 - before.1 }
    });
    (result, counts.filter(|count| count.requests > 0).collect())
}

/// The share of `stream`, or all that this process has sent: purpose, kind, millionths of requests, and bytes.
#[must_use]
pub fn spent(stream: Option<StreamId>) -> Vec<(Purpose, Request, u64, u64)> {
    let counters = counters();
    let from = counters.range((stream, Purpose::FIRST, Request::ALL[0])..);
    let its = from.take_while(|((its, ..), _)| *its == stream);
    its.map(|((_, purpose, request), spent)| (*purpose, *request, spent.0, spent.1)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_payer_shares_a_request_among_its_streams() {
        let (small, large) = (StreamId(1), StreamId(2));
        Payer::new(Purpose::Staging, [(small, 1), (large, 3)]).pays(|| {
            Payer::new(Purpose::Read, []).pays(|| add(Request::Read, 1, 7));
            add(Request::Create, 2, 100);
        });
        add(Request::List, 1, 0);
        assert_eq!(spent(Some(small)), [(Purpose::Staging, Request::Create, MILLION / 2, 25)]);
        assert!(spent(None).contains(&(Purpose::Staging, Request::Create, 2 * MILLION, 100)));
    }
}
