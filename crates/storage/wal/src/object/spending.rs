//! Counts each log's requests to the object store since the engine was opened. This module splits
//! shared requests among logs and bounds its own memory. It knows no prices.

use std::collections::BTreeMap;

use thetis_object::Request;
use thetis_object::metered::{Purpose, RequestCount};
use thetis_types::sync::Mutex;

use crate::{LogId, Spending};

/// Maximum counters, one for each log, purpose and kind of request, at about 50 bytes each. Enough
/// for 100 000 logs that are written, merged and read. Further requests appear only in the engine's
/// metrics.
const ENTRIES_MAX: usize = 1 << 19;

const MILLION: u64 = 1_000_000;

/// Request counts for each log.
#[derive(Default)]
pub(crate) struct Ledger {
    entries: Mutex<BTreeMap<(LogId, Purpose, Request), Spent>>,
}

#[derive(Clone, Copy, Default)]
struct Spent {
    millionths: u64,
    bytes: u64,
}

impl Ledger {
    /// Splits the requests in `asked` among `logs`, in proportion to their bytes.
    pub(crate) fn share(&self, purpose: Purpose, asked: &[RequestCount], logs: &[(LogId, u64)]) {
        let all: u64 = logs.iter().map(|(_, bytes)| bytes).sum();
        let mut entries = self.entries.lock();
        let mut before = 0;
        for (log, bytes) in logs.iter().filter(|(_, bytes)| *bytes > 0) {
            let after = before + bytes;
            // Round the cumulative shares, so that the parts add up to the whole.
            let part = |whole: u64| part(whole, after, all) - part(whole, before, all);
            for RequestCount { request, requests, bytes } in asked {
                let key = (*log, purpose, *request);
                if entries.len() >= ENTRIES_MAX && !entries.contains_key(&key) {
                    continue;
                }
                let spent = entries.entry(key).or_default();
                spent.millionths += part(requests * MILLION);
                spent.bytes += part(*bytes);
            }
            before = after;
        }
    }

    /// The requests charged to one log.
    pub(crate) fn of(&self, log: LogId) -> Vec<Spending> {
        let entries = self.entries.lock();
        let from = (log, Purpose::FIRST, Request::ALL[0]);
        let its = entries.range(from..).take_while(|((id, ..), _)| *id == log);
        let spending = its.map(|((_, purpose, request), spent)| Spending {
            purpose: *purpose,
            request: *request,
            millionths: spent.millionths,
            bytes: spent.bytes,
        });
        spending.collect()
    }

    /// Drops the counters of a deleted log.
    pub(crate) fn forget(&self, log: LogId) {
        for Spending { purpose, request, .. } in self.of(log) {
            self.entries.lock().remove(&(log, purpose, request));
        }
    }
}

fn part(whole: u64, of: u64, all: u64) -> u64 {
    let part = u128::from(whole) * u128::from(of) / u128::from(all);
    u64::try_from(part).expect("a part is not more than the whole")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_for_many_is_shared_by_bytes_to_the_last_millionth() {
        let ledger = Ledger::default();
        let asked = [RequestCount { request: Request::Create, requests: 1, bytes: 1_000 }];
        let logs: Vec<(LogId, u64)> = [1, 2, 4, 0].map(|bytes| (LogId(bytes), bytes)).to_vec();
        ledger.share(Purpose::Wal, &asked, &logs);
        ledger.share(Purpose::Read, &asked, &logs[..1]);
        let of = |log| -> Vec<_> {
            let spent = ledger.of(LogId(log)).into_iter();
            spent.map(|it| (it.purpose, it.millionths, it.bytes)).collect()
        };
        assert_eq!(of(1), [(Purpose::Wal, 142_857, 142), (Purpose::Read, MILLION, 1_000)]);
        assert_eq!(of(2), [(Purpose::Wal, 285_714, 286)]);
        assert_eq!(of(4), [(Purpose::Wal, 571_429, 572)]);
        assert_eq!(of(0), []);
        ledger.forget(LogId(1));
        assert_eq!((of(1).len(), of(2).len()), (0, 1));
    }
}
