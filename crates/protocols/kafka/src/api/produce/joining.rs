//! Takes the partitions of one request into their transaction together (KIP-890). If the coordinator's log waits for objects,
//! each partition would otherwise wait for an upload of its own.

use super::{PRODUCER, known_topic};
use crate::broker::Broker;
use crate::records::BatchHeader;
use crate::transaction::{Partitions, Producer, TRANSACTIONS_TOPIC};
use crate::wire::ProduceTopic;

/// Adds the partitions in which `topics` begin the transaction of `id`.
pub(super) async fn add_all(broker: &Broker, id: &str, topics: &[ProduceTopic], version: i16) {
    let log = broker.catalog.get(TRANSACTIONS_TOPIC);
    let is_slow = log.is_some_and(|it| it.config().profile.needs_objects());
    let (mut first, mut partitions) = (None, Partitions::new());
    for asked in topics {
        let found = known_topic(broker, asked, version);
        let found = found.filter(|it| is_slow || it.config().profile.awaits_objects());
        let Some(topic) = found.filter(|it| PRODUCER.check_topic(it).is_ok()) else { continue };
        for partition in asked.partition_data.iter().filter(|it| topic.place(it.index).is_some()) {
            let header = partition.records.as_ref().and_then(|it| BatchHeader::read(it).ok());
            // Each transaction has an epoch of its own, and so begins at sequence number 0.
            let begins =
                |it: &BatchHeader| it.attributes.is_transactional() && it.base_sequence == 0;
            let Some(header) = header.filter(begins) else { continue };
            let producer = Producer { id: header.producer_id, epoch: header.producer_epoch };
            if *first.get_or_insert(producer) == producer {
                partitions.entry(topic.name.clone()).or_default().insert(partition.index);
            }
        }
    }
    if let Some(producer) = first {
        // Each partition is added once more, and then learns of a refusal.
        let _ = broker.transactions.add_all(id, producer, partitions).await;
    }
}
