//! Every node shows the same nodes and replicas, and a cluster can be stopped to its last node.

use serde_json::Value;
use thetis_e2e::server::Stop;
use thetis_e2e::wait::eventually;

use crate::cluster::{Writer, three};

#[test]
#[ignore = "ci: slow"]
fn all_nodes_show_a_lost_one_and_the_last_stops_without_a_quorum() {
    let mut nodes = three();
    let written = Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish();
    nodes[2].stop(Stop::Kill);
    for node in &nodes[..2] {
        eventually("the node is listed, and its replicas are away", || {
            let seen: Value = node.command("cluster status --json").1.parse().ok()?;
            let mut replicas = seen["shards"]
                .as_array()?
                .iter()
                .filter_map(|it| it["copies"].as_array())
                .flatten();
            let is_true = replicas.all(|replica| {
                let state = replica["state"].as_str().unwrap_or_default();
                if replica["node"] == 3 {
                    state.starts_with("away")
                } else {
                    ["serves", "follows"].contains(&state)
                }
            });
            (is_true && seen["nodes"][2]["away"] == true).then_some(())
        });
        node.await_health("degraded");
        eventually("all are counted", || {
            node.metric("thetis_cluster_shards_underreplicated") == 3.0
        });
    }
    nodes[1].stop(Stop::Term);
    nodes[0].stop(Stop::Term);
    assert!(nodes[0].log().contains("stops without the cluster's metadata"), "{}", nodes[0].log());

    std::thread::scope(|scope| {
        nodes.iter_mut().for_each(|node| drop(scope.spawn(|| node.start_again())))
    });
    nodes.iter().for_each(|node| node.await_health("\"ok\""));
    written.check(&nodes[2]);
}
