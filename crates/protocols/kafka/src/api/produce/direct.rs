//! Produce for other parts of the node, which have batches and no connection. Rights and quotas are their business.

use std::sync::Arc;

use bytes::Bytes;
use thetis_types::{ErrorKind, Offset, Outcome};

use super::{ACKS_ALL, Refused, ZSTD_VERSION_MIN, place};
use crate::broker::Broker;
use crate::wire::{ErrorCode, ProducePartition, ProduceRequest, ProduceTopic};

/// Why a batch was not acknowledged.
#[derive(Debug)]
pub struct Unacknowledged {
    /// What the caller should do.
    pub kind: ErrorKind,
    /// Whether it may be stored all the same.
    pub outcome: Outcome,
    /// The reason.
    pub message: String,
}

impl Broker {
    /// Appends a batch to each of some partitions that this node leads, as a producer with `acks=all` does. Returns the first
    /// offset of each.
    ///
    /// Cancel safety: some of the batches may be placed, and commit.
    pub async fn produce(
        self: &Arc<Broker>,
        topic: &str,
        batches: Vec<(u32, Bytes)>,
    ) -> Vec<Result<Offset, Unacknowledged>> {
        let partition = |(index, batch): (u32, Bytes)| ProducePartition {
            index: index.cast_signed(),
            records: Some(batch),
        };
        let partition_data = batches.into_iter().map(partition).collect();
        let topic =
            ProduceTopic { name: topic.to_owned(), partition_data, ..ProduceTopic::default() };
        let request =
            ProduceRequest { acks: ACKS_ALL, topic_data: vec![topic], ..ProduceRequest::default() };
        let mut placed = place(self, request, ZSTD_VERSION_MIN).await;
        placed.start();
        let mut results = Vec::new();
        for partition in placed.topics.into_iter().flat_map(|(_, partitions)| partitions) {
            results.push(match partition.outcome {
                Ok(mut batch) => match batch.settle(self, true, placed.arrived).await {
                    Ok((first, _)) => Ok(Offset(first.cast_unsigned())),
                    Err(refused) => Err(unacknowledged(refused, Outcome::MayHaveCommitted)),
                },
                Err(refused) => Err(unacknowledged(refused, Outcome::NotCommitted)),
            });
        }
        results
    }
}

fn unacknowledged(refused: Refused, outcome: Outcome) -> Unacknowledged {
    let kind = match refused.code {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotLeaderOrFollower
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::KafkaStorageError
        | ErrorCode::RequestTimedOut => ErrorKind::Unavailable,
        ErrorCode::PolicyViolation => ErrorKind::Conflict,
        ErrorCode::UnknownServerError => ErrorKind::Internal,
        _ => ErrorKind::Invalid,
    };
    // Only a partition that is not here is refused without words.
    let message = refused.message.unwrap_or_else(|| "its leader has changed; try again".to_owned());
    Unacknowledged { kind, outcome, message }
}
