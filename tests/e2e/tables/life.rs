//! A table through the life of its topic: changed settings, retention, compaction, faults, a lost log.

use std::fs;
use std::path::Path;

use kafka_protocol::messages::MetadataRequest;
use serde_json::{Value, json};
use thetis_e2e::api::{get, send_empty};
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::{eventually, such_that};
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};

use super::readers::{Reader, Source};
use crate::text::Client;

const RAW: [(&str, &str); 2] = [("thetis.table", "raw"), ("thetis.table.interval.ms", "100")];

fn node() -> Builder {
    let flags = ["--maintenance-interval=200ms", "--table-upkeep-interval=200ms"];
    Server::builder().listen(&[Admin, Text]).flags(flags)
}

fn create(node: &Server, topic: &str, more: &[(&str, &str)]) {
    node.connect().create_topic(topic, 1, &[&RAW, more].concat());
}

fn set(node: &Server, topic: &str, settings: &[(&str, &str)]) {
    let body = json!({ "settings": Value::from_iter(settings.iter().copied()) });
    node.api().ok("PATCH", &format!("/topics/{topic}"), Some(&body));
}

/// Returns when no step can read what is appended next.
fn switch_off(node: &Server, topic: &str) {
    set(node, topic, &[("thetis.table", "off")]);
    assert!(!get(node.admin(), "/metrics").1.contains("thetis_table_faults{"));
}

/// Appends a batch for each word. Its first letter is the key; a key alone is a tombstone.
fn produce(node: &Server, topic: &str, partition: i32, words: &str) {
    let mut kafka = node.connect();
    for word in words.split(' ').map(str::as_bytes) {
        let (key, value) = (Some(word[..1].to_vec()), (word.len() > 1).then(|| word.to_vec()));
        let record = Record { timestamp: batch::now_ms(), key, value };
        let batch = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
        assert_eq!(kafka.produce(topic, partition, &batch).expect("a response").code, 0);
    }
}

fn status_when(node: &Server, topic: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually("the table has the expected status", || {
        such_that(node.api().get(&format!("/tables/{topic}")), &holds)
    })
}

fn source(node: &Server, topic: &str) -> Source {
    let status = status_when(node, topic, |it| it["contents"].is_object());
    Source::directory(
        status["contents"]["location"].as_str().expect("a URL").trim_start_matches("file://"),
    )
}

fn await_text(node: &Server, path: &str, text: &str) {
    eventually(&format!("{path} has {text}"), || {
        let (code, body) = get(node.admin(), path);
        assert_eq!(code, 200, "{body}");
        such_that(body, |it| it.contains(text))
    });
}

/// Where a topic begins after a round of retention.
fn start_of(node: &Server, topic: &str) -> i64 {
    assert_eq!(send_empty(node.admin(), "POST", "/reclaim").0, 200);
    node.connect().list_offset(topic, 0, -2).offset
}

fn await_compacted(node: &Server, topic: &str, count: usize) {
    eventually("the topic is compacted", || {
        let page = node.api().get(&format!("/topics/{topic}/records?from=earliest"));
        page["items"].as_array().expect("a list").len() == count
    });
}

/// Waits until the rows have these values, in any order.
pub(super) fn expect(reader: &mut Reader, source: &Source, words: &str) {
    reader.wait_until(source, &[], |rows| {
        let mut found =
            Vec::from_iter(rows.iter().map(|it| it["value"].as_str().unwrap_or("null")));
        found.sort_unstable();
        if found.join(" ") == words { Ok(()) } else { Err(format!("{found:?}, not {words}")) }
    });
}

fn text(path: &Path) -> &str {
    path.to_str().expect("temporary paths are UTF-8")
}

pub(super) const COMPACTED: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "0"),
    ("min.cleanable.dirty.ratio", "0"),
];

#[test]
#[ignore = "ci: tables"]
fn a_table_follows_its_topic() {
    let mut node = node().start();
    let reader = &mut Reader::duckdb();
    let directory = node.data().unwrap().join("tables/thetis/t");
    let table = &Source::directory(&directory);
    node.connect().create_topic("t", 1, &[]);
    produce(&node, "t", 0, "a1 b1 a");
    set(&node, "t", &RAW);
    expect(reader, table, "a1 b1 null");

    switch_off(&node, "t");
    node.api().ok("POST", "/topics/t/partitions", Some(&json!({ "partitions": 2 })));
    produce(&node, "t", 1, "c1");
    set(&node, "t", &RAW);
    node.restart(Stop::Kill);
    produce(&node, "t", 0, "b2");
    expect(reader, table, "a1 b1 b2 c1 null");

    set(&node, "t", &COMPACTED);
    expect(reader, table, "b2 c1");
    produce(&node, "t", 0, "d1 b3");
    expect(reader, table, "b3 c1 d1");
    // Rewritten entries must not look like a log that has lost its end.
    await_compacted(&node, "t", 3);
    node.restart(Stop::Term);
    let status = status_when(&node, "t", |it| it["contents"].is_object() && it["lag_records"] == 0);
    assert_eq!(status["partitions"][0]["rewound_records"], 0);

    // The table never sees this tombstone.
    switch_off(&node, "t");
    produce(&node, "t", 0, "b e1");
    await_compacted(&node, "t", 3);
    set(&node, "t", &RAW);
    expect(reader, table, "c1 d1 e1");

    // Nor this one, which is trimmed.
    switch_off(&node, "t");
    set(&node, "t", &[("cleanup.policy", "compact,delete"), ("min.compaction.lag.ms", "3600000")]);
    produce(&node, "t", 0, "d");
    set(&node, "t", &[("retention.bytes", "0")]);
    eventually("all is trimmed", || {
        start_of(&node, "t") == node.connect().list_offset("t", 0, -1).offset
    });
    set(&node, "t", &[("retention.bytes", "-1"), RAW[0]]);
    produce(&node, "t", 0, "e2");
    produce(&node, "t", 1, "c2");
    expect(reader, table, "c2 e2");
    status_when(&node, "t", |it| it["lost_records"] == 1);

    node.connect().delete_topic("t");
    expect(reader, table, "c2 e2");
    create(&node, "t", &[]);
    produce(&node, "t", 0, "f1");
    expect(reader, table, "f1");
    assert_eq!(beginnings(&directory), 4);

    fs::rename(&directory, directory.with_extension("gone")).unwrap();
    produce(&node, "t", 0, "g1");
    await_text(&node, "/health", "restore it, or drop the table");
    assert_eq!(
        node.api().get("/tables/t")["lag_records"],
        1,
        "nothing is committed without the files"
    );
    node.api().ok("DELETE", "/tables/t", None);
    status_when(&node, "t", |it| it["state"] == "running" && it["contents"]["rows"] == 2);
}

/// How often the table in this directory has begun again: each time leaves a tag.
fn beginnings(directory: &Path) -> usize {
    let version = fs::read_to_string(directory.join("metadata/version-hint.text")).expect("a hint");
    let metadata = fs::read_to_string(directory.join(format!("metadata/v{version}.metadata.json")));
    metadata.expect("its file").matches("\"thetis-until-").count()
}

#[test]
#[ignore = "ci: tables"]
fn retention_and_compaction_wait_for_a_failing_table() {
    let mut node = node().start();
    let reader = &mut Reader::duckdb();
    create(&node, "held", &[("retention.ms", "1")]);
    create(&node, "keyed", &COMPACTED);
    create(&node, "lossy", &[]);
    create(&node, "passed", &COMPACTED);
    set(&node, "passed", &[("thetis.table.hold.bytes", "10")]);
    for topic in ["held", "keyed", "lossy", "passed"] {
        produce(&node, topic, 0, "a1");
        status_when(&node, topic, |it| it["contents"]["rows"] == 1);
    }
    node.stop(Stop::Term);
    let data = node.data().unwrap();
    fs::rename(data.join("tables"), data.join("unmounted")).unwrap();
    fs::write(data.join("tables"), "").unwrap();
    node.start_again();

    set(&node, "lossy", &[("retention.bytes", "0"), ("thetis.table.hold.bytes", "100")]);
    // One gap will stand for this record and for the last that the table has, which is of an earlier epoch.
    produce(&node, "keyed", 0, "a2");
    for topic in ["held", "keyed", "lossy", "passed"] {
        produce(&node, topic, 0, "a b1 c1 d1");
    }
    await_compacted(&node, "passed", 3);
    await_compacted(&node, "keyed", 4);
    assert!(start_of(&node, "held") <= 1);
    assert_eq!(start_of(&node, "lossy"), 3, "two batches are the least that has 100 bytes");
    await_text(&node, "/space", r#"{"topic":"held","partition":0,"offset":"#);
    await_text(&node, "/health", r#"the table of topic \"held\""#);
    await_text(&node, "/metrics", r#"thetis_table_faults{topic="held"} 1"#);
    await_text(&node, "/ready", "true");

    node.stop(Stop::Term);
    let collected = run("gc").arg("--data").arg(&data).output().unwrap();
    assert!(collected.status.success(), "{collected:?}");
    node.start_again();

    // A running node could make a new directory between these two steps.
    node.signal("STOP");
    fs::remove_file(data.join("tables")).unwrap();
    fs::rename(data.join("unmounted"), data.join("tables")).unwrap();
    node.signal("CONT");
    expect(reader, &source(&node, "held"), "a1 b1 c1 d1 null");
    expect(reader, &source(&node, "keyed"), "b1 c1 d1");
    expect(reader, &source(&node, "lossy"), "a1 c1 d1");
    expect(reader, &source(&node, "passed"), "b1 c1 d1");
    assert_eq!(
        ["keyed", "passed"].map(|it| beginnings(&data.join("tables/thetis").join(it))),
        [0, 1]
    );
    let status = status_when(&node, "keyed", |it| it["lag_records"] == 0);
    assert_eq!(status["partitions"][0]["rewound_records"], 0);
    await_text(&node, "/health", "2 offsets were deleted before the table had read them");
    await_text(&node, "/metrics", r#"thetis_table_lost_records{topic="lossy"} 2"#);
    await_text(&node, "/metrics", r#"thetis_table_lag_records{topic="held"} 0"#);
    eventually("retention goes on", || start_of(&node, "held") == 5);
    await_compacted(&node, "keyed", 3);
}

#[test]
#[ignore = "ci: tables"]
fn tables_have_pulsars_chunks_and_transactions_text_segments_and_bad_records() {
    let node = node().listen(&[Pulsar]).flags(["--table-memory=1MiB"]).start();
    let reader = &mut Reader::duckdb();
    create(&node, "notes", &[("retention.bytes", "0"), ("max.message.bytes", "9000000")]);
    set(&node, "notes", &[("thetis.table", "schema")]);
    create(&node, "keyed", &COMPACTED);
    node.connect().create_topic("decided", 1, &[]);
    let mut sources =
        Driver::python("table_sources.py", &[node.pulsar(), "notes", "keyed", "decided"]);
    // Switched on only now, so that its first commit has met the open transaction.
    sources.await_word("open");
    set(&node, "decided", &RAW);
    expect(reader, &source(&node, "decided"), "before");
    sources.send("commit");
    expect(reader, &source(&node, "decided"), "before behind committed late");
    sources.send("abort");
    expect(reader, &source(&node, "decided"), "before behind committed last late");
    sources.finish();
    produce(&node, "notes", 0, "\0\0\0\0\x63unknown");
    status_when(&node, "notes", |it| it["bad_records"] == 1);
    let rows = reader.wait_for(&source(&node, "notes"), 3);
    let lengths = Vec::from_iter(rows.iter().map(|it| it["text"].as_str().map(str::len)));
    assert_eq!(lengths, [Some(5), Some(5_500_000), None]);
    assert!(rows[2]["_thetis"]["error"].as_str().unwrap().contains("99"), "{}", rows[2]);
    expect(reader, &source(&node, "keyed"), "3");

    let (mut client, topic) = (Client::connect(&node), "a%2F..%2F%C3%A4");
    assert_eq!(client.ask("REGISTER a/../ä segment=2"), "OK");
    set(&node, topic, &[RAW[0], RAW[1], ("retention.bytes", "0")]);
    for number in 0..7 {
        assert_eq!(client.ask(&format!("PUT a/../ä {number}")), "OK");
    }
    expect(reader, &source(&node, topic), "0 1 2 3 4 5 6");
    status_when(&node, topic, |it| it["partitions"].as_array().unwrap().len() == 2);
    assert_eq!(client.ask("PUT a/../ä 7"), "OK");
    expect(reader, &source(&node, topic), "0 1 2 3 4 5 6 7");
    assert_eq!(node.api().get(&format!("/tables/{topic}"))["lost_records"], 0);

    let schema = r#"{"type": "object", "properties": {"n": {"type": "integer"}}}"#;
    let body = json!({ "type": "JSON", "schema": schema });
    node.api().ok("POST", "/subjects/bare-value/versions", Some(&body));
    assert_eq!(client.ask("REGISTER bare"), "OK");
    assert_eq!(client.ask(r#"PUT bare {"n": 7}"#), "OK");
    set(&node, "bare", &[("thetis.table", "schema"), ("thetis.table.assume.latest", "true")]);
    let row = &reader.wait_for(&source(&node, "bare"), 1)[0];
    assert!(row["n"] == 7 && row["_thetis"]["timestamp"].as_i64() > Some(0), "{row}");
}

#[test]
#[ignore = "ci: tables"]
fn a_table_outlasts_a_lost_log_and_does_not_move_silently() {
    let home = tempfile::tempdir().unwrap();
    let objects = format!("file://{}/objects", text(home.path()));
    let mut node = node().flags(["--objects", &objects]).start();
    let reader = &mut Reader::duckdb();
    let table = &Source::directory(home.path().join("objects/tables/thetis/t"));
    create(&node, "t", &[("thetis.profile", "WAL_SYNC_OBJECT")]);
    produce(&node, "t", 0, "a1");
    set(&node, "t", &[("thetis.profile", "WAL_ONLY")]);
    produce(&node, "t", 0, "b1 c1");
    expect(reader, table, "a1 b1 c1");
    switch_off(&node, "t");
    node.stop(Stop::Term);
    node.recover();
    node.start_again();
    // The log is longer than before when the table next looks at it.
    produce(&node, "t", 0, "d1 e1 f1");
    set(&node, "t", &RAW);
    expect(reader, table, "a1 b1 c1 d1 e1 f1");
    await_text(&node, "/health", "the topic has lost 2 offsets that the table had passed");

    let lake = home.path().join("lake");
    node.add_flags(["--table-location", text(&lake)]);
    node.restart(Stop::Term);
    await_text(&node, "/health", "objects/tables/thetis/t");
    node.api().ok("DELETE", "/tables/t", None);
    expect(reader, &Source::directory(lake.join("thetis/t")), "a1 d1 e1 f1");
    expect(reader, table, "a1 b1 c1 d1 e1 f1");
}

#[test]
fn a_cluster_needs_a_place_that_its_nodes_share() {
    let mut first = node().listen(&[Peer]).start();
    let topic = json!({ "name": "t", "partitions": 2, "settings": Value::from_iter(RAW) });
    eventually("the setting is refused for want of a place", || {
        let (code, body) = first.api().send("POST", "/topics", Some(&topic));
        assert_ne!(code, 200);
        body.to_string().contains("set table.location")
    });

    let homes = [(); 2].map(|()| tempfile::tempdir().unwrap());
    first.add_flags(["--table-location", text(homes[0].path())]);
    first.restart(Stop::Term);
    let second = node().join(&first).flags(["--table-location", text(homes[1].path())]).start();
    for node in [&first, &second] {
        eventually("each node tells Kafka's clients of the other", || {
            let metadata = node.connect().request(1, &MetadataRequest::default()).unwrap();
            metadata.brokers.len() == 2
        });
    }
    first.connect().request_topic("t", 2, &RAW);
    for (node, home) in [&first, &second].into_iter().zip(&homes) {
        await_text(node, "/health", "a directory that all nodes share");
        assert!(!home.path().join("thetis").exists());
    }
}

#[test]
fn a_compacted_copy_reports_a_value_that_it_missed_until_it_is_truncated() {
    const OMITTED: &str = "__debezium_unavailable_value";
    let change = |node: &Server, operation: &str, text: &str| {
        let string = |name| json!({ "field": name, "type": "string" });
        let after = json!({ "field": "after", "type": "struct", "fields": [string("text")] });
        let value = json!({
            "schema": { "type": "struct", "fields": [after, string("op")] },
            "payload": { "op": operation, "after": { "text": text } },
        });
        let key = (operation != "t").then(|| b"k".to_vec());
        let record =
            Record { timestamp: batch::now_ms(), key, value: Some(value.to_string().into()) };
        let batch = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
        assert_eq!(node.connect().produce("t", 0, &batch).expect("a response").code, 0);
    };
    let mut node = node().start();
    let copy = [("thetis.table", "cdc"), ("thetis.table.placeholder", "hex:3c73616D653e"), RAW[1]];
    node.connect().create_topic("t", 1, &[&copy[..], &COMPACTED].concat());
    for text in ["first", OMITTED, "<same>"] {
        change(&node, "u", text);
        assert_eq!(status_when(&node, "t", |it| it["lag_records"] == 0)["bad_records"], 0);
    }

    switch_off(&node, "t");
    change(&node, "u", "second");
    change(&node, "u", "<same>");
    await_compacted(&node, "t", 1);
    set(&node, "t", &copy);
    await_text(&node, "/health", "REPLICA IDENTITY FULL");
    node.restart(Stop::Kill);
    status_when(&node, "t", |it| it["faults"].to_string().contains("differs from its source"));

    change(&node, "t", "");
    status_when(&node, "t", |it| it["contents"]["rows"] == 0 && it["faults"] == json!([]));
}
