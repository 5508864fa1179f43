//! The settings `thetis.schema.*` with the clients of both sides. The cases are in `clients/python/shared_schemas`.

use std::process::Command;

use serde_json::{Value, json};
use thetis_e2e::api::Api;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp, Registry, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::repository;
use thetis_e2e::server::{Server, Stop, program, run};

fn node() -> Builder {
    Server::builder().listen(&[Admin, Registry, Pulsar, PulsarHttp, Text])
}

fn python(script: &str, nodes: &[Server]) -> Driver {
    let addresses = nodes.iter().map(|it| {
        json!({
            "kafka": it.bootstrap(), "text": it.text(), "admin": it.admin(), "registry": it.address(Registry),
            "pulsar": it.pulsar(), "http": it.pulsar_http(),
        })
    });
    Driver::python(
        script,
        &[&Value::from_iter(addresses).to_string(), &program().to_string_lossy()],
    )
}

#[test]
#[ignore = "ci: slow"]
fn each_side_decodes_the_other_and_unfit_records_are_refused() {
    let node = node().flags([
        "--upkeep-interval=500ms",
        "--kafka-internal-partitions=3",
        "--pulsar-message-size-max=128KiB",
        // A move would deliver messages again.
        "--cluster-balance=false",
    ]);
    let mut nodes =
        node.cluster_with(3, |index, node| node.flags(["--rack", ["a", "b", "c"][index]]));
    nodes.await_balance();
    let mut clients = python("shared_schemas/three_nodes.py", &nodes);
    let leader: usize = clients.await_word("kill").parse().unwrap();
    nodes[leader].stop(Stop::Kill);
    clients.send("done");
    clients.finish();
}

#[test]
#[ignore = "ci: pulsar"]
fn java_consumes_automatically_and_with_keys() {
    let node = node().start();
    let url = format!("pulsar://{}", node.pulsar());
    let mut kafka = python("shared_schemas/beside_java.py", std::slice::from_ref(&node));
    kafka.await_word("java");
    let mut java = Command::new("java");
    java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", ".tools/pulsar-client/*"]);
    java.args(["tests/clients/pulsar/SharedSchemas.java", &url]).current_dir(repository());
    Driver::spawn(&mut java).finish();
    kafka.send("done");
    kafka.finish();
}

#[test]
fn a_record_does_not_show_the_schema_of_another_topic() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "root:secret").unwrap();
    let login = file.path().to_str().unwrap();
    let flags =
        ["--access-admin-file", login, "--access-enforce-acls=true", "--kafka-authenticate=true"];
    let node = node().flags(flags).start();
    let [root, user] = ["root", "user"].map(|it| node.api().login(it, "secret"));
    root.ok("PUT", "/users/user", Some(&json!({"password": "secret"})));
    let schema = r#"{"type":"record","name":"Pay","fields":[{"name":"salary","type":"int"}]}"#;
    root.ok("POST", "/subjects/pay-value/versions", Some(&json!({ "schema": schema })));
    root.ok("POST", "/topics", Some(&json!({"name": "own", "partitions": 1})));
    root.ok(
        "POST",
        "/topics/own/records",
        Some(&json!({"records": [{"value": "\0\0\0\0\x01\x02"}]})),
    );
    for (operation, topic, is_shown) in [("read", "own", false), ("describe", "pay", true)] {
        let mut add = run("acl");
        add.args(["add", "--user", "user", "--operation", operation, "--topic", topic]);
        assert!(
            add.args(["--admin", node.admin(), "--login", login])
                .output()
                .unwrap()
                .status
                .success()
        );
        for path in ["records", "search?query=salary", "partitions/0/records/0/value?decoded=true"]
        {
            let shows = |api: &Api| {
                let (_, body) = api.send("GET", &format!("/topics/own/{path}"), None);
                body.to_string().contains("salary")
            };
            assert_eq!((shows(&root), shows(&user)), (true, is_shown), "{path}");
        }
    }
}
