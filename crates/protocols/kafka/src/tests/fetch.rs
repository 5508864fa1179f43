//! Fetch sessions over streams in memory: what a response mentions, what wakes a waiting fetch, which partition comes first in the next response.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use thetis_catalog::{Catalog, Defaults, Format, Topic, TopicSpec};
use thetis_meta::MemoryStore;
use thetis_stream::{Append, Engines, Limits, Materializing, Store};
use thetis_types::clock::{ManualClock, SeededEntropy};
use thetis_types::{Entry, EntryFormat, Offset};
use thetis_wal::memory::MemoryWal;

use crate::cluster::wire_id;
use crate::records::{Attributes, BatchBuilder, Codec};
use crate::wire::{
    ErrorCode, FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic,
};
use crate::{Broker, Settings};

/// The last version whose requests name topics.
const BY_NAME: i16 = 12;

/// The first version whose requests have ids of topics.
const BY_ID: i16 = 13;

type PendingResponse = Pin<Box<dyn Future<Output = FetchResponse> + Send>>;

/// A client that speaks of one topic.
struct Client {
    broker: Arc<Broker>,
    topic: Arc<Topic>,
    version: i16,
    session: (i32, i32),
    bytes_max: usize,
}

pub(crate) fn broker() -> Arc<Broker> {
    broker_with(Settings::default())
}

pub(crate) fn broker_with(settings: Settings) -> Arc<Broker> {
    let clock = Arc::new(ManualClock::default());
    let meta = Arc::new(MemoryStore::new(clock.clone()));
    let engines = Engines::new(Arc::new(MemoryWal::default()), None);
    let materializing = Materializing { threads: 0, ..Materializing::default() };
    let limits = Limits { materializing, ..Limits::default() };
    let entropy = Arc::new(SeededEntropy::new(1));
    let store = Store::open(engines, meta, clock, entropy, limits).unwrap().0;
    let catalog = Catalog::open(Arc::new(store), Defaults::new(BTreeMap::new()).unwrap()).unwrap();
    let settings = Settings { offsets_partitions: 1, ..settings };
    Broker::open(Arc::new(catalog), settings).unwrap()
}

pub(crate) fn create(broker: &Broker, name: &str) -> Arc<Topic> {
    let configs = BTreeMap::new();
    let spec = TopicSpec { name: name.into(), partitions: 3, format: Format::Kafka, configs };
    broker.catalog.create(spec).unwrap()
}

/// Appends a batch of one record. Returns the batch's own bytes.
fn append(topic: &Topic, partition: i32) -> usize {
    let mut batch = BatchBuilder::new(Attributes::new(Codec::None));
    batch.push(0, None, Some(b"value"), &[]).unwrap();
    let payload = batch.build().unwrap();
    let bytes = payload.len();
    let format = EntryFormat::KafkaBatch;
    let append = Append::of(Entry { record_count: 1, max_timestamp: 0, format, payload });
    topic.partition(partition).unwrap().append(&append).unwrap().wait().unwrap();
    bytes
}

impl Client {
    fn new(version: i16) -> Client {
        let broker = broker();
        let topic = create(&broker, "orders");
        Client { broker, topic, version, session: (0, 0), bytes_max: 1 << 20 }
    }

    /// Sends a request of the session that names these partitions, with offsets, and forgets those.
    fn send(&self, named: &[(i32, i64)], forgotten: &[i32], min_bytes: usize) -> PendingResponse {
        let (name, id) = (self.topic.name.clone(), wire_id(self.topic.id));
        let partition = |&(partition, fetch_offset): &(i32, i64)| FetchPartition {
            partition,
            fetch_offset,
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        };
        let partitions = named.iter().map(partition).collect();
        let forgotten =
            ForgottenTopic { topic: name.clone(), topic_id: id, partitions: forgotten.to_vec() };
        let request = FetchRequest {
            max_wait_ms: if min_bytes == 0 { 0 } else { i32::MAX },
            min_bytes: i32::try_from(min_bytes).unwrap(),
            max_bytes: i32::try_from(self.bytes_max).unwrap(),
            session_id: self.session.0,
            session_epoch: self.session.1,
            topics: vec![FetchTopic { topic: name, topic_id: id, partitions }],
            forgotten_topics_data: vec![forgotten],
            ..FetchRequest::default()
        };
        let (broker, version) = (self.broker.clone(), self.version);
        Box::pin(async move {
            broker
                .fetcher
                .fetch(
                    request,
                    version,
                    &Default::default(),
                    usize::MAX,
                    crate::fetch::Reader::Client { zone: None },
                )
                .await
                .0
        })
    }

    /// Partitions that the response mentions, with the bytes of their records; their error instead, if they have one.
    fn read(&mut self, response: &FetchResponse) -> Vec<(i32, Result<usize, ErrorCode>)> {
        assert_eq!(response.error_code, ErrorCode::None);
        self.session = (response.session_id, self.session.1 + 1);
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let mentioned = partitions.map(|answer| match answer.error_code {
            ErrorCode::None => (answer.partition_index, Ok(answer.records.len_bytes())),
            code => (answer.partition_index, Err(code)),
        });
        mentioned.collect()
    }

    /// Asks and does not wait.
    async fn fetch(&mut self, named: &[(i32, i64)]) -> Vec<(i32, Result<usize, ErrorCode>)> {
        let response = self.send(named, &[], 0).await;
        self.read(&response)
    }
}

async fn is_pending(response: &mut PendingResponse) -> bool {
    std::future::poll_fn(|context| Poll::Ready(response.as_mut().poll(context).is_pending())).await
}

#[tokio::test(flavor = "multi_thread")]
async fn after_the_first_answer_only_what_changed_is_mentioned() {
    for version in [BY_NAME, BY_ID] {
        let mut client = Client::new(version);
        let all = client.fetch(&[(0, 0), (1, 0), (2, 0)]).await;
        assert_eq!(all, [(0, Ok(0)), (1, Ok(0)), (2, Ok(0))]);
        assert_ne!(client.session.0, 0, "a session was opened");
        assert_eq!(client.fetch(&[]).await, []);
        let batch = append(&client.topic, 1);
        assert_eq!(client.fetch(&[]).await, [(1, Ok(batch))]);
        assert_eq!(client.fetch(&[]).await, [(1, Ok(batch))], "it has not moved on");
        assert_eq!(client.fetch(&[(1, 1)]).await, []);
        client.topic.partition(1).unwrap().trim(Offset(1)).unwrap();
        assert_eq!(client.fetch(&[]).await, [(1, Ok(0))], "the log starts later");
        assert_eq!(client.fetch(&[]).await, []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_fetch_hears_of_every_partition() {
    let mut client = Client::new(BY_ID);
    client.fetch(&[(0, 0), (1, 0), (2, 0)]).await;
    for (place, offset) in [(2, 0), (0, 0), (2, 1)] {
        let mut response = client.send(&[], &[], 1);
        assert!(is_pending(&mut response).await);
        let batch = append(&client.topic, place);
        assert_eq!(client.read(&response.await), [(place, Ok(batch))]);
        assert_eq!(client.fetch(&[(place, offset + 1)]).await, []);
    }
    // What has come counts together.
    let batch = append(&client.topic, 0);
    let mut response = client.send(&[], &[], 3 * batch);
    assert!(is_pending(&mut response).await);
    append(&client.topic, 1);
    assert!(is_pending(&mut response).await);
    append(&client.topic, 1);
    assert_eq!(client.read(&response.await), [(0, Ok(batch)), (1, Ok(2 * batch))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_have_their_turn_when_an_answer_is_full() {
    let mut client = Client::new(BY_ID);
    client.fetch(&[(0, 0), (1, 0), (2, 0)]).await;
    let batch = (0..3).map(|partition| append(&client.topic, partition)).max().unwrap();
    client.bytes_max = batch;
    for round in 0..6 {
        let response = client.fetch(&[]).await;
        let full: Vec<i32> =
            response.iter().filter(|it| it.1 == Ok(batch)).map(|it| it.0).collect();
        assert_eq!(full, [round % 3]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_response_that_is_nearly_full_does_not_read_all_other_partitions() {
    let mut client = Client::new(BY_ID);
    let (name, configs) = ("wide".into(), BTreeMap::new());
    let spec = TopicSpec { name, partitions: 50, format: Format::Kafka, configs };
    client.topic = client.broker.catalog.create(spec).unwrap();
    let batch = (0..50).map(|partition| append(&client.topic, partition)).max().unwrap();
    let all_at = |offset| Vec::from_iter((0..50).map(|partition| (partition, offset)));
    // The first use of a partition reads it, to learn its producers.
    client.fetch(&all_at(1)).await;
    let topic = client.topic.clone();
    let bytes_read =
        || (0..50).map(|it| topic.partition(it).unwrap().usage().bytes_read()).sum::<u64>();
    let before = bytes_read();
    client.bytes_max = batch + 1;
    client.fetch(&all_at(0)).await;
    let read = (bytes_read() - before) / batch as u64;
    assert!((1..10).contains(&read), "{read} partitions were read");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_can_be_forgotten_and_come_back() {
    let mut client = Client::new(BY_NAME);
    client.fetch(&[(0, 0), (1, 0)]).await;
    let batch = append(&client.topic, 0);
    let response = client.send(&[], &[0], 0).await;
    assert_eq!(client.read(&response), []);
    append(&client.topic, 0);
    assert_eq!(client.fetch(&[]).await, []);
    assert_eq!(client.fetch(&[(0, 1), (2, 0)]).await, [(0, Ok(batch)), (2, Ok(0))]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_topic_is_an_error_until_it_is_there_again() {
    for (version, code) in
        [(BY_NAME, ErrorCode::UnknownTopicOrPartition), (BY_ID, ErrorCode::UnknownTopicId)]
    {
        let mut client = Client::new(version);
        client.fetch(&[(0, 0)]).await;
        let mut response = client.send(&[], &[], 1);
        assert!(is_pending(&mut response).await);
        client.broker.catalog.delete("orders").unwrap();
        assert_eq!(client.read(&response.await), [(0, Err(code))]);
        assert_eq!(client.fetch(&[]).await, [(0, Err(code))]);
        let batch = append(&create(&client.broker, "orders"), 0);
        let expected = if version == BY_NAME { Ok(batch) } else { Err(code) };
        assert_eq!(client.fetch(&[]).await, [(0, expected)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_belongs_to_no_connection() {
    let mut client = Client::new(BY_ID);
    client.fetch(&[(0, 0)]).await;
    let (id, epoch) = client.session;
    let mut response = client.send(&[], &[], 1);
    assert!(is_pending(&mut response).await);
    // The connection ends, and with it the request; its epoch is used up.
    drop(response);
    let refused = client.send(&[], &[], 0).await;
    assert_eq!((refused.error_code, refused.session_id), (ErrorCode::InvalidFetchSessionEpoch, 0));
    client.session = (id, epoch + 1);
    let batch = append(&client.topic, 0);
    assert_eq!(client.fetch(&[]).await, [(0, Ok(batch))]);
    client.version = BY_NAME;
    let refused = client.send(&[], &[], 0).await;
    assert_eq!(refused.error_code, ErrorCode::FetchSessionTopicIdError);
    client.version = BY_ID;
    // A full request closes the old session, and opens another one only with epoch 0.
    for (epoch, opens) in [(0, true), (-1, false)] {
        let closed = client.session;
        client.session = (closed.0, epoch);
        assert_eq!(client.fetch(&[(0, 0)]).await, [(0, Ok(batch))]);
        assert_eq!(client.session.0 != 0, opens);
        let session = std::mem::replace(&mut client.session, closed);
        let refused = client.send(&[], &[], 0).await;
        assert_eq!(refused.error_code, ErrorCode::FetchSessionIdNotFound);
        client.session = session;
    }
}

/// Notes that a task was woken.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Consumers that waited on the same partition passed one notification back and forth, and kept a core busy.
#[tokio::test(flavor = "multi_thread")]
async fn one_append_wakes_each_waiting_fetch_once() {
    const ROUNDS: usize = 10;
    let client = Client::new(BY_ID);
    let waiting = || (client.send(&[(0, 0)], &[], 1 << 16), Arc::new(Woken::default()));
    let mut fetches = [waiting(), waiting(), waiting()];
    let poll = |(fetch, woken): &mut (PendingResponse, Arc<Woken>)| {
        let waker = Waker::from(woken.clone());
        assert!(fetch.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    };
    fetches.iter_mut().for_each(poll);
    append(&client.topic, 0);
    let mut wake_ups = [0; 3];
    for _ in 0..ROUNDS {
        for (fetch, count) in fetches.iter_mut().zip(&mut wake_ups) {
            if fetch.1.0.swap(false, Ordering::SeqCst) {
                *count += 1;
                poll(fetch);
            }
        }
    }
    assert_eq!(wake_ups, [1; 3]);
}
