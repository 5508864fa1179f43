//! Is the cluster balanced?

use serde_json::json;
use thetis_e2e::console;
use thetis_e2e::wait::{eventually, such_that};

use crate::cluster::three;

#[test]
#[ignore = "ci: browser"]
fn the_node_that_leads_too_much_is_named() {
    let nodes = three();
    nodes.await_balance();
    let api = nodes[0].api();
    let await_health = |words: &str| {
        eventually(words, || such_that(nodes[1].command("health").1, |it| it.contains(words)));
    };
    api.ok("POST", "/topics", Some(&json!({ "name": "orders", "partitions": 30 })));
    await_health("the cluster is balanced");

    let all_to_one = json!({ "topic": "orders", "node": 3 });
    eventually("all have moved", || {
        api.send("POST", "/cluster/moves", Some(&all_to_one)).1["pending"] == 0
    });
    await_health("balance: node 3 has");
    console::shows(
        nodes[1].admin(),
        None,
        "#/cluster",
        &["ode 3 has", "of the mean number of partitions"],
    );

    eventually("it is rebalanced", || api.send("POST", "/cluster/rebalance", None).0 == 200);
    await_health("the cluster is balanced");
}
