//! The route that appends. It makes one record batch for each partition, and the leader treats that like a Kafka producer's:
//! no rule of a topic is checked here. Owns the choice of partitions, and the outcome of a request that fails in part.

use std::time::Duration;

use axum::body::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::Limit;
use thetis_catalog::Topic;
use thetis_records::kafka::{Attributes, BatchBuilder, Codec, Header, partition_of};
use thetis_schema_records::Side;
use thetis_types::map_of;

use super::encode::{Encoders, encoding};
use super::leaders::{self, Binary, ByPartition, TopicRef};
use super::{AppendedRecord, AppendedRecords, NewRecord, NewRecords, budget};
use crate::Backend;
use crate::api::{Call, Error, Outcome, Request};

pub(super) static APPEND: Call<Batches, Results> =
    Call::new("records.append", append_here).changes();

/// How long a leader waits until records are committed.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(30);

/// A partition, and a record batch of Kafka for it.
pub type PartitionBatch = (u32, Bytes);

/// Appends record batches to partitions that this node leads, under all rules for producers.
pub trait Producer: Send + Sync {
    /// Blocks until each batch has its first offset or has failed; `None` if that takes longer than `wait_max`.
    fn produce(
        &self,
        topic: &str,
        batches: Vec<PartitionBatch>,
        wait_max: Duration,
    ) -> Option<Vec<Result<u64, Error>>>;
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct AppendParams {
    /// The name of the topic, which must exist.
    topic: String,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Batches {
    topic: TopicRef,
    batches: ByPartition<Binary>,
}

/// The first offset of each batch.
type Results = ByPartition<Result<u64, Error>>;

pub(super) fn append(
    request: &Request,
    params: AppendParams,
    body: NewRecords,
) -> Result<AppendedRecords, Error> {
    let backend = &request.backend;
    let topic = backend.topic(&params.topic)?;
    let encoders = Encoders::of(backend, &topic, body.encode.as_ref())?;
    let make = || batches_of(backend, &topic, &body.records, encoders);
    let (batches, mut records) =
        if body.encode.is_some() { encoding(backend, make) } else { make() }?;
    budget::await_quota(request, Limit::Produced)?;
    let bytes = batches.values().map(|batch| batch.0.len()).sum();
    budget::count(backend, &request.caller, Limit::Produced, bytes);
    let firsts = all_stored(send(request, &topic, batches))?;
    for record in &mut records {
        record.offset += firsts[&record.partition];
    }
    Ok(AppendedRecords { records })
}

/// The batches, and the place of each record in its batch.
fn batches_of(
    backend: &Backend,
    topic: &Topic,
    records: &[NewRecord],
    mut encoders: Encoders,
) -> Result<(ByPartition<Binary>, Vec<AppendedRecord>), Error> {
    let random_key = backend.catalog.environment().entropy.next_u64().to_le_bytes();
    let now_ms = backend.catalog.stamp_ms();
    let mut builders = ByPartition::new();
    let mut places = Vec::new();
    for (index, record) in records.iter().enumerate() {
        let decode = |field: &str, text: &Option<String>| {
            text.as_deref().map(|it| record.encoding.decode(it)).transpose().map_err(|why| {
                Error::invalid(format!(
                    "{field} of records[{index}] is not base64 ({why}); correct it, or use the encoding text"
                ))
            })
        };
        let key = encoders.encode(index, Side::Key, decode("the key", &record.key)?)?;
        let value = encoders.encode(index, Side::Value, decode("the value", &record.value)?)?;
        let mut headers = Vec::new();
        for header in &record.headers {
            let value = decode("a header", &header.value)?.map(Bytes::from);
            headers.push(Header { key: header.name.clone().into(), value });
        }
        let partition = record.partition.unwrap_or_else(|| {
            let chosen =
                partition_of(key.as_deref().unwrap_or(&random_key), topic.partitions.len());
            u32::try_from(chosen).expect("it is below the count of partitions")
        });
        leaders::partition(topic, partition)?;
        let batch = builders
            .entry(partition)
            .or_insert_with(|| BatchBuilder::new(Attributes::new(Codec::None)));
        places
            .push(AppendedRecord { partition, offset: batch.record_count().unsigned_abs().into() });
        let timestamp = record.timestamp_ms.unwrap_or(now_ms);
        batch
            .push(timestamp, key.as_deref(), value.as_deref(), &headers)
            .map_err(Error::invalid)?;
    }
    let built = builders
        .into_iter()
        .map(|(index, it)| Ok((index, Binary(it.build().map_err(Error::invalid)?))));
    Ok((built.collect::<Result<_, Error>>()?, places))
}

/// Sends a batch again only if it was certainly not stored.
fn send(request: &Request, topic: &Topic, mut unsent: ByPartition<Binary>) -> Results {
    let backend = &request.backend;
    let mut results = Results::new();
    let sent = leaders::with_retries(request, topic, |topic| {
        let ask = |node, batches| {
            APPEND.on(backend, node, &Batches { topic: TopicRef::of(topic), batches })
        };
        for reply in leaders::ask_each(backend, topic, unsent.clone(), ask) {
            let failed =
                |error: Error| map_of(reply.partitions.iter().map(|it| (*it, Err(error.clone()))));
            results.extend(reply.result.unwrap_or_else(failed));
        }
        unsent.retain(|index, _| results[index].as_ref().is_err_and(leaders::is_retryable));
        unsent.keys().try_for_each(|index| results[index].clone().map(drop))
    });
    if let Err(error) = sent {
        results.extend(unsent.into_keys().map(|index| (index, Err(error.clone()))));
    }
    results
}

/// The first offsets; or the first failure, with what became of each partition if there are several (invariant CERTAIN).
fn all_stored(results: Results) -> Result<ByPartition<u64>, Error> {
    let outcome_of =
        |it: &Result<u64, Error>| it.as_ref().map_or_else(|it| it.outcome, |_| Outcome::Done);
    let partitions_with = |outcome| {
        let those = results.iter().filter(|(_, it)| outcome_of(it) == outcome);
        Vec::from_iter(those.map(|(index, _)| index))
    };
    let failure = |index: u32, error: &Error| {
        let mut why = format!("partition {index}: {error}");
        let refused = partitions_with(Outcome::NotDone);
        if refused.len() == results.len() {
            return Error::new(error.code, why);
        }
        let (stored, unknown) = (partitions_with(Outcome::Done), partitions_with(Outcome::Unknown));
        why += &format!(
            "; partitions stored: {stored:?}, not stored: {refused:?}, unknown: {unknown:?}"
        );
        Error::new(error.code, why).with_outcome(Outcome::Unknown)
    };
    results
        .iter()
        .map(|(&index, it)| Ok((index, *it.as_ref().map_err(|error| failure(index, error))?)))
        .collect()
}

fn append_here(backend: &Backend, Batches { topic, batches }: Batches) -> Result<Results, Error> {
    let topic = topic.find(backend)?;
    let all = batches.iter().map(|(index, batch)| (*index, batch.0.clone())).collect();
    let results = backend.producer.produce(&topic.name, all, COMMIT_WAIT_MAX).ok_or_else(|| {
        let why = format!("the records were not committed within {COMMIT_WAIT_MAX:?}");
        Error::unavailable(why).with_outcome(Outcome::Unknown)
    })?;
    Ok(map_of(batches.into_keys().zip(results)))
}
