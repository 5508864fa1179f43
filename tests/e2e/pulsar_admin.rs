//! Pulsar's admin API and its policies, on one node and asked at one node of three. The cases are in `pulsar_admin.py`.

use std::fs;

use tempfile::NamedTempFile;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop};

/// The cases for any number of nodes.
const CASES: [&str; 11] = [
    "backlogs",
    "times",
    "cluster_name",
    "spark",
    "recreated",
    "counts",
    "unacknowledged",
    "messages",
    "refusals",
    "rights",
    "properties",
];

/// A node whose secret for tokens is written to `secret`.
fn node(secret: &NamedTempFile) -> Builder {
    fs::write(secret, [b's'; 32]).unwrap();
    Server::builder().listen(&[Pulsar, PulsarHttp]).flags([
        &format!("--pulsar-token-secret-file={}", secret.path().display()),
        "--maintenance-interval=1h",
        "--pulsar-cluster=prod",
        "--access-enforce-acls=true",
        "--access-super-users=User:ANONYMOUS",
    ])
}

fn start_cases(node: &Server, cases: &[&str]) -> Driver {
    let addresses = [node.pulsar(), node.pulsar_http(), node.bootstrap()];
    Driver::python("pulsar_admin.py", &[&addresses, cases].concat())
}

#[test]
fn one_node_is_administered() {
    let objects = tempfile::tempdir().unwrap();
    let flag = format!("--objects=file://{}", objects.path().display());
    let secret = NamedTempFile::new().unwrap();
    let mut node = node(&secret).flags([flag]).start();
    start_cases(&node, &[&CASES[..], &["settings"]].concat())
        .finish_with_kills(|| node.restart(Stop::Kill));
}

#[test]
#[ignore = "ci: nightly"]
fn three_nodes_are_administered_at_one() {
    let secret = NamedTempFile::new().unwrap();
    let mut nodes = node(&secret).cluster(3);
    start_cases(&nodes[0], &CASES).finish_with_kills(|| {
        nodes[1].stop(Stop::Kill);
        nodes.await_takeover(2, 0);
    });
}
