//! Requests that schemathesis generates from the OpenAPI file, and its checks of the responses.

use std::process::Command;

use serde_json::json;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::Server;
use thetis_e2e::{repository, tool};

/// On one node: in a cluster, the requests would drain all nodes, and 503 would be the right response to the next ones.
#[test]
#[ignore = "ci: schemathesis, nightly"]
fn schemathesis_finds_nothing() {
    let files = tempfile::tempdir().expect("there is room");
    let login = files.path().join("login");
    std::fs::write(&login, "root:secret\n").expect("there is room");

    let flags = [
        "--admin-authenticate=true",
        "--access-enforce-acls=true",
        &format!("--access-admin-file={}", login.display()),
    ];
    let server = Server::builder().listen(&[Admin]).flags(flags).start();
    let admin = server.admin();
    let api = server.api().login("root", "secret");
    api.ok("POST", "/topics", Some(&json!({ "name": "orders", "partitions": 1 })));
    api.ok("POST", "/topics/orders/records", Some(&json!({ "records": [{ "value": "one" }] })));

    let mut run = Command::new(tool("schemathesis/bin/schemathesis", "THETIS_E2E_SCHEMATHESIS"));
    run.arg("--config-file").arg(repository().join("tests/clients/schemathesis/schemathesis.toml"));
    run.args(["run", &format!("http://{admin}/api/v1/openapi.json"), "--auth", "root:secret"]);
    let options = std::env::var("THETIS_E2E_SCHEMATHESIS_OPTIONS");
    run.args(options.as_deref().unwrap_or("--phases coverage --seed 1").split(' '));
    assert!(run.current_dir(&files).status().expect("it is installed").success());
    assert!(!server.log().contains("panicked"));
}
