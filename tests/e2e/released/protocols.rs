//! What the protocols keep besides plain records, as one node and as a cluster of a release left it: transactions,
//! compaction, users and ACLs, Pulsar's subscriptions, schemas and policies; from 0.3.0 on also the registry, tables and
//! a partition that has moved; from 0.4.0 on a link, regrouped files and a `cdc` table; from 0.5.0 on what undo keeps.
//! `released_protocols.py` wrote it and checks it.

use std::fs;
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp, Registry, Text};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, free_address};
use thetis_e2e::skip;
use thetis_e2e::wait::{eventually, such_that};

use super::{KEEP_OFFSETS, acknowledged, unpack};

/// The releases that have these protocols.
const RELEASES: &[&str] = &["0.2.0", "0.3.0", "0.4.0", "0.5.0"];

/// Where the nodes of the archived clusters reach each other. They have stored these addresses.
const CLUSTER_ADDRESSES: [&str; 3] = ["127.84.72.1:9384", "127.84.72.2:9384", "127.84.72.3:9384"];
/// The test that listens here may use the addresses and the table location of the archived clusters; others on the machine wait.
const CLUSTER_LOCK: &str = "127.84.72.1:9379";
/// The same for the table location of the archived single nodes.
const NODE_LOCK: &str = "127.84.72.1:9378";

/// Waits until no other test listens on `address`. `None` where only 127.0.0.1 is a loopback address.
fn lock(address: &str) -> Option<TcpListener> {
    let bound = eventually("no other test uses the archive", || match TcpListener::bind(address) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => None,
        bound => Some(bound),
    });
    bound.inspect_err(|error| skip(&format!("cannot listen on {address}: {error}"))).ok()
}

/// An archive that is unpacked.
struct Archive {
    directory: TempDir,
    /// Iceberg stores absolute paths, so its tables are where the release wrote them, until it is dropped.
    table_location: Option<PathBuf>,
    /// The source of its link. It runs at the address that the link has stored.
    source: Option<Server>,
}

impl Archive {
    fn unpack(name: &str) -> Archive {
        let directory = tempfile::tempdir().expect("a temporary directory can be made");
        unpack(name, directory.path());
        let table_location =
            acknowledged(directory.path())["table_location"].as_str().map(PathBuf::from);
        if let Some(location) = &table_location {
            remove_tables(location);
            // They may be on different file systems.
            let moved =
                Command::new("mv").arg(directory.path().join("tables")).arg(location).status();
            assert!(moved.expect("mv is installed").success(), "the tables cannot be moved");
        }
        let mut archive = Archive { directory, table_location, source: None };
        if let Some(address) = acknowledged(archive.directory.path())["link"]["source"].as_str() {
            let mut source = archive.server("source", address);
            source.start_again();
            archive.source = Some(source);
        }
        archive
    }

    /// The node `number` with a listener for each protocol, not running yet, and the address where users log in.
    fn node(&self, number: usize) -> (Server, String) {
        let sasl = free_address();
        (self.server(&format!("node-{number}"), &sasl), sasl)
    }

    fn server(&self, directory: &str, sasl: &str) -> Server {
        let archive = self.directory.path();
        let written_with = acknowledged(archive)["flags"].take();
        let written_with: Vec<String> = serde_json::from_value(written_with).expect("a list");
        let tables =
            self.table_location.iter().map(|it| format!("--table-location={}", it.display()));
        let node = Server::builder()
            .listen(&[Admin, Pulsar, PulsarHttp, Registry, Text])
            .flags(written_with)
            .flags(tables)
            .flags([KEEP_OFFSETS, &format!("--kafka-listeners=users=SASL_PLAINTEXT://{sasl}")])
            .flags([format!("--text-token-file={}", archive.join("token").display())])
            .build();
        let data = node.data().expect("our own server has a directory");
        fs::rename(archive.join(directory), data).expect("the archive has the node");
        node
    }

    /// Finds all that was acknowledged, and what `round` earlier checks have added.
    fn check(&self, node: &Server, sasl: &str, round: usize) {
        let acknowledged = self.directory.path().join("acknowledged.json").display().to_string();
        let round = round.to_string();
        let options = [
            ["--acknowledged", &acknowledged],
            ["--round", &round],
            ["--kafka", node.bootstrap()],
            ["--sasl", sasl],
            ["--pulsar", node.pulsar()],
            ["--http", node.pulsar_http()],
            ["--text", node.text()],
            ["--admin", node.admin()],
            ["--registry", node.address(Registry)],
            ["--source", self.source.as_ref().map_or("", Server::bootstrap)],
        ];
        let arguments = [&["check"], options.as_flattened()].concat();
        Driver::python("released_protocols.py", &arguments).finish();
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        self.table_location.iter().for_each(|location| remove_tables(location));
    }
}

/// A test that was killed has left them.
fn remove_tables(location: &Path) {
    if location.exists() {
        fs::remove_dir_all(location).expect("the tables of a test can be removed");
    }
}

#[test]
#[ignore = "ci: slow"]
fn a_node_opens_whole() {
    let Some(_lock) = lock(NODE_LOCK) else { return };
    for release in RELEASES {
        let archive = Archive::unpack(&format!("{release}-node"));
        let (mut node, sasl) = archive.node(1);
        node.start_again();
        archive.check(&node, &sasl, 0);
        node.restart(Stop::Kill);
        archive.check(&node, &sasl, 1);
    }
}

/// All three nodes were killed at once, and all start with this release. `upgrade.rs` has one after the other.
fn cluster(release: &str) {
    let Some(_lock) = lock(CLUSTER_LOCK) else { return };
    let archive = Archive::unpack(&format!("{release}-cluster"));
    let (mut nodes, sasl): (Vec<Server>, Vec<String>) = (1..=3).map(|it| archive.node(it)).unzip();
    for (node, address) in nodes.iter_mut().zip(CLUSTER_ADDRESSES) {
        node.add_flags(["--cluster", address]);
        // No node is ready without a majority.
        node.spawn_again();
    }
    for node in &nodes {
        eventually("the node is ready", || {
            such_that(node.api().try_outside("GET", "/ready"), |it| matches!(it, Ok((200, _))))
                .map(drop)
        });
    }
    let mut nodes = Cluster::start(nodes);
    nodes.await_balance();
    archive.check(&nodes[1], &sasl[1], 0);
    nodes[0].restart(Stop::Kill);
    nodes.await_balance();
    archive.check(&nodes[2], &sasl[2], 1);
}

#[test]
#[ignore = "ci: nightly"]
fn a_cluster_of_the_last_release_opens_whole() {
    cluster(RELEASES[RELEASES.len() - 1]);
}

#[test]
#[ignore = "ci: nightly"]
fn clusters_of_earlier_releases_open_whole() {
    RELEASES[..RELEASES.len() - 1].iter().for_each(|release| cluster(release));
}
