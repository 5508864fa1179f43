//! A cluster with all protocols needs one port between its nodes, and a shared secret keeps strangers out of it.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;
use thetis_e2e::api::get;
use thetis_e2e::builder::Listener;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar, PulsarHttp, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::{eventually, such_that};
use thetis_text::client::Client;

use crate::cluster_tls::refused;

const LISTENERS: [Listener; 5] = [Text, Peer, Pulsar, PulsarHttp, Admin];

fn text(node: &Server) -> Client {
    Client::connect("127.0.0.1", port_of(node.text()), None).unwrap()
}

fn health(node: &Server) -> Value {
    get(node.admin(), "/health").1.parse().unwrap()
}

/// The ports that its process listens on, and those that it has connected to.
fn ports(node: &Server) -> [BTreeSet<u16>; 2] {
    const LISTENING: &str = "0A";
    let descriptors = fs::read_dir(format!("/proc/{}/fd", node.process())).unwrap();
    let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let targets: BTreeSet<String> = targets.map(|it| it.display().to_string()).collect();
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().skip(1).map(|line| Vec::from_iter(line.split_whitespace()));
    let own = rows.filter(|row| targets.contains(&format!("socket:[{}]", row[9])));
    let (listeners, connections): (Vec<_>, Vec<_>) = own.partition(|row| row[3] == LISTENING);
    let port = |end: &str| u16::from_str_radix(end.split_once(':').unwrap().1, 16).unwrap();
    let listening: BTreeSet<u16> = listeners.iter().map(|row| port(row[1])).collect();
    let outgoing = connections.iter().filter(|row| !listening.contains(&port(row[1])));
    let connected = outgoing.map(|row| port(row[2])).collect();
    [listening, connected]
}

fn port_of(address: &str) -> u16 {
    address.rsplit_once(':').unwrap().1.parse().unwrap()
}

#[test]
#[ignore = "ci: slow"]
fn all_protocols_share_one_port_behind_a_secret() {
    let files = tempfile::tempdir().unwrap();
    let secret = |name: &str, text: &str| {
        fs::write(files.path().join(name), text).unwrap();
        format!("--cluster-secret-file={}", files.path().join(name).display())
    };
    let unix = secret("unix", "0123456789abcdef\n");
    let windows = secret("windows", "\u{feff}0123456789abcdef\r\n");
    let mut nodes = Server::builder()
        .listen(&LISTENERS)
        .cluster_with(3, |index, node| node.flags([if index == 0 { &unix } else { &windows }]));
    nodes[1].restart(Stop::Term);
    nodes.await_balance();

    let service = format!("pulsar://{}", nodes[0].pulsar());
    let mut arguments = vec![nodes[0].bootstrap(), &service];
    arguments.extend(nodes.iter().map(Server::pulsar_http));
    Driver::python("one_port.py", &arguments).finish();
    // Whichever node leads the topic, the two others forward.
    text(&nodes[0]).register("lines", None).unwrap();
    for node in nodes.iter() {
        text(node).put("lines", node.address(Peer)).unwrap();
        assert_eq!(text(node).get("lines").unwrap().unwrap(), node.address(Peer));
    }

    let between_nodes = BTreeSet::from_iter(nodes.iter().map(|node| port_of(node.address(Peer))));
    for node in nodes.iter() {
        let [listening, _] = ports(node);
        let named = LISTENERS.map(|it| node.address(it)).into_iter().chain([node.bootstrap()]);
        assert_eq!(listening, BTreeSet::from_iter(named.map(port_of)));
        // A probe of another node's ports for clients may be in progress.
        eventually("it is connected only to the ports between nodes", || {
            let [_, connected] = ports(node);
            such_that(connected, |it| !it.is_empty() && it.is_subset(&between_nodes))
        });
        assert_eq!(health(node)["warnings"], Value::Null);
    }

    let said = refused(&nodes[0], &[]);
    assert!(said.contains("set cluster.secret_file on all nodes"), "{said}");
    let said = refused(&nodes[0], &[secret("other", "fedcba9876543210")]);
    assert!(said.contains("have different secrets"), "{said}");
    nodes[0].await_log("have different secrets");
    let said = refused(&nodes[0], &[secret("short", "guess")]);
    assert!(said.contains("has 5 bytes") && said.contains("openssl rand"), "{said}");
    assert_eq!(nodes[0].status()["nodes"].as_array().unwrap().len(), 3);
}

#[test]
fn a_port_without_secret_or_certificates_is_warned_of() {
    let node = Server::builder().listen(&LISTENERS).start();
    node.await_log("cluster.secret_file");
    let health = health(&node);
    assert!(health["warnings"][0].as_str().unwrap().contains("cluster.secret_file"), "{health}");

    // A new cluster has nothing to catch up on.
    assert_eq!(node.status()["level"], 4);
    let (is_done, said) = node.command("cluster upgrade");
    assert!(is_done && said.contains("level 4"), "{said}");
}
