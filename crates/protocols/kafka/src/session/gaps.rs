//! The error for batches that were in flight behind one that was refused for the moment. They leave a gap in their
//! producer's sequence, but OUT_OF_ORDER_SEQUENCE_NUMBER would do harm:
//!
//! 1. A shard is about to open, and the first batch gets NOT_LEADER_OR_FOLLOWER. It opens, and the second has a gap.
//! 2. librdkafka takes that error for lost records, and begins a new epoch in all partitions.
//! 3. A batch of another partition, whose response was lost, is sent again under the new epoch and stored twice.
//!
//! In a transaction, it would abort.
//!
//! librdkafka may also have sent the first batch to another broker. It counts a refused batch as finished before it queues it
//! again, and in between the thread of the new leader can send the next. So its gaps are believed only when they last.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use crate::wire::{ErrorCode, ProducePartitionResponse, ProduceResponse};

/// Batches that an idempotent producer has in flight behind another. A gap in a further one is real.
const BEHIND_MAX: u8 = 4;
/// Partitions that a connection remembers. It starts over beyond that.
const PARTITIONS_MAX: usize = 16_384;

/// The partitions whose last batch on a connection was refused, by a hash of their names, and how many more may be behind it.
#[derive(Default)]
pub(super) struct Gaps(HashMap<u64, u8>);

impl Gaps {
    /// Gives such batches an error after which every client only sends them again. Call it in the order of the requests.
    pub(super) fn make_retriable(&mut self, response: &mut ProduceResponse, is_librdkafka: bool) {
        for topic in &mut response.responses {
            for partition in &mut topic.partition_responses {
                if partition.error_code != ErrorCode::None || !self.0.is_empty() {
                    let name = (&topic.name, topic.topic_id, partition.index);
                    let key = BuildHasherDefault::<DefaultHasher>::new().hash_one(name);
                    self.note(key, partition, is_librdkafka);
                }
            }
        }
    }

    fn note(&mut self, key: u64, partition: &mut ProducePartitionResponse, is_librdkafka: bool) {
        if self.0.len() >= PARTITIONS_MAX {
            self.0.clear();
        }
        let left = self.0.remove(&key).unwrap_or(if is_librdkafka { BEHIND_MAX } else { 0 });
        match partition.error_code {
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::RequestTimedOut
            | ErrorCode::KafkaStorageError
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId => {
                self.0.insert(key, BEHIND_MAX);
            }
            ErrorCode::OutOfOrderSequenceNumber if left > 0 => {
                partition.error_code = ErrorCode::NotEnoughReplicas;
                partition.error_message =
                    Some("an earlier batch was refused; send both again".to_owned());
                self.0.insert(key, left - 1);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use ErrorCode::{NotEnoughReplicas, NotLeaderOrFollower, OutOfOrderSequenceNumber};

    use super::*;
    use crate::wire::ProduceTopicResponse;

    /// What a connection sends in place of these codes of one partition.
    fn sent(codes: &[ErrorCode], is_librdkafka: bool) -> Vec<ErrorCode> {
        let mut gaps = Gaps::default();
        let send = |code: &ErrorCode| {
            let partition_responses = vec![(*code).into()];
            let topic = ProduceTopicResponse { partition_responses, ..Default::default() };
            let mut response = ProduceResponse { responses: vec![topic], ..Default::default() };
            gaps.make_retriable(&mut response, is_librdkafka);
            response.responses[0].partition_responses[0].error_code
        };
        codes.iter().map(send).collect()
    }

    #[test]
    fn batches_behind_a_refused_one_get_a_retriable_error() {
        let codes = [&[NotLeaderOrFollower][..], &[OutOfOrderSequenceNumber; 5]].concat();
        let expected =
            [&[NotLeaderOrFollower][..], &[NotEnoughReplicas; 4], &[OutOfOrderSequenceNumber]];
        assert_eq!(sent(&codes, false), expected.concat(), "no client has six in flight");
        let real = [NotLeaderOrFollower, ErrorCode::None, OutOfOrderSequenceNumber];
        assert_eq!(sent(&real, false), real);
    }

    #[test]
    fn a_gap_of_librdkafka_is_believed_only_when_it_lasts() {
        let expected = [&[NotEnoughReplicas; 4][..], &[OutOfOrderSequenceNumber]].concat();
        assert_eq!(sent(&[OutOfOrderSequenceNumber; 5], true), expected);
    }
}
