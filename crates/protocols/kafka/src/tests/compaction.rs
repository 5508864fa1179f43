//! Compaction of a partition on a store in memory, as its readers see it.

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::Topic;
use thetis_compaction::Compactor;
use thetis_meta::{Key, KeyRange, MetaStore as _, Write, write_all};
use thetis_stream::{Append, Read};
use thetis_types::clock::Clock as _;
use thetis_types::{Entry, EntryFormat, Offset, Profile};

use crate::Broker;
use crate::records::{Attributes, Batch, BatchBuilder, BatchHeader, Codec};
use crate::tests::storage::Node;
use crate::tests::transactions::{add, begin, end, produce, seen};
use crate::transaction::Producer;
use crate::wire::ErrorCode;

/// The default of `delete.retention.ms`.
const DAY: Duration = Duration::from_secs(86_400);

impl Broker {
    fn compactor(&self) -> Compactor {
        let compactor = Compactor::new(self.catalog.clone(), self.committed.clone());
        self.join_compaction(&compactor);
        compactor
    }

    /// The first round of a process; returns how many partitions it has compacted.
    pub(crate) fn compact(&self, mut goes_on: impl FnMut() -> bool) -> usize {
        self.compactor().compact_all(&mut goes_on)
    }
}

/// Appends a batch with these keys; a value says where its record was written.
fn append(topic: &Topic, keys: &[&str]) {
    let stream = topic.partition(0).unwrap();
    let end = stream.committed_end().0;
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    for (offset, key) in (end..).zip(keys) {
        let value = offset.to_string();
        batch.push(0, Some(key.as_bytes()), Some(value.as_bytes()), &[]).unwrap();
    }
    let record_count = u32::try_from(keys.len()).unwrap();
    let (format, payload) = (EntryFormat::KafkaBatch, batch.build().unwrap());
    let entry = Entry { record_count, max_timestamp: 0, format, payload };
    stream.append(&Append::of(entry)).unwrap().wait().unwrap();
}

/// What a reader finds that begins at `from`: offsets and keys.
fn read(topic: &Topic, from: u64) -> Vec<(u64, String)> {
    let stream = topic.partition(0).unwrap();
    let (mut at, mut found) = (Offset(from), Vec::new());
    while let Read::Entries(entries) = stream.read(at, 1).unwrap() {
        for entry in entries {
            assert!(entry.range().contains(at));
            let header = BatchHeader::read(&entry.payload).unwrap();
            let last = u64::try_from(header.last_offset_delta).unwrap();
            assert_eq!(entry.base_offset.plus(last + 1), entry.range().end);
            for record in (Batch { header, bytes: entry.payload.clone() }).records(1 << 20).unwrap()
            {
                let record = record.unwrap();
                let offset = entry.base_offset.0 + record.offset.unsigned_abs();
                assert_eq!(record.value.unwrap(), offset.to_string());
                let key = String::from_utf8(record.key.unwrap().into()).unwrap();
                found.extend((offset >= from).then_some((offset, key)));
            }
            at = entry.range().end;
        }
    }
    found
}

fn orders(node: &Node) -> Arc<Topic> {
    node.broker.catalog.get("orders").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_find_the_last_record_of_each_key_at_its_offset() {
    for profile in [Profile::WalOnly, Profile::ObjectWalSyncObject] {
        let node = Node::new(profile);
        node.create("orders", &[("cleanup.policy", "compact")]);
        let topic = orders(&node);
        append(&topic, &["a", "b"]);
        append(&topic, &["a", "a"]);
        append(&topic, &["b"]);
        append(&topic, &["c", "a"]);
        let compact = |node: &Node| tokio::task::block_in_place(|| node.broker.compact(|| true));
        assert_eq!(compact(&node), 1);
        let left = |from: u64| {
            let all = [(4, "b"), (5, "c"), (6, "a")].map(|(at, key)| (at, key.to_owned()));
            all.into_iter().filter(|(at, _)| *at >= from).collect::<Vec<_>>()
        };
        for from in 0..7 {
            assert_eq!(read(&topic, from), left(from), "{profile}");
        }
        assert_eq!(compact(&node), 0, "it is clean");
        append(&topic, &["c"]);
        assert_eq!(compact(&node), 0, "too little is new");
        append(&topic, &["c"; 12]);
        assert_eq!(compact(&node), 1);
        let expected = [(4, "b"), (6, "a"), (19, "c")].map(|(at, key)| (at, key.to_owned()));
        assert_eq!(read(&topic, 0), expected, "{profile}");
        drop(topic);
        if profile == Profile::WalOnly {
            let meta = node.meta.clone();
            let node = node.reopen(meta);
            assert_eq!(read(&orders(&node), 0), expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_may_overtake_a_round_and_a_round_may_be_stopped() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create("orders", &[("cleanup.policy", "compact,delete")]);
    // Each batch is a step.
    let keys = ["a", "b", "c", "d"].map(|key| key.repeat(200_000));
    keys.iter().for_each(|key| append(&topic, &[key]));
    let stream = topic.partition(0).unwrap();
    let is_writing = || stream.segments().open_from() > Offset(0);
    assert_eq!(tokio::task::block_in_place(|| node.broker.compact(|| !is_writing())), 0);
    assert_eq!(read(&topic, 0).len(), 4);
    append(&topic, &["e"]);
    let trim = || stream.segments().open_from() < Offset(5) || stream.trim(Offset(3)).is_ok();
    assert_eq!(tokio::task::block_in_place(|| node.broker.compact(trim)), 1);
    assert!(read(&topic, 3) == [(3, keys[3].clone()), (4, "e".to_owned())]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_policy_keeps_everything() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create("orders", &[("cleanup.policy", ""), ("retention.ms", "1")]);
    append(&topic, &["a", "a"]);
    assert_eq!((node.broker.compact(|| true), node.broker.catalog.retain()), (0, 0));
    assert_eq!(read(&topic, 0).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_round_removes_nothing_after_the_policy_has_changed() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create("orders", &[("cleanup.policy", "compact")]);
    append(&topic, &["a", "a"]);
    let delete = [("cleanup.policy", Some("delete"))];
    let change = || node.broker.catalog.change_configs(topic.id, &delete).map(|_| true).unwrap();
    assert_eq!(node.broker.compact(change), 0);
    assert_eq!(read(&topic, 0).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn rounds_keep_to_the_least_and_the_greatest_lag() {
    let node = Node::new(Profile::WalOnly);
    // All records are of time 0.
    let age = node.clock.wall_ms();
    let [least, greatest] = [1_000, 3_000].map(|more| (age + more).to_string());
    let topic = node.create(
        "orders",
        &[
            ("cleanup.policy", "compact"),
            ("min.cleanable.dirty.ratio", "1"),
            ("min.compaction.lag.ms", &least),
            ("max.compaction.lag.ms", &greatest),
        ],
    );
    for why in ["too young", "too little is new"] {
        append(&topic, &["a", "a"]);
        assert_eq!(node.broker.compact(|| true), 0, "{why}");
        node.clock.advance(Duration::from_secs(2));
        assert_eq!(node.broker.compact(|| true), 1, "no longer {why}");
    }
    assert_eq!(read(&topic, 0), [(3, "a".to_owned())]);
}

/// A transaction of one record with the key "key".
async fn transact(node: &Node, producer: Producer, sequence: i32, commits: bool) {
    add(&node.broker, producer, vec![0]).await;
    assert_eq!(produce(&node.broker, producer, 0, sequence).await.error_code, ErrorCode::None);
    end(&node.broker, producer, commits).await;
}

/// The offsets of the markers.
fn markers(node: &Node) -> Vec<u64> {
    let stream = orders(node).partition(0).unwrap().clone();
    let mut found = Vec::new();
    thetis_isolation::kafka::walk(&stream, Offset(0), |batch, entry| {
        batch.verify().unwrap();
        found.extend(batch.ends_transaction().map(|_| entry.base_offset.0));
    })
    .unwrap();
    found
}

fn saved_keys(node: &Node, word: &'static str) -> Vec<Key> {
    let page = node.meta.range(&KeyRange::under(Key::of("kafka").word(word)), 100).unwrap();
    page.items.into_iter().map(|item| item.key).collect()
}

/// Incident: librdkafka's position stayed one short of the end.
#[tokio::test(flavor = "multi_thread")]
async fn the_last_marker_stays() {
    for commits in [true, false] {
        let node = Node::new(Profile::WalOnly);
        node.create("orders", &[("cleanup.policy", "compact"), ("delete.retention.ms", "0")]);
        let producer = begin(&node.broker).await;
        transact(&node, producer, 0, true).await;
        transact(&node, producer, 1, commits).await;
        let rounds = [(); 2].map(|()| node.broker.compact(|| true));
        assert_eq!((rounds, markers(&node)), ([1, 0], vec![3]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_an_earlier_release_left_with_an_empty_end_gets_a_marker() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create("orders", &[("cleanup.policy", "compact")]);
    append(&topic, &["a"]);
    let (format, payload) = (EntryFormat::KafkaBatch, crate::records::empty(2).unwrap());
    let empty = Entry { record_count: 2, max_timestamp: -1, format, payload };
    topic.partition(0).unwrap().append(&Append::of(empty)).unwrap().wait().unwrap();
    assert_eq!((node.broker.compact(|| true), markers(&node)), (1, vec![2]));
    drop(topic);
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    assert_eq!(seen(&node.broker, 0).await, (vec![0, 2], vec![], 3));
    append(&orders(&node), &["b"; 50]);
    assert_eq!((node.broker.compact(|| true), markers(&node)), (1, vec![]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_marker_of_an_abort_goes_and_hides_no_later_transaction() {
    let node = Node::new(Profile::WalOnly);
    let lag = ("min.compaction.lag.ms", "1000");
    node.create("orders", &[("cleanup.policy", "compact"), lag]);
    let producer = begin(&node.broker).await;
    transact(&node, producer, 0, false).await;
    append(&orders(&node), &["other"]);
    node.clock.advance(Duration::from_secs(2));
    assert_eq!((node.broker.compact(|| true), markers(&node)), (1, vec![1]));
    assert_eq!(seen(&node.broker, 0).await, (vec![1, 2], vec![0], 3));
    node.clock.advance(DAY);
    // The round ends at the next marker, which is too young. So the committed batch behind it stays transactional.
    transact(&node, producer, 1, false).await;
    transact(&node, producer, 2, true).await;
    assert_eq!((node.broker.compact(|| true), markers(&node)), (1, vec![4, 6]));
    let expected = (vec![2, 4, 5, 6], vec![3], 7);
    assert_eq!(seen(&node.broker, 0).await, expected);
    let meta = node.meta.clone();
    assert_eq!(seen(&node.reopen(meta).broker, 0).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn aborts_are_forgotten_a_while_after_their_records() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create("orders", &[("cleanup.policy", "compact")]);
    let producer = begin(&node.broker).await;
    transact(&node, producer, 0, false).await;
    let partition = node.broker.partitions.of(topic.partition(0).unwrap());
    let compactor = node.broker.compactor();
    let known = || {
        compactor.compact_all(&mut || true);
        let aborted = partition.aborted_in(Offset(0), Offset(2)).unwrap();
        (aborted.len(), saved_keys(&node, "transactions").len())
    };
    assert_eq!([known(), known()], [(1, 2); 2]);
    node.clock.advance(Duration::from_secs(3_600));
    assert_eq!(known(), (0, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_goes_on_without_its_records_and_its_snapshot() {
    let node = Node::new(Profile::WalOnly);
    node.create("orders", &[("cleanup.policy", "compact")]);
    let producer = begin(&node.broker).await;
    transact(&node, producer, 0, true).await;
    transact(&node, producer, 1, false).await;
    assert_eq!(node.broker.compact(|| true), 1);
    let meta = node.meta.clone();
    let lost = saved_keys(&node, "producers").into_iter().map(Write::delete);
    write_all(&*meta, lost.collect()).unwrap();
    transact(&node.reopen(meta), producer, 2, true).await;
}
