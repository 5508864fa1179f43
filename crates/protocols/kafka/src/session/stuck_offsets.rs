//! Notices a producer of librdkafka that hangs in `send_offsets_to_transaction`, so that its connection is closed.
//!
//! 1. Each broker has been down once, as in a rolling restart. The client drops all its brokers, and bootstraps again.
//! 2. It connects to its transaction coordinator again, and sends AddOffsetsToTxn.
//! 3. Its cache still has a dropped broker as the group's coordinator. It waits for that broker, whatever its timeout.
//!
//! The client looks for the coordinator again only when one of its connections opens or closes. In a cluster that has
//! recovered, that takes minutes. A client that was merely slow connects again, and its transaction goes on.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;

use crate::wire::Request;

/// How long a suspected client may be silent.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Producers under suspicion that a node remembers. With one more, it forgets them all.
const SUSPECTS_MAX: usize = 10_000;

/// What the requests of one connection say about the client's cache of group coordinators.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CoordinatorCache {
    Unknown,
    /// It is in use for the first time since the client connected.
    Suspected,
    /// It is new, or has worked. Step 1 would close this connection.
    Sound,
}

impl CoordinatorCache {
    /// `suspects` are producer ids. They outlast the connection, or a slow client would be disconnected in each transaction.
    pub(super) fn after(
        self,
        request: &Request,
        suspects: &Mutex<HashSet<i64>>,
    ) -> CoordinatorCache {
        match (self, request) {
            (Self::Unknown, Request::InitProducerId(it)) if it.producer_id < 0 => Self::Sound,
            (Self::Unknown, Request::AddOffsetsToTxn(it)) => {
                let mut suspects = suspects.lock();
                if suspects.len() >= SUSPECTS_MAX {
                    suspects.clear();
                }
                suspects.insert(it.producer_id);
                Self::Suspected
            }
            (Self::Unknown | Self::Suspected, Request::EndTxn(it)) => {
                // After an abort, AddOffsetsToTxn may have failed.
                let has_worked = suspects.lock().remove(&it.producer_id) && it.committed;
                if has_worked { Self::Sound } else { Self::Unknown }
            }
            _ => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{AddOffsetsToTxnRequest, EndTxnRequest, InitProducerIdRequest};

    #[test]
    fn a_producer_is_suspected_only_until_its_first_commit_of_offsets_after_a_reconnection() {
        let init = |producer_id| InitProducerIdRequest { producer_id, ..Default::default() }.into();
        let offsets = || AddOffsetsToTxnRequest::default().into();
        let end = |committed| EndTxnRequest { committed, ..Default::default() }.into();
        let suspects = Mutex::default();
        let is_suspected = |requests: &[Request]| {
            let cache = requests
                .iter()
                .fold(CoordinatorCache::Unknown, |it, next| it.after(next, &suspects));
            cache == CoordinatorCache::Suspected
        };
        assert!(is_suspected(&[end(true), offsets()]));
        assert!(!is_suspected(&[end(true), offsets()]), "it commits on its next connection");
        assert!(is_suspected(&[offsets(), end(false), init(7), offsets()]));
        assert!(!is_suspected(&[offsets(), end(false)]));
        assert!(!is_suspected(&[offsets(), end(true), offsets()]));
        assert!(!is_suspected(&[init(-1), offsets()]));
    }
}
