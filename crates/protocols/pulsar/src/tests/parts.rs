//! What consumers are sent of entries that have to be cut, and delayed messages.

use std::collections::BTreeMap;

use thetis_catalog::config::SCHEMA_SHARED;
use thetis_records::kafka::{Attributes, BatchBuilder, Codec};
use thetis_records::pulsar::{self, SingleMetadata};
use thetis_schema::registry::Registry;
use thetis_schema::topic::{Schema, SchemaType};
use thetis_schema_records::Resolver;
use thetis_stream::Append;
use thetis_types::{Entry, EntryFormat, Offset, OffsetRange};

use super::*;
use crate::acks::CUMULATIVE;
use crate::wire::{MessageId, SubscriptionType};

const HOUR: Duration = Duration::from_secs(3_600);

fn append(partition: &Partition, format: EntryFormat, record_count: u32, payload: Bytes) {
    let entry = Entry { record_count, max_timestamp: 0, format, payload };
    let _ = partition.stream.append(&Append::of(entry)).unwrap().wait().unwrap();
}

/// Stores a Kafka batch with a record for each key. A space is one that compaction has removed.
fn write_kafka(partition: &Partition, keys: &str, value_bytes: usize) {
    let count = i32::try_from(keys.len()).unwrap();
    let mut batch = BatchBuilder::new(Attributes::new(Codec::Lz4)).until(count - 1);
    for (index, key) in (0..).zip(keys.bytes()).filter(|(_, key)| *key != b' ') {
        batch.push_at(index, 1, Some(&[key]), Some(&vec![0; value_bytes]), &[]).unwrap();
    }
    append(partition, EntryFormat::KafkaBatch, count.unsigned_abs(), batch.build().unwrap());
}

/// Stores a Pulsar batch with a message for each key. It is due after `delay`.
fn write_pulsar(partition: &Partition, keys: &str, delay: Duration) {
    let single = |key: char| {
        (SingleMetadata { partition_key: Some(key.into()), ..Default::default() }, Bytes::new())
    };
    let metadata = Metadata {
        num_messages_in_batch: keys.len().try_into().ok(),
        partition_key: Some(keys[..1].into()),
        deliver_at_time: Some(ManualClock::START_MS + i64::try_from(delay.as_millis()).unwrap()),
        ..metadata(0)
    };
    let message = pulsar::build(metadata, &Vec::from_iter(keys.chars().map(single)));
    append(partition, EntryFormat::PulsarMessage, keys.len().try_into().unwrap(), message);
}

/// A message as a consumer gets it.
struct Got {
    command: wire::Message,
    keys: String,
}

impl Client {
    /// Joins the subscription "s" of the topic "t" with a consumer that has much room.
    async fn join(&mut self, consumer_id: u64, kind: SubscriptionType) {
        let subscribe = wire::Subscribe {
            topic: "t".into(),
            subscription: "s".into(),
            sub_type: kind.into(),
            initial_position: Some(1),
            consumer_id,
            ..Default::default()
        };
        assert!(matches!(
            self.request(Command::Subscribe(Box::new(subscribe))).await,
            Command::Success(_)
        ));
        self.permit(consumer_id).await;
    }

    async fn tell(&mut self, command: Command) {
        self.socket.write_all(&command.frame(0)).await.unwrap();
    }

    async fn request(&mut self, command: Command) -> Command {
        self.tell(command).await;
        self.response().await
    }

    async fn permit(&mut self, consumer_id: u64) {
        self.tell(Command::Flow(wire::Flow { consumer_id, permits: 1_000 })).await;
    }

    async fn message(&mut self) -> Got {
        loop {
            let Some(frame) = wire::split(&mut self.buffer).unwrap() else {
                let read = tokio::time::timeout(WAIT_MAX, self.socket.read_buf(&mut self.buffer));
                assert!(read.await.unwrap().unwrap() > 0);
                continue;
            };
            let Some(Command::Message(command)) = frame.command else { continue };
            assert!(frame.message.len() <= 1 << 20);
            let singles = pulsar::singles(&pulsar::parse(&frame.message).unwrap()).unwrap();
            let keys = singles
                .iter()
                .map(|it| char::from(it.key.as_ref().map_or(b' ', |key| key[0])))
                .collect();
            return Got { command, keys };
        }
    }

    /// The next messages have these entry ids and keys, and no ack sets.
    async fn expect(&mut self, expected: &[(u64, &str)]) {
        for (entry, keys) in expected {
            let Got { command, keys: found } = self.message().await;
            assert_eq!((command.message_id.entry, &found[..]), (*entry, *keys));
            assert!(command.ack_set.is_empty());
        }
    }

    async fn acknowledge(&mut self, ack_type: i32, message_id: Vec<MessageId>) {
        let ack = wire::Ack { ack_type, message_id, request_id: Some(1), ..Default::default() };
        let response = self.request(Command::Ack(ack)).await;
        assert!(matches!(response, Command::AckResponse(it) if it.error.is_none()));
    }

    async fn refuse_all(&mut self) {
        self.tell(Command::Redeliver(wire::Redeliver::default())).await;
    }

    async fn last_id(&mut self) -> (u64, Option<i32>) {
        let response = self.request(Command::GetLastMessageId(Default::default())).await;
        let Command::LastMessageIdResponse(it) = response else { panic!("{response:?}") };
        (it.last_message_id.entry, it.last_message_id.batch_index)
    }

    async fn seek(&mut self, id: MessageId, kind: SubscriptionType) {
        let seek = Command::Seek(wire::Seek { message_id: Some(id), ..Default::default() });
        assert!(matches!(self.request(seek).await, Command::Success(_)));
        self.join(0, kind).await;
    }
}

async fn consumer(cluster: &Cluster, node: usize, kind: SubscriptionType) -> Client {
    let mut client = cluster.client(node).await;
    client.join(0, kind).await;
    client
}

fn ids(partition: &Partition, entries: &[u64]) -> Vec<MessageId> {
    entries.iter().map(|entry| partition.id_of(Offset(*entry))).collect()
}

fn backlog(partition: &Partition) -> u64 {
    partition.with_cursor("s", |cursor| cursor.backlog(partition.stream.committed_end())).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_key_of_a_kafka_batch_goes_where_pulsars_messages_of_that_key_go() {
    let cluster = Cluster::new().await;
    let (partition, mut client) = (cluster.partition(0), cluster.client(0).await);
    for id in 0..3 {
        client.join(id, SubscriptionType::KeyShared).await;
    }
    write_kafka(&partition, "abbcdefgha", 1);
    "abcdefgh"
        .split_inclusive(|_| true)
        .for_each(|it| write_pulsar(&partition, it, Duration::ZERO));
    let mut by_key: BTreeMap<String, Vec<(u64, u64)>> = BTreeMap::new();
    for _ in 0..17 {
        let Got { command, keys } = client.message().await;
        let seen = (command.consumer_id, command.message_id.entry);
        by_key.entry(keys[..1].to_owned()).or_default().push(seen);
    }
    assert!(by_key.values().all(|it| it.iter().all(|seen| seen.0 == it[0].0) && it.is_sorted()));
    assert!(by_key.values().any(|it| it[0].0 != by_key["a"][0].0), "the keys are spread");
    assert_eq!(Vec::from_iter(by_key["a"].iter().map(|it| it.1)), [0, 9, 10]);
    client.acknowledge(0, ids(&partition, &[0, 1])).await;
    assert_eq!(backlog(&partition), 15);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_from_before_a_failover_acknowledges_only_its_part() {
    let mut cluster = Cluster::new().await;
    write_kafka(&cluster.partition(0), "abbcd", 1);
    let mut client = consumer(&cluster, 0, SubscriptionType::KeyShared).await;
    client.expect(&[(0, "a"), (1, "bb"), (3, "c"), (4, "d")]).await;
    assert_eq!(client.last_id().await, (4, Some(0)));
    cluster.shards.serve(0, 1);
    let (partition, mut client) = (cluster.partition(1), cluster.client(1).await);
    let Command::Subscribe(subscribe) = subscribe("t") else { unreachable!() };
    let sub_type = SubscriptionType::KeyShared.into();
    client
        .ask(Command::Subscribe(Box::new(wire::Subscribe {
            sub_type,
            consumer_id: 0,
            ..*subscribe
        })))
        .await;
    client.acknowledge(0, ids(&partition, &[1])).await;
    // As a release that sent the batch whole has it acknowledged: index 3 of 5.
    let of_whole = MessageId { ack_set: vec![0b10111], ..partition.id_of(Offset(0)) };
    client.acknowledge(0, vec![of_whole]).await;
    client.permit(0).await;
    client.expect(&[(0, "a"), (4, "d")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_part_grows_when_the_size_limit_or_the_type_changes() {
    use SubscriptionType::{Exclusive, KeyShared};
    let singles = [(0, "a"), (1, "a"), (2, "b"), (3, "b")];
    let halves = [(0, "aa"), (2, "bb")];
    // Two records fit into 4 KiB, and three into 5.
    for (limits, kinds, before, after) in [
        ([4 << 10, 1 << 20], [Exclusive; 2], &halves[..], &singles[..]),
        ([5 << 10, 4 << 10], [KeyShared; 2], &[(0, "aa"), (2, "b"), (3, "b")], &singles),
        ([1 << 20; 2], [KeyShared, Exclusive], &halves, &halves),
    ] {
        for is_move in [false, true] {
            let mut cluster = Cluster::with_limits(Default::default(), limits).await;
            write_kafka(&cluster.partition(0), "aabb", 1_500);
            write_kafka(&cluster.partition(0), "cc", 1);
            consumer(&cluster, 0, kinds[0]).await.expect(before).await;
            if is_move {
                cluster.move_to(1);
            } else {
                cluster.shards.serve(0, 1);
            }
            let (partition, mut client) =
                (cluster.partition(1), consumer(&cluster, 1, kinds[1]).await);
            client.expect(after).await;
            // Small batches and new ones go by the rules of today alone.
            write_kafka(&partition, "aabb", 1_500);
            let new: &[_] =
                if kinds[1] == Exclusive { &[(6, "aabb")] } else { &[(6, "aa"), (8, "bb")] };
            client.expect(&[&[(4, "cc")], new].concat()).await;
            client.acknowledge(0, ids(&partition, &[0])).await;
            assert_eq!(backlog(&partition), 10 - after[0].1.len() as u64);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_part_grows_when_schemas_are_shared_or_no_longer() {
    let mut cluster = Cluster::new().await;
    for front in &cluster.fronts {
        let Environment { meta, clock, entropy, .. } = front.catalog.environment().clone();
        let registry = Arc::new(Registry::new(meta, clock, entropy));
        front.set_resolver(Resolver::new(
            front.catalog.clone(),
            registry,
            false,
            Default::default(),
        ));
    }
    let (partition, kind) = (cluster.partition(0), SubscriptionType::Exclusive);
    let definition = br#""string""#.into();
    let schema = Schema { r#type: SchemaType::AVRO, definition, ..Schema::default() };
    cluster.fronts[0].schemas.add(&partition.name, &schema).unwrap();
    // The registry will have that as schema 1. Two records of the second batch fit into a message, but not three.
    for (schemas, bytes) in [(&[1, 1, 2, 3][..], 1), (&[1, 1, 1], 400_000)] {
        let mut batch = BatchBuilder::new(Attributes::new(Codec::Lz4));
        for (index, id) in (0..).zip(schemas) {
            let value = [vec![0, 0, 0, 0, *id], vec![1; bytes]].concat();
            batch.push_at(index, 1, Some(b"k"), Some(&value), &[]).unwrap();
        }
        let count = schemas.len().try_into().unwrap();
        append(&partition, EntryFormat::KafkaBatch, count, batch.build().unwrap());
    }
    write_kafka(&partition, " kk", 1);
    let mut client = consumer(&cluster, 0, kind).await;
    client.expect(&[(0, "kkkk"), (4, "kk"), (6, "k"), (8, "kk")]).await;
    let parts = [0, 2, 3, 4, 5, 6, 8, 9].map(|it| (it, if it == 0 { "kk" } else { "k" }));
    let catalog = cluster.fronts[0].catalog.clone();
    for setting in [Some("true"), None] {
        catalog.change_configs(catalog.get("t").unwrap().id, &[(SCHEMA_SHARED, setting)]).unwrap();
        client.refuse_all().await;
        client.expect(&parts).await;
    }
    // This node never saw the setting, and has sent nothing when the acknowledgement comes.
    cluster.shards.serve(0, 1);
    let (partition, mut client) = (cluster.partition(1), cluster.client(1).await);
    let Command::Subscribe(subscribe) = subscribe("t") else { unreachable!() };
    client
        .ask(Command::Subscribe(Box::new(wire::Subscribe { consumer_id: 0, ..*subscribe })))
        .await;
    client.acknowledge(CUMULATIVE, ids(&partition, &[0])).await;
    client.permit(0).await;
    client.expect(&parts[1..]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_expands_is_sent_and_sought_in_parts() {
    let cluster = Cluster::new().await;
    let (partition, kind) = (cluster.partition(0), SubscriptionType::Exclusive);
    write_kafka(&partition, "abcdefgh", 300_000);
    let parts = [(0, "abc"), (3, "def"), (6, "gh")];
    let mut client = consumer(&cluster, 0, kind).await;
    client.expect(&parts).await;
    assert_eq!(client.last_id().await, (6, Some(1)));
    client.acknowledge(CUMULATIVE, ids(&partition, &[3])).await;
    assert_eq!(backlog(&partition), 2);
    // One more than the id of a part means the next part, also the second time.
    for (entry, first) in [(3, 1), (4, 2), (4, 2), (1, 1), (0, 0)] {
        client.seek(partition.id_of(Offset(entry)), kind).await;
        client.expect(&parts[first..]).await;
    }
    // The id that the fifth record had when the batch was sent whole.
    client.seek(MessageId { ack_set: vec![0b1111_0000], ..partition.id_of(Offset(0)) }, kind).await;
    let Got { command, .. } = client.message().await;
    assert_eq!((command.message_id.entry, command.ack_set), (3, vec![0b110]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_seek_into_a_batch_goes_to_the_next_one() {
    let cluster = Cluster::new().await;
    let (partition, kind) = (cluster.partition(0), SubscriptionType::Exclusive);
    write_pulsar(&partition, "abc", Duration::ZERO);
    write_kafka(&partition, "def", 1);
    write_kafka(&partition, "g", 1);
    let batches = [(0, "abc"), (3, "def"), (6, "g")];
    let mut client = consumer(&cluster, 0, kind).await;
    client.expect(&batches).await;
    assert_eq!(client.last_id().await, (6, None));
    for (entry, first) in [(1, 1), (5, 2), (3, 1)] {
        client.seek(partition.id_of(Offset(entry)), kind).await;
        client.expect(&batches[first..]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_records_are_not_sent_and_stay_finished_after_a_failover() {
    let mut cluster = Cluster::new().await;
    let partition = cluster.partition(0);
    write_kafka(&partition, " ab c ", 1);
    let mut client = consumer(&cluster, 0, SubscriptionType::Shared).await;
    client.expect(&[(1, "ab"), (4, "c")]).await;
    assert_eq!(client.last_id().await, (4, None));
    client.acknowledge(0, ids(&partition, &[1, 4])).await;
    cluster.shards.serve(0, 1);
    assert_eq!(backlog(&cluster.partition(1)), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_gets_its_first_message_under_the_id_that_it_had_before_compaction() {
    let cluster = Cluster::new().await;
    let (partition, mut client) = (cluster.partition(0), cluster.client(0).await);
    write_kafka(&partition, "a bcd e", 1);
    let Command::Subscribe(subscribe) = subscribe("t") else { unreachable!() };
    let start = MessageId { batch_index: Some(3), ..partition.id_of(Offset(0)) };
    let reader =
        wire::Subscribe { durable: Some(false), start_message_id: Some(start), ..*subscribe };
    client.ask(Command::Subscribe(Box::new(reader))).await;
    client.permit(7).await;
    let Got { command, keys } = client.message().await;
    assert_eq!((command.message_id.entry, &keys[..], command.ack_set), (0, "  bcd", vec![0b11000]));
    client.expect(&[(6, "e")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rest_of_a_batch_comes_again_after_a_trim_and_a_skip() {
    let cluster = Cluster::new().await;
    let partition = cluster.partition(0);
    write_pulsar(&partition, "abcdef", Duration::ZERO);
    let mut client = consumer(&cluster, 0, SubscriptionType::Shared).await;
    client.expect(&[(0, "abcdef")]).await;
    partition.stream.trim(Offset(2)).unwrap();
    client.acknowledge(0, Vec::new()).await;
    assert_eq!(client.last_id().await, (0, Some(5)), "as it was sent");
    client.refuse_all().await;
    client.expect(&[(2, "cdef")]).await;
    assert_eq!(client.last_id().await, (2, Some(3)));
    partition.subscription("s").unwrap().finish(&[OffsetRange::at(Offset(3), 1)]).await.unwrap();
    client.refuse_all().await;
    client.expect(&[(2, "c"), (4, "ef")]).await;
    client.acknowledge(0, ids(&partition, &[2, 4])).await;
    assert_eq!(backlog(&partition), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_messages_come_by_their_times_also_after_a_failover() {
    for kind in [SubscriptionType::Shared, SubscriptionType::KeyShared] {
        let mut cluster = Cluster::new().await;
        for (key, hours) in [("a", 3), ("b", 1), ("c", 2), ("a", 0)] {
            write_pulsar(&cluster.partition(0), key, hours * HOUR);
        }
        consumer(&cluster, 0, kind).await.expect(&[(3, "a")]).await;
        cluster.shards.serve(0, 1);
        let mut client = consumer(&cluster, 1, kind).await;
        client.expect(&[(3, "a")]).await;
        let subscription = cluster.partition(1).subscription("s").unwrap();
        assert_eq!(subscription.delayed_count(), 3);
        cluster.clock.advance(2 * HOUR);
        client.permit(0).await;
        client.expect(&[(1, "b"), (2, "c")]).await;
        assert_eq!(subscription.delayed_count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_messages_that_are_finished_are_not_counted_until_a_seek() {
    let cluster = Cluster::new().await;
    let (partition, kind) = (cluster.partition(0), SubscriptionType::Shared);
    for (key, hours) in [("a", 1), ("b", 1), ("c", 1), ("d", 1), ("e", 0)] {
        write_pulsar(&partition, key, hours * HOUR);
    }
    let mut client = consumer(&cluster, 0, kind).await;
    client.expect(&[(4, "e")]).await;
    let subscription = partition.subscription("s").unwrap();
    partition.stream.trim(Offset(1)).unwrap();
    assert_eq!(subscription.delayed_count(), 3);
    partition.expire(Offset(2)).await.unwrap();
    assert_eq!(subscription.delayed_count(), 2);
    client.acknowledge(0, ids(&partition, &[3])).await;
    assert_eq!(subscription.delayed_count(), 1);
    client.seek(partition.id_of(Offset(0)), kind).await;
    client.expect(&[(4, "e")]).await;
    assert_eq!(subscription.delayed_count(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sequence_numbers_of_functions_rise_beyond_28_bits() {
    let cluster = Cluster::new().await;
    let partition = cluster.partition(0);
    let skip = |count| {
        let gap = thetis_records::kafka::empty(count).unwrap();
        append(&partition, EntryFormat::KafkaBatch, count, gap);
    };
    // A message on both sides of the first multiples of 2^28.
    skip(1);
    for _ in 0..5 {
        skip((1 << 28) - 2);
        (0..2).for_each(|_| write_pulsar(&partition, "a", Duration::ZERO));
    }
    let mut client = consumer(&cluster, 0, SubscriptionType::Exclusive).await;
    let mut ids = Vec::new();
    for _ in 0..10 {
        ids.push(client.message().await.command.message_id);
    }
    assert_eq!((ids[0].ledger, ids[1].entry), (partition.stream.id().0, 1 << 28));
    assert!(ids.is_sorted_by(|a, b| (a.ledger, a.entry) < (b.ledger, b.entry)));
    let sequence = |id: &MessageId| (id.ledger << 28 | id.entry).cast_signed();
    assert!(ids.is_sorted_by(|a, b| sequence(a) < sequence(b)), "{ids:?}");

    client.seek(ids[5].clone(), SubscriptionType::Exclusive).await;
    for id in &ids[5..] {
        assert_eq!(client.message().await.command.message_id, *id);
    }
    client.acknowledge(crate::acks::CUMULATIVE, vec![ids[9].clone()]).await;
    assert_eq!(partition.needed_from(), Some(partition.stream.committed_end()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redelivery_counts_end_with_the_last_consumer_also_beside_a_delayed_message() {
    let cluster = Cluster::new().await;
    let partition = cluster.partition(0);
    write_pulsar(&partition, "a", HOUR);
    write_pulsar(&partition, "b", Duration::ZERO);
    let mut client = cluster.client(0).await;
    for _ in 0..2 {
        client.join(0, SubscriptionType::Shared).await;
        assert_eq!(client.message().await.command.redelivery_count, Some(0));
        client.refuse_all().await;
        assert_eq!(client.message().await.command.redelivery_count, Some(1));
        let closed = client.request(Command::CloseConsumer(wire::Close::default())).await;
        assert!(matches!(closed, Command::Success(_)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_whose_seek_has_failed_can_seek_again() {
    let cluster = Cluster::new().await;
    let (partition, kind) = (cluster.partition(0), SubscriptionType::Exclusive);
    write_kafka(&partition, "ab", 1);
    let mut client = consumer(&cluster, 0, kind).await;
    client.expect(&[(0, "ab")]).await;
    // A seek reads the pending acknowledgements first.
    let key = crate::transactions::acks_key(partition.stream.id().0, "s").number(1);
    let _ = partition
        .meta
        .write(thetis_meta::Write::put(key.clone(), Bytes::from_static(b"?")))
        .unwrap();
    let first = partition.id_of(Offset(0));
    let seek = wire::Seek { message_id: Some(first.clone()), ..Default::default() };
    assert!(matches!(client.request(Command::Seek(seek)).await, Command::Error(_)));
    let _ = partition.meta.write(thetis_meta::Write::delete(key)).unwrap();
    client.seek(first, kind).await;
    client.expect(&[(0, "ab")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_subscription_whose_store_has_closed_lets_other_tasks_run() {
    let cluster = Cluster::new().await;
    let partition = cluster.partition(0);
    write_kafka(&partition, "a", 1);
    let mut client = consumer(&cluster, 0, SubscriptionType::Exclusive).await;
    client.expect(&[(0, "a")]).await;
    cluster.fronts[0].topics.store_of(&partition.stream).unwrap().close().unwrap();
    let (tell, told) = std::sync::mpsc::channel();
    tokio::spawn(async move {
        for _ in 0..1_000 {
            tokio::task::yield_now().await;
        }
        tell.send(())
    });
    // No timer of the runtime would fire, and it would not end while the subscription has a consumer.
    let has_run = told.recv_timeout(WAIT_MAX).is_ok();
    partition.dismiss();
    assert!(has_run);
}
