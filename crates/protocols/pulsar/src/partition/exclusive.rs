//! Admitting producers, and the epoch of those that have a partition for themselves. The epoch is in metadata before its
//! producer hears of it, so one that was replaced stays fenced after a restart, and on the next leader.

use std::sync::Arc;

use super::{ConnectedProducer, Partition, Producers};
use crate::error::Refused;
use crate::outbox::Outbox;
use crate::wire::{AccessMode, Command, ProducerSuccess};

/// The policy of a partition that has its highest epoch.
const EPOCH: &str = "topicEpoch";

impl Partition {
    /// Takes over the epoch that an earlier process or leader has left. Blocks.
    pub(crate) fn load_epoch(&self) -> Result<(), Refused> {
        let stored = self.mark(EPOCH)?;
        let mut producers = self.producers.lock();
        producers.epoch = producers.epoch.max(stored);
        Ok(())
    }

    /// Makes a producer active, and tells it that it may write.
    pub(super) fn admit(
        self: &Arc<Self>,
        producers: &mut Producers,
        mut producer: ConnectedProducer,
    ) {
        if producer.mode == AccessMode::Shared {
            producer.outbox.send(&Command::ProducerSuccess(producer.success.clone()));
        } else {
            self.set_gate();
            let next = producers.epoch.map_or(0, |it| it.saturating_add(1));
            producers.epoch = producer.epoch.or(Some(next)).max(producers.epoch);
            producer.success.topic_epoch = producers.epoch;
            let this = self.clone();
            let (outbox, id, success) =
                (producer.outbox.clone(), producer.id, producer.success.clone());
            tokio::task::spawn_blocking(move || this.announce(&outbox, id, success));
        }
        producers.active.insert(producer.name.clone(), producer);
    }

    /// Stores the epoch of an active producer, and responds to its request. Blocks.
    fn announce(self: &Arc<Self>, outbox: &Arc<Outbox>, id: u64, success: ProducerSuccess) {
        let stored = self.raise_mark(EPOCH, success.topic_epoch());
        let request_id = success.request_id;
        let producers = self.producers.lock();
        let is_it = |it: &ConnectedProducer| {
            Arc::ptr_eq(&it.outbox, outbox) && it.success.request_id == request_id
        };
        match (producers.active.values().any(is_it), stored) {
            (true, Ok(())) => outbox.send(&Command::ProducerSuccess(success)),
            (true, Err(refused)) => {
                drop(producers);
                self.leave(outbox, id, &success.producer_name);
                outbox.refuse(request_id, refused);
            }
            // It was disconnected meanwhile, and is to ask again.
            (false, _) => outbox.refuse(request_id, Refused::elsewhere()),
        }
    }
}
