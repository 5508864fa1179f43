//! Requests that list partitions by topic, and get a result for each. Owns how such a request is split, so that a part of it
//! can be refused or sent to another node.

use crate::wire::*;

/// A request about partitions, each of which has a result of its own.
pub(super) trait ByPartition: Call + Clone {
    type TopicResult: Send + 'static;
    type Result: Clone;

    /// Takes out the topics for whose name and id `is_refused` holds. Returns their results, with `code` for each partition.
    fn refuse_topics(
        &mut self,
        code: ErrorCode,
        is_refused: &dyn Fn(&str, Uuid) -> bool,
    ) -> Vec<Self::TopicResult>;

    /// Keeps the partitions for whose topic and number `keep` holds.
    fn retain(&mut self, keep: impl Fn(&str, i32) -> bool);

    fn topic_results(response: &mut Self::Response) -> &mut Vec<Self::TopicResult>;

    /// Shows each result with its topic, its number and its error.
    fn visit(
        response: &mut Self::Response,
        visit: impl FnMut(&str, i32, ErrorCode, &mut Self::Result),
    );
}

/// The messages differ only in the names of their fields. A row names the fields that identify a topic, and then says what
/// the result of a refused partition has besides its code.
macro_rules! by_partition {
    ($(
        $request:ident => $topic_result:ident { $name:ident $(, $id:ident)? },
            for $it:ident in $asked:ident => $result:ident {
                $index:ident: $index_of:expr $(, $field:ident: $value:expr)*
            };
    )*) => {$(
        impl ByPartition for $request {
            type TopicResult = $topic_result;
            type Result = $result;

            fn refuse_topics(
                &mut self,
                code: ErrorCode,
                is_refused: &dyn Fn(&str, Uuid) -> bool,
            ) -> Vec<$topic_result> {
                let refused = self.topics.extract_if(.., |topic| {
                    is_refused(&topic.$name, table::default_of!(Uuid $(, topic.$id)?))
                });
                Vec::from_iter(refused.map(|topic| $topic_result {
                    $name: topic.$name,
                    $( $id: topic.$id, )?
                    partitions: Vec::from_iter(topic.$asked.iter().map(|$it| {
                        $result { $index: $index_of, $( $field: $value, )* ..code.into() }
                    })),
                }))
            }

            fn retain(&mut self, keep: impl Fn(&str, i32) -> bool) {
                for topic in &mut self.topics {
                    topic.$asked.retain(|$it| keep(&topic.$name, $index_of));
                }
                self.topics.retain(|topic| !topic.$asked.is_empty());
            }

            fn topic_results(response: &mut Self::Response) -> &mut Vec<$topic_result> {
                &mut response.topics
            }

            fn visit(
                response: &mut Self::Response,
                mut visit: impl FnMut(&str, i32, ErrorCode, &mut $result),
            ) {
                for topic in &mut response.topics {
                    for result in &mut topic.partitions {
                        visit(&topic.$name, result.$index, result.error_code, result);
                    }
                }
            }
        }
    )*};
}

by_partition! {
    ListOffsetsRequest => ListOffsetsTopicResponse { name },
        for it in partitions => ListOffsetsPartitionResponse { partition_index: it.partition_index };
    OffsetForLeaderEpochRequest => OffsetForLeaderTopicResult { topic },
        for it in partitions => EpochEndOffset { partition: it.partition };
    DeleteRecordsRequest => DeleteRecordsTopicResult { name },
        for it in partitions => DeleteRecordsPartitionResult {
            partition_index: it.partition_index, low_watermark: -1
        };
    DescribeProducersRequest => DescribeProducersTopicResponse { name },
        for it in partition_indexes => DescribeProducersPartition { partition_index: *it };
    OffsetCommitRequest => OffsetCommitTopicResponse { name, topic_id },
        for it in partitions => PartitionOutcome { partition_index: it.partition_index };
    TxnOffsetCommitRequest => TxnOffsetCommitTopicResponse { name, topic_id },
        for it in partitions => PartitionOutcome { partition_index: it.partition_index };
    OffsetDeleteRequest => OffsetDeleteTopicResponse { name },
        for it in partitions => PartitionOutcome { partition_index: it.partition_index };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_topic_leaves_the_request_and_keeps_its_id_and_partitions() {
        let topic = |id| OffsetCommitTopic {
            name: String::new(),
            topic_id: Uuid([id; 16]),
            partitions: vec![OffsetCommitPartition { partition_index: 7, ..Default::default() }],
        };
        let mut request =
            OffsetCommitRequest { topics: [1, 2, 3].map(topic).into(), ..Default::default() };
        let (error_code, topic_id) = (ErrorCode::UnknownTopicId, Uuid([2; 16]));
        let refused = request.refuse_topics(error_code, &|_, id| id == topic_id);
        assert_eq!(request.topics, [1, 3].map(topic));
        let partitions = vec![PartitionOutcome { partition_index: 7, error_code }];
        assert_eq!(
            refused,
            [OffsetCommitTopicResponse { name: String::new(), topic_id, partitions }]
        );
    }
}
