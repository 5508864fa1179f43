//! Compaction beside subscriptions, transactions, policies and a failover, as consumers see it.

use thetis_records::pulsar::metadata_of;
use thetis_stream::Append;
use thetis_types::{Entry, EntryFormat, Offset, OffsetRange};
use tokio::task::block_in_place;

use super::*;
use crate::compaction::{compact_now, status};
use crate::policies::Kind;
use crate::transactions::{Part, TransactionId};

/// More than the default retention.
const LONG: Duration = Duration::from_secs(30 * 86_400);

impl Cluster {
    /// Stores a message in the topic "t". An empty value deletes the key.
    pub(super) fn store(
        &self,
        node: usize,
        key: &str,
        value: &str,
        transaction: Option<TransactionId>,
    ) {
        let partition_key = Some(key.to_owned());
        let metadata = Metadata { partition_key, txnid_least_bits: transaction, ..metadata(0) };
        let mut message = BytesMut::new();
        message.put_u32(metadata.encoded_len().try_into().unwrap());
        message.put_slice(&[&metadata.encode_to_vec(), value.as_bytes()].concat());
        let stream = &self.partition(node).stream;
        let (format, payload) = (EntryFormat::PulsarMessage, message.freeze());
        let entry = Entry { record_count: 1, max_timestamp: stream.believed_ms(), format, payload };
        block_in_place(|| stream.append(&Append::of(entry)).unwrap().wait().unwrap());
    }

    /// A round of the node's maintenance.
    fn maintain(&self, node: usize) {
        let front = &self.fronts[node];
        block_in_place(|| {
            front.catalog.retain();
            front.compactor.compact_all(&mut || true);
            front.extend_views(&mut || true);
        });
    }

    fn set_compact_policy(&self) {
        self.partition(0);
        let catalog = &self.fronts[0].catalog;
        let configs =
            [("cleanup.policy", Some("compact")), ("min.cleanable.dirty.ratio", Some("0"))];
        catalog.change_configs(catalog.get("t").unwrap().id, &configs).unwrap();
    }

    /// The entry ids and keys that a new reader gets up to the last message id.
    async fn read(&self, node: usize, start: Option<u64>, is_compacted: bool) -> String {
        let mut client = self.client(node).await;
        let ledger = self.partition(node).ledgers.at(0);
        let subscribe = wire::Subscribe {
            topic: "t".into(),
            subscription: format!("reader-{}", self.fronts[node].number()),
            durable: Some(false),
            read_compacted: Some(is_compacted),
            initial_position: Some(1),
            start_message_id: start.map(|entry| wire::MessageId {
                ledger,
                entry,
                ..Default::default()
            }),
            ..Default::default()
        };
        assert!(matches!(
            client.ask(Command::Subscribe(Box::new(subscribe))).await,
            Command::Success(_)
        ));
        let last = client.ask(Command::GetLastMessageId(wire::OfConsumer::default())).await;
        let Command::LastMessageIdResponse(last) = last else { panic!("{last:?}") };
        let last = last.last_message_id.entry;
        let flow = Command::Flow(wire::Flow { consumer_id: 0, permits: 100 });
        client.socket.write_all(&flow.frame(0)).await.unwrap();
        let mut got = Vec::new();
        let mut entry = u64::MAX;
        while entry != last {
            let Some(frame) = wire::split(&mut client.buffer).unwrap() else {
                let read = client.socket.read_buf(&mut client.buffer);
                assert!(tokio::time::timeout(WAIT_MAX, read).await.unwrap().unwrap() > 0);
                continue;
            };
            let Some(Command::Message(message)) = frame.command else { continue };
            entry = message.message_id.entry;
            got.push(format!("{entry}{}", metadata_of(&frame.message).unwrap().partition_key()));
        }
        got.join(" ")
    }

    fn begin(&self) -> TransactionId {
        let (transactions, partition) = (&self.fronts[0].transactions, self.partition(0));
        let id = transactions.begin("alice", None).unwrap();
        let (topic, stream) = (partition.name.to_string(), partition.ledgers.at(0));
        let part = Part { topic, stream, subscription: None, start: Some(0), end: None };
        transactions.join(id, "alice", &part).unwrap();
        transactions.committed.pulsar().joined(partition.stream.id(), id, Offset(0));
        id
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_messages_are_not_compacted() {
    let cluster = Cluster::new().await;
    cluster.set_compact_policy();
    let subscription = cluster.partition(0).subscribe("s", true, || Ok(Offset(0))).await.unwrap();
    (0..4).for_each(|_| cluster.store(0, "a", "value", None));
    cluster.maintain(0);
    assert_eq!(cluster.read(0, None, false).await, "0a 1a 2a 3a");
    subscription.finish(&[OffsetRange::at(Offset(0), 3)]).await.unwrap();
    cluster.maintain(0);
    assert_eq!(cluster.read(0, None, false).await, "2a 3a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacknowledged_messages_that_are_deleted_hold_nothing_back() {
    for compacts in [true, false] {
        let cluster = Cluster::new().await;
        let partition = cluster.partition(0);
        let subscription = partition.subscribe("s", true, || Ok(Offset(0))).await.unwrap();
        (0..5).for_each(|_| cluster.store(0, "a", "value", None));
        subscription.finish(&[OffsetRange::at(Offset(1), 3)]).await.unwrap();
        block_in_place(|| partition.stream.trim(Offset(1))).unwrap();
        if compacts {
            cluster.set_compact_policy();
        }
        cluster.clock.advance(LONG);
        cluster.maintain(0);
        assert_eq!(cluster.read(0, None, false).await, if compacts { "3a 4a" } else { "4a" });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_committed_messages_replace_others() {
    for is_view in [false, true] {
        let cluster = Cluster::new().await;
        if !is_view {
            cluster.set_compact_policy();
        }
        let compact = async || {
            if is_view {
                compact_now(&cluster.fronts[0], &cluster.partition(0)).await.unwrap();
            }
            cluster.maintain(0);
        };
        cluster.store(0, "a", "value", None);
        cluster.store(0, "b", "value", None);
        let [aborted, committed] = [cluster.begin(), cluster.begin()];
        cluster.store(0, "a", "", Some(aborted));
        cluster.store(0, "b", "later", Some(committed));
        compact().await;
        assert_eq!(cluster.read(0, None, is_view).await, "0a 1b");
        cluster.fronts[0].transactions.end(aborted, "alice", true).unwrap();
        cluster.fronts[0].transactions.end(committed, "alice", false).unwrap();
        compact().await;
        // Once for the aborts of each round.
        for _ in 0..2 {
            cluster.clock.advance(LONG);
            cluster.maintain(0);
        }
        assert_eq!(cluster.read(0, None, is_view).await, "0a 3b", "view: {is_view}");
        let front = cluster.fronts[0].clone();
        tokio::task::spawn_blocking(move || front.keep_up()).await.unwrap();
        assert_eq!(cluster.fronts[0].transactions.get(aborted).unwrap(), None, "view: {is_view}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_view_outlives_retention_and_a_failover() {
    let mut cluster = Cluster::new().await;
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2"), ("c", "1"), ("c", "")] {
        cluster.store(0, key, value, None);
    }
    compact_now(&cluster.fronts[0], &cluster.partition(0)).await.unwrap();
    assert_eq!(cluster.read(0, None, true).await, "1b 2a");
    assert_eq!(cluster.read(0, None, false).await, "0a 1b 2a 3c 4c");
    cluster.store(0, "d", "never asked for", None);
    cluster.shards.depose(0);
    cluster.clock.advance(LONG);
    cluster.maintain(1);
    assert_eq!(cluster.partition(1).stream.trim_offset(), Offset(6));
    assert_eq!(cluster.read(1, None, false).await, "");
    assert_eq!(cluster.read(1, None, true).await, "1b 2a 5d");
    assert_eq!(cluster.read(1, Some(2), true).await, "2a 5d");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_horizon_of_an_earlier_release_gets_its_view() {
    let cluster = Cluster::new().await;
    (0..3).for_each(|_| cluster.store(0, "a", "value", None));
    cluster.partition(0).raise_mark("compactedTo", 2).unwrap();
    assert_eq!(status(&cluster.fronts[0], &cluster.partition(0)).unwrap(), "RUNNING");
    assert_eq!(cluster.read(0, None, true).await, "1a 2a");
    assert_eq!(status(&cluster.fronts[0], &cluster.partition(0)).unwrap(), "SUCCESS");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_threshold_extends_the_view_unless_the_topic_turns_it_off() {
    let cluster = Cluster::new().await;
    let set = |kind, name: &str, bytes: u64| {
        let set = |all: &mut crate::policies::Policies| {
            all.insert("compactionThreshold".into(), bytes.into());
        };
        cluster.fronts[0].policies.change(kind, name, set).unwrap();
    };
    let store = async |bytes: usize| {
        cluster.store(0, "a", &"x".repeat(bytes), None);
        cluster.maintain(0);
        cluster.read(0, None, true).await
    };
    set(Kind::Namespace, "public/default", 1_000);
    assert_eq!([store(1).await, store(1).await], ["0a", "0a 1a"]);
    assert_eq!([store(1_000).await, store(1).await], ["2a", "2a 3a"]);
    set(Kind::Topic, &name("t").to_string(), 0);
    assert_eq!(store(1_000).await, "2a 3a 4a");
    // The view that there is goes on outliving the retention.
    cluster.clock.advance(LONG);
    cluster.maintain(0);
    assert_eq!(cluster.read(0, None, false).await, "");
    assert!(cluster.read(0, None, true).await.ends_with("4a"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_gets_partitions_keeps_its_view() {
    let cluster = Cluster::new().await;
    let (front, partition) = (&cluster.fronts[0], cluster.partition(0));
    cluster.store(0, "a", "value", None);
    compact_now(front, &partition).await.unwrap();
    cluster.store(0, "b", "value", None);
    block_in_place(|| front.catalog.add_partitions("t", 2)).unwrap();
    cluster.clock.advance(LONG);
    cluster.maintain(0);
    assert_eq!(partition.stream.trim_offset(), Offset(2));
    assert_eq!(front.compactor.compacted(&partition.stream).unwrap().start(), Offset(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_view_moves_with_its_partition_and_its_horizon() {
    let cluster = Cluster::new().await;
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2"), ("c", "1"), ("c", "")] {
        cluster.store(0, key, value, None);
    }
    compact_now(&cluster.fronts[0], &cluster.partition(0)).await.unwrap();
    cluster.move_to(1);
    assert_eq!(status(&cluster.fronts[1], &cluster.partition(1)).unwrap(), "SUCCESS");
    cluster.store(1, "d", "1", None);
    cluster.clock.advance(LONG);
    (0..2).for_each(|node| cluster.maintain(node));
    assert_eq!(cluster.read(1, None, false).await, "");
    cluster.move_to(0);
    (0..2).for_each(|node| cluster.maintain(node));
    assert_eq!(cluster.read(0, None, true).await, "1b 2a 5d");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_makes_nothing_dirty_and_nothing_clean() {
    let cluster = Cluster::new().await;
    cluster.set_compact_policy();
    let compact =
        |node: usize| block_in_place(|| cluster.fronts[node].compactor.compact_all(&mut || true));
    ["a", "a", "b"].into_iter().for_each(|key| cluster.store(0, key, "value", None));
    cluster.move_to(1);
    assert_eq!([compact(0), compact(1)], [0, 1]);
    assert_eq!(cluster.read(1, None, false).await, "1a 2b");
    cluster.move_to(0);
    assert_eq!([compact(0), compact(1)], [0, 0]);
    cluster.store(0, "a", "value", None);
    assert_eq!(compact(0), 1);
    assert_eq!(cluster.read(0, None, false).await, "2b 3a");
}
