//! The fixed limits on what a client names and lists, and their checks (docs/reference/limits.md). They apply to what is
//! new: whatever an earlier release has stored stays usable. Limits that administrators set are in `admission` and `limits`.

use thetis_records::pulsar::KeyValue;

use crate::error::Refused;
use crate::wire::{Producer, Schema, Subscribe};

/// Bytes of the name of a subscription, a producer or a consumer, and of a topic's name as clients write it.
pub(crate) const NAME_BYTES_MAX: usize = 1 << 10;

/// Properties of a subscription or a schema, or metadata of a producer or a consumer; and the bytes of their text.
const PAIRS_MAX: usize = 1_000;
const PAIRS_BYTES_MAX: usize = 64 << 10;

/// Bytes of memory for one of them, besides its text.
const PAIR_BYTES: usize = 128;

/// Bytes of a schema: what a record of metadata can hold.
const SCHEMA_BYTES_MAX: usize = thetis_meta::VALUE_BYTES_MAX;

/// Hash ranges of a consumer: one for each hash.
const HASH_RANGES_MAX: usize = 1 << 16;

/// Bytes of memory for one of them.
const HASH_RANGE_BYTES: usize = 48;

/// Properties of one message.
pub(crate) const MESSAGE_PROPERTIES_MAX: usize = 10_000;

/// Subscriptions of one partition.
pub(crate) const SUBSCRIPTIONS_MAX: usize = 10_000;

/// Producers of one connection, and likewise its consumers.
pub(crate) const ENDPOINTS_MAX: usize = 100_000;

/// Refuses more than `max` of `what`, which is a plural such as "bytes in a name".
pub(crate) fn at_most(what: &str, count: usize, max: usize) -> Result<(), Refused> {
    if count <= max {
        return Ok(());
    }
    Err(Refused::not_allowed(format!("{count} {what}; the limit is {max}")))
}

pub(crate) fn check_name(of: &str, name: &str) -> Result<(), Refused> {
    match name.len() <= NAME_BYTES_MAX {
        true => Ok(()),
        false => at_most(&format!("bytes in the name of a {of}"), name.len(), NAME_BYTES_MAX),
    }
}

/// Refuses too many or too long `pairs`, each given by the bytes of its text. Returns the memory that they take.
pub(crate) fn check_pairs(
    what: &str,
    pairs: impl ExactSizeIterator<Item = usize>,
) -> Result<usize, Refused> {
    let (count, bytes) = (pairs.len(), pairs.sum());
    at_most(what, count, PAIRS_MAX)?;
    at_most(&format!("bytes of {what}"), bytes, PAIRS_BYTES_MAX)?;
    Ok(count * PAIR_BYTES + bytes)
}

fn lengths(pairs: &[KeyValue]) -> impl ExactSizeIterator<Item = usize> {
    pairs.iter().map(|pair| pair.key.len() + pair.value.len())
}

pub(crate) fn check_schema(schema: &Schema) -> Result<(), Refused> {
    at_most("properties of a schema", schema.properties.len(), PAIRS_MAX)?;
    // The properties of a KeyValue schema may hold whole definitions.
    let text = schema.name.len() + lengths(&schema.properties).sum::<usize>();
    at_most("bytes in a schema", schema.schema_data.len() + text, SCHEMA_BYTES_MAX)
}

/// Refuses a producer that says too much. Returns the memory for what is kept of that.
pub(crate) fn check_producer(producer: &Producer) -> Result<usize, Refused> {
    check_name("producer", producer.producer_name())?;
    producer.schema.iter().try_for_each(check_schema)?;
    let metadata = check_pairs("properties of a producer", lengths(&producer.metadata))?;
    Ok(metadata + NAME_COPIES * producer.producer_name().len())
}

/// How often the name of a producer or a consumer is in memory.
const NAME_COPIES: usize = 4;

/// The same for a consumer.
pub(crate) fn check_consumer(subscribe: &Subscribe) -> Result<usize, Refused> {
    check_name("consumer", subscribe.consumer_name())?;
    subscribe.schema.iter().try_for_each(check_schema)?;
    let ranges = subscribe.key_shared_meta.as_ref().map_or(0, |meta| meta.hash_ranges.len());
    at_most("hash ranges", ranges, HASH_RANGES_MAX)?;
    let metadata = check_pairs("properties of a consumer", lengths(&subscribe.metadata))?;
    let properties = lengths(&subscribe.subscription_properties);
    let properties = check_pairs("properties of a subscription", properties)?;
    let names = subscribe.consumer_name().len() + subscribe.subscription.len();
    Ok(metadata + 2 * properties + ranges * HASH_RANGE_BYTES + NAME_COPIES * names)
}
