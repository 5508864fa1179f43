//! The cost of a topic in objects after a move, and the API beside a node that hangs.

use serde_json::{Value, json};
use thetis_e2e::server::{Server, run};
use thetis_e2e::wait::eventually;

const VALUE_BYTES: usize = 100_000;

#[test]
#[ignore = "ci: slow"]
fn a_moved_topic_keeps_its_cost_and_a_paused_node_is_named() {
    let bucket = tempfile::tempdir().unwrap();
    let objects = format!("--objects=file://{}", bucket.path().display());
    let nodes = Server::builder().flags([objects]).cluster(3);
    nodes.await_balance();
    let api = nodes[0].api();
    let send = |method, path, body: Value| {
        eventually(path, || Some(api.send(method, path, Some(&body))).filter(|it| it.0 != 503))
    };
    let profile = |name| json!({ "thetis.profile": name });
    send(
        "POST",
        "/topics",
        json!({ "name": "t", "partitions": 1, "settings": profile("OBJECT_WAL_SYNC_OBJECT") }),
    );
    let records = json!({ "records": [{ "value": "x".repeat(VALUE_BYTES) }] });
    assert_eq!(send("POST", "/topics/t/records", records).0, 200);
    let without_bookies = json!({ "settings": profile("BOOKKEEPER_WAL_ONLY") });
    assert_eq!(send("PATCH", "/topics/t?dry_run=true", without_bookies).0, 422);

    for node in [2, 3] {
        let moved = || send("POST", "/cluster/moves", json!({ "topic": "t", "node": node })).1;
        eventually("it has moved", || moved()["pending"] == 0);
    }
    for admin in nodes.iter().map(Server::admin) {
        eventually("the record has its cost", || {
            let output = run("cost").args(["t", "--json", "--admin", admin]).output().unwrap();
            let cost: Value = serde_json::from_slice(&output.stdout).ok()?;
            (cost["stored_bytes"].as_u64()? >= VALUE_BYTES as u64).then_some(())
        });
    }

    nodes[2].signal("STOP");
    let (status, error) = api.send("POST", "/space/reclaim?node=3", None);
    assert_eq!((status, &error["code"]), (503, &json!("unavailable")), "{error}");
    assert!(!error.to_string().contains("did not respond within"), "it gives up early: {error}");
    eventually("the balance names the node", || {
        let balance = api.send("GET", "/cluster/balance", None).1;
        balance["verdict"].as_str()?.contains("node 3 reports no load").then_some(())
    });
    nodes[2].signal("CONT");
}
