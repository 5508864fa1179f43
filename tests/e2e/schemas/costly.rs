//! Records that are costly to decode, on three small nodes. `worst-clients` has the largest ones, and measures the memory.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use thetis_e2e::api::Api;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::{eventually, such_that};

/// Six times as much as JSON, which is two pieces of a download.
const TEXT_BYTES: usize = 720_000;
const RECORDS: u64 = 62;

/// A value with so many nulls and so many control characters.
fn record(id: u32, nulls: usize, text_bytes: usize) -> Value {
    let mut value = [&[0][..], &id.to_be_bytes()].concat();
    for number in [nulls, 0, text_bytes] {
        let mut rest = 2 * number;
        while rest >= 128 {
            value.push(128 | rest.to_le_bytes()[0]);
            rest >>= 7;
        }
        value.push(rest.to_le_bytes()[0]);
    }
    value.resize(value.len() + text_bytes, 1);
    json!({ "value": STANDARD.encode(value), "encoding": "base64" })
}

/// The offsets on all pages.
fn offsets(api: &Api, path: &str, from: &str) -> Vec<u64> {
    let (mut all, mut position) = (Vec::new(), format!("from={from}"));
    loop {
        let page = api.get(&format!("/topics/t/{path}&{position}"));
        assert_eq!(page["skipped"], json!([]));
        all.extend(
            page["items"].as_array().into_iter().flatten().filter_map(|it| it["offset"].as_u64()),
        );
        let Some(cursor) = page["next_cursor"].as_str() else { return all };
        position = format!("cursor={cursor}");
    }
}

#[test]
#[ignore = "ci: nightly"]
fn each_is_read_once_at_any_node_and_the_costliest_is_a_bad_row() {
    let lake = tempfile::tempdir().unwrap();
    let flags = ["--node-memory=128MiB", &format!("--table-location={}", lake.path().display())];
    let mut nodes = Server::builder().listen(&[Admin]).flags(flags).cluster(3);
    let api = nodes[0].api();
    let settings = json!({ "thetis.schema.validation": "value" });
    api.ok("POST", "/topics", Some(&json!({ "name": "t", "partitions": 1, "settings": settings })));
    let schema = r#"{"type":"record","name":"R","fields":[
        {"name":"nulls","type":{"type":"array","items":"null"}},{"name":"text","type":"string"}]}"#;
    let version = api.ok("POST", "/subjects/t-value/versions", Some(&json!({ "schema": schema })));
    let id = serde_json::from_value(version["id"].clone()).unwrap();
    // The last batch is more work than its usual share.
    for records in [
        vec![record(id, 600_000, 40_000)],
        vec![record(id, 1, TEXT_BYTES)],
        vec![record(id, 16_000, 0); 60],
    ] {
        api.ok("POST", "/topics/t/records", Some(&json!({ "records": records })));
    }

    for api in [api, nodes[1].api()] {
        assert_eq!(
            offsets(&api, "records?limit=100", "latest"),
            Vec::from_iter((0..RECORDS).rev())
        );
        assert_eq!(offsets(&api, "search?query=nulls", "earliest"), Vec::from_iter(1..RECORDS));
        let (status, refusal) =
            api.send("GET", "/topics/t/partitions/0/records/0/value?decoded=true", None);
        assert!(status == 422 && refusal.to_string().contains("16 MiB of memory"), "{refusal}");
        let decoded = api.get("/topics/t/partitions/0/records/1/value?decoded=true");
        assert!(decoded["text"] == "\u{1}".repeat(TEXT_BYTES));
    }

    let settings = json!({ "thetis.table": "schema", "thetis.table.interval.ms": "100" });
    nodes[0].api().ok("PATCH", "/topics/t", Some(&json!({ "settings": settings })));
    for index in 0..3 {
        nodes[index].restart(Stop::Kill);
    }
    eventually("the table has all records", || {
        such_that(nodes[2].api().send("GET", "/tables/t", None).1, |it| {
            it["contents"]["rows"] == RECORDS && it["bad_records"] == 1
        })
    });
}
