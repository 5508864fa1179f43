//! The refusal of batches whose records do not fit the schemas of their topic.

use thetis_catalog::{InvalidRecord, Topic, ValidationError};
use thetis_net::Presence;
use thetis_types::Entry;

use super::Refused;
use crate::broker::Broker;
use crate::partition::Partition;
use crate::records::BatchHeader;
use crate::wire::{ErrorCode, RecordError};

/// The repeat of a stored batch passes whatever has changed since: a refusal says that nothing was stored.
pub(super) async fn validate(
    broker: &Broker,
    topic: &Topic,
    partition: &Partition,
    header: &BatchHeader,
    entry: &Entry,
    acks: i16,
) -> Result<(), Refused> {
    let check = || broker.catalog.hooks.validate(topic, entry);
    // A producer that wants no response may close its connection at once.
    let client = if acks == 0 { Presence::default() } else { Presence::current() };
    let checked = client.scope(broker.settings.clients.decode(entry.payload.len(), check));
    let Err(error) = checked.await else {
        return Ok(());
    };
    if partition.is_repeat(header, entry.max_timestamp)? {
        return Ok(());
    }
    let message = Some(error.to_string());
    let (code, records) = match error {
        ValidationError::Invalid(records) => (ErrorCode::InvalidRecord, records),
        // Every producer sends the batch again after this code, and knows that it is not stored.
        ValidationError::Unavailable(_) => {
            partition.expect_again(header)?;
            (ErrorCode::NotEnoughReplicas, Vec::new())
        }
    };
    let named = |InvalidRecord { index, why }| RecordError {
        batch_index: index.cast_signed(),
        batch_index_error_message: Some(why),
    };
    Err(Refused { code, message, records: records.into_iter().map(named).collect() })
}
