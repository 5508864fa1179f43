//! ListOffsets, and the timestamps in the headers of batches by which it goes.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use thetis_types::{Offset, Profile};

use super::storage::Node;
use super::transactions::{ID, ask};
use crate::fetch::READ_COMMITTED;
use crate::records::{Attributes, BatchBuilder, Codec, set_max_timestamp};
use crate::wire::*;
use crate::{Broker, Settings};

const TOPIC: &str = "orders";

/// Stores a batch in the first partition.
pub(super) async fn produce_batch(broker: &Arc<Broker>, batch: Bytes) {
    let partition_data = vec![ProducePartition { index: 0, records: Some(batch) }];
    let request = ProduceRequest {
        transactional_id: Some(ID.into()),
        acks: -1,
        topic_data: vec![ProduceTopic { name: TOPIC.into(), partition_data, ..Default::default() }],
        ..ProduceRequest::default()
    };
    let response = ask(broker, 9, request).await;
    assert_eq!(response.responses[0].partition_responses[0].error_code, ErrorCode::None);
}

/// What a reader of committed records finds in the first partition.
pub(super) async fn list(
    broker: &Arc<Broker>,
    version: i16,
    timestamp: i64,
    max_num_offsets: i32,
) -> ListOffsetsPartitionResponse {
    let partition = ListOffsetsPartition { timestamp, max_num_offsets, ..Default::default() };
    let topics = vec![ListOffsetsTopic { name: TOPIC.into(), partitions: vec![partition] }];
    let request =
        ListOffsetsRequest { isolation_level: READ_COMMITTED, topics, ..Default::default() };
    ask(broker, version, request).await.topics.remove(0).partitions.remove(0)
}

/// Records of the times 10, 30 and 20, under a header that tells `max_timestamp`.
fn batch(codec: Codec, max_timestamp: i64) -> Bytes {
    let mut batch = BatchBuilder::new(Attributes::new(codec));
    [10, 30, 20].into_iter().for_each(|time| batch.push(time, None, Some(b"value"), &[]).unwrap());
    let mut bytes = BytesMut::from(&batch.build().unwrap()[..]);
    set_max_timestamp(&mut bytes, max_timestamp).unwrap();
    bytes.freeze()
}

/// A header that could be right was believed: lookups missed records, and retention deleted them early.
#[tokio::test(flavor = "multi_thread")]
async fn the_largest_timestamp_of_a_compressed_batch_is_corrected() {
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        for (checks, told, stored) in
            [(true, 10, 30), (true, 20, 30), (true, 99, 30), (false, 10, 10), (false, -1, 30)]
        {
            let settings = Settings { checks_compressed_timestamps: checks, ..Settings::default() };
            let broker = super::fetch::broker_with(settings);
            let topic = super::fetch::create(&broker, TOPIC);
            produce_batch(&broker, batch(codec, told)).await;
            let max_time = topic.partition(0).unwrap().times().max_time().unwrap();
            assert_eq!(max_time, Some((Offset(0), stored)), "{codec:?} with {told}");
            assert_eq!(list(&broker, 7, 25, 1).await.offset, if stored == 30 { 1 } else { -1 });
        }
    }
}

/// The largest timestamp of the first batch counted although its record was deleted, and then nothing was found.
#[tokio::test(flavor = "multi_thread")]
async fn the_largest_timestamp_is_that_of_a_record_that_is_left() {
    for (later, expected) in [(None, (2, 20)), (Some(20), (2, 20)), (Some(25), (3, 25))] {
        let node = Node::new(Profile::WalOnly);
        let topic = node.create(TOPIC, &[]);
        produce_batch(&node.broker, batch(Codec::Gzip, 30)).await;
        if let Some(time) = later {
            let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
            batch.push(time, None, Some(b"value"), &[]).unwrap();
            produce_batch(&node.broker, batch.build().unwrap()).await;
        }
        for (start, expected) in [(1, (1, 30)), (2, expected)] {
            topic.partition(0).unwrap().trim(Offset(start)).unwrap();
            let found = list(&node.broker, 7, MAX_TIMESTAMP, 1).await;
            assert_eq!((found.offset, found.timestamp), expected, "from {start} with {later:?}");
        }
    }
}

/// Burrow asks in version 0.
#[tokio::test(flavor = "multi_thread")]
async fn version_0_lists_offsets_from_the_highest_down() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create(TOPIC, &[]);
    let listed =
        async |timestamp, count| list(&node.broker, 0, timestamp, count).await.old_style_offsets;
    assert_eq!(listed(LATEST_TIMESTAMP, 9).await, [0]);
    produce_batch(&node.broker, batch(Codec::None, 30)).await;
    assert_eq!(listed(LATEST_TIMESTAMP, 1).await, [3]);
    assert_eq!(listed(25, 1).await, [1]);
    assert_eq!(listed(31, 1).await, [3]);
    topic.partition(0).unwrap().trim(Offset(1)).unwrap();
    assert_eq!(listed(LATEST_TIMESTAMP, 9).await, [3, 1]);
    assert_eq!(listed(EARLIEST_TIMESTAMP, 9).await, [1]);
    assert!(listed(LATEST_TIMESTAMP, -1).await.is_empty());
}
