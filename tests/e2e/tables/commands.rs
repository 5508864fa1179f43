//! `thetis table` and the routes behind it, with logins and ACLs.

use serde_json::json;
use thetis_e2e::api::get;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::Server;
use thetis_e2e::wait::eventually;

use crate::tls::thetis;

#[test]
fn a_table_is_shown_and_dropped_only_with_the_right() {
    let login = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&login, "root:secret\n").unwrap();
    let login = login.path().to_str().unwrap();
    let flags =
        ["--access-admin-file", login, "--admin-authenticate=true", "--access-enforce-acls=true"];
    let node = Server::builder().listen(&[Admin]).flags(flags).start();
    let prints = |line: &str, code: i32, text: &str| {
        let words = line.split(' ').chain(["--admin", node.admin(), "--login", login]);
        let (exit, printed, errors) = thetis(&Vec::from_iter(words), "");
        let all = Vec::from_iter((printed + &errors).split_whitespace()).join(" ");
        assert!(exit == Some(code) && all.contains(text), "{line}: {exit:?} {all}");
    };
    prints("table list", 0, "no topic that you may see keeps a table");

    let root = node.api().login("root", "secret");
    let settings = json!({ "thetis.table": "schema", "thetis.table.interval.ms": "100" });
    root.ok(
        "POST",
        "/topics",
        Some(&json!({ "name": "orders", "partitions": 2, "settings": settings })),
    );
    for partition in 0..2 {
        let unknown_schema =
            json!({ "records": [{ "value": "\0\0\0\0\u{9}x", "partition": partition }] });
        root.ok("POST", "/topics/orders/records", Some(&unknown_schema));
    }
    eventually("the table has both", || {
        let table = root.get("/tables/orders");
        table["bad_records"] == 2 && table["contents"]["rows"] == 2
    });
    prints("table list", 0, "orders running 2");
    prints("table show orders", 0, "bad 2 records");
    prints("table show orders", 0, "iceberg_scan('file:");

    root.ok("PUT", "/users/guest", Some(&json!({ "password": "secret" })));
    let guest = root.login("guest", "secret");
    assert_eq!(guest.get("/tables")["total"], 0);
    assert_eq!(["GET", "DELETE"].map(|it| guest.send(it, "/tables/orders", None).0), [403; 2]);

    root.ok("PATCH", "/topics/orders", Some(&json!({ "settings": { "thetis.table": "off" } })));
    prints("table show orders", 1, "keeps no table");
    prints("table drop orders --dry-run", 0, "would delete");
    prints("table drop orders --dry-run", 0, "tables/thetis/orders; to free the space");
    prints("table drop orders", 0, "deleted table orders");
    prints("table drop absent", 1, "absent");
    prints("table drop orders --purge --dry-run", 0, "would delete");
    let directory = node.data().unwrap().join("tables/thetis/orders");
    let files = || {
        ["data", "metadata"]
            .map(|it| std::fs::read_dir(directory.join(it)).map_or(0, Iterator::count))
    };
    assert!(files()[0] > 0);
    prints("table drop orders --purge", 0, "deleted table orders and");
    assert_eq!(files(), [0, 0]);
    prints("table drop orders --purge", 1, "has no table");

    // A file where the table's directory would be.
    let namespace = node.data().unwrap().join("tables/thetis");
    std::fs::create_dir_all(&namespace).unwrap();
    std::fs::write(namespace.join("salaries"), "").unwrap();
    root.ok("POST", "/topics", Some(&json!({ "name": "salaries", "settings": settings })));
    eventually("the API names the table", || root.get("/health").to_string().contains("salaries"));
    let (_, probe) = get(node.admin(), "/health");
    assert!(probe.contains("a table has a fault") && !probe.contains("salaries"), "{probe}");
}

#[test]
fn a_deleted_topic_commits_its_last_records_on_all_nodes_or_says_how_many_it_lacks() {
    let lake = tempfile::tempdir().unwrap();
    let nodes =
        Server::builder().flags([format!("--table-location={}", lake.path().display())]).cluster(3);
    let api = nodes[0].api();
    let settings = json!({ "thetis.table": "raw", "thetis.table.interval.ms": "3600000" });
    for topic in ["whole", "broken"] {
        api.ok(
            "POST",
            "/topics",
            Some(&json!({ "name": topic, "partitions": 6, "settings": settings })),
        );
        eventually("it has a table", || api.get(&format!("/tables/{topic}"))["state"] == "running");
        let records = Vec::from_iter((0..6).map(|it| json!({ "value": "v", "partition": it })));
        if topic == "broken" {
            // The other nodes may still be trying to create the table.
            for node in nodes.iter() {
                let state = || node.api().get("/tables/broken")["state"].clone();
                eventually("each node knows the table", || state() == "running");
            }
            let table = lake.path().join("thetis/broken");
            eventually("it is removed", || std::fs::remove_dir_all(&table).is_ok());
        }
        api.ok("POST", &format!("/topics/{topic}/records"), Some(&json!({ "records": records })));
    }
    let delete =
        |topic| thetis(&["topic", "delete", topic, "--server", nodes[1].bootstrap()], "").2;
    assert!(!delete("whole").contains("table"));
    let (_, table) = get(nodes[2].admin(), "/iceberg/v1/namespaces/thetis/tables/whole");
    assert!(table.contains(r#""total-records":"6""#), "{table}");
    let warning = delete("broken");
    assert!(warning.contains("its table lacks the last 6 records"), "{warning}");
    eventually("the health tells of it", || {
        api.get("/health").to_string().contains("deleted topic")
    });
}
