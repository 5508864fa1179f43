//! The console in headless Chromium, on three nodes with logins and ACLs. The steps are in `console/tour.js` and
//! `console/sign-on.js`.

use serde_json::json;
use tempfile::TempDir;
use thetis_e2e::api::Api;
use thetis_e2e::builder::Listener::{Admin, Pulsar};
use thetis_e2e::console;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, program};
use thetis_e2e::wait::eventually;

/// Special in HTML, in a URL and in a shell.
const MARKUP: &str = "<b id=\"planted\">it's</b> &amp; 5%?#é";

/// Whether each node leads a shard that has all its replicas, so that no leader is about to change.
fn has_settled(api: &Api) -> bool {
    let shards = &api.send("GET", "/cluster", None).1["shards"];
    let is_home = |index: usize| {
        let shard = &shards[index];
        shard["copies"][2].is_object() && shard["owner"] == shard["home"]
    };
    (0..3).all(is_home) && api.send("GET", "/health", None).1["status"] == "ok"
}

#[test]
#[ignore = "ci: browser"]
fn an_operator_uses_every_page() {
    let files = TempDir::new().expect("there is room");
    let login = files.path().join("root");
    std::fs::write(&login, "root:secret\n").expect("there is room");
    let node = Server::builder().listen(&[Pulsar]).login("root", "secret").flags([
        &format!("--access-admin-file={}", login.display()),
        &format!("--table-location={}", files.path().join("tables").display()),
        "--admin-authenticate=true",
        "--access-enforce-acls=true",
        // The clients that write the data.
        "--access-super-users=User:ANONYMOUS",
        "--cluster-balance=false",
    ]);
    let mut nodes = node.cluster(3);
    let api = nodes[1].api();
    eventually("the cluster has settled", || has_settled(&api));

    for name in ["orders", "large", "payments"] {
        let mut settings = json!({ "max.message.bytes": "60000000" });
        if name == "orders" {
            settings["thetis.table"] = "raw".into();
            settings["thetis.table.interval.ms"] = "1000".into();
        }
        let topic = json!({ "name": name, "partitions": 1, "settings": settings });
        eventually("the topic exists", || {
            matches!(api.send("POST", "/topics", Some(&topic)).0, 200 | 409)
        });
    }
    let mut clients =
        Driver::python("console_data.py", &[nodes[1].bootstrap(), nodes[1].pulsar(), MARKUP]);
    clients.await_word("ready");

    let source = Server::builder().listen(&[Admin]).start();
    for name in ["first", "second"] {
        assert_eq!(source.api().send("POST", "/topics", Some(&json!({ "name": name }))).0, 200);
    }

    let program = program().display().to_string();
    let arguments = [MARKUP, &program, source.bootstrap()];
    let mut tour = console::script("tour.js", nodes[1].admin(), &arguments);
    tour.await_word("kill node 3");
    nodes[2].stop(Stop::Kill);
    tour.finish();
}

#[test]
#[ignore = "ci: browser"]
fn users_log_in_at_an_identity_provider() {
    let files = TempDir::new().expect("there is room");
    let login = files.path().join("root");
    std::fs::write(&login, "root:secret\n").expect("there is room");
    let mut browser = Driver::spawn(&mut console::command("sign-on.js"));
    let issuer = browser.await_word("issuer");
    let node = Server::builder().login("root", "secret").flags([
        &format!("--access-admin-file={}", login.display()),
        "--admin-authenticate=true",
        "--access-enforce-acls=true",
        &format!("--access-token-issuer={issuer}"),
        &format!("--access-token-keys-url={issuer}/jwks"),
        "--access-token-audience=thetis",
        "--access-console-client-id=console",
    ]);
    let nodes = node.cluster(3);
    let api = nodes[1].api();
    eventually("the cluster has settled", || has_settled(&api));
    for name in ["orders", "payments"] {
        api.ok("POST", "/topics", Some(&json!({ "name": name, "partitions": 1 })));
    }
    let records = [50, 150].map(|total| json!({ "value": json!({ "total": total }).to_string() }));
    eventually("the records are stored", || {
        let (status, body) =
            api.send("POST", "/topics/orders/records", Some(&json!({ "records": records })));
        assert_ne!(body["outcome"], "unknown");
        status == 200
    });
    let acl = json!({
        "resource": "topic", "pattern": "literal", "name": "orders", "principal": "User:alice", "host": "*",
        "operation": "read", "permission": "allow",
    });
    api.ok("POST", "/acls", Some(&json!({ "acls": [acl] })));
    browser.send(&Vec::from_iter(nodes.iter().map(Server::admin)).join(" "));
    browser.finish();
}
