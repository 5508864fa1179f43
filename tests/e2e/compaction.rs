//! A compacted topic while it is written: real clients find the last value of every key, and hardly anything else. Also
//! topics that Kafka and Pulsar clients both write, and their compacted views.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp};
use thetis_e2e::driver::Driver;
use thetis_e2e::seed::{Dice, process_seed, unique};
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::{eventually, such_that};
use thetis_e2e::wire::batch::{Codec, Producer, Record, encode, now_ms};
use thetis_e2e::wire::code;
use thetis_e2e::wire::requests::FetchLimits;

const KEYS: u64 = 100;
const UPDATES: u64 = 5_000;

#[test]
fn the_last_value_of_every_key_stays() {
    let mut server = Server::builder().flags(["--upkeep-interval", "100ms"]).start();
    let topic = unique("settings");
    let configs = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0.1"),
        ("segment.ms", "1000"),
    ];
    let mut connection = server.connect();
    connection.create_topic(&topic, 1, &configs);
    let bootstrap = server.bootstrap().to_owned();
    let records = |act: &str, library: &str| {
        let arguments = ["--bootstrap", &bootstrap, "--topic", &topic, "--library", library];
        Driver::python("records.py", &[&[act], &arguments[..]].concat())
    };
    let mut dice = Dice::new(process_seed());
    let mut last = BTreeMap::new();
    for codec in ["none", "zstd"] {
        let mut writer = records("produce", "confluent");
        for _ in 0..UPDATES / 2 {
            let key = format!("{:04x}", dice.between(0, KEYS));
            let value = format!("{:08x}", dice.between(0, u64::from(u32::MAX)));
            writer.send(&json!({ "key": key, "value": value, "codec": codec }).to_string());
            last.insert(key, value);
        }
        writer.finish();
    }
    let text = |value: &Value| value.as_str().expect("keys and values are text").to_owned();
    let read = |library: &str| -> Vec<(String, String)> {
        let found = records("consume", library).finish_json();
        found.iter().map(|record| (text(&record["key"]), text(&record["value"]))).collect()
    };
    let left = eventually("little more than the last records is left", || {
        let found = read("confluent");
        assert!(found.iter().cloned().collect::<BTreeMap<_, _>>() == last, "a value is lost");
        (found.len() < 2 * last.len()).then_some(found)
    });
    server.restart(Stop::Kill);
    assert_eq!(read("kafka-python").into_iter().collect::<BTreeMap<_, _>>(), last);
    assert!(left.len() >= last.len());
}

fn with_pulsar() -> Builder {
    Server::builder().listen(&[Pulsar, PulsarHttp]).flags(["--upkeep-interval=200ms"])
}

/// Runs a case of `compaction.py` on the topics of this name.
fn run(node: &Server, case: &str, name: &str) {
    let arguments = [case, name, node.pulsar(), node.pulsar_http(), node.bootstrap()];
    Driver::python("compaction.py", &arguments).finish();
}

#[test]
fn both_protocols_see_one_compaction() {
    let mut node = with_pulsar().start();
    run(&node, "write", "one");
    node.restart(Stop::Kill);
    run(&node, "check", "one");
}

#[test]
#[ignore = "ci: slow"]
fn compacted_topics_and_views_outlive_a_node() {
    let mut nodes = with_pulsar().cluster(3);
    let names = ["first", "second", "third"];
    nodes.iter().zip(names).for_each(|(node, name)| run(node, "write", name));
    nodes[1].stop(Stop::Kill);
    nodes.await_takeover(2, 0);
    names.iter().for_each(|name| run(&nodes[0], "check", name));
}

/// Some clients fail on two empty batches in a row, and others on a response that has nothing else.
#[test]
#[ignore = "ci: node"]
fn consumers_get_no_batches_for_compacted_records() {
    let server = Server::builder().flags(["--upkeep-interval=100ms"]).start();
    let configs = [
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "0"),
        ("segment.ms", "100"),
        ("max.message.bytes", "2000000"),
    ];
    let mut connection = server.connect();
    connection.create_topic("gaps", 1, &configs);
    let (id, epoch) = connection.init_producer().unwrap();
    // The producer's last batch stays, without its records, beside the gap of its first.
    let [first, last] = [0, 1].map(|sequence| Producer { id, epoch, sequence });
    let anybody = Producer::ANONYMOUS;
    // The large one exceeds the default limit of kafkajs.
    for (key, bytes, producer) in [
        ("kept", 1, anybody),
        ("hot", 2, first),
        ("hot", 3, last),
        ("large", 1_100_000, anybody),
        ("hot", 4, anybody),
    ] {
        let record = Record { key: Some(key.into()), ..Record::new(now_ms(), &vec![7; bytes]) };
        let batch = encode(&[record], Codec::None, producer);
        assert_eq!(connection.produce("gaps", 0, &batch).unwrap().code, code::NONE);
    }
    eventually("only batches with records are left", || {
        let batches = connection.fetch_now("gaps", 0, 0).batches;
        such_that(Vec::from_iter(batches.iter().map(|it| it.base_offset)), |it| *it == [0, 3, 4])
    });
    let limits = FetchLimits { partition_bytes_max: 100, ..FetchLimits::NOW };
    let batches = connection.fetch("gaps", &[(0, 1)], limits).unwrap().remove(0).batches;
    assert_eq!(Vec::from_iter(batches.iter().map(|it| (it.base_offset, it.count))), [(3, 1)]);
    let values = Driver::node("values.js", &[server.bootstrap(), "gaps", "3"]).finish();
    assert_eq!(Vec::from_iter(values.iter().map(|it| it.len() / 2)), [1, 1_100_000, 4]);
}
