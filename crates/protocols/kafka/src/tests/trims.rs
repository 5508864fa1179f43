//! What readers of committed records see when a trim has cut into a batch of a transaction. DeleteRecords, retention and the
//! other protocols all trim alike. And what a partition still knows of its producers after a trim.

use std::sync::Arc;

use thetis_isolation::Committed;
use thetis_isolation::pulsar::{Part, Transaction, key};
use thetis_meta::{MetaStore as _, Write, keyspace};
use thetis_records::pulsar::{Metadata, SingleMetadata, build};
use thetis_stream::{Append, Read};
use thetis_types::{Entry, EntryFormat, Offset, Profile};

use super::lookups::{list, produce_batch};
use super::storage::Node;
use super::transactions::{add, ask, begin, end};
use crate::Broker;
use crate::fetch::READ_COMMITTED;
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::wire::*;

const TOPIC: &str = "orders";

/// Inside the one batch, which has 10 records.
const TRIM: Offset = Offset(5);

/// Whether a fetch gets any batch, how many transactions it is told to drop, and the last stable offset.
async fn fetched(broker: &Arc<Broker>) -> (bool, usize, i64) {
    fetched_from(broker, TRIM).await
}

async fn fetched_from(broker: &Arc<Broker>, from: Offset) -> (bool, usize, i64) {
    let partition = FetchPartition {
        fetch_offset: from.0.cast_signed(),
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    };
    let topic =
        FetchTopic { topic: TOPIC.into(), partitions: vec![partition], ..Default::default() };
    let request =
        FetchRequest { isolation_level: READ_COMMITTED, topics: vec![topic], ..Default::default() };
    let found = ask(broker, 11, request).await.responses.remove(0).partitions.remove(0);
    let aborted = found.aborted_transactions.unwrap().len();
    (found.records.len_bytes() > 0, aborted, found.last_stable_offset)
}

/// Whether the other readers get any value. A process without a broker must see the same.
fn has_values(node: &Node) -> bool {
    let topic = node.broker.cluster.topic(TOPIC).unwrap();
    let reads = |committed: &Committed| {
        let read = committed.read_plain(topic.partition(0).unwrap(), TRIM, 1 << 20);
        matches!(read.unwrap(), Read::Entries(_))
    };
    let has_any = reads(&node.broker.committed);
    assert_eq!(reads(&Committed::without_broker(node.meta.clone(), node.clock.clone())), has_any);
    has_any
}

/// The last stable offset moved into the batch with the trim, and Fetch took the batch for decided.
#[tokio::test(flavor = "multi_thread")]
async fn the_rest_of_a_batch_is_read_only_when_its_transaction_commits() {
    for commits in [true, false] {
        let mut node = Node::new(Profile::WalOnly);
        node.create(TOPIC, &[]);
        let producer = begin(&node.broker).await;
        add(&node.broker, producer, vec![0]).await;
        let batch = BatchBuilder::new(Attributes::new(Codec::None).transactional());
        let mut batch = batch.producer(producer.id, producer.epoch, 0);
        (0..10).for_each(|time| batch.push(time, None, Some(b"open"), &[]).unwrap());
        produce_batch(&node.broker, batch.build().unwrap()).await;
        node.broker.cluster.topic(TOPIC).unwrap().partition(0).unwrap().trim(TRIM).unwrap();
        // As it runs, after a crash, and after a stop that has saved the state.
        for saves in [false, true, true] {
            assert_eq!((fetched(&node.broker).await, has_values(&node)), ((false, 0, 5), false));
            for (timestamp, offset) in [(LATEST_TIMESTAMP, 5), (MAX_TIMESTAMP, -1), (7, -1)] {
                assert_eq!(list(&node.broker, 7, timestamp, 1).await.offset, offset);
            }
            if saves {
                node.broker.close();
            }
            let meta = node.meta.clone();
            node = node.reopen(meta);
        }
        end(&node.broker, producer, commits).await;
        assert_eq!(fetched(&node.broker).await, (true, usize::from(!commits), 11));
        assert_eq!(has_values(&node), commits);
    }
}

/// Fetch told a last stable offset below the start of the partition.
#[tokio::test(flavor = "multi_thread")]
async fn so_is_the_rest_of_a_batch_of_pulsar() {
    let node = Node::new(Profile::WalOnly);
    let stream = node.create(TOPIC, &[]).partition(0).unwrap().clone();
    let part = Part {
        topic: TOPIC.into(),
        stream: stream.id().0,
        subscription: None,
        start: Some(0),
        end: None,
    };
    let open = Transaction {
        id: 7,
        owner: String::new(),
        deadline_ms: i64::MAX,
        aborted_ms: None,
        parts: vec![part],
    };
    let record = keyspace::PULSAR_TRANSACTIONS.envelope.seal(&serde_json::to_vec(&open).unwrap());
    node.meta.write(Write::put(key(open.id), record)).unwrap().done().unwrap();
    let metadata = Metadata {
        txnid_least_bits: Some(open.id),
        num_messages_in_batch: Some(10),
        ..Metadata::default()
    };
    let single = SingleMetadata { payload_size: 4, ..SingleMetadata::default() };
    let payload = build(metadata, &vec![(single, "open".into()); 10]);
    let format = EntryFormat::PulsarMessage;
    let entry = Entry { record_count: 10, max_timestamp: 0, format, payload };
    stream.append(&Append::of(entry)).unwrap().wait().unwrap();
    // A reader that begins behind it waits, too.
    super::shares::append(&node.broker, 0, 1);
    assert_eq!(fetched_from(&node.broker, Offset(10)).await, (false, 0, 0));
    stream.trim(TRIM).unwrap();
    assert_eq!((fetched(&node.broker).await, has_values(&node)), ((false, 0, 5), false));
    assert_eq!(list(&node.broker, 7, LATEST_TIMESTAMP, 1).await.offset, 5);
    node.meta.write(Write::delete(key(open.id))).unwrap().done().unwrap();
    assert_eq!((fetched(&node.broker).await, has_values(&node)), ((true, 0, 11), true));
}

/// The batch that would have been replayed was gone, so its repeat was stored again.
#[tokio::test(flavor = "multi_thread")]
async fn a_trimmed_batch_is_not_stored_again_after_a_crash() {
    for crashes_before in [false, true] {
        let mut node = Node::new(Profile::WalOnly);
        node.create(TOPIC, &[]);
        let mut batch = BatchBuilder::new(Attributes::new(Codec::None)).producer(7, 0, 0);
        batch.push(0, None, Some(b"once"), &[]).unwrap();
        let batch = batch.build().unwrap();
        produce_batch(&node.broker, batch.clone()).await;
        let meta = node.meta.clone();
        if crashes_before {
            node = node.reopen(meta.clone());
        }
        let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 1 }];
        let topics = vec![DeleteRecordsTopic { name: TOPIC.into(), partitions }];
        let cut = ask(&node.broker, 2, DeleteRecordsRequest { topics, ..Default::default() }).await;
        assert_eq!(cut.topics[0].partitions[0].low_watermark, 1);
        let node = node.reopen(meta);
        produce_batch(&node.broker, batch).await;
        assert_eq!(list(&node.broker, 7, LATEST_TIMESTAMP, 1).await.offset, 1);
    }
}

/// Retention saves the producers of many partitions together.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_retention_has_trimmed_is_not_stored_again_after_a_crash() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[("retention.ms", "1000")]);
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None)).producer(7, 0, 0);
    batch.push(0, None, Some(b"once"), &[]).unwrap();
    let batch = batch.build().unwrap();
    produce_batch(&node.broker, batch.clone()).await;
    assert_eq!(node.broker.catalog.retain(), 1);
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    produce_batch(&node.broker, batch).await;
    assert_eq!(list(&node.broker, 7, LATEST_TIMESTAMP, 1).await.offset, 1);
}
