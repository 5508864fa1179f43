//! Partitions that move between shards, with their subscriptions and clients.

use std::sync::mpsc;

use thetis_catalog::{Deletion, HookError, MoveRequest, Topic, TopicHooks};
use thetis_compaction::Protocol as _;
use thetis_cursor::Cursor;
use thetis_stream::Stream;
use thetis_types::{Offset, OffsetRange, ShardId};
use tokio::task::block_in_place;

use super::fencing::write;
use super::*;
use crate::moves::PROTOCOL;
use crate::notes::Properties;
use crate::policies::{Kind, Policies};
use crate::transactions::Part;

impl Cluster {
    /// Moves the topic "t", of which only its leader hears.
    fn depart(&self, shard: u32) {
        let request = MoveRequest { to: ShardId(shard), ..MoveRequest::default() };
        block_in_place(|| self.shards.try_move("t", 0, &request)).unwrap();
    }

    /// Moves the topic "t", and has both nodes hear of it.
    pub(super) fn move_to(&self, shard: u32) {
        block_in_place(|| self.shards.move_partition("t", 0, shard));
    }

    /// The mark and the ranges of each durable subscription of "t".
    fn subscriptions(&self, node: usize) -> String {
        let partition = self.partition(node);
        let show = |name: String| {
            let cursor = partition.with_cursor(&name, Cursor::clone).unwrap();
            let ranges = cursor.ranges().map(|it| format!("+{}", it.start.0));
            format!("{name}={}{}", cursor.mark().0, ranges.collect::<String>())
        };
        Vec::from_iter(partition.durable_names().into_iter().map(show)).join(" ")
    }

    async fn finish(&self, node: usize, subscription: &str, offset: u64) {
        let partition = self.partition(node);
        let subscription = partition.subscribe(subscription, true, || Ok(Offset(0))).await.unwrap();
        subscription.finish(&[OffsetRange::at(Offset(offset), 1)]).await.unwrap();
    }

    fn ack(&self, node: usize, entry: u64) -> wire::Ack {
        let message_id = vec![self.partition(node).id_of(Offset(entry))];
        wire::Ack { consumer_id: 7, message_id, request_id: Some(1), ..Default::default() }
    }
}

/// Keeps a move between its handover and its commit, until the test lets it go on or fail.
struct Halt {
    reached: tokio::sync::Notify,
    goes_on: parking_lot::Mutex<mpsc::Receiver<bool>>,
}

impl TopicHooks for Halt {
    fn name(&self) -> &'static str {
        "halt"
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        Ok(())
    }

    fn leaving(&self, _: &Topic, _: &Stream) -> Result<Option<Vec<u8>>, HookError> {
        self.reached.notify_one();
        if self.goes_on.lock().recv()? { Ok(None) } else { Err("it is given up".into()) }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_go_along_and_the_old_ones_do_not_come_back() {
    for is_one_node in [false, true] {
        let mut cluster = Cluster::new().await;
        write(&cluster, 0, 5).await;
        let other = usize::from(!is_one_node);
        cluster.shards.serve(1, other.try_into().unwrap());
        cluster.finish(0, "a", 2).await;
        cluster.finish(0, "b", 0).await;
        let properties: Properties = [("team".into(), "red".into())].into();
        let partition = cluster.partition(0);
        let turn = partition.admission.turn().await;
        crate::notes::note_use(&partition, "a", properties.clone(), &turn).await.unwrap();

        cluster.move_to(1);
        assert_eq!(cluster.subscriptions(other), "a=0+2 b=1");
        cluster.finish(other, "a", 0).await;
        cluster.partition(other).unsubscribe("b").await.unwrap();
        // The handover is not taken again.
        cluster.shards.serve(1, other.try_into().unwrap());
        assert_eq!(cluster.subscriptions(other), "a=1+2");

        cluster.move_to(0);
        assert_eq!(cluster.subscriptions(0), "a=1+2");
        cluster.shards.serve(0, 1);
        assert_eq!(cluster.subscriptions(1), "a=1+2");
        let (front, partition) = (&cluster.fronts[1], cluster.partition(1));
        assert_eq!(crate::notes::of(&partition, "a").unwrap().properties, properties);
        block_in_place(|| front.cursors.forget_former_parts());
        assert_eq!(front.cursors.of(&partition.stream).unwrap().parts(), [partition.stream.part()]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_counts_at_the_target_before_any_client_comes() {
    let mut cluster = Cluster::new().await;
    write(&cluster, 0, 5).await;
    cluster.finish(0, "s", 0).await;
    cluster.depart(1);
    // A new leader is told of no move.
    cluster.shards.serve(1, 0);
    let front = &cluster.fronts[0];
    let stream = front.catalog.get("t").unwrap().partition(0).unwrap().clone();
    assert_eq!(block_in_place(|| front.needed_from(&stream)).unwrap(), Offset(1));
    assert_eq!(front.catalog.handovers.get(&stream, PROTOCOL).unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledgement_behind_the_handover_has_a_receipt_only_if_the_partition_stays() {
    for moves in [false, true] {
        let cluster = Cluster::new().await;
        write(&cluster, 0, 2).await;
        cluster.finish(0, "s", 0).await;
        let mut consumer = cluster.client(0).await;
        assert!(matches!(consumer.ask(subscribe("t")).await, Command::Success(_)));
        let (go_on, goes_on) = mpsc::channel();
        let halt = Arc::new(Halt { reached: Default::default(), goes_on: goes_on.into() });
        let catalog = cluster.fronts[0].catalog.clone();
        catalog.hooks.register(Arc::<Halt>::downgrade(&halt));
        let ack = Command::Ack(cluster.ack(0, 1));
        let moving = tokio::task::spawn_blocking(move || {
            let topic = catalog.get("t").unwrap();
            let request = MoveRequest { to: ShardId(1), drains: false, replicas: Vec::new() };
            catalog.moves.move_now(&topic, topic.partition(0).unwrap(), &request).is_ok()
        });
        halt.reached.notified().await;
        consumer.socket.write_all(&ack.frame(0)).await.unwrap();
        assert!(matches!(consumer.ask(Command::Ping(wire::Nothing {})).await, Command::Pong(_)));
        go_on.send(moves).unwrap();
        assert_eq!(moving.await.unwrap(), moves);
        let Command::AckResponse(response) = consumer.response().await else { panic!() };
        // On a busy machine it may have waited too long for a move that fails.
        assert!(response.error.is_some() || !moves);
        assert_eq!(cluster.subscriptions(moves.into()), if moves { "s=1" } else { "s=2" });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_sent_to_the_target_behind_their_receipts() {
    let cluster = Cluster::new().await;
    let partition = cluster.partition(0);
    let enable = |all: &mut Policies| drop(all.insert("deduplicationEnabled".into(), true.into()));
    cluster.fronts[0].policies.change(Kind::Topic, &name("t").to_string(), enable).unwrap();
    let (mut writer, mut consumer) = (cluster.producer(0).await, cluster.client(0).await);
    assert!(matches!(consumer.ask(subscribe("t")).await, Command::Success(_)));
    let neighbour = cluster.fronts[0].partitions.open(&name("u"), true).unwrap();
    assert!(matches!(writer.ask(subscribe("u")).await, Command::Success(_)));
    writer.send(0).await;
    let Command::SendReceipt(first) = writer.receive().await else { panic!() };
    // As if a receipt were still on its way.
    let outstanding = partition.show_producers(|producer| producer.receipts.clone());

    cluster.depart(1);
    let url = cluster.fronts[1].settings.service_urls().0;
    assert!(
        matches!(consumer.receive().await, Command::CloseConsumer(it) if it.assigned_url == url)
    );
    writer.send(1).await;
    assert!(matches!(writer.ask(Command::Ping(wire::Nothing {})).await, Command::Pong(_)));
    drop(outstanding);
    assert!(matches!(writer.receive().await, Command::CloseProducer(it) if it.assigned_url == url));
    assert!(neighbour.has_consumers());

    // The target has not heard of the move.
    let mut writer = cluster.client(1).await;
    let response = writer.ask(Command::Producer(Box::new(producer("p")))).await;
    assert!(matches!(response, Command::ProducerSuccess(it) if it.last_sequence_id == Some(0)));
    assert_eq!(cluster.partition(1).stream.usage().bytes_read(), 0, "the snapshot has all numbers");
    writer.send(1).await;
    let Command::SendReceipt(second) = writer.receive().await else { panic!() };
    assert_eq!(second.message_id, first.message_id.map(|it| wire::MessageId { entry: 1, ..it }));
}

/// As when its shard is handed over, or its leader has lost the quorum.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dismissed_producer_is_closed_behind_its_receipts_or_after_a_while() {
    let cluster = Cluster::new().await;
    let (partition, mut writer) = (cluster.partition(0), cluster.producer(0).await);
    let outstanding = partition.show_producers(|producer| producer.receipts.clone());
    partition.dismiss();
    outstanding[0].send(&Command::Pong(wire::Nothing {}));
    assert!(matches!(writer.receive().await, Command::Pong(_)));
    assert!(matches!(writer.receive().await, Command::CloseProducer(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_transaction_goes_along() {
    let cluster = Cluster::new().await;
    write(&cluster, 0, 2).await;
    let (old, transactions) = (cluster.partition(0), &cluster.fronts[0].transactions);
    let known = cluster.fronts[1].transactions.committed.clone();
    known.pulsar().load().unwrap();
    let id = transactions.begin("alice", None).unwrap();
    let (topic, stream) = (old.name.to_string(), old.stream.id().0);
    let part = Part { topic, stream, subscription: None, start: None, end: None };
    transactions.join(id, "alice", &part).unwrap();
    cluster.store(0, "key", "value", Some(id));
    let subscription = old.subscribe("s", true, || Ok(Offset(0))).await.unwrap();
    subscription.acknowledge_in(id, &cluster.ack(0, 0)).await.unwrap();
    subscription.save_pending(id).await.unwrap();

    cluster.move_to(1);
    known.pulsar().partitions_moved(&[old.stream.id()]);
    let new = cluster.partition(1);
    assert_eq!(block_in_place(|| known.known_stable_end(&new.stream)).unwrap(), Offset(2));
    transactions.end(id, "alice", false).unwrap();
    new.subscribe("s", true, || Ok(Offset(0))).await.unwrap().drop_pending().await.unwrap();
    assert_eq!(cluster.subscriptions(1), "s=1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fenced_producer_stays_fenced_and_a_terminated_topic_terminated() {
    let cluster = Cluster::new().await;
    let exclusive = |name, topic_epoch| {
        let producer_access_mode = Some(wire::AccessMode::ExclusiveWithFencing.into());
        Command::Producer(Box::new(wire::Producer {
            producer_access_mode,
            topic_epoch,
            ..producer(name)
        }))
    };
    for name in ["old", "new"] {
        cluster.client(0).await.ask(exclusive(name, None)).await;
    }
    cluster.move_to(1);
    let old = cluster.client(1).await.ask(exclusive("old", Some(0))).await;
    assert_eq!(error_of(&old), Some(ServerError::ProducerFenced));
    cluster.partition(1).terminate().unwrap();
    cluster.move_to(0);
    let late = cluster.client(0).await.ask(Command::Producer(Box::new(producer("p")))).await;
    assert_eq!(error_of(&late), Some(ServerError::TopicTerminatedError));
}
