//! The commands, pages and metrics that only a cluster has.

use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;

use super::{Found, add_metrics, add_page, fields_of, run};

#[test]
#[ignore = "ci: slow"]
fn commands_pages_and_metrics() {
    let mut nodes = Server::builder().cluster(3);
    let admin = &nodes[0].admin().to_owned();
    let mut metrics = Found::default();
    add_metrics(&mut metrics, admin);
    metrics
        .retain(|name| name.starts_with("thetis_cluster_") || name.starts_with("thetis_replica_"));
    metrics.keeps("cluster-metrics.txt");

    let mut found = Found::default();
    let (_, status) = run(&format!("cluster status --json --admin {admin}"), "");
    found.add("thetis cluster status --json", fields_of(&status));
    add_page(&mut found, admin, "GET /cluster", "");
    // Release 0.2.0 knew these only of the node's own shards. No program loses by getting them for all.
    for items in found.0.values_mut() {
        let unknown = ["shards[].copies[].state null", "shards[].underreplicated_files null"];
        items.extend(unknown.map(str::to_owned));
    }
    for (request, query) in [
        ("POST /cluster/add", "?node=3"),
        ("POST /cluster/add", ""),
        ("POST /cluster/balance", ""),
        ("POST /cluster/drain", "?node=3"),
        ("POST /cluster/resume", "?node=3"),
    ] {
        add_page(&mut found, admin, request, query);
    }
    for command in ["drain 3", "resume 3", "add 3", "balance"] {
        let (code, _) = run(&format!("cluster {command} --admin {admin}"), "");
        found.add(&format!("thetis cluster {command}"), [format!("exit code {code}")]);
    }
    nodes[2].stop(Stop::Term);
    eventually("the node has left", || {
        let nodes = nodes[0].status()["nodes"].take();
        nodes.as_array()?.iter().all(|node| node["node"] != 3 || node["away"] == true).then_some(())
    });
    add_page(&mut found, admin, "POST /cluster/remove", "?node=3");
    // Whether these are null depends on the moment: shards are moving.
    for (_, items) in found.0.iter_mut().filter(|(subject, _)| subject.starts_with("POST")) {
        items.retain(|item| !item.starts_with("shards[]."));
    }
    found.keeps("cluster.txt");
}
