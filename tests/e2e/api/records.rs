//! Records over HTTP: append, read, search, follow and download, beside the clients of the other protocols.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};
use thetis_e2e::api::Api;
use thetis_e2e::builder::Listener::{Admin, Pulsar, Text};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{produce_body, read_produced};
use thetis_e2e::wire::{ANSWER_WAIT, api, code};

/// Lines of empty events after which a follower gives up: some minutes.
const IDLE_LINES_MAX: usize = 120;

fn try_append(api: &Api, topic: &str, records: impl IntoIterator<Item = Value>) -> (u16, Value) {
    let body = json!({ "records": Vec::from_iter(records) });
    api.send("POST", &format!("/topics/{topic}/records"), Some(&body))
}

#[track_caller]
fn append(api: &Api, topic: &str, records: impl IntoIterator<Item = Value>) -> Vec<Value> {
    let records = Vec::from_iter(records);
    let (status, body) = eventually("the partitions have leaders", || {
        let response = try_append(api, topic, records.clone());
        (response.0 != 503 || response.1["outcome"] != "not_done").then_some(response)
    });
    assert_eq!(status, 200, "{body}");
    list(&body["records"])
}

fn await_leaders(api: &Api, topic: &str) {
    let status = || api.send("GET", &format!("/topics/{topic}/records"), None).0;
    eventually("the node reaches all leaders", || status() == 200);
}

fn list(array: &Value) -> Vec<Value> {
    array.as_array().expect("an array").clone()
}

/// Gets a path below `/topics`, again while a leader is missing.
fn get_raw(api: &Api, path: &str) -> (u16, Vec<u8>) {
    let path = format!("/topics/{path}");
    eventually(&path, || Some(api.raw("GET", &path, None)).filter(|it| it.0 != 503))
}

fn get_page(api: &Api, path: &str) -> Value {
    let (status, body) = get_raw(api, path);
    let page = serde_json::from_slice(&body).expect("it is JSON");
    assert_eq!(status, 200, "{path}: {page}");
    page
}

/// The records of all pages. `path` is below `/topics`, and has a query.
fn all(api: &Api, path: &str) -> Vec<Value> {
    let mut page = get_page(api, path);
    let mut records = list(&page["items"]);
    while let Some(cursor) = page["next_cursor"].as_str() {
        assert!(page["progress"]["done"].as_u64() < page["progress"]["total"].as_u64());
        page = get_page(api, &format!("{path}&cursor={cursor}"));
        records.extend(list(&page["items"]));
    }
    assert_eq!(page["progress"]["done"], page["progress"]["total"]);
    records
}

fn values(records: &[Value]) -> Vec<&str> {
    records.iter().map(|it| it["value"]["data"].as_str().unwrap_or("null").trim_end()).collect()
}

fn numbers(records: &[Value], field: &str) -> Vec<u64> {
    records.iter().map(|it| it[field].as_u64().expect("a number")).collect()
}

fn places(records: &[Value]) -> Vec<(u64, u64)> {
    let mut all =
        Vec::from_iter(numbers(records, "partition").into_iter().zip(numbers(records, "offset")));
    all.sort_unstable();
    all
}

#[track_caller]
fn assert_refused((status, body): (u16, Value), expected: u16, words: &str) {
    let is_told = body["error"].as_str().is_some_and(|it| it.contains(words));
    assert!(status == expected && is_told && body["outcome"] == "not_done", "{status} {body}");
}

struct Follower {
    lines: Lines<BufReader<TcpStream>>,
    id: String,
}

impl Follower {
    /// Returns when its start is fixed.
    fn of(socket: TcpStream) -> Follower {
        let mut lines = BufReader::new(socket).lines();
        let status = lines.next().expect("a response").expect("a line");
        assert!(status.contains("200"), "{status}");
        Follower { lines, id: String::new() }
    }

    /// The next event that has records or an error.
    fn event(&mut self) -> Value {
        for line in self.lines.by_ref().take(IDLE_LINES_MAX) {
            match line.expect("a line").split_once(": ") {
                Some(("id", id)) => id.clone_into(&mut self.id),
                Some(("data", data)) if !data.contains(r#""items":[]"#) => {
                    return serde_json::from_str(data).expect("it is JSON");
                }
                _ => {}
            }
        }
        panic!("nothing came after {}", self.id);
    }

    fn records(&mut self, count: usize) -> Vec<Value> {
        let mut records = Vec::new();
        while records.len() < count {
            let event = self.event();
            assert!(event["error"].is_null(), "{event}");
            records.extend(list(&event["items"]));
        }
        records
    }

    /// The code of the error with which it ends. No record may come before.
    fn end(mut self) -> Value {
        let last = self.event();
        assert!(last["error"].is_string(), "{last}");
        assert!(self.lines.all(|line| line.expect("it is closed").is_empty()));
        last["code"].clone()
    }
}

#[test]
#[ignore = "ci: slow"]
fn any_node_serves_the_records_of_all_protocols() {
    let mut nodes = Server::builder().listen(&[Text, Pulsar]).cluster(3);
    nodes.await_balance();
    let apis = [0, 1, 2].map(|index| nodes[index].api());
    for (topic, partitions) in [("mixed", 1), ("keyed", 6), ("paged", 6), ("large", 1)] {
        nodes[0].connect().request_topic(topic, partitions, &[("max.message.bytes", "60000000")]);
        for api in &apis {
            await_leaders(api, topic);
        }
    }
    exchange_with_other_protocols(&nodes[0], &apis);
    search(&apis[2], nodes[1].admin());
    filter(&apis, nodes[1].admin());
    page(&apis[1]);
    follow_across_a_failover(&mut nodes);
    download_a_large_record(&nodes[..2], &apis);

    let follower = Follower::of(apis[1].open("GET", "/topics/large/follow", None));
    apis[0].ok("DELETE", "/topics/large", None);
    assert_eq!(follower.end(), "not_found");
}

fn exchange_with_other_protocols(node: &Server, apis: &[Api; 3]) {
    let headers = json!([{ "name": "h", "value": "v" }]);
    let number = json!({ "key": "k", "value": "9007199254740993", "headers": headers, "timestamp_ms": 1000 });
    append(&apis[1], "mixed", [number]);
    append(
        &apis[2],
        "mixed",
        [json!({ "value": "/wB6", "encoding": "base64", "timestamp_ms": 2000 })],
    );
    append(
        &apis[0],
        "keyed",
        (0..20).map(|n| json!({ "key": format!("key-{n}"), "value": "first" })),
    );
    let (host, port) = node.text().rsplit_once(':').expect("it has a port");
    let port = port.parse().expect("a port is a number");
    let mut text = thetis_text::client::Client::connect(host, port, None).expect("it listens");
    assert_eq!(
        text.get("mixed").expect("it responds").expect("a record is there"),
        "9007199254740993"
    );
    text.put("mixed", "Täxt").expect("it takes the record");

    let mut clients = Driver::python("api_records.py", &[node.bootstrap(), node.pulsar()]);
    clients.await_word("open");
    for api in apis {
        assert_refused(try_append(api, "large", [json!({})]), 409, "exclusive access");
        let records = all(api, "mixed/records?limit=2");
        assert_eq!(values(&records), ["9007199254740993", "/wB6", "Täxt", "Kafka", "Pulsar"]);
        assert_eq!(records[1]["value"]["encoding"], "base64");
        assert_eq!([&records[4]["key"]["data"], &records[4]["headers"][0]["name"]], ["p", "trace"]);
        let value = |at| get_raw(api, &format!("mixed/partitions/0/records/{at}/value"));
        assert_eq!(value(1), (200, b"\xff\0z".to_vec()));
        assert!((5..10).all(|offset| value(offset).0 == 404), "aborted or open");
    }
    let cut = &all(&apis[0], "mixed/records?offset=2&preview_bytes=2")[0]["value"];
    assert_eq!(*cut, json!({ "data": "T", "encoding": "text", "bytes": 5, "is_cut": true }));

    let page = apis[0].get("/topics/mixed/records?from=latest");
    let cursor = page["follow_cursor"].as_str().expect("a first page has it");
    let path = format!("/topics/mixed/follow?cursor={cursor}");
    clients.send("commit");
    clients.finish();
    assert_eq!(values(&Follower::of(apis[1].open("GET", &path, None)).records(1)), ["late needle"]);

    let keyed = all(&apis[0], "keyed/records?limit=100");
    let homes =
        BTreeSet::from_iter(keyed.iter().map(|it| format!("{} {}", it["key"], it["partition"])));
    assert_eq!((keyed.len(), homes.len()), (40, 20), "a key has one partition");
}

fn search(api: &Api, admin: &str) {
    for (query, expected) in [
        ("needle", &["Kafka", "Pulsar", "late needle"][..]),
        ("needle&from=latest", &["late needle", "Pulsar", "Kafka"]),
        ("needle&field=key", &["Kafka"]),
        ("needle&field=value", &["late needle"]),
        ("trace&field=headers", &["Pulsar"]),
        ("t%C3%84XT&ignore_case=true", &["Täxt"]),
        ("kafka", &[]),
        ("z", &["/wB6"]),
        ("n..dle", &[]),
        ("%5En..dle$&regex=true", &["Kafka"]),
        ("%5Cb(ate%7C%5Cd%7B16%7D)%5Cb&regex=true", &["9007199254740993"]),
    ] {
        assert_eq!(
            values(&all(api, &format!("mixed/search?limit=1&query={query}"))),
            expected,
            "{query}"
        );
    }
    let words = ["mixed", "-iE", "NE+DLE", "--from", "end", "--count", "2", "--admin", admin];
    let output = run("search").args(words).output().expect("the program runs");
    let printed = String::from_utf8_lossy(&output.stdout);
    let last_fields = Vec::from_iter(printed.lines().filter_map(|it| it.rsplit('\t').next()));
    assert_eq!(last_fields, ["late needle", "trace=a needle"], "{output:?}");
}

fn filter(apis: &[Api; 3], admin: &str) {
    for (conditions, expected) in [
        ("value>9007199254740992", &["9007199254740993"][..]),
        ("headers.trace+contains+needle+or+key=k", &["9007199254740993", "Pulsar"]),
        ("key!=null&query=needle&from=latest", &["Pulsar", "Kafka"]),
        ("value+contains+z", &["/wB6"]),
    ] {
        let path = format!("mixed/search?limit=1&where={conditions}").replace('>', "%3E");
        assert_eq!(values(&all(&apis[0], &path)), expected, "{conditions}");
    }
    let order = |n: u32| json!({ "partition": n % 6, "value": json!({ "total": n }).to_string() });
    append(&apis[1], "keyed", (0..30).map(order));
    let words = ["keyed", "--where", "value.total >= 9 and value.total < 15", "--admin", admin];
    let output = run("search").args(words).output().expect("the program runs");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(
        BTreeSet::from_iter(printed.lines().filter_map(|it| Some(it.rsplit_once('\t')?.1.into()))),
        BTreeSet::from_iter((9..15).map(|n| json!({ "total": n }).to_string())),
        "{output:?}"
    );
}

/// Pages end at their limit or at their size, inside batches and between nodes.
fn page(api: &Api) {
    let record = |n: u64| {
        let value = n.to_string() + &" ".repeat(if n < 50 { 0 } else { 40_000 });
        json!({ "partition": if n < 50 { n % 6 } else { 0 }, "timestamp_ms": n, "value": value })
    };
    let parts = [0..60, 60..80].map(|part| append(api, "paged", part.map(record)));
    for query in [
        "records?limit=7",
        "records?limit=7&from=latest",
        "records?preview_bytes=65536",
        "records?preview_bytes=65536&from=latest",
        "search?limit=7&query=.&regex=true",
    ] {
        assert_eq!(
            places(&all(api, &format!("paged/{query}"))),
            places(&parts.concat()),
            "{query}"
        );
    }
    let times = |query: &str| numbers(&all(api, &format!("paged/records?{query}")), "timestamp_ms");
    assert_eq!(times("limit=9&from=latest"), Vec::from_iter((0..80).rev()));
    assert_eq!(times("limit=9&time_ms=33"), Vec::from_iter(33..80));
    assert_eq!(times("partition=3&offset=6"), [39, 45]);
    assert!(times("time_ms=80").is_empty());
    assert!(list(&api.get("/topics/paged/records?preview_bytes=65536")["items"]).len() < 80);
}

fn follow_across_a_failover(nodes: &mut Cluster) {
    let api = nodes[1].api();
    let write = |partitions| {
        let one = |index| append(&api, "keyed", [json!({ "partition": index })]);
        places(&Vec::from_iter((0..partitions).flat_map(one)))
    };
    let follow =
        |at: usize| Follower::of(nodes[at].api().open("GET", "/topics/keyed/follow", None));
    let [mut staying, mut lost] = [0, 2].map(follow);
    let before = write(6);
    assert_eq!(places(&staying.records(6)), before);
    assert_eq!(places(&lost.records(6)), before);

    nodes[2].stop(Stop::Kill);
    (0..2).for_each(|asked| nodes.await_takeover(3, asked));
    await_leaders(&api, "keyed");
    // The metadata may still be electing its leader. The writes below need the new partition.
    let growth = json!({ "partitions": 7 });
    let grow = || api.send("POST", "/topics/keyed/partitions", Some(&growth)).0;
    eventually("the topic grows", || grow() != 503);
    await_leaders(&api, "keyed");
    let after = write(7);
    assert_eq!(places(&staying.records(7)), after);
    let mut socket = TcpStream::connect(nodes[1].admin()).expect("it listens");
    socket.set_read_timeout(Some(ANSWER_WAIT)).expect("it is not zero");
    let headers = format!("host: {}\r\nlast-event-id: {}\r\n", nodes[1].admin(), lost.id);
    write!(socket, "GET /api/v1/topics/keyed/follow HTTP/1.0\r\n{headers}\r\n")
        .expect("a request can be sent");
    assert_eq!(places(&Follower::of(socket).records(7)), after);
}

fn download_a_large_record(nodes: &[Server], apis: &[Api; 3]) {
    // Its period is a prime, so no two pieces are alike.
    let value = Vec::from_iter(0..251).repeat(200_000);
    let batch = batch::encode(&[Record::new(1, &value)], Codec::None, Producer::ANONYMOUS);
    let body = produce_body("large", 0, -1, &batch);
    let takes = |node: &Server| {
        let response = node.connect().call(api::PRODUCE, 7, &body).expect("it responds");
        read_produced(response).code == code::NONE
    };
    let leader = eventually("a node takes the record", || nodes.iter().position(takes));
    let other = &apis[1 - leader];
    let shown = &all(other, "large/records?from=latest")[0]["value"];
    assert!(shown["bytes"] == value.len() && shown.to_string().len() < 2_000);
    assert!(get_raw(other, "large/partitions/0/records/0/value") == (200, value));
}

#[test]
fn rules_rights_and_limits_hold() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("login"), "admin:secret\n").unwrap();
    let mut node = Server::builder()
        .listen(&[Admin])
        .flags(["--admin-authenticate=true", "--access-enforce-acls=true"])
        .flags(["--upkeep-interval=100ms", "--access-super-users=User:ANONYMOUS"])
        .flags([format!("--access-admin-file={}", home.path().join("login").display())])
        .start();
    let api = node.api().login("admin", "secret");
    node.connect().create_topic("small", 2, &[("max.message.bytes", "1000")]);
    let compacts = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0")];
    node.connect().create_topic("table", 1, &compacts);
    refuse_bad_requests(&api);
    read_across_gaps(&node, &api);
    enforce_rights_and_quotas(&api);

    let follow = || Follower::of(api.open("GET", "/topics/small/follow", None));
    let followers = [(); 16].map(|()| follow());
    assert_refused(api.send("GET", "/topics/small/follow", None), 429, "16 followers");
    assert_eq!(thetis_e2e::api::get(node.admin(), "/ready").0, 200);
    node.restart(Stop::Term);
    followers.into_iter().for_each(|it| assert_eq!(it.end(), "unavailable"));
    assert_eq!(values(&all(&api, "table/records?limit=1")), ["0", "999"]);
}

fn refuse_bad_requests(api: &Api) {
    let large = json!({ "partition": 1, "value": "x".repeat(1000) });
    for (topic, record, status, words) in [
        ("small", large.clone(), 422, "max.message.bytes"),
        ("small", json!({ "partition": 2 }), 404, "use 0 to 1"),
        ("small", json!({ "key": "?", "encoding": "base64" }), 422, "key of records[0]"),
        ("small", json!({ "value": 1 }), 400, "string"),
        ("small", json!({ "timestamp_ms": i64::MAX }), 422, "timestamps"),
        ("table", json!({ "value": "v" }), 422, "needs a key"),
        ("none", json!({}), 404, "no topic"),
    ] {
        assert_refused(try_append(api, topic, [record]), status, words);
    }
    let (_, partly) = try_append(api, "small", [json!({ "partition": 0 }), large]);
    assert_eq!(partly["outcome"], "unknown");
    assert!(partly.to_string().contains("stored: [0], not stored: [1]"), "{partly}");
    assert_eq!(places(&all(api, "small/records?limit=9")), [(0, 0)]);

    let page = api.get("/topics/table/records");
    let cursor = page["follow_cursor"].as_str().expect("a first page has it");
    let foreign = format!("small/follow?cursor={cursor}");
    for (path, status, words) in [
        ("table/search?query=(&regex=true", 422, "not a regular expression"),
        ("table/search?where=total=1", 422, "expected a field"),
        ("table/search?where=key=1&regex=true", 422, "need query"),
        ("table/search", 422, "needs query, where, or both"),
        ("small/records?cursor=1", 422, "no cursor"),
        (&foreign, 409, "another topic"),
        ("small/records?offset=1&from=latest", 422, "only one"),
        ("small/records?partition=4294967295", 404, "use 0 to 1"),
        ("small/partitions/0/records/0/value", 404, "tombstone"),
        ("small/partitions/0/records/9007199254740991/value", 404, "not written"),
    ] {
        assert_refused(api.send("GET", &format!("/topics/{path}"), None), status, words);
    }
}

fn read_across_gaps(node: &Server, api: &Api) {
    let update = |n: u32| json!({ "key": n.min(1).to_string(), "value": n.to_string() });
    append(api, "table", (0..1000).map(update));
    eventually("the topic is compacted", || all(api, "table/records?limit=1000").len() == 2);
    assert_eq!(numbers(&all(api, "table/records?limit=1&from=latest"), "offset"), [999, 0]);
    assert_eq!(numbers(&all(api, "table/records?offset=1"), "offset"), [999]);

    append(api, "small", vec![json!({ "partition": 1 }); 6]);
    let first = |from| api.get(&format!("/topics/small/records?partition=1&limit=1&from={from}"));
    let pages = [(first("earliest"), 1, vec![3, 4, 5]), (first("latest"), 0, vec![4, 3])];
    assert_eq!(node.connect().delete_records("small", 1, 3), (3, code::NONE));
    for (page, skipped_from, offsets) in pages {
        let next = api.get(&format!(
            "/topics/small/records?cursor={}",
            page["next_cursor"].as_str().expect("records are left")
        ));
        let skipped =
            json!({ "partition": 1, "start": skipped_from, "end": 3, "why": "they were trimmed" });
        assert_eq!(list(&next["skipped"]), [skipped]);
        assert_eq!(numbers(&list(&next["items"]), "offset"), offsets);
    }
}

fn enforce_rights_and_quotas(api: &Api) {
    api.ok("PUT", "/users/ann", Some(&json!({ "password": "hers" })));
    let ann = api.login("ann", "hers");
    let get = |path: &str| ann.send("GET", &format!("/topics/small/{path}"), None);
    let write = || try_append(&ann, "small", [json!({ "value": "x".repeat(800) })]);
    let allow = |operation: &str| {
        let acl = json!({
            "resource": "topic", "pattern": "literal", "name": "small", "principal": "User:ann", "host": "*",
            "operation": operation, "permission": "allow",
        });
        api.ok("POST", "/acls", Some(&json!({ "acls": [acl] })));
    };
    allow("read");
    assert_refused(write(), 403, "ann");
    let follower = Follower::of(ann.open("GET", "/topics/small/follow", None));
    api.ok("DELETE", "/acls?principal=User:ann", None);
    allow("write");
    assert_eq!(write().0, 200);
    assert_eq!(follower.end(), "forbidden");
    for path in ["records", "search?query=x", "follow", "partitions/0/records/0/value"] {
        assert_refused(get(path), 403, "ann");
    }

    allow("read");
    let quota = json!({ "user": "ann", "producer_byte_rate": 1, "consumer_byte_rate": 1 });
    api.ok("PUT", "/quotas", Some(&quota));
    assert_eq!([write().0, get("records").0], [200, 200]);
    assert_refused(write(), 429, "producer_byte_rate");
    assert_refused(get("records"), 429, "consumer_byte_rate");
}
