//! What a client can make large is refused by a limit, or waits until the client has read.

use thetis_records::pulsar::KeyValue;
use thetis_types::Offset;

use super::*;
use crate::allowance::Allowance;
use crate::bounds::NAME_BYTES_MAX;
use crate::outbox::Outbox;
use crate::wire::{Flow, MessageId, Subscribe, SubscriptionType};

fn consumer(subscription: &str, consumer_id: u64) -> Subscribe {
    let subscription = subscription.to_owned();
    Subscribe { topic: "t".into(), subscription, consumer_id, ..Subscribe::default() }
}

#[track_caller]
fn assert_limit(response: Command) {
    assert!(
        matches!(&response, Command::Error(it) if it.message.contains("limit")),
        "{response:?}"
    );
}

/// Uses an allowance up, until the result is dropped.
fn use_up(allowance: &Allowance) -> Vec<crate::allowance::Charge> {
    (0..32).rev().filter_map(|bits| allowance.charge(1 << bits).ok()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn long_names_and_lists_are_refused_but_a_stored_name_stays_usable() {
    let cluster = Cluster::new().await;
    let mut client = cluster.producer(0).await;
    let long = "n".repeat(NAME_BYTES_MAX + 1);
    let metadata = vec![KeyValue::default(); 1_001];
    let pattern = format!("(?i){}", r"\p{Any}".repeat(1_000));
    for command in [
        Command::Subscribe(Box::new(consumer(&long, 1))),
        Command::Subscribe(Box::new(Subscribe {
            consumer_name: Some(long.clone()),
            ..consumer("s", 1)
        })),
        Command::Subscribe(Box::new(Subscribe { metadata, ..consumer("s", 1) })),
        Command::Producer(Box::new(producer(&long))),
        Command::WatchTopics(wire::WatchTopics { pattern, ..Default::default() }),
    ] {
        assert_limit(client.ask(command).await);
    }
    cluster.partition(0).subscribe(&long, true, || Ok(Offset(0))).await.unwrap();
    assert_eq!(error_of(&client.ask(Command::Subscribe(Box::new(consumer(&long, 1)))).await), None);
    let message_id = vec![MessageId::default(); 100_001];
    assert_limit(client.ask(Command::Ack(wire::Ack { message_id, ..Default::default() })).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_frame_before_the_login_is_refused_by_its_length() {
    let cluster = Cluster::new().await;
    let address = cluster.fronts[0].settings.advertised.clone().unwrap();
    let socket = TcpStream::connect(address).await.unwrap();
    let mut client = Client { socket, buffer: BytesMut::new() };
    client.socket.write_u32(100_000).await.unwrap();
    assert_limit(client.receive().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_needs_room_in_the_node_and_gives_it_back() {
    let cluster = Cluster::new().await;
    let mut client = cluster.producer(0).await;
    assert_eq!(error_of(&client.ask(Command::Subscribe(Box::new(consumer("a", 1)))).await), None);
    let _rest = use_up(&cluster.fronts[0].allowances.clients);
    assert_limit(client.ask(Command::Subscribe(Box::new(consumer("b", 2)))).await);
    client.ask(Command::CloseConsumer(wire::Close::asked(1, 0))).await;
    assert_eq!(error_of(&client.ask(Command::Subscribe(Box::new(consumer("b", 2)))).await), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_messages_come_in_order_without_room_to_read_ahead() {
    let cluster = Cluster::new().await;
    let _all = use_up(&cluster.fronts[0].allowances.sending);
    let mut writer = cluster.producer(0).await;
    for sequence_id in 0..600 {
        writer.send(sequence_id).await;
    }
    let mut client = cluster.client(0).await;
    let sub_type = SubscriptionType::Shared.into();
    let earliest = Subscribe { sub_type, initial_position: Some(1), ..consumer("s", 1) };
    client.ask(Command::Subscribe(Box::new(earliest))).await;
    for entry in 0..600 {
        if entry % 300 == 0 {
            let flow = Command::Flow(Flow { consumer_id: 1, permits: 300 });
            client.socket.write_all(&flow.frame(0)).await.unwrap();
        }
        let Command::Message(message) = client.receive().await else { panic!("no message") };
        assert_eq!(message.message_id.entry, entry);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_message_waits_for_room_in_the_node() {
    let cluster = Cluster::new().await;
    let mut writer = cluster.producer(0).await;
    let all = use_up(&cluster.fronts[0].allowances.sending);
    let mut client = cluster.client(0).await;
    client.ask(Command::Subscribe(Box::new(consumer("s", 1)))).await;
    let flow = Command::Flow(Flow { consumer_id: 1, permits: 1 });
    client.socket.write_all(&flow.frame(0)).await.unwrap();
    let metadata = metadata(0).encode_to_vec();
    let length = u32::try_from(metadata.len()).unwrap().to_be_bytes();
    let message = [&length[..], &metadata, &vec![0; 100_000]].concat();
    let send = Command::Send(wire::Send::default()).frame(message.len());
    writer.socket.write_all(&[&send[..], &message].concat()).await.unwrap();
    assert!(matches!(writer.receive().await, Command::SendReceipt(_)));
    assert!(matches!(client.ask(Command::Ping(wire::Nothing {})).await, Command::Pong(_)));
    drop(all);
    assert!(matches!(client.receive().await, Command::Message(_)));
}

#[tokio::test]
async fn responses_are_limited_and_charged_until_they_are_written() {
    let allowance = Allowance::new(1 << 20, "a test");
    let (outbox, mut packets) = Outbox::new(&allowance);
    for _ in 0..20_000 {
        outbox.send(&Command::Pong(wire::Nothing {}));
    }
    assert!(!outbox.takes_responses() && allowance.is_used_up());
    let known = Arc::downgrade(&outbox);
    tokio::spawn(async move { packets.write(&known, tokio::io::sink()).await });
    tokio::time::timeout(WAIT_MAX, outbox.room_for_responses()).await.unwrap();
    drop(outbox);
    assert!(allowance.charge(1 << 20).is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_tells_only_the_consumers_that_it_concerns() {
    let cluster = Cluster::new().await;
    let mut client = cluster.client(0).await;
    let sub_type = SubscriptionType::Failover.into();
    let join = |id| Command::Subscribe(Box::new(Subscribe { sub_type, ..consumer("s", id) }));
    let close = Command::CloseConsumer(wire::Close::asked(1, 0));
    let mut told = Vec::new();
    for command in [join(1), join(2), join(3), close] {
        let mut response = client.ask(command).await;
        while let Command::ActiveConsumerChange(change) = response {
            told.push((change.consumer_id, change.is_active()));
            response = client.receive().await;
        }
    }
    assert_eq!(told, [(1, true), (2, false), (3, false), (2, true)]);
}
