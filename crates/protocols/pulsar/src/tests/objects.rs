//! A node whose profile waits for an object store that is slow.

use std::sync::atomic::{AtomicBool, Ordering};

use thetis_catalog::{Format, TopicSpec};
use thetis_meta::{
    Key, KeyRange, LeaseId, MetaError, MetaStore, Page, Renewal, Versioned, Watch, Write,
    WriteOutcome,
};
use thetis_stream::{Engines, Limits, Store};
use thetis_types::Offset;
use thetis_wal::memory::MemoryWal;

use super::*;
use crate::policies::{Kind, Policies};

const SYNC: &str = "WAL_SYNC_OBJECT";

/// A cluster whose node 0 is replaced by one that runs alone under `WAL_SYNC_OBJECT`, and its objects. The topics "t" and
/// "many" have deduplication.
async fn start() -> (Cluster, MemoryWal) {
    start_on(nodes::environment().meta, SYNC).await
}

async fn start_on(meta: Arc<dyn MetaStore>, default_profile: &str) -> (Cluster, MemoryWal) {
    let (mut cluster, objects) = (Cluster::new().await, MemoryWal::default());
    let entropy = nodes::environment().entropy;
    let engines = Engines::new(Arc::new(MemoryWal::default()), Some(Arc::new(objects.clone())));
    let store =
        Store::open(engines, meta.clone(), cluster.clock.clone(), entropy, Limits::default());
    let defaults = Defaults::new([("thetis.profile".into(), default_profile.into())].into());
    let catalog = Arc::new(Catalog::open(Arc::new(store.unwrap().0), defaults.unwrap()).unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let advertised = Some(("127.0.0.1".to_owned(), listener.local_addr().unwrap().port()));
    let settings = Settings { advertised, ..cluster.fronts[0].settings.clone() };
    let committed = Arc::new(Committed::without_broker(meta, cluster.clock.clone()));
    let compactor = thetis_compaction::Compactor::new(catalog.clone(), committed.clone());
    let front = Front::new(catalog, settings, committed, Arc::new(compactor));
    for (topic, partitions) in [("t", 1), ("many", 20)] {
        let spec = TopicSpec {
            name: topic.into(),
            partitions,
            format: Format::Pulsar,
            configs: [("thetis.profile".into(), SYNC.into())].into(),
        };
        front.catalog.create(spec).unwrap();
        let enable =
            |all: &mut Policies| drop(all.insert("deduplicationEnabled".into(), true.into()));
        front.policies.change(Kind::Topic, &name(topic).to_string(), enable).unwrap();
    }
    tokio::spawn(crate::serve(front.clone(), listener, None, cluster._stop.subscribe()));
    cluster.fronts[0] = front;
    (cluster, objects)
}

/// The node has taken all commands of `client`, and answers none.
async fn assert_unanswered(client: &mut Client) {
    assert!(matches!(client.ask(Command::Ping(wire::Nothing {})).await, Command::Pong(_)));
    assert!(tokio::time::timeout(Duration::from_millis(50), client.receive()).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_messages_are_in_flight_and_a_repeat_waits_for_objects_too() {
    let (cluster, objects) = start().await;
    let (mut first, mut second) = (cluster.producer(0).await, cluster.client(0).await);
    second.ask(Command::Producer(Box::new(producer("q")))).await;
    objects.hold();
    for sequence in 0..1_200 {
        first.send(sequence).await;
    }
    assert_unanswered(&mut first).await;
    second.send(0).await;
    assert_unanswered(&mut second).await;
    objects.release();
    assert!(matches!(second.receive().await, Command::SendReceipt(_)));
    assert_eq!(cluster.partition(0).stream.committed_end(), Offset(1_200));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_subscription_waits_for_objects_and_its_connection_does_not() {
    for default_profile in [SYNC, "WAL_ONLY"] {
        let (cluster, objects) = start_on(nodes::environment().meta, default_profile).await;
        let mut client = cluster.client(0).await;
        objects.hold();
        client.socket.write_all(&subscribe("t").frame(0)).await.unwrap();
        assert_unanswered(&mut client).await;
        let later = Command::CloseProducer(wire::Close { request_id: 9, ..Default::default() });
        assert!(matches!(client.ask(later).await, Command::Success(it) if it.request_id == 9));
        objects.release();
        assert!(matches!(client.receive().await, Command::Success(_)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkpoint_spares_the_next_leader_the_messages() {
    let (cluster, _) = start().await;
    fencing::write(&cluster, 0, 3).await;
    cluster.fronts[0].checkpoint();
    cluster.clock.advance(Duration::from_secs(30));
    cluster.fronts[0].checkpoint();
    let partition = cluster.partition(0);
    let before = partition.stream.usage().bytes_read();
    assert_eq!(partition.save_sequences().unwrap().last("p"), Some(2));
    assert_eq!(partition.stream.usage().bytes_read(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_producer_has_the_whole_topic_loaded() {
    let (cluster, _) = start().await;
    let first = wire::Producer { topic: "many-partition-0".into(), ..producer("p") };
    assert_eq!(
        error_of(&cluster.client(0).await.ask(Command::Producer(Box::new(first))).await),
        None
    );
    let is_loaded = |it: &&Arc<Partition>| it.sequences_saved.lock().is_some();
    let loaded = async {
        while cluster.fronts[0].partitions.all().iter().filter(is_loaded).count() < 20 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, loaded).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_delivered_once_it_is_uploaded() {
    let (cluster, objects) = start().await;
    let (mut producer, mut consumer) = (cluster.producer(0).await, cluster.client(0).await);
    let Command::Subscribe(asked) = subscribe("t") else { unreachable!() };
    let flow = Command::Flow(wire::Flow { consumer_id: asked.consumer_id, permits: 1 });
    consumer.ask(Command::Subscribe(asked)).await;
    consumer.socket.write_all(&flow.frame(0)).await.unwrap();
    objects.hold();
    producer.send(0).await;
    cluster.partition(0).stream.wait_committed(Offset(0)).await;
    assert_unanswered(&mut consumer).await;
    objects.release();
    assert!(matches!(consumer.receive().await, Command::Message(_)));
}

/// Metadata whose backup can be behind, and whose reads of one key can hang or fail.
struct Troubled {
    meta: Arc<dyn MetaStore>,
    is_behind: AtomicBool,
    hangs: AtomicBool,
    fails: AtomicBool,
}

impl Troubled {
    fn new(is_behind: bool) -> Arc<Troubled> {
        let meta = nodes::environment().meta;
        Arc::new(Troubled {
            meta,
            is_behind: is_behind.into(),
            hangs: false.into(),
            fails: false.into(),
        })
    }
}

impl MetaStore for Troubled {
    fn backup_failure(&self) -> Option<String> {
        self.is_behind.load(Ordering::SeqCst).then(String::new)
    }

    fn batch(&self, writes: Vec<Write>) -> Result<Vec<WriteOutcome>, MetaError> {
        self.meta.batch(writes)
    }

    fn get(&self, key: &Key) -> Result<Option<Versioned>, MetaError> {
        thetis_types::testing::eventually("reads go on", || !self.hangs.load(Ordering::SeqCst));
        if self.fails.load(Ordering::SeqCst) {
            let cause = Arc::new(std::io::Error::other("it is away"));
            return Err(thetis_meta::Refusal::Unavailable { cause }.into());
        }
        self.meta.get(key)
    }

    fn range(&self, range: &KeyRange, limit: usize) -> Result<Page, MetaError> {
        self.meta.range(range, limit)
    }

    fn watch(&self, prefix: &Key) -> Result<Watch, MetaError> {
        self.meta.watch(prefix)
    }

    fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, MetaError> {
        self.meta.grant_lease(ttl)
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<Renewal, MetaError> {
        self.meta.renew_lease(lease)
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), MetaError> {
        self.meta.revoke_lease(lease)
    }

    fn sweep(&self) -> Result<u64, MetaError> {
        self.meta.sweep()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_waits_for_a_backup_that_is_behind() {
    let meta = Troubled::new(true);
    let (cluster, _) = start_on(meta.clone(), SYNC).await;
    let mut client = cluster.client(0).await;
    let begun = client.ask(Command::NewTransaction(Default::default())).await;
    let Command::NewTransactionResponse(begun) = begun else { panic!("{begun:?}") };
    let (txnid_least_bits, partitions) = (begun.txnid_least_bits, vec!["many-partition-1".into()]);
    let add = wire::AddPartitions { txnid_least_bits, partitions, ..Default::default() };
    client.ask(Command::AddPartitions(add)).await;
    let end =
        Command::EndTransaction(wire::EndTransaction { txnid_least_bits, ..Default::default() });
    client.socket.write_all(&end.frame(0)).await.unwrap();
    assert_unanswered(&mut client).await;
    meta.is_behind.store(false, Ordering::SeqCst);
    assert!(
        matches!(client.receive().await, Command::EndTransactionResponse(it) if it.error.is_none())
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_producers_and_consumers_wait_for_the_metadata_alone() {
    let meta = Troubled::new(false);
    let (cluster, _) = start_on(meta.clone(), "WAL_ONLY").await;
    let mut client = cluster.producer(0).await;
    meta.hangs.store(true, Ordering::SeqCst);
    let second = wire::Producer { producer_id: 1, ..producer("second") };
    let close = Command::CloseProducer(wire::Close { id: 1, ..Default::default() });
    let begin = Command::NewTransaction(Default::default());
    for command in [begin, Command::Producer(Box::new(second)), close, subscribe("t")] {
        client.socket.write_all(&command.frame(0)).await.unwrap();
    }
    assert_unanswered(&mut client).await;
    client.send(0).await;
    assert!(matches!(client.receive().await, Command::SendReceipt(_)));
    meta.hangs.store(false, Ordering::SeqCst);
    assert!(matches!(client.receive().await, Command::NewTransactionResponse(_)));
    assert!(matches!(client.receive().await, Command::ProducerSuccess(_)));
    for _ in ["close", "subscribe"] {
        assert!(matches!(client.receive().await, Command::Success(_)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_beside_a_producer_outlasts_an_outage_of_the_metadata() {
    let meta = Troubled::new(false);
    let (cluster, _) = start_on(meta.clone(), "WAL_ONLY").await;
    let mut client = cluster.producer(0).await;
    meta.fails.store(true, Ordering::SeqCst);
    client.socket.write_all(&look_up("persistent://shop/eu/t").frame(0)).await.unwrap();
    let refused = client.ask(subscribe("t")).await;
    assert!(matches!(refused, Command::Error(_)), "{refused:?}");
    meta.fails.store(false, Ordering::SeqCst);
    assert_eq!(error_of(&client.response().await), Some(ServerError::TopicNotFound));
}
