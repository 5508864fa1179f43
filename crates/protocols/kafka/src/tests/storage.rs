//! What producers and groups are told when the storage beneath is behind: objects that are late, and
//! streams that take nothing for a while. On a store in memory whose copying is done by hand.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use thetis_catalog::{Catalog, Defaults, Format, Topic, TopicSpec};
use thetis_meta::{Key, KeyRange, MemoryStore, MetaStore as _, Write};
use thetis_net::memory::Memory;
use thetis_stream::{Engines, Lag, Limits, Materializing, Store};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::{Durability, Entry, EntryFormat, Home, Offset, Profile};
use thetis_wal::memory::MemoryWal;

use crate::api;
use crate::api::{Client, Reply};
use crate::group::OFFSETS_TOPIC;
use crate::group::message::Commit;
use crate::group::{Request, Response};
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchTopic, OffsetCommitPartition, OffsetCommitTopic,
    OffsetFetchGroup, ProducePartition, ProducePartitionResponse, ProduceRequest, ProduceTopic,
    Request as WireRequest, Response as WireResponse,
};
use crate::{Broker, Settings};

mod objects;

const TOPIC: &str = "orders";

/// For all responses of a node together: half of its memory.
const RESPONSES_BYTES: usize = 32 << 10;

pub(crate) struct Node {
    journal: MemoryWal,
    objects: MemoryWal,
    pub(crate) meta: Arc<MemoryStore>,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) broker: Arc<Broker>,
}

impl Node {
    /// A node whose topics have `profile`, and take no more when two records are not in objects.
    pub(crate) fn new(profile: Profile) -> Node {
        let clock = Arc::new(ManualClock::default());
        let meta = Arc::new(MemoryStore::new(clock.clone()));
        Node::open(profile, clock, meta, MemoryWal::default(), MemoryWal::default())
    }

    /// A node on what another one left behind.
    fn open(
        profile: Profile,
        clock: Arc<ManualClock>,
        meta: Arc<MemoryStore>,
        journal: MemoryWal,
        objects: impl Into<Option<MemoryWal>>,
    ) -> Node {
        let objects = objects.into();
        let engines =
            Engines::new(Arc::new(journal.clone()), objects.clone().map(|it| Arc::new(it) as _));
        let objects = objects.unwrap_or_default();
        let lag_max = Lag { records: 1, bytes: 1 << 20, age: Duration::from_secs(900) };
        let materializing = Materializing { threads: 0, lag_max, ..Materializing::default() };
        let limits = Limits { materializing, ..Limits::default() };
        let entropy = Arc::new(SeededEntropy::new(1));
        let store = Store::open(engines, meta.clone(), clock.clone(), entropy, limits).unwrap().0;
        let defaults = BTreeMap::from([("thetis.profile".into(), profile.to_string())]);
        let catalog = Catalog::open(Arc::new(store), Defaults::new(defaults).unwrap()).unwrap();
        let mut settings = Settings { offsets_partitions: 1, ..Settings::default() };
        settings.clients.memory = Memory::new(2 * RESPONSES_BYTES);
        settings.clients.account = thetis_types::account::Account::new(1 << 30);
        let broker = Broker::open(Arc::new(catalog), settings).unwrap();
        Node { journal, objects, meta, clock, broker }
    }

    /// The same directory, opened again with `meta`.
    pub(crate) fn reopen(self, meta: Arc<MemoryStore>) -> Node {
        let Node { journal, objects, clock, broker, .. } = self;
        drop(broker);
        journal.crash(Durability::Disk);
        clock.advance(Duration::from_secs(1));
        Node::open(Profile::WalOnly, clock, meta, journal, objects)
    }

    /// A copy of the metadata as it is now.
    fn copy_meta(&self) -> Arc<MemoryStore> {
        let copy = MemoryStore::new(self.clock.clone());
        for word in ["store", "stream", "topic", "kafka"] {
            let mut range = Some(KeyRange::under(Key::of(word)));
            while let Some(part) = range {
                let page = self.meta.range(&part, 100).unwrap();
                for item in page.items {
                    copy.write(Write::put(item.key, item.stored.value)).unwrap().done().unwrap();
                }
                range = page.next;
            }
        }
        Arc::new(copy)
    }

    pub(crate) fn create(&self, name: &str, configs: &[(&str, &str)]) -> Arc<Topic> {
        let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let configs = configs.iter().map(own).collect();
        let spec = TopicSpec { name: name.into(), partitions: 1, format: Format::Kafka, configs };
        self.broker.catalog.create(spec).unwrap()
    }

    /// Places a batch of one record of an idempotent producer; the response is to be waited for.
    async fn produce(&self, base_sequence: i32) -> PendingResponse<ProducePartitionResponse> {
        let batch = BatchBuilder::new(Attributes::new(Codec::None));
        let mut batch = batch.producer(7, 0, base_sequence);
        batch.push(0, None, Some(b"value"), &[]).unwrap();
        let partition = ProducePartition { index: 0, records: Some(batch.build().unwrap()) };
        let topic = ProduceTopic {
            name: TOPIC.into(),
            partition_data: vec![partition],
            ..ProduceTopic::default()
        };
        let topic_data = vec![topic];
        let request = ProduceRequest { acks: -1, topic_data, ..ProduceRequest::default() };
        let mut placed = api::place_produce(&self.broker, request, 9).await;
        placed.start();
        Box::pin(async move {
            match placed.reply().await.unwrap().map(|reply| reply.response) {
                Some(WireResponse::Produce(mut response)) => {
                    response.responses.remove(0).partition_responses.remove(0)
                }
                other => panic!("{other:?}"),
            }
        })
    }

    /// Reads each topic from its first offset, waiting until there are `min_bytes` in all.
    fn fetch(&self, topics: &[&str], min_bytes: usize) -> PendingResponse<Reply> {
        let partition =
            FetchPartition { partition_max_bytes: 1 << 10, ..FetchPartition::default() };
        let topic = |name: &&str| {
            let partitions = vec![partition.clone()];
            FetchTopic { topic: (*name).into(), partitions, ..FetchTopic::default() }
        };
        let request = FetchRequest {
            max_wait_ms: i32::MAX,
            min_bytes: i32::try_from(min_bytes).unwrap(),
            topics: topics.iter().map(topic).collect(),
            ..FetchRequest::default()
        };
        let response = api::respond(self.broker.clone(), WireRequest::Fetch(request), 11, client());
        Box::pin(async { response.await.unwrap().unwrap() })
    }

    /// Looks for transactions in a topic, as the first reader does.
    fn look_for_transactions(&self, topic: &Topic) {
        let partition = self.broker.partitions.of(topic.partition(0).unwrap());
        partition.stable_end().unwrap();
    }

    fn commit(&self, offset: i64) -> PendingResponse<Response> {
        let partition = OffsetCommitPartition { committed_offset: offset, ..Default::default() };
        let request = Request::Commit(Commit {
            group_id: "billing".into(),
            member_id: String::new(),
            group_instance_id: None,
            generation: -1,
            retention_ms: None,
            topics: vec![OffsetCommitTopic::named(TOPIC.into(), [partition])],
            transaction: None,
        });
        let broker = self.broker.clone();
        Box::pin(async move { broker.groups.ask(request).await.unwrap() })
    }

    /// The time in which objects have to be told of has passed.
    fn be_late(&self) {
        for _ in 0..2 {
            self.clock.advance(Materializing::default().publish_timeout);
            self.broker.catalog.store().materialize();
        }
    }
}

pub(crate) fn client() -> Client {
    Client {
        id: String::new(),
        host: String::new(),
        is_node: false,
        consumer: Default::default(),
        caller: None,
    }
}

type PendingResponse<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Appends a batch of one record with a value of `bytes`. Returns the batch's own bytes.
fn append(topic: &Topic, bytes: usize) -> usize {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    batch.push(0, None, Some(&vec![0; bytes]), &[]).unwrap();
    let payload = batch.build().unwrap();
    let stored = payload.len();
    let format = EntryFormat::KafkaBatch;
    let entry = Entry { record_count: 1, max_timestamp: 0, format, payload };
    let append = thetis_stream::Append::of(entry);
    topic.partition(0).unwrap().append(&append).unwrap().wait().unwrap();
    stored
}

/// Bytes of records from each topic.
fn sizes(reply: &Reply) -> Vec<usize> {
    let WireResponse::Fetch(response) = &reply.response else { panic!("{reply:?}") };
    let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.records.len_bytes()).collect()
}

async fn is_pending<T>(response: &mut PendingResponse<T>) -> bool {
    std::future::poll_fn(|context| Poll::Ready(response.as_mut().poll(context).is_pending())).await
}

/// [`is_pending`] after other tasks had some time.
async fn stays_pending<T>(response: &mut PendingResponse<T>) -> bool {
    tokio::time::timeout(Duration::from_millis(50), response).await.is_err()
}

fn committed() -> Response {
    Response::Commit(vec![(TOPIC.into(), vec![(0, ErrorCode::None)])])
}

/// Incident: a producer was told to try again, and without idempotence stored the batch twice.
#[tokio::test(flavor = "multi_thread")]
async fn a_committed_batch_is_answered_when_objects_have_it_however_late() {
    let node = Node::new(Profile::WalSyncObject);
    let topic = node.create(TOPIC, &[]);
    node.objects.hold();
    let mut first = node.produce(0).await;
    assert!(is_pending(&mut first).await);
    node.be_late();
    assert!(is_pending(&mut first).await, "neither safe in objects nor to be sent again");
    // The producer timed out.
    let mut repeat = node.produce(0).await;
    assert!(is_pending(&mut repeat).await, "the repeat promises what the first did");
    node.objects.release();
    for response in [first, repeat] {
        let ProducePartitionResponse { error_code, base_offset, .. } = response.await;
        assert_eq!((error_code, base_offset), (ErrorCode::None, 0));
    }
    assert_eq!(topic.partition(0).unwrap().committed_end(), Offset(1));
}

/// Five in flight, and the stream takes none of them for a while: they are retried in order.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_behind_says_so_and_keeps_the_order_of_a_new_producer() {
    let node = Node::new(Profile::WalAsyncObject);
    let topic = node.create(TOPIC, &[]);
    node.objects.set_full(true);
    let full = thetis_types::Entry::of_records(&[Bytes::new(), Bytes::new()], 0).unwrap();
    let stream = topic.partition(0).unwrap();
    stream.append(&thetis_stream::Append::of(full)).unwrap().wait().unwrap();
    let refused = node.produce(0).await.await;
    assert_eq!(refused.error_code, ErrorCode::NotLeaderOrFollower);
    let why = refused.error_message.unwrap();
    assert!(why.contains("behind by 2 records") && why.contains("bound is 1 records"), "{why}");
    node.objects.set_full(false);
    node.clock.advance(Duration::from_secs(60));
    node.broker.catalog.store().materialize();
    for sequence in 1..5 {
        let early = node.produce(sequence).await.await;
        assert_eq!(early.error_code, ErrorCode::OutOfOrderSequenceNumber);
    }
    assert_eq!(node.produce(0).await.await.base_offset, 2);
    assert_eq!(node.produce(1).await.await.base_offset, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_wait_for_a_copy_only_if_the_profile_does() {
    for profile in Profile::BUILT_IN {
        let node = Node::new(profile);
        if profile.home() == Home::Journal {
            node.objects.hold();
        }
        let mut commit = node.commit(1);
        if profile.awaits_copy() {
            assert!(stays_pending(&mut commit).await);
            node.objects.release();
            node.broker.catalog.store().materialize();
        }
        assert_eq!(commit.await, committed(), "{profile}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn without_its_object_store_a_partition_does_not_seem_empty() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[("thetis.profile", "OBJECT_WAL_SYNC_OBJECT")]);
    assert_eq!(node.produce(0).await.await.base_offset, 0);
    drop(node.broker);
    let blind = Node::open(Profile::WalOnly, node.clock, node.meta, node.journal, None);
    let topic = blind.broker.cluster.topic(TOPIC).unwrap();
    assert!(blind.broker.partitions.of(topic.here().next().unwrap()).stable_end().is_err());
}

/// Incident: one damaged batch, and its partition took nothing any more; one damaged commit, and no group could work.
#[tokio::test(flavor = "multi_thread")]
async fn a_lost_record_stops_neither_producers_nor_groups() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    for sequence in 0..3 {
        assert_eq!(node.produce(sequence).await.await.base_offset, i64::from(sequence));
        assert_eq!(node.commit(i64::from(sequence)).await, committed());
    }
    node.journal.lose_first_entries();
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    assert_eq!(node.produce(2).await.await.base_offset, 2, "a repeat is known as one");
    assert_eq!(node.produce(3).await.await.base_offset, 3);
    assert_eq!(node.commit(3).await, committed());
}

/// Incident: metadata was damaged and an older copy put back. A new topic had the records of one that the copy did not
/// know, and what a new producer wrote was acknowledged as a repeat and stored nowhere.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_metadata_confuses_nothing() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    node.broker.producer_ids.next().unwrap();
    let (older, meta) = (node.copy_meta(), node.meta.clone());
    let node = node.reopen(meta);
    let entry = |word| thetis_types::Entry::of_records(&[Bytes::from_static(word)], 0).unwrap();
    let append = |topic: &Topic, word| {
        let append = thetis_stream::Append::of(entry(word));
        topic.partition(0).unwrap().append(&append).unwrap().wait().unwrap().range.start
    };
    append(&node.create("later", &[]), b"old");
    let producer = node.broker.producer_ids.next().unwrap();
    let node = node.reopen(older);
    assert!(node.broker.producer_ids.next().unwrap() > producer);
    let newer = node.create("newer", &[]);
    assert_eq!(append(&newer, b"new"), Offset(0));
    drop(newer);
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    let newer = node.broker.catalog.get("newer").unwrap();
    assert_eq!(newer.partition(0).unwrap().committed_end(), Offset(1));
}

/// Incident: the coordinator gave up for good.
#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_goes_on_when_objects_are_late() {
    let node = Node::new(Profile::WalOnly);
    node.create(OFFSETS_TOPIC, &[("thetis.profile", "WAL_SYNC_OBJECT")]);
    node.objects.hold();
    let mut first = node.commit(1);
    assert!(is_pending(&mut first).await);
    node.be_late();
    assert!(stays_pending(&mut first).await, "a lost disk would lose it");
    node.objects.release();
    assert_eq!(first.await, committed());
    let mut second = node.commit(2);
    assert!(is_pending(&mut second).await);
    node.broker.catalog.store().materialize();
    assert_eq!(second.await, committed());
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_offsets_are_compacted_once_there_are_many() {
    let node = Node::new(Profile::WalOnly);
    node.create(TOPIC, &[]);
    let compact = || tokio::task::block_in_place(|| node.broker.compact(|| true));
    let mut commits = 0;
    while compact() == 0 {
        assert!(commits < 20_000);
        for _ in 0..1_000 {
            commits += 1;
            assert_eq!(node.commit(commits).await, committed());
        }
    }
    assert!(commits > 1_000, "a few are not worth it");
    let meta = node.meta.clone();
    let node = node.reopen(meta);
    let topic = node.broker.catalog.get(OFFSETS_TOPIC).unwrap();
    let stream = topic.partition(0).unwrap();
    assert!(stream.bytes_between(Offset(0), stream.committed_end()).unwrap() < 1_000);
    let group = OffsetFetchGroup { group_id: "billing".into(), ..Default::default() };
    let found =
        node.broker.groups.ask(Request::FetchOffsets { group, requires_stable: false }).await;
    let Ok(Response::FetchOffsets(topics)) = found else { panic!("{found:?}") };
    assert_eq!(topics[0].partitions[0].committed_offset, commits);
}

/// What had come was read again after each commit, and dropped again.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_reader_reads_nothing_until_there_is_enough() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create(TOPIC, &[]);
    let batch = append(&topic, 10);
    node.look_for_transactions(&topic);
    let reads = node.journal.reads();
    let mut reader = node.fetch(&[TOPIC], 3 * batch);
    assert!(is_pending(&mut reader).await);
    append(&topic, 10);
    assert!(is_pending(&mut reader).await);
    assert_eq!(node.journal.reads(), reads);
    append(&topic, 10);
    assert_eq!(sizes(&reader.await), [3 * batch]);
    assert_eq!(node.journal.reads(), reads + 1);
}

/// Readers that took their responses slowly held as much memory as they asked for.
#[tokio::test(flavor = "multi_thread")]
async fn answers_that_are_not_taken_hold_no_more_than_the_memory_for_them() {
    let node = Node::new(Profile::WalOnly);
    let topic = node.create(TOPIC, &[]);
    let batch = append(&topic, 74 << 10);
    for _ in 0..5 {
        append(&topic, 74 << 10);
    }
    let (first, second) = (node.fetch(&[TOPIC], 1).await, node.fetch(&[TOPIC], 1).await);
    assert_eq!([sizes(&first), sizes(&second)], [[batch], [batch]], "one, whatever is free");
    let mut third = node.fetch(&[TOPIC], 1);
    assert!(is_pending(&mut third).await);
    drop(first);
    assert_eq!(sizes(&third.await), [batch]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_larger_than_all_memory_for_answers_is_sent_all_the_same() {
    let node = Node::new(Profile::WalOnly);
    let batch = append(&node.create(TOPIC, &[]), 4 * RESPONSES_BYTES);
    assert_eq!(sizes(&node.fetch(&[TOPIC], 1).await), [batch]);
}

/// Each partition that lies on a slow device or in objects held up the next.
#[tokio::test(flavor = "multi_thread")]
async fn partitions_that_are_far_away_are_read_side_by_side() {
    let node = Node::new(Profile::WalOnly);
    let names = ["slow", "left", "right"];
    let batches = names.map(|name| {
        let topic = node.create(name, &[]);
        node.look_for_transactions(&topic);
        append(&topic, 10)
    });
    let journal = node.journal.clone();
    let all_begun = journal.reads() + names.len();
    let is_together = Arc::new(AtomicBool::new(false));
    let seen = is_together.clone();
    node.journal.interrupt_next_read(move || {
        // Long enough for the first partition to count as far away.
        std::thread::sleep(Duration::from_millis(10));
        let counted = journal.clone();
        // One of the other two reads ends only when both have begun. Read one after the other, they never do.
        journal.interrupt_next_read(move || {
            let has_both = (0..60_000).any(|_| {
                std::thread::sleep(Duration::from_millis(1));
                counted.reads() >= all_begun
            });
            seen.store(has_both, Ordering::SeqCst);
        });
    });
    assert_eq!(sizes(&node.fetch(&names, 1).await), batches);
    assert!(is_together.load(Ordering::SeqCst));
}
