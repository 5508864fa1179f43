//! The API and the console at scale: lists of very many topics and groups, and what a long search costs a producer.
//! Measurements, so the suite leaves them out; `cargo xtask experiment large-console` runs them.
#![expect(clippy::disallowed_methods, reason = "what is measured is time")]

use std::thread;
use std::time::{Duration, Instant};

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{CreateTopicsRequest, OffsetCommitRequest};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};
use thetis_e2e::api::Api;
use thetis_e2e::server::{Server, free_address};
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{eventually, produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};
use thetis_e2e::{console, reproduce, say};

use crate::cluster::three;

/// The aims: the time of a page, and the share of its rate that a producer loses.
const PAGE_SECONDS_MAX: f64 = 1.0;
const LOSS_MAX: f64 = 0.1;

/// Connections that fill the cluster at a time, and topics in one request.
const FILLERS: usize = 16;
const TOPICS_AT_ONCE: usize = 500;

/// The producer's requests in flight, and the length of its turns.
const IN_FLIGHT: usize = 5;
const TURN: Duration = Duration::from_secs(3);

const MIB: f64 = 1_048_576.0;

const ROUTES: [&str; 21] = [
    "/health",
    "/history",
    "/nodes",
    "/cluster",
    "/cluster/balance",
    "/cluster/plan",
    "/topics",
    "/topics?sort=disk",
    "/topics?search=77",
    "/readers",
    "/readers?sort=lag",
    "/readers?topic=topic-0",
    "/clients",
    "/connections",
    "/producers",
    "/transactions",
    "/users",
    "/acls",
    "/quotas",
    "/settings",
    "/events",
];

const PAGES: [&str; 13] = [
    "#/",
    "#/topics",
    "#/topics/topic-0",
    "#/topics/topic-0/records",
    "#/topics/topic-0/readers",
    "#/readers",
    "#/readers/group/group-0",
    "#/clients",
    "#/transactions",
    "#/cluster",
    "#/access",
    "#/settings",
    "#/events",
];

fn size(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a size is a number"))
}

fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn seconds<T>(work: impl FnOnce() -> T) -> f64 {
    let begun = Instant::now();
    work();
    begun.elapsed().as_secs_f64()
}

fn name<T: From<StrBytes>>(kind: &str, number: usize) -> T {
    StrBytes::from_string(format!("{kind}-{number}")).into()
}

fn connect(address: &str) -> Connection {
    Connection::open(address).expect("it listens")
}

#[test]
#[ignore = "a measurement: cargo xtask experiment large-console"]
fn pages_are_quick_with_many_topics_and_groups() {
    const TEST: &str = "large_console::pages_are_quick_with_many_topics_and_groups";
    reproduce(TEST);
    let count = size("THETIS_E2E_TOPICS", 10_000);
    let Some((nodes, admins)) = (count > 0).then(|| three(TEST)).flatten() else { return };
    let took = seconds(|| fill(nodes.each_ref().map(Server::bootstrap), count));
    say(&format!("  {count} topics and {count} groups made in {took:.1} s"));
    let api = Api::new(&admins[1]);
    for list in ["/topics?search=topic-", "/readers"] {
        eventually("all are listed", || (api.get(list)["total"] == count).then_some(()));
    }
    let mut slowest: f64 = 0.0;
    let mut report = |what: &str, times: [f64; 3]| {
        let worst = times.into_iter().fold(0.0, f64::max);
        say(&format!("  {what:28} median {:.3} s, worst {worst:.3} s", median(times)));
        slowest = slowest.max(median(times));
    };
    for route in ROUTES {
        report(route, [(); 3].map(|()| seconds(|| api.get(route))));
    }
    let rounds = admins.each_ref().map(|admin| console::load_times(admin, &PAGES));
    for (index, page) in PAGES.iter().enumerate() {
        report(page, rounds.each_ref().map(|times| times[index].as_secs_f64()));
    }
    assert!(slowest < PAGE_SECONDS_MAX, "see above: the slowest takes {slowest:.3} s");
}

/// Makes topics with one record each, and for each a group that has not read it.
fn fill(addresses: [&str; 3], count: usize) {
    let mut first = connect(addresses[0]);
    for numbers in Vec::from_iter(0..count).chunks(TOPICS_AT_ONCE) {
        let topic = CreatableTopic::default().with_num_partitions(1).with_replication_factor(-1);
        let topics = numbers.iter().map(|number| topic.clone().with_name(name("topic", *number)));
        let request = CreateTopicsRequest::default().with_topics(topics.collect());
        let created = first.request(2, &request).expect("CreateTopics is answered");
        assert_eq!(created.topics.iter().find(|it| it.error_code != code::NONE), None);
    }
    first.find_coordinator("group-0");
    thread::scope(|scope| {
        for filler in 0..FILLERS {
            scope.spawn(move || {
                let mut nodes = addresses.map(connect);
                (filler..count).step_by(FILLERS).for_each(|number| fill_one(&mut nodes, number));
            });
        }
    });
}

/// Tries each node, until the leader and the coordinator are found.
fn fill_one(nodes: &mut [Connection], number: usize) {
    let record =
        batch::encode(&[Record::new(batch::now_ms(), b"x")], Codec::None, Producer::ANONYMOUS);
    let body = produce_body(&format!("topic-{number}"), 0, -1, &record);
    let produce = |node: &mut Connection| {
        read_produced(node.call(api::PRODUCE, 7, &body).expect("it responds")).code
    };
    eventually("a node takes the record", || {
        nodes.iter_mut().map(produce).find(|it| *it == code::NONE)
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(name("topic", number))
        .with_partitions(vec![OffsetCommitRequestPartition::default()]);
    let request = OffsetCommitRequest::default()
        .with_group_id(name("group", number))
        .with_topics(vec![topic]);
    let commit = |node: &mut Connection| {
        node.request(7, &request).expect("it responds").topics[0].partitions[0].error_code
    };
    eventually("a node takes the offset", || {
        nodes.iter_mut().map(commit).find(|it| *it == code::NONE)
    });
}

#[test]
#[ignore = "a measurement: cargo xtask experiment large-console"]
fn a_long_search_costs_a_producer_little() {
    const TEST: &str = "large_console::a_long_search_costs_a_producer_little";
    reproduce(TEST);
    let (mib, admin) = (size("THETIS_E2E_SEARCH_MIB", 10 << 10), free_address());
    let flags = ["--admin", &admin, "--upkeep-interval", "1s"].map(str::to_owned);
    let Some(node) = (mib > 0).then(|| Server::start_ours_with(TEST, &flags)).flatten() else {
        return;
    };
    let (api, mut kafka) = (Api::new(&admin), connect(node.bootstrap()));
    kafka.create_topic("searched", 1, &[]);
    kafka.create_topic("written", 1, &[("retention.bytes", "268435456")]);
    produce(&mut kafka, "searched", |bytes, _| bytes < mib << 20);
    let last = json!({ "records": [{ "value": "customer-wanted" }] });
    api.ok("POST", "/topics/searched/records", Some(&last));

    let mut search = Search { api, page: Value::Null };
    let rate = search.run(|page| page["next_cursor"].is_string());
    assert_eq!(search.page["items"][0]["value"]["data"], "customer-wanted");
    say(&format!("  {mib} MiB searched at {rate:.0} MiB/s on an idle node"));

    let mut turn = || produce(&mut kafka, "written", |_, time| time < TURN);
    let mut rounds = Vec::new();
    for _ in 0..size("THETIS_E2E_SEARCH_ROUNDS", 15).max(1) {
        let alone = turn();
        let (searched, beside) = thread::scope(|scope| {
            let producer = scope.spawn(&mut turn);
            (search.run(|_| !producer.is_finished()), producer.join().expect("it produces"))
        });
        say(&format!(
            "  producer alone {alone:.0} MiB/s, beside the search {beside:.0}; search {searched:.0}"
        ));
        rounds.push([alone, beside]);
    }
    let [alone, beside] = [0, 1].map(|index| median(rounds.iter().map(|round| round[index])));
    let loss = 1.0 - beside / alone;
    say(&format!(
        "  medians: {alone:.0} MiB/s alone, {beside:.0} beside the search: {:.1} % less",
        loss * 100.0
    ));
    assert!(loss < LOSS_MAX, "see above: the search costs too much");
}

/// Writes batches of 100 records of 1 kB at full speed, while it `goes_on` after so many bytes and so much time. Returns MiB/s.
fn produce(kafka: &mut Connection, topic: &str, goes_on: impl Fn(usize, Duration) -> bool) -> f64 {
    let record = |number: u64| {
        let order = |line| json!({ "customer": format!("customer-{}", number * 7919 + line), "state": "paid" });
        Record::new(batch::now_ms(), Value::from_iter((0..22).map(order)).to_string().as_bytes())
    };
    let batch =
        batch::encode(&Vec::from_iter((0..100).map(record)), Codec::None, Producer::ANONYMOUS);
    let body = produce_body(topic, 0, -1, &batch);
    let (begun, mut bytes, mut in_flight) = (Instant::now(), 0, 0);
    loop {
        if in_flight < IN_FLIGHT && goes_on(bytes, begun.elapsed()) {
            kafka.send(api::PRODUCE, 7, &body).expect("it is connected");
            bytes += batch.len();
            in_flight += 1;
        } else if in_flight > 0 {
            assert_eq!(read_produced(kafka.receive().expect("it responds").1).code, code::NONE);
            in_flight -= 1;
        } else {
            return bytes as f64 / MIB / begun.elapsed().as_secs_f64();
        }
    }
}

/// A search that goes on where it stopped, and begins again at its end.
struct Search {
    api: Api,
    page: Value,
}

impl Search {
    /// Returns MiB/s.
    fn run(&mut self, goes_on: impl Fn(&Value) -> bool) -> f64 {
        let (begun, mut bytes) = (Instant::now(), 0.0);
        loop {
            let cursor = self.page["next_cursor"]
                .as_str()
                .map_or_else(String::new, |it| format!("&cursor={it}"));
            self.page =
                self.api.get(&format!("/topics/searched/search?query=customer-wanted{cursor}"));
            bytes += self.page["scanned_bytes"].as_f64().expect("a number");
            if !goes_on(&self.page) {
                return bytes / MIB / begun.elapsed().as_secs_f64();
            }
        }
    }
}
