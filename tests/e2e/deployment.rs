//! What `packaging/` has for clusters: the Helm chart and the probe that it relies on, the Compose file, the alert rules
//! and the dashboard. The programs are in `clients/python/deployment`.

use std::path::PathBuf;
use std::process::Command;

use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, free_address, program};
use thetis_e2e::wire::requests::eventually;
use thetis_e2e::{repository, reproduce, say, tool};

use crate::admin::get;
use crate::cluster::{await_copies, await_takeover_of};
use crate::tls::thetis;

/// Whatever is started in these namespaces ends with their first process, and reaches no other network.
const NAMESPACES: [&str; 6] =
    ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// Runs a program in namespaces of its own. Its arguments are a directory to work in, the server, and `tools`.
fn run_apart(test: &str, script: &str, tools: &[PathBuf]) {
    reproduce(test);
    let trial = Command::new("unshare").args(NAMESPACES).arg("true").output();
    if !trial.is_ok_and(|trial| trial.status.success()) {
        return say(&format!("SKIPPED {test}: needs root, to make namespaces"));
    }
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let mut command = Command::new("unshare");
    command.args(NAMESPACES).arg(tool("python/bin/python", "THETIS_E2E_PYTHON")).arg("-u");
    command.arg(repository().join("tests/clients/python/deployment").join(script));
    Driver::spawn(command.arg(home.path()).arg(program()).args(tools)).finish();
}

fn kubernetes() -> PathBuf {
    tool("kubernetes/bin", "THETIS_E2E_KUBERNETES")
}

#[test]
#[ignore = "ci: root, etcd, kubernetes"]
fn the_chart_installs_and_upgrades_under_load() {
    const TEST: &str = "deployment::the_chart_installs_and_upgrades_under_load";
    run_apart(TEST, "chart.py", &[kubernetes(), tool("etcd/usr/bin", "THETIS_E2E_ETCD")]);
}

#[test]
#[ignore = "ci: root, kubernetes"]
fn the_compose_file_forms_a_cluster() {
    run_apart("deployment::the_compose_file_forms_a_cluster", "compose.py", &[kubernetes()]);
}

#[test]
#[ignore = "ci: root, prometheus"]
fn every_alert_and_panel_has_data() {
    let prometheus = tool("prometheus/usr/bin", "THETIS_E2E_PROMETHEUS");
    run_apart("deployment::every_alert_and_panel_has_data", "monitoring.py", &[prometheus]);
}

fn await_caught_up(admin: &str) {
    eventually("the node has caught up", || {
        let (status, body) = get(admin, "/caught-up");
        assert!(status == 200 || (status == 503 && body.contains("waits_for")), "{status} {body}");
        (status == 200).then_some(())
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
fn a_node_has_caught_up_only_when_it_stores_what_it_missed() {
    const TEST: &str = "deployment::a_node_has_caught_up_only_when_it_stores_what_it_missed";
    const MISSED: &str = "written-while-away";
    reproduce(TEST);
    let peers = [free_address(), free_address(), free_address()];
    let admins = [free_address(), free_address(), free_address()];
    let start = |index: usize| {
        let mut flags = vec!["--cluster", &peers[index], "--admin", &admins[index]];
        flags.extend(["--join", &peers[0], "--maintenance-interval", "1s"]);
        flags.extend(["--cluster-rebuild-rate", "10MiB", "--topic-partitions", "1"]);
        flags.extend(["--cluster-balance", "false"]);
        Server::start_ours_with(TEST, &Vec::from_iter(flags.into_iter().map(str::to_owned)))
    };
    let Some(first) = start(0) else { return };
    // So the topic is in the first node's shard, which is not retired when another node is replaced.
    produce(&first, "first");
    let mut nodes = [first, start(1).unwrap(), start(2).unwrap()];
    await_copies(&admins);

    nodes[2].stop(Stop::Term);
    await_takeover_of(3, &admins[0]);
    let records = format!("{}\n", "x".repeat(10_000)).repeat(200) + &MISSED.repeat(2);
    produce(&nodes[0], &records);
    // It does not wait for the node that is away.
    await_caught_up(&admins[0]);
    nodes[2].start_again();
    await_caught_up(&admins[2]);
    assert!(stores(&nodes[2], MISSED), "after a restart");

    nodes[2].stop(Stop::Term);
    std::fs::remove_dir_all(nodes[2].data().unwrap()).unwrap();
    nodes[2].start_again();
    await_caught_up(&admins[2]);
    assert!(stores(&nodes[2], MISSED), "after the loss of its disk");

    nodes[1].stop(Stop::Kill);
    nodes[2].stop(Stop::Kill);
    eventually("the last node misses the metadata", || {
        get(&admins[0], "/health").1.contains("ONE-AUTHORITY").then_some(())
    });
    assert_eq!(get(&admins[0], "/caught-up").0, 200, "other nodes do not make it unready");
}
