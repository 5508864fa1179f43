//! Work that commands share if they were read together: sends start their appends at once, and acknowledgements become one
//! record for each shard. The session submits this work before it waits for anything, and before a command of another kind.

use std::sync::Arc;

use thetis_catalog::Level;
use thetis_cursor::Unwritten;
use thetis_stream::{Appending, Stream};
use thetis_types::OffsetRange;

use super::Session;
use super::produce::PendingReceipt;
use crate::error::Refused;
use crate::partition::subscription::Subscription;
use crate::wire::{Ack, Command};

/// Sends that start together.
const SENDS_MAX: usize = 128;

/// Changes of cursors that share a record.
const CHANGES_MAX: usize = 128;

#[derive(Default)]
pub(super) struct Deferred {
    sends: Vec<PendingReceipt>,
    /// The client's numbers for the consumers in `acks`, sorted. One read limits how many there are.
    consumers: Vec<u64>,
    acks: Vec<(Arc<Subscription>, Unwritten)>,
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
        let Deferred { consumers, acks, entries, .. } = &mut self.deferred;
        let index = consumers.binary_search(&ack.consumer_id).unwrap_or_else(|index| {
            consumers.insert(index, ack.consumer_id);
            acks.insert(index, (subscription.clone(), Unwritten::default()));
            index
        });
        let (_, unwritten) = &mut acks[index];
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

    /// Starts the appends, and queues their receipts behind the earlier ones of their producers.
    pub(super) fn submit_sends(&mut self) {
        if !self.deferred.has_sends() {
            return;
        }
        let mut sends = std::mem::take(&mut self.deferred.sends);
        Appending::start_all(sends.iter_mut().filter_map(PendingReceipt::appending));
        while let Some(queue) = sends.first().map(|it| it.queue) {
            let others = Vec::from_iter(sends.extract_if(.., |it| it.queue != queue));
            let receipts = std::mem::replace(&mut sends, others);
            let send_all = async move {
                for receipt in receipts {
                    receipt.send_when_safe().await;
                }
                None
            };
            self.responses.push(queue, send_all, None);
        }
    }

    /// Cancel safe: acknowledgements stay until their record is appended. A broken connection cancels this, and calls it again.
    async fn submit_acks(&mut self) {
        let acks = &mut self.deferred.acks;
        if acks.is_empty() {
            return;
        }
        self.deferred.consumers.clear();
        let shares = acks.len() > 1 && self.front.catalog.view().level >= Level::SHARED_ACKS;
        acks.retain(|(it, _)| it.is_durable());
        acks.sort_by_key(|(it, _)| it.cursor_log().map(Stream::id));
        while let Some(log) = acks.last().and_then(|(it, _)| it.cursor_log()) {
            let last = acks.iter().rev().take(if shares { CHANGES_MAX } else { 1 });
            let logs = last.filter_map(|(it, _)| it.cursor_log());
            let start = acks.len() - logs.take_while(|it| it.is_same(log)).count();
            if let Err(refused) = Subscription::append_unwritten(&acks[start..]).await {
                acks[start..].iter().for_each(|(it, _)| it.position().note_refusal());
                log_lost_ack(&refused);
            }
            acks.truncate(start);
        }
        (self.deferred.acks, self.deferred.entries) = (Vec::new(), Vec::new());
    }
}

fn log_lost_ack(refused: &Refused) {
    tracing::debug!(why = refused.message, "an acknowledgement was not kept");
}
