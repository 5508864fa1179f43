//! What `packaging/` has for clusters: the resources of the Helm chart and the probe that it relies on, the alert rules and
//! the dashboard. The programs are in `clients/python/deployment`. `containers.rs` runs the chart's pods.

use std::path::PathBuf;
use std::process::Command;

use thetis_e2e::api::get;
use thetis_e2e::builder::Listener::Peer;
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, program};
use thetis_e2e::wait::eventually;
use thetis_e2e::{repository, skip, tool};

use crate::tls::thetis;

/// Whatever is started in these namespaces ends with their first process, and reaches no other network.
const NAMESPACES: [&str; 6] =
    ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Runs a program in namespaces of its own. Its argument is the server, and `tools` are on its `PATH`.
fn run_apart(script: &str, tools: &[PathBuf]) {
    let trial = Command::new("unshare").args(NAMESPACES).arg("true").output();
    if !trial.is_ok_and(|trial| trial.status.success()) {
        return skip("needs root, to make namespaces");
    }
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let mut command = Command::new("unshare");
    command.args(NAMESPACES).arg(tool("python/bin/python", "THETIS_E2E_PYTHON")).arg("-u");
    command.arg(repository().join("tests/clients/python/deployment").join(script));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(tools.iter().cloned().chain(std::env::split_paths(&path)));
    command.env("PATH", path.expect("no directory has a colon in its name"));
    Driver::spawn(command.arg(program()).current_dir(home.path())).finish();
}

#[test]
#[ignore = "ci: root, etcd, kubernetes"]
fn the_values_of_the_chart_give_valid_resources() {
    let kubernetes = tool("kubernetes/bin", "THETIS_E2E_KUBERNETES");
    run_apart("values.py", &[kubernetes, tool("etcd/usr/bin", "THETIS_E2E_ETCD")]);
}

#[test]
#[ignore = "ci: root, prometheus"]
fn every_alert_and_panel_has_data() {
    let prometheus = tool("prometheus/usr/bin", "THETIS_E2E_PROMETHEUS");
    run_apart("monitoring.py", &[prometheus]);
}

fn await_caught_up(admin: &str) {
    eventually("the node has caught up", || {
        let (status, body) = get(admin, "/caught-up");
        assert!(status == 200 || (status == 503 && body.contains("waits_for")), "{status} {body}");
        status == 200
    });
}

fn produce(node: &Server, lines: &str) {
    let (code, _, errors) = thetis(&["produce", "orders", "--server", node.bootstrap()], lines);
    assert_eq!(code, Some(0), "{errors}");
}

/// Whether the node's replicas contain `text`. Files that are still being copied do not count.
fn stores(node: &Server, text: &str) -> bool {
    let mut grep = Command::new("grep");
    grep.args(["--recursive", "--quiet", "--exclude=*.staged.prepare", text]);
    grep.arg(node.data().expect("it runs here")).status().expect("grep runs").success()
}

#[test]
#[ignore = "ci: slow"]
fn a_node_has_caught_up_only_when_it_stores_what_it_missed() {
    const MISSED: &str = "written-while-away";
    let node = Server::builder()
        .flags(["--maintenance-interval=1s", "--topic-partitions=1"])
        .flags(["--cluster-rebuild-rate=10MiB", "--cluster-balance=false"]);
    let mut nodes = node.members(3, |_, node| node);
    // As in the chart, the founder has the same seed as the others.
    let seed = format!("--join={}", nodes[0].address(Peer));
    nodes[0].add_flags([seed]);
    nodes[0].start_again();
    // So the topic is in the first node's shard, which is not retired when another node is replaced.
    produce(&nodes[0], "first");
    let mut nodes = Cluster::start(nodes);

    nodes[2].stop(Stop::Term);
    nodes.await_takeover(3, 0);
    let records = format!("{}\n", "x".repeat(10_000)).repeat(200) + &MISSED.repeat(2);
    produce(&nodes[0], &records);
    // It does not wait for the node that is away.
    await_caught_up(nodes[0].admin());
    nodes[2].start_again();
    await_caught_up(nodes[2].admin());
    assert!(stores(&nodes[2], MISSED), "after a restart");

    nodes[2].stop(Stop::Term);
    nodes[2].wipe();
    nodes[2].start_again();
    await_caught_up(nodes[2].admin());
    assert!(stores(&nodes[2], MISSED), "after the loss of its disk");

    nodes[1].stop(Stop::Kill);
    nodes[2].stop(Stop::Kill);
    nodes[0].await_health("ONE-AUTHORITY");
    assert_eq!(get(nodes[0].admin(), "/caught-up").0, 200, "other nodes do not make it unready");
}
