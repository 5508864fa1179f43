//! The built-in catalog on three nodes: under users and ACLs, with the logins of real readers, and over drained moves.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;

use serde_json::{Value, json};
use thetis_e2e::api::Api;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::cluster::Cluster;
use thetis_e2e::server::{Server, run};
use thetis_e2e::wait::eventually;

use super::life::{COMPACTED, expect};
use super::readers::{Reader, Source};

pub(super) fn create(api: &Api, topic: &str) {
    let settings = json!({ "thetis.table": "raw", "thetis.table.interval.ms": "100" });
    let topic = json!({ "name": topic, "partitions": 1, "settings": settings });
    api.ok("POST", "/topics", Some(&topic));
}

pub(super) fn produce(api: &Api, topic: &str) {
    let records = json!({ "records": [{ "value": "one" }] });
    api.ok("POST", &format!("/topics/{topic}/records"), Some(&records));
}

fn send(admin: &str, token: &str, method: &str, path: &str) -> Value {
    let mut socket = TcpStream::connect(admin).expect("the listener accepts");
    let request = format!(
        "{method} /iceberg/v1/{path} HTTP/1.0\r\nhost: {admin}\r\nauthorization: Bearer {token}\r\n\r\n"
    );
    socket.write_all(request.as_bytes()).expect("a request can be sent");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("the response ends");
    let (_, body) = response.split_once("\r\n\r\n").expect("the head ends");
    serde_json::from_str(body).expect("it is JSON")
}

/// Three nodes, once they are one cluster. `home` gets their tables, and the login of `root`.
fn start(home: &Path) -> Cluster {
    std::fs::write(home.join("login"), "root:secret\n").expect("there is room");
    let node = Server::builder().login("root", "secret").flags([
        &format!("--access-admin-file={}/login", home.display()),
        &format!("--table-location={}/our lake", home.display()),
        "--admin-authenticate=true",
        "--access-enforce-acls=true",
        "--maintenance-interval=500ms",
    ]);
    let nodes = node.cluster(3);
    nodes.iter().for_each(|node| node.await_health("\"ok\""));
    nodes
}

/// Drains a partition under its table, and again while the table is off and has missed a tombstone.
fn check_drains(home: &Path, admin: &str, reader: &mut Reader) {
    let root = Api::new(admin).login("root", "secret");
    let set = |settings: &[(&str, &str)]| {
        let body = json!({ "settings": Value::from_iter(settings.iter().copied()) });
        root.ok("PATCH", "/topics/moved", Some(&body));
    };
    let put = |key: &str, value: Option<&str>| {
        let records = json!({ "records": [{ "key": key, "value": value }] });
        root.ok("POST", "/topics/moved/records", Some(&records));
    };
    let drain = |node| {
        eventually("the partition moves", || {
            let mut command = run("cluster");
            command.args(["move", "moved/0", "--drain", "--to", node, "--admin", admin, "--login"]);
            command.arg(home.join("login")).output().expect("it runs").status.success()
        });
    };
    let table = &Source::directory(home.join("our lake/thetis/moved"));
    create(&root, "moved");
    for node in ["1", "2"] {
        put("a", Some(node));
        drain(node);
    }
    put("b", Some("3"));
    expect(reader, table, "1 2 3");
    set(&COMPACTED);
    expect(reader, table, "2 3");

    set(&[("thetis.table", "off")]);
    put("a", None);
    put("b", Some("4"));
    eventually("the tombstone is gone", || {
        let page = root.send("GET", "/topics/moved/records?from=earliest", None).1;
        (page["items"].as_array()?.len() == 1).then_some(())
    });
    drain("3");
    set(&[("thetis.table", "raw")]);
    expect(reader, table, "4");
}

#[test]
#[ignore = "ci: tables, iceberg"]
fn readers_log_in_and_see_the_tables_of_topics_that_they_may_read() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let nodes = start(directory.path());
    let admins = nodes.addresses(Admin);
    let root = nodes[0].api();
    root.ok("PUT", "/users/ann", Some(&json!({ "password": "a+b &c" })));
    let acl = json!({
        "resource": "topic", "pattern": "literal", "name": "shop.orders", "principal": "User:ann",
        "host": "*", "operation": "read", "permission": "allow",
    });
    root.ok("POST", "/acls", Some(&json!({ "acls": [acl] })));
    for topic in ["wages", "shop.orders"] {
        create(&root, topic);
        produce(&root, topic);
    }

    let mut readers = [Reader::duckdb(), Reader::pyiceberg(), Reader::java()];
    check_drains(directory.path(), nodes[0].admin(), &mut readers[0]);
    for (mut reader, admin) in readers.into_iter().zip(&admins) {
        let source = |table| Source::catalog(&format!("http://{admin}/iceberg"), table);
        let rows = reader.wait_for(&source("shop.orders").with_credential("ann:a+b &c"), 1);
        assert_eq!(rows[0]["value"], "one");
        reader.wait_for(&source("wages").with_credential("root:secret"), 1);
        for credential in [Some("ann:a+b &c"), Some("root:wrong"), None] {
            let refused = credential.into_iter().fold(source("wages"), Source::with_credential);
            assert!(reader.rows(&refused, &[]).is_err(), "{} with {credential:?}", reader.name());
        }
        reader.wait_for(&Source::directory(directory.path().join("our lake/thetis/wages")), 1);
    }

    let session = nodes[1].api().login("ann", "a+b &c").ok("POST", "/session", None);
    let ask =
        |admin, method, path| send(admin, session["token"].as_str().expect("text"), method, path);
    let listed = json!([{ "namespace": ["thetis"], "name": "shop.orders" }]);
    for admin in &admins {
        assert_eq!(ask(admin, "GET", "namespaces/thetis/tables")["identifiers"], listed);
        for (method, path, exception) in [
            ("GET", "namespaces/thetis/tables/wages", "ForbiddenException"),
            ("GET", "namespaces/thetis/tables/missing", "ForbiddenException"),
            ("DELETE", "namespaces/thetis/tables/shop.orders", "ForbiddenException"),
            ("GET", "namespaces/other", "NoSuchNamespaceException"),
        ] {
            assert_eq!(ask(admin, method, path)["error"]["type"], exception, "{method} {path}");
        }
    }
    root.ok("DELETE", "/users/ann", None);
    for admin in &admins {
        eventually("the token ends", || ask(admin, "GET", "config")["error"]["code"] == 401);
    }
}
