//! Commands that are read together, and the commands that have to wake a subscription.

use thetis_catalog::{Level, View};
use thetis_cursor::{ConsumerId, Cursor, Unwritten};
use thetis_types::Offset;
use thetis_types::testing::eventually;

use super::*;
use crate::wire::SubscriptionType;

fn flow(consumer_id: u64, permits: u32) -> Bytes {
    Command::Flow(wire::Flow { consumer_id, permits }).frame(0)
}

/// An acknowledgement of consumer 0 that asks for no response.
fn ack(partition: &Partition, entry: u64) -> Bytes {
    let message_id = vec![partition.id_of(Offset(entry))];
    Command::Ack(wire::Ack { message_id, ..Default::default() }).frame(0)
}

async fn join(client: &mut Client, consumer_id: u64, kind: SubscriptionType) {
    let Command::Subscribe(base) = subscribe("t") else { unreachable!() };
    let subscribe = wire::Subscribe { consumer_id, sub_type: kind.into(), ..*base };
    let response = client.ask(Command::Subscribe(Box::new(subscribe))).await;
    assert!(matches!(response, Command::Success(_)), "{response:?}");
}

/// The consumer and the entry id of the next message.
async fn delivered(client: &mut Client) -> (u64, u64) {
    let Command::Message(message) = client.receive().await else { panic!("no message") };
    (message.consumer_id, message.message_id.entry)
}

/// A client whose consumer 0 has received `count` messages.
async fn consumer_with(cluster: &Cluster, count: u64) -> Client {
    let (mut producer, mut consumer) = (cluster.producer(0).await, cluster.client(0).await);
    join(&mut consumer, 0, SubscriptionType::Shared).await;
    consumer.socket.write_all(&flow(0, 100)).await.unwrap();
    for entry in 0..count {
        producer.send(entry).await;
        assert_eq!(delivered(&mut consumer).await, (0, entry));
    }
    consumer
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_of_one_write_get_their_receipts_in_order_and_before_the_close() {
    let cluster = Cluster::new().await;
    let mut client = cluster.producer(0).await;
    let mut frames = Vec::from_iter((0..1_100).flat_map(Client::send_frame));
    frames.extend(Command::CloseProducer(wire::Close::asked(0, 1)).frame(0));
    client.socket.write_all(&frames).await.unwrap();
    for sequence in 0..1_100 {
        let Command::SendReceipt(receipt) = client.receive().await else { panic!("no receipt") };
        assert_eq!((receipt.sequence_id, receipt.message_id.unwrap().entry), (sequence, sequence));
    }
    assert!(matches!(client.receive().await, Command::Success(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledgements_of_one_write_share_a_record_whatever_follows_them() {
    let close = Command::CloseConsumer(wire::Close::asked(0, 1)).frame(0);
    let malformed = Bytes::from_static(&[0, 0, 0, 1, 1]);
    for last in [Bytes::new(), close.clone(), malformed] {
        let mut cluster = Cluster::new().await;
        let mut client = consumer_with(&cluster, 4).await;
        let partition = cluster.partition(0);
        let log = cluster.fronts[0].cursors.of(&partition.stream).unwrap().log().clone();
        let before = log.committed_end();
        let acks = [3, 0, 0, 1].map(|entry| ack(&partition, entry)).concat();
        client.socket.write_all(&[&acks[..], &last].concat()).await.unwrap();
        if last == close {
            assert!(matches!(client.receive().await, Command::Success(_)));
        } else {
            tokio::time::timeout(WAIT_MAX, log.wait_committed(before)).await.unwrap();
        }
        assert_eq!(log.committed_end(), before.plus(1));
        cluster.shards.serve(0, 1);
        let loaded = cluster.partition(1).with_cursor("s", Cursor::clone).unwrap();
        assert_eq!((loaded.mark(), loaded.backlog(Offset(4))), (Offset(2), 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_share_a_record_only_if_all_nodes_can_read_it() {
    for (level, records) in [(Level::NEW_SETTINGS, 130), (Level::SHARED_ACKS, 2)] {
        let mut cluster = Cluster::new().await;
        let catalog = &cluster.fronts[0].catalog;
        catalog.set_view(View { level, ..View::clone(&catalog.view()) });
        let (mut client, partition) = (cluster.producer(0).await, cluster.partition(0));
        let mut acks = Vec::new();
        for consumer_id in 0..130 {
            let (topic, subscription) = ("t".into(), consumer_id.to_string());
            let asked = wire::Subscribe { topic, subscription, consumer_id, ..Default::default() };
            assert_eq!(error_of(&client.ask(Command::Subscribe(Box::new(asked))).await), None);
            let message_id = vec![partition.id_of(Offset(0))];
            let ack = wire::Ack { consumer_id, message_id, ..Default::default() };
            acks.extend(Command::Ack(ack).frame(0));
        }
        client.send(0).await;
        client.receive().await;
        let log = partition.subscription("0").unwrap().cursor_log().unwrap().clone();
        let end = log.committed_end().plus(records);
        client.socket.write_all(&acks).await.unwrap();
        client.ask(Command::CloseConsumer(wire::Close::asked(0, 1))).await;
        assert_eq!(log.committed_end(), end);
        cluster.shards.serve(0, 1);
        let mark = |id: u64| cluster.partition(1).with_cursor(&id.to_string(), Cursor::mark);
        assert!((0..130).all(|id| mark(id) == Some(Offset(1))));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_acknowledgement_is_written_with_the_next() {
    let mut cluster = Cluster::new().await;
    let mut client = consumer_with(&cluster, 2).await;
    let partition = cluster.partition(0);
    let pause = partition.subscription("s").unwrap().cursor_log().unwrap().depart().unwrap();
    client.socket.write_all(&ack(&partition, 0)).await.unwrap();
    client.ask(Command::Ping(wire::Nothing {})).await;
    drop(pause);
    client.socket.write_all(&ack(&partition, 1)).await.unwrap();
    client.ask(Command::CloseConsumer(wire::Close::asked(0, 1))).await;
    cluster.shards.depose(0);
    assert_eq!(cluster.partition(1).with_cursor("s", Cursor::mark), Some(Offset(2)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_acknowledgement_that_waits_for_the_log_outlasts_its_connection() {
    let tries = async { while !break_connection_during_wait().await {} };
    tokio::time::timeout(WAIT_MAX, tries).await.unwrap();
}

/// False if the machine was so slow that the log may have refused the record.
async fn break_connection_during_wait() -> bool {
    let cluster = Cluster::new().await;
    let mut client = consumer_with(&cluster, 1).await;
    let partition = cluster.partition(0);
    let subscription = partition.subscription("s").unwrap();
    let log = subscription.cursor_log().unwrap();
    let (before, pause) = (log.committed_end(), log.depart().unwrap());
    let began = tokio::time::Instant::now();
    client.socket.write_all(&ack(&partition, 0)).await.unwrap();
    eventually("it is applied", || subscription.with_cursor(Cursor::mark) == Offset(1));
    drop(client);
    let (id, ping) = (subscription.consumers()[0], Command::Ping(wire::Nothing {}));
    eventually("a write finds the connection broken", || {
        subscription.show(id, |link, _, _| link.outbox.send(&ping)).is_none()
    });
    drop(pause);
    began.elapsed() < thetis_stream::MOVE_WAIT_MAX && log.wait_committed(before).await > before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permits_wake_a_subscription_that_is_at_the_end_while_a_key_waits() {
    let cluster = Cluster::new().await;
    let (mut producer, mut client) = (cluster.producer(0).await, cluster.client(0).await);
    for id in 0..2 {
        join(&mut client, id, SubscriptionType::KeyShared).await;
        client.socket.write_all(&flow(id, 1)).await.unwrap();
    }
    // All have the same key. The other consumer keeps its permit, so the subscription reads to the end.
    for sequence in 0..3 {
        producer.send(sequence).await;
        producer.receive().await;
    }
    let (owner, _) = delivered(&mut client).await;
    for entry in 1..3 {
        client.socket.write_all(&flow(owner, 1)).await.unwrap();
        assert_eq!(delivered(&mut client).await, (owner, entry));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_acknowledgement_of_a_terminated_topic_brings_its_end() {
    let cluster = Cluster::new().await;
    let mut client = consumer_with(&cluster, 1).await;
    let partition = cluster.partition(0);
    partition.terminate().unwrap();
    client.socket.write_all(&ack(&partition, 0)).await.unwrap();
    assert!(matches!(client.receive().await, Command::ReachedEnd(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_acknowledges_a_message_once_also_across_a_failover() {
    for ack_type in [0, crate::acks::CUMULATIVE] {
        let mut cluster = Cluster::new().await;
        let mut first = cluster.client(0).await;
        join(&mut first, 0, SubscriptionType::Exclusive).await;
        let mut producer = cluster.producer(0).await;
        for entry in 0..2 {
            producer.send(entry).await;
            assert!(matches!(producer.receive().await, Command::SendReceipt(_)));
        }
        let partition = cluster.partition(0);
        let ack = |at| {
            let message_id = vec![partition.id_of(Offset(at))];
            wire::Ack { message_id, ack_type, ..Default::default() }
        };
        let id = cluster.fronts[0].transactions.begin("alice", None).unwrap();
        let old = partition.subscription("s").unwrap();
        old.acknowledge_in(id, &ack(0)).await.unwrap();
        old.save_pending(id).await.unwrap();
        cluster.shards.serve(0, 1);
        let mut second = cluster.client(1).await;
        join(&mut second, 0, SubscriptionType::Exclusive).await;
        let new = cluster.partition(1).subscription("s").unwrap();
        let refused = new.acknowledge_in(id, &ack(0)).await.unwrap_err();
        assert!(refused.message.contains("this transaction"), "{}", refused.message);
        new.acknowledge_in(id, &ack(1)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_writes_what_a_plain_acknowledgement_has_finished_in_memory_only() {
    let mut cluster = Cluster::new().await;
    let _client = consumer_with(&cluster, 1).await;
    let (partition, transactions) = (cluster.partition(0), &cluster.fronts[0].transactions);
    let subscription = partition.subscription("s").unwrap();
    let ack = wire::Ack { message_id: vec![partition.id_of(Offset(0))], ..Default::default() };
    let id = transactions.begin("alice", None).unwrap();
    subscription.acknowledge_in(id, &ack).await.unwrap();
    subscription.save_pending(id).await.unwrap();
    let mut unwritten = Unwritten::default();
    subscription.acknowledge_into(ConsumerId(0), &ack, &mut Vec::new(), &mut unwritten).unwrap();
    transactions.end(id, "alice", false).unwrap();
    subscription.drop_pending().await.unwrap();
    cluster.shards.depose(0);
    assert_eq!(cluster.partition(1).with_cursor("s", Cursor::mark), Some(Offset(1)));
}
