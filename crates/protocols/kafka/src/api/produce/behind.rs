//! The error for batches that were in flight behind one that a cluster refused for the moment. They leave a gap in their
//! producer's sequence, but OUT_OF_ORDER_SEQUENCE_NUMBER would do harm:
//!
//! 1. A shard is about to open, and the first batch gets NOT_LEADER_OR_FOLLOWER. It opens, and the second has a gap.
//! 2. librdkafka takes that error for lost records, and begins a new epoch in all partitions.
//! 3. A batch of another partition, whose response was lost, is sent again under the new epoch and stored twice.
//!
//! In a transaction, it would abort.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use thetis_types::StreamId;

use super::PlacedProduce;
use crate::wire::ErrorCode;

/// Batches that an idempotent producer has in flight behind another. A gap in a further one is real.
const BEHIND_MAX: u8 = 4;
/// Partitions that a connection remembers. It starts over beyond that.
const PARTITIONS_MAX: usize = 16_384;

/// The partitions whose last batch on a connection was refused, and how many more may be behind it. Clones are the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Behind(Arc<Mutex<HashMap<StreamId, u8>>>);

impl Behind {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Gives such batches of a request an error after which every client only sends them again.
    pub(super) fn make_retriable(&self, placed: &mut PlacedProduce) {
        for partition in placed.topics.iter_mut().flat_map(|(_, partitions)| partitions) {
            match (partition.stream_id, &mut partition.outcome) {
                (Some(stream), Err(it)) => self.note(stream, &mut it.code, &mut it.message),
                (Some(stream), Ok(_)) => drop(self.0.lock().remove(&stream)),
                (None, _) => {}
            }
        }
    }

    /// The same for the next batch of one partition.
    pub(crate) fn note(
        &self,
        stream: StreamId,
        code: &mut ErrorCode,
        message: &mut Option<String>,
    ) {
        let mut refused = self.0.lock();
        if refused.len() >= PARTITIONS_MAX {
            refused.clear();
        }
        let left = refused.remove(&stream).unwrap_or(0);
        match *code {
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::RequestTimedOut
            | ErrorCode::KafkaStorageError => {
                refused.insert(stream, BEHIND_MAX);
            }
            ErrorCode::OutOfOrderSequenceNumber if left > 0 => {
                *code = ErrorCode::NotEnoughReplicas;
                *message = Some("an earlier batch was refused; send both again".to_owned());
                refused.insert(stream, left - 1);
            }
            _ => {}
        }
    }
}
