//! Work that commands share if they were read together: sends start their appends at once, and the acknowledgements of a consumer
//! become one record. The session submits this work before it waits for anything, and before a command of another kind.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_cursor::Unwritten;
use thetis_stream::Appending;
use thetis_types::OffsetRange;

use super::Session;
use super::produce::PendingReceipt;
use crate::error::Refused;
use crate::partition::subscription::Subscription;
use crate::wire::{Ack, Command};

/// Sends that start together.
const SENDS_MAX: usize = 128;

#[derive(Default)]
pub(super) struct Deferred {
    sends: Vec<PendingReceipt>,
    /// By the client's number for the consumer. One read limits their size.
    acks: BTreeMap<u64, (Arc<Subscription>, Unwritten)>,
    /// A buffer for the entries of one acknowledgement.
    entries: Vec<OffsetRange>,
}

impl Deferred {
    pub(super) fn has_sends(&self) -> bool {
        !self.sends.is_empty()
    }
}

/// Whether no response and no transaction waits for the record of `ack`.
pub(super) fn can_defer(ack: &Ack) -> bool {
    ack.request_id.is_none() && ack.txnid_least_bits.is_none()
}

impl Session {
    pub(super) fn defer_send(&mut self, receipt: PendingReceipt) {
        self.deferred.sends.push(receipt);
        if self.deferred.sends.len() >= SENDS_MAX {
            self.submit_sends();
        }
    }

    /// Applies an acknowledgement in memory.
    pub(super) fn defer_ack(&mut self, ack: &Ack) {
        let Some((id, subscription, _)) = self.consumers.get(&ack.consumer_id) else { return };
        let Deferred { acks, entries, .. } = &mut self.deferred;
        let first = || (subscription.clone(), Unwritten::default());
        let (_, unwritten) = acks.entry(ack.consumer_id).or_insert_with(first);
        if let Err(refused) = subscription.acknowledge_into(*id, ack, entries, unwritten) {
            log_lost_ack(&refused);
        }
    }

    /// Submits the work that `next` cannot join.
    pub(super) async fn submit_before(&mut self, next: Option<&Command>) {
        match next {
            Some(Command::Flow(_)) => {}
            Some(Command::Send(_)) => self.submit_acks().await,
            Some(Command::Ack(ack)) if can_defer(ack) => self.submit_sends(),
            _ => self.submit().await,
        }
    }

    pub(super) async fn submit(&mut self) {
        self.submit_sends();
        self.submit_acks().await;
    }

    /// Starts the appends, and queues their receipts behind all earlier responses.
    pub(super) fn submit_sends(&mut self) {
        if !self.deferred.has_sends() {
            return;
        }
        let mut sends = std::mem::take(&mut self.deferred.sends);
        Appending::start_all(sends.iter_mut().filter_map(PendingReceipt::appending));
        self.queue_response(
            async move {
                for receipt in sends {
                    receipt.send_when_safe().await;
                }
                None
            },
            None,
        );
    }

    async fn submit_acks(&mut self) {
        while let Some((_, (subscription, unwritten))) = self.deferred.acks.pop_first() {
            if let Err(refused) = subscription.append_unwritten(unwritten).await {
                log_lost_ack(&refused);
            }
        }
        self.deferred.entries = Vec::new();
    }
}

fn log_lost_ack(refused: &Refused) {
    tracing::debug!(why = refused.message, "an acknowledgement was not kept");
}
