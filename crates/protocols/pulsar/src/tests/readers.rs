//! Where a reader that began at the end goes on, if it comes back without a message to name.

use thetis_types::Offset;

use super::*;

fn latest(consumer: &str) -> wire::Subscribe {
    let Command::Subscribe(durable) = subscribe("t") else { unreachable!() };
    wire::Subscribe { durable: Some(false), consumer_name: Some(consumer.into()), ..*durable }
}

fn shared(consumer: &str) -> wire::Subscribe {
    wire::Subscribe { sub_type: wire::SubscriptionType::Shared.into(), ..latest(consumer) }
}

async fn consumer(cluster: &Cluster, node: usize, request: wire::Subscribe) -> Client {
    let mut client = cluster.client(node).await;
    assert!(matches!(client.ask(Command::Subscribe(Box::new(request))).await, Command::Success(_)));
    client
}

async fn reader(cluster: &Cluster, node: usize) -> Client {
    consumer(cluster, node, latest("a")).await
}

async fn next_entry(client: &mut Client) -> u64 {
    match client.ask(Command::Flow(wire::Flow { consumer_id: 7, permits: 1 })).await {
        Command::Message(it) => it.message_id.entry,
        _ => panic!("no message"),
    }
}

fn mark(cluster: &Cluster, node: usize) -> Offset {
    cluster.partition(node).with_cursor("s", thetis_cursor::Cursor::mark).unwrap()
}

async fn publish(cluster: &Cluster, node: usize) {
    let mut producer = cluster.producer(node).await;
    producer.send(0).await;
    assert!(matches!(producer.receive().await, Command::SendReceipt(_)));
    let close = Command::CloseProducer(wire::Close::asked(0, 1));
    assert!(matches!(producer.ask(close).await, Command::Success(_)));
}

/// Where a reader of the same name begins.
async fn start_of_next(cluster: &Cluster, node: usize) -> Offset {
    let _reader = reader(cluster, node).await;
    mark(cluster, node)
}

async fn maintain_after(cluster: &Cluster, seconds: u64, node: usize) {
    cluster.clock.advance(Duration::from_secs(seconds));
    let front = cluster.fronts[node].clone();
    tokio::task::spawn_blocking(move || front.keep_up()).await.unwrap();
}

async fn disconnect(cluster: &Cluster, reader: Client) {
    drop(reader);
    let released = async {
        while cluster.partition(0).subscription("s").is_some() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(WAIT_MAX, released).await.unwrap();
}

/// A cluster whose topic has a message that its reader has not asked for.
async fn waiting_reader() -> (Cluster, Client) {
    let mut cluster = Cluster::new().await;
    cluster.shards.serve(1, 0);
    let reader = reader(&cluster, 0).await;
    publish(&cluster, 0).await;
    (cluster, reader)
}

/// As if node 0 were killed: it neither saves a position nor sends its reader away.
fn fail_over(cluster: &mut Cluster) {
    let shard = cluster.partition(0).stream.part().shard();
    cluster.shards.depose(shard.0 as usize);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_misses_nothing_in_a_failover_however_long_it_has_waited() {
    let (mut cluster, _reader) = waiting_reader().await;
    for node in [0, 1, 0, 1] {
        maintain_after(&cluster, 3_600, node).await;
    }
    fail_over(&mut cluster);
    maintain_after(&cluster, 3_600, 1).await;
    assert_eq!(start_of_next(&cluster, 1).await, Offset(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_start_of_a_reader_that_stays_away_expires() {
    let (mut cluster, _reader) = waiting_reader().await;
    fail_over(&mut cluster);
    maintain_after(&cluster, 0, 1).await;
    cluster.clock.advance(Duration::from_secs(300));
    assert_eq!(start_of_next(&cluster, 1).await, Offset(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_misses_nothing_if_it_loses_its_connection() {
    let (cluster, reader) = waiting_reader().await;
    disconnect(&cluster, reader).await;
    assert_eq!(start_of_next(&cluster, 0).await, Offset(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_has_closed_or_has_received_a_message_leaves_no_start() {
    let (mut cluster, mut first) = waiting_reader().await;
    let close = Command::CloseConsumer(wire::Close::asked(7, 1));
    assert!(matches!(first.ask(close).await, Command::Success(_)));
    let mut second = reader(&cluster, 0).await;
    publish(&cluster, 0).await;
    assert_eq!(next_entry(&mut second).await, 1);
    // The message may arrive before its time is noted. This waits for the lock under which both happen.
    maintain_after(&cluster, 0, 0).await;
    maintain_after(&cluster, 120, 0).await;
    fail_over(&mut cluster);
    assert_eq!(start_of_next(&cluster, 1).await, Offset(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_message_comes_again_but_not_for_ever() {
    let (cluster, mut first) = waiting_reader().await;
    assert_eq!(next_entry(&mut first).await, 0);
    disconnect(&cluster, first).await;
    for _ in 0..10 {
        let mut again = reader(&cluster, 0).await;
        assert_eq!(next_entry(&mut again).await, 0);
        disconnect(&cluster, again).await;
    }
    assert_eq!(start_of_next(&cluster, 0).await, Offset(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_is_not_for_another_consumer_or_another_position() {
    let (cluster, first) = waiting_reader().await;
    disconnect(&cluster, first).await;
    let other = consumer(&cluster, 0, shared("b")).await;
    assert_eq!(mark(&cluster, 0), Offset(1));
    disconnect(&cluster, other).await;
    let earliest = wire::Subscribe { initial_position: Some(1), ..shared("b") };
    let _other = consumer(&cluster, 0, earliest).await;
    assert_eq!(mark(&cluster, 0), Offset(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_consumer_that_is_back_first_goes_on_where_the_others_were() {
    let mut cluster = Cluster::new().await;
    cluster.shards.serve(1, 0);
    let mut busy = consumer(&cluster, 0, shared("busy")).await;
    let _idle = consumer(&cluster, 0, shared("idle")).await;
    publish(&cluster, 0).await;
    assert_eq!(next_entry(&mut busy).await, 0);
    let message_id = vec![cluster.partition(0).id_of(Offset(0))];
    let ack = wire::Ack { consumer_id: 7, message_id, request_id: Some(1), ..Default::default() };
    assert!(matches!(busy.ask(Command::Ack(ack)).await, Command::AckResponse(_)));
    maintain_after(&cluster, 120, 0).await;
    publish(&cluster, 0).await;
    fail_over(&mut cluster);
    let _back = consumer(&cluster, 1, shared("idle")).await;
    assert_eq!(mark(&cluster, 1), Offset(1));
}
