//! A node that has no room for more: it refuses what is new, and serves what it has.

use thetis_stream::Append;
use thetis_types::account::{Account, Charge, Purpose};
use thetis_types::testing::eventually;
use thetis_types::{Entry, EntryFormat, Offset};

use super::fencing::write;
use super::*;
use crate::partition::subscription::memory::ALWAYS_ALLOWED;
use crate::policies::{Kind, Policies};
use crate::wire::{Ack, Flow, MessageId, Subscribe, SubscriptionType};

impl Cluster {
    fn account(&self, node: usize) -> &Account {
        &self.fronts[node].settings.clients.account
    }

    /// Takes all memory of node 0 for a purpose, until the result is dropped.
    fn fill(&self, purpose: Purpose) -> Charge {
        self.account(0).count(purpose, self.account(0).bytes_max())
    }
}

fn consumer(subscription: &str, consumer_id: u64) -> Command {
    Command::Subscribe(Box::new(Subscribe {
        topic: "t".into(),
        subscription: subscription.into(),
        consumer_id,
        sub_type: SubscriptionType::Shared.into(),
        initial_position: Some(1),
        ..Default::default()
    }))
}

fn names_memory(response: &Command) -> bool {
    format!("{response:?}").contains("node.memory")
}

#[tokio::test(flavor = "multi_thread")]
async fn new_subscriptions_consumers_and_deduplicated_producers_need_room() {
    let cluster = Cluster::new().await;
    let enable = |all: &mut Policies| drop(all.insert("deduplicationEnabled".into(), true.into()));
    cluster.fronts[0].policies.change(Kind::Topic, &name("t").to_string(), enable).unwrap();
    let mut client = cluster.producer(0).await;
    assert_eq!(error_of(&client.ask(consumer("old", 1)).await), None);
    let all = cluster.fill(Purpose::Subscriptions);
    assert!(names_memory(&client.ask(consumer("new", 2)).await));
    assert_eq!(error_of(&client.ask(consumer("old", 2)).await), None);
    drop(all);
    let all = cluster.fill(Purpose::Endpoints);
    assert!(names_memory(&client.ask(consumer("old", 3)).await));
    drop(all);
    client.send(0).await;
    assert!(matches!(client.response().await, Command::SendReceipt(_)));
    assert!(cluster.account(0).used_bytes(Purpose::Producers) > 0);
    let _all = cluster.fill(Purpose::Producers);
    client.send(1).await;
    assert!(matches!(client.response().await, Command::SendReceipt(_)));
    let other = Metadata { producer_name: "other".into(), ..metadata(0) };
    let partition = cluster.partition(0);
    assert!(partition.sequences.lock().as_mut().unwrap().admit(&partition.stream, &other).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_storm_of_producers_pushes_out_none_that_may_still_retry() {
    let cluster = Cluster::new().await;
    let _client = cluster.producer(0).await;
    let stream = cluster.partition(0).stream.clone();
    let of = |producer: u32| Metadata { producer_name: producer.to_string(), ..metadata(0) };
    for producer in 0..10_100 {
        let metadata = of(producer).encode_to_vec();
        let length = u32::try_from(metadata.len()).unwrap().to_be_bytes();
        let payload = [&length[..], &metadata].concat().into();
        let entry = Entry {
            record_count: 1,
            max_timestamp: 0,
            format: EntryFormat::PulsarMessage,
            payload,
        };
        stream.append(&Append::of(entry)).unwrap().wait().unwrap();
    }
    let meta = &*cluster.fronts[0].catalog.environment().meta;
    for source in ["the messages", "the snapshot"] {
        let mut sequences = crate::dedup::Sequences::catch_up(meta, &stream).unwrap();
        sequences.count_in(cluster.account(0));
        sequences.admit(&stream, &of(20_000)).unwrap();
        let _all = cluster.fill(Purpose::Producers);
        let refused = sequences.admit(&stream, &of(20_000)).unwrap_err();
        assert_eq!(refused.error, ServerError::ServiceNotReady);
        assert_eq!(sequences.repeats(&of(0)), Some(Offset(0)), "from {source}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_goes_on_with_few_messages_and_takes_acknowledgements_that_free_memory() {
    let mut cluster = Cluster::new().await;
    write(&cluster, 0, 300).await;
    let all = cluster.fill(Purpose::Deliveries);
    let mut client = cluster.client(0).await;
    client.ask(consumer("s", 1)).await;
    let flow = Command::Flow(Flow { consumer_id: 1, permits: 300 });
    client.socket.write_all(&flow.frame(0)).await.unwrap();
    let mut id = MessageId::default();
    for _ in 0..ALWAYS_ALLOWED {
        let Command::Message(message) = client.receive().await else { panic!("no message") };
        id = message.message_id;
    }
    eventually("a delivery is refused", || cluster.account(0).refusals(Purpose::Deliveries) > 0);
    let ack = |entries: Vec<u64>| {
        let ids = entries.into_iter().map(|entry| MessageId { entry, ..id.clone() });
        let message_id = ids.collect();
        Command::Ack(Ack { consumer_id: 1, message_id, request_id: Some(1), ..Default::default() })
    };
    let never_sent = ack((100..300).step_by(2).collect());
    assert!(names_memory(&client.ask(never_sent).await), "and no further message came");

    // Every other one, and then the gaps: there is no room for either, and all messages come.
    let mut received = ALWAYS_ALLOWED as u64;
    let mut acknowledged = 0;
    while acknowledged < 300 {
        let end = received;
        for first in [acknowledged + 1, acknowledged] {
            let mut response = client.ask(ack((first..end).step_by(2).collect())).await;
            while let Command::Message(_) = response {
                received += 1;
                response = client.receive().await;
            }
            assert!(matches!(response, Command::AckResponse(it) if it.error.is_none()));
        }
        acknowledged = end;
        if received == end && end < 300 {
            assert!(matches!(client.receive().await, Command::Message(_)));
            received += 1;
        }
    }
    drop(all);
    eventually("deliveries are released", || {
        cluster.account(0).used_bytes(Purpose::Deliveries) == 0
    });

    let ranges = [1, 3].map(|at| thetis_types::OffsetRange::at(Offset(at), 1));
    let stored = cluster.partition(0).subscribe("stored", true, || Ok(Offset(0))).await.unwrap();
    stored.finish(&ranges).await.unwrap();
    cluster.shards.serve(0, 1);
    cluster.partition(1);
    let loaded = [Purpose::Deliveries, Purpose::Subscriptions];
    let [ranges, subscriptions] = loaded.map(|it| cluster.account(1).used_bytes(it));
    assert_eq!(ranges, 2 * thetis_cursor::RANGE_BYTES, "the next leader counts what it loads");
    assert!(subscriptions > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_count_on_every_node_and_can_always_shrink() {
    let cluster = Cluster::new().await;
    let used = |node| cluster.account(node).used_bytes(Purpose::Policies);
    let of = |bytes| Policies::from_iter([("a".to_owned(), "v".repeat(bytes).into())]);
    let front = &cluster.fronts[0];
    assert!(front.policies.create(Kind::Tenant, "shop", &of(10_000)).unwrap());
    eventually("both nodes count the policies", || used(0) > 10_000 && used(1) == used(0));
    let all = cluster.fill(Purpose::Policies);
    let refused = front.policies.create(Kind::Tenant, "more", &of(1)).unwrap_err();
    assert!(refused.message.contains("node.memory"), "{refused}");
    let set = |bytes| front.policies.change(Kind::Tenant, "shop", |all| *all = of(bytes));
    assert!(set(10_001).is_err() && set(5).is_ok());
    front.policies.forget(Kind::Tenant, "shop").unwrap();
    drop(all);
    eventually("both nodes release the policies", || used(0) == 0 && used(1) == 0);
}
