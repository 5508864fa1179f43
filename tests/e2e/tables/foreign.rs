//! A foreign catalog: that of Iceberg's Java library, and a node that commits to it.

use std::path::Path;
use std::process::Command;

use thetis_e2e::api::{get, send_empty};
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, free_address, run};
use thetis_e2e::wait::eventually;
use thetis_e2e::{repository, tool};

use super::catalog::{create, produce};
use super::readers::{Reader, Source};

/// A running catalog. Needs the mark `iceberg`.
pub(crate) struct RestCatalog {
    pub(crate) address: String,
    driver: Driver,
}

impl RestCatalog {
    /// With `CLIENT:SECRET` it asks for OAuth tokens and for the warehouse `lake`.
    pub(crate) fn start(directory: &Path, credential: Option<&str>) -> RestCatalog {
        let address = free_address();
        let (_, port) = address.rsplit_once(':').expect("it has a port");
        let mut java = Command::new("java");
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp"]);
        java.arg(tool("iceberg", "THETIS_E2E_ICEBERG").join("*"));
        java.arg(repository().join("tests/clients/tables/ServeCatalog.java"));
        let mut driver = Driver::spawn(java.arg(port).arg(directory).args(credential));
        driver.await_word("ready");
        RestCatalog { address, driver }
    }

    /// Ends all tokens, rewrites the table's manifests, and expires all other snapshots.
    fn interfere(&mut self, table: &str) {
        self.driver.send(table);
        self.driver.await_word("done");
    }
}

#[test]
#[ignore = "ci: tables, iceberg"]
fn a_node_logs_in_and_goes_on_after_the_upkeep_of_others() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let mut catalog = RestCatalog::start(directory.path(), Some("node:secret"));

    let login = directory.path().join("login");
    std::fs::write(&login, "node:outdated\n").expect("there is room");
    let flags = [
        &format!("--table-catalog=http://{}", catalog.address),
        &format!("--table-catalog-credentials-file={}", login.display()),
        "--table-catalog-warehouse=lake",
        "--table-catalog-namespace=shop.streams",
    ];
    let mut server = Server::builder().listen(&[Admin]).flags(flags).start();
    let (api, mut reader) = (server.api(), Reader::duckdb());
    create(&api, "orders");
    produce(&api, "orders");
    eventually("the fault is shown", || {
        api.send("GET", "/tables/orders", None).1.to_string().contains("wrong secret")
    });
    std::fs::write(&login, "node:secret\n").expect("there is room");
    let source = Source::directory(directory.path().join("shop/streams/orders"));
    reader.wait_for(&source, 1);

    // Enough commits to merge the library's manifest with ours.
    catalog.interfere("shop.streams.orders");
    for count in 2..=10 {
        produce(&api, "orders");
        let rows = reader.wait_for(&source, count);
        assert!(rows.iter().zip(0..).all(|(row, offset)| row["_thetis"]["offset"] == offset));
    }

    server.restart(Stop::Kill);
    api.ok("DELETE", "/topics/orders", None);
    create(&api, "orders");
    produce(&api, "orders");
    reader.wait_for(&source, 1);
    assert_eq!(get(server.admin(), "/iceberg/v1/config").0, 404);

    // This catalog deletes the directory with the table.
    for (purges, count) in [(false, 2), (true, 3)] {
        api.ok("DELETE", &format!("/tables/orders?purge={purges}"), None);
        produce(&api, "orders");
        reader.wait_for(&source, count);
    }
}

#[test]
#[ignore = "ci: tables, iceberg"]
fn deleting_a_namespace_opens_no_table() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let catalog = RestCatalog::start(directory.path(), None);
    let address = format!("--table-catalog=http://{}", catalog.address);
    let flags = [
        &address,
        "--access-enforce-acls=true",
        "--access-allow-without-acls=true",
        "--access-super-users=User:ANONYMOUS",
    ];
    let mut server = Server::builder().listen(&[Admin, Pulsar, PulsarHttp]).flags(flags).start();
    let namespace = "/admin/v2/namespaces/public/fees";
    assert_eq!(send_empty(server.pulsar_http(), "PUT", namespace).0, 204);
    let mut grant = run("acl");
    grant.args("add --user hr --operation read --prefixed --topic public/fees/".split(' '));
    assert!(grant.args(["--admin", server.admin()]).status().expect("it runs").success());
    let api = server.api();
    for name in ["kept", "dropped"] {
        let path = format!("public%2Ffees%2F{name}");
        create(&api, &format!("public/fees/{name}"));
        produce(&api, &path);
        api.ok("DELETE", &format!("/topics/{path}"), None);
        api.ok("DELETE", &format!("/tables/{path}?dry_run={}", name == "kept"), None);
    }

    // That another catalog has no such table says nothing of this one.
    let elsewhere = "--table-catalog-namespace=elsewhere";
    server.add_flags([elsewhere]);
    let drop_elsewhere = |server: &mut Server| {
        server.restart(Stop::Kill);
        assert_eq!(server.api().send("DELETE", "/tables/public%2Ffees%2Fkept", None).0, 404);
    };
    drop_elsewhere(&mut server);
    server.remove_flag(elsewhere);
    server.remove_flag(&address);
    drop_elsewhere(&mut server);

    server.add_flags([&address]);
    server.restart(Stop::Kill);
    assert_eq!(send_empty(server.pulsar_http(), "DELETE", namespace).0, 204);
    let acls = server.api().get("/acls")["items"].to_string();
    assert!(acls.contains("public/fees/kept") && !acls.contains("dropped"), "{acls}");
}

#[test]
fn settings_that_cannot_work_are_refused() {
    for (flags, words) in [
        ("--table-catalog-warehouse=lake", "without table.catalog"),
        ("--table-catalog=http://me:secret@127.0.0.1", "has a user"),
        ("--table-catalog=http://127.0.0.1 --table-catalog-token-file=/missing", "/missing"),
    ] {
        let output = run("config").arg("check").args(flags.split(' ')).output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(words), "{flags}: {output:?}");
    }
}
