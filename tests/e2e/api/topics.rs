//! Topics in the API: their life, sizes, rates and rights.

use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use serde_json::{Value, json};
use thetis_e2e::api::{Api, get};
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::{eventually, such_that};
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};

use crate::cluster::three;

/// Writes records of 1 000 bytes through Kafka's protocol, each as a batch of its own.
pub(super) fn fill(node: &Server, topic: &str, partition: u32, records: usize) {
    let file = tempfile::NamedTempFile::new().expect("there is room");
    std::fs::write(&file, ("x".repeat(1_000) + "\n").repeat(records)).expect("there is room");
    let mut produce = run("produce");
    produce.args([topic, "--server", node.bootstrap(), "--batch-bytes=1KiB"]);
    produce.arg(format!("--partition={partition}")).arg("--file").arg(file.path());
    let output = produce.output().expect("the program runs");
    assert!(output.status.success(), "{output:?}");
}

/// The value at `pointer` in each item of a list.
pub(super) fn column(list: &Value, pointer: &str) -> Value {
    let items = list.as_array().expect("it is a list").iter();
    items.map(|it| it.pointer(pointer).cloned().unwrap_or_default()).collect()
}

fn await_column(api: &Api, path: &str, pointer: &str, expected: &Value) {
    eventually(&format!("{path} has {expected} at {pointer}"), || {
        such_that(api.send("GET", path, None), |(status, page)| {
            *status == 200 && column(&page["items"], pointer) == *expected
        })
    });
}

/// Sends `METHOD PATH` until no leader is missing.
fn send(api: &Api, request: &str, body: &Value) -> (u16, Value) {
    let (method, path) = request.split_once(' ').expect("it has two words");
    let body = Some(body).filter(|it| !it.is_null());
    eventually(request, || Some(api.send(method, path, body)).filter(|it| it.0 != 503))
}

#[track_caller]
fn ok(api: &Api, request: &str, body: &Value) -> Value {
    let (status, response) = send(api, request, body);
    assert_eq!(status, 200, "{request}: {response}");
    response
}

/// The value and the origin.
fn setting(api: &Api, key: &str) -> Value {
    let topic = ok(api, "GET /topics/orders", &Value::Null);
    let mut settings = topic["settings"].as_array().expect("it has settings").iter();
    let found = settings.find(|it| it["key"] == key).expect("it has all");
    json!([found["value"], found["origin"]])
}

#[test]
#[ignore = "ci: slow"]
fn any_node_changes_and_measures_a_topic_also_after_a_failover() {
    const PARTITIONS: &str = "/topics/orders/partitions";
    let mut nodes = three();
    nodes.await_balance();
    let [one, two, last] = &[0, 1, 2].map(|index| nodes[index].api());
    let orders = json!({"name": "orders", "partitions": 2, "settings": {"retention.ms": "1h"}});
    ok(one, "POST /topics?dry_run=true", &orders);
    ok(one, "POST /topics", &orders);
    ok(two, "POST /topics", &json!({"name": "a.b", "settings": {"cleanup.policy": "compact"}}));
    ok(two, "POST /topics/orders/partitions?dry_run=true", &json!({"partitions": 9}));
    ok(two, "POST /topics/orders/partitions", &json!({"partitions": 3}));
    let change = json!({"settings": {"retention.ms": null, "retention.bytes": "1MiB"}});
    ok(last, "PATCH /topics/orders?dry_run=true", &change);
    assert_eq!(setting(last, "retention.ms"), json!(["3600000", "topic"]));
    ok(last, "PATCH /topics/orders", &change);
    assert_eq!(setting(one, "retention.ms"), json!(["604800000", "default"]));
    assert_eq!(setting(one, "retention.bytes"), json!(["1048576", "topic"]));

    await_column(two, PARTITIONS, "/log/end", &json!([0, 0, 0]));
    (0..3).for_each(|partition| fill(&nodes[0], "orders", partition, 10));
    refuses_bad_requests(two);
    let planned = ok(one, "POST /topics/orders/trim?dry_run=true", &json!({"before": "end"}));
    assert_eq!(column(&planned["partitions"], "/records"), json!([10, 10, 10]));
    ok(one, "POST /topics/orders/trim", &json!({"before": {"time_ms": 1}}));
    ok(one, "POST /topics/orders/trim", &json!({"before": {"offset": 4}, "partition": 1}));
    await_column(last, PARTITIONS, "/log/ranges/0/start", &json!([0, 4, 0]));
    await_column(last, "/topics?sort=bytes&limit=1", "/size/records", &json!([26]));
    await_column(last, "/topics?search=A.B", "/partitions", &json!([4]));
    eventually("the history has the records", || {
        let history = ok(last, "GET /topics/orders/history", &Value::Null);
        history["points"].as_array()?.iter().any(|it| it["bytes_in"] != 0.0).then_some(())
    });

    nodes[1].stop(Stop::Kill);
    // A batch has 70 bytes besides the value.
    await_column(one, "/topics?search=orders", "/size/disk_bytes", &json!([26 * 1_070]));
    await_column(one, "/nodes", "/node", &json!([1, 3]));
    assert_eq!(one.get("/topics")["unanswered"][0]["node"], 2);
    ok(last, "POST /topics/orders/trim", &json!({"before": {"time_ms": i64::MAX}}));
    await_column(one, PARTITIONS, "/log/start", &json!([10, 10, 10]));
    ok(one, "DELETE /topics/orders?dry_run=true", &Value::Null);
    ok(last, "GET /topics/orders", &Value::Null);
    send(one, "DELETE /topics/orders", &Value::Null);
    assert_eq!(send(last, "GET /topics/orders", &Value::Null).0, 404);
}

fn refuses_bad_requests(api: &Api) {
    let (create, trim) = ("POST /topics", "POST /topics/orders/trim");
    let patch = "PATCH /topics/orders";
    for (request, body, status, words) in [
        (create, json!({"name": "orders"}), 409, "orders"),
        (create, json!({"name": "a b"}), 422, "use a-z"),
        (create, json!({"name": "a_b"}), 422, "a.b"),
        (create, json!({"name": "orders-partition-1"}), 422, "orders"),
        (create, json!({"name": "__consumer_offsets"}), 422, "own topic"),
        (patch, json!({"settings": {"retention.mss": null}}), 422, "retention.ms"),
        (patch, json!({"settings": {"retention.ms": "soon"}}), 422, "soon"),
        (patch, json!({"settings": {"thetis.profile": "WAL_SYNC_OBJECT"}}), 422, "object"),
        ("POST /topics/orders/partitions", json!({"partitions": 3}), 422, "3"),
        (trim, json!({"before": {"offset": 1}}), 422, "name the partition"),
        (trim, json!({"before": {"offset": 11}, "partition": 2}), 422, "at most 10"),
        (trim, json!({"before": "end", "partition": 3}), 404, "last is 2"),
        ("POST /topics/a.b/trim", json!({"before": "end"}), 409, "cleanup.policy"),
        ("DELETE /topics/none", Value::Null, 404, "none"),
    ] {
        let (found, error) = send(api, request, &body);
        assert_eq!((found, &error["outcome"]), (status, &json!("not_done")), "{body}: {error}");
        assert!(error["error"].to_string().contains(words), "{body}: {error}");
    }
}

#[test]
#[ignore = "ci: slow"]
fn sizes_and_metrics_follow_records_into_objects_and_series_are_limited() {
    let objects = tempfile::tempdir().expect("there is room");
    let flags = [
        &format!("--objects=file://{}", objects.path().display()),
        "--topic-profile=WAL_SYNC_OBJECT",
    ];
    let mut server = Server::builder().listen(&[Admin]).flags(flags).start();
    let api = &server.api();
    let mut kafka = server.connect();
    kafka.create_topic("orders", 1, &[]);
    assert_eq!(setting(api, "thetis.profile"), json!(["WAL_SYNC_OBJECT", "node"]));
    let [large, small] = [9_000, 10].map(|bytes| {
        let records = [(); 2].map(|()| Record::new(batch::now_ms(), &vec![0; bytes]));
        let batch = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
        assert_eq!(kafka.produce("orders", 0, &batch).expect("it responds").code, 0);
        batch.len()
    });
    kafka.fetch_now("orders", 0, 2);
    let idle = (0..500).map(|number| {
        let name = TopicName(format!("idle-{number}").into());
        CreatableTopic::default().with_name(name).with_num_partitions(1).with_replication_factor(1)
    });
    let creation = CreateTopicsRequest::default().with_topics(idle.collect());
    kafka.request(4, &creation).expect("it responds");
    for size in ["/size/object_bytes", "/size/bytes"] {
        await_column(api, "/topics?search=orders", size, &json!([large + small]));
    }
    let total = |name| server.metric(&format!("thetis_topic_{name}_total{{topic=\"orders\"}}"));
    let totals = eventually("the read is sampled", || {
        let is_sampled = total("out_records") > 0.0 && total("out_bytes") > 0.0;
        is_sampled.then(|| ["in_records", "in_bytes", "out_records", "out_bytes"].map(total))
    });
    assert_eq!(totals, [4, large + small, 2, small].map(|it| it as f64));
    assert_eq!(get(server.admin(), "/metrics").1.matches("topic_in_bytes_total{").count(), 500);
    assert!(server.metric("thetis_topics_omitted") >= 1.0);

    ok(api, "POST /topics/orders/trim", &json!({"before": {"offset": 2}}));
    server.restart(Stop::Term);
    await_column(api, "/topics/orders/partitions", "/log/size/object_bytes", &json!([small]));
    let stored = "thetis_topic_stored_bytes{topic=\"orders\",place=\"objects\"}";
    assert_eq!(server.metric(stored), small as f64);
}

#[test]
fn a_user_sees_and_changes_only_what_the_acls_allow() {
    let login = tempfile::NamedTempFile::new().expect("there is room");
    std::fs::write(&login, "root:secret\n").expect("there is room");
    let flags = [
        &format!("--access-admin-file={}", login.path().display()),
        "--admin-authenticate=true",
        "--access-enforce-acls=true",
    ];
    let server = Server::builder().listen(&[Admin]).flags(flags).start();
    let [root, alice] = &["root", "alice"].map(|user| server.api().login(user, "secret"));
    ok(root, "PUT /users/alice", &json!({"password": "secret"}));
    ok(root, "POST /topics", &json!({"name": "hidden"}));
    for operation in ["describe", "create"] {
        let mut acl = run("acl");
        acl.args(["add", "--user=alice", "--topic=orders", "--admin", server.admin()]);
        acl.args(["--operation", operation, "--login"]).arg(login.path());
        let output = acl.output().expect("the program runs");
        assert!(output.status.success(), "{output:?}");
    }
    ok(alice, "POST /topics", &json!({"name": "orders"}));
    assert_eq!(column(&alice.get("/topics")["items"], "/name"), json!(["orders"]));
    assert_eq!(alice.get("/topics/orders").get("settings"), Some(&Value::Null));
    for (request, body) in [
        ("POST /topics", json!({"name": "hidden"})),
        ("PATCH /topics/orders", json!({"settings": {}})),
        ("POST /topics/orders/partitions", json!({"partitions": 9})),
        ("POST /topics/orders/trim", json!({"before": "end"})),
        ("DELETE /topics/orders", Value::Null),
    ] {
        assert_eq!(send(alice, request, &body).0, 403, "{request}");
    }
    let of_topic = ["/topics/hidden", "/topics/hidden/partitions", "/topics/hidden/history"];
    for path in of_topic.into_iter().chain(["/clients", "/connections", "/nodes", "/history"]) {
        assert_eq!([alice, root].map(|it| it.send("GET", path, None).0), [403, 200], "{path}");
    }
    assert_eq!(root.get("/clients?search=alice")["items"][0]["protocol"], "admin");
}
