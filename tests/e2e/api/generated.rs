//! Requests that schemathesis generates from the OpenAPI file, and its checks of the responses.

use std::process::Command;

use serde_json::json;
use thetis_e2e::api::Api;
use thetis_e2e::server::{Server, free_address};
use thetis_e2e::{repository, reproduce, tool};

/// On one node: in a cluster, the requests would drain all nodes, and 503 would be the right response to the next ones.
#[test]
#[ignore = "ci: schemathesis"]
fn schemathesis_finds_nothing() {
    const TEST: &str = "api::generated::schemathesis_finds_nothing";
    reproduce(TEST);
    let files = tempfile::tempdir().expect("there is room");
    let login = files.path().join("login");
    std::fs::write(&login, "root:secret\n").expect("there is room");
    let admin = free_address();
    let flags = [
        format!("--admin={admin}"),
        "--admin-authenticate=true".to_owned(),
        "--access-enforce-acls=true".to_owned(),
        format!("--access-admin-file={}", login.display()),
    ];
    let Some(server) = Server::start_ours_with(TEST, &flags) else { return };
    let api = Api::new(&admin).login("root", "secret");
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
