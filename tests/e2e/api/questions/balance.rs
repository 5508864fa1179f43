//! Is the cluster balanced?

use serde_json::json;
use thetis_e2e::api::Api;
use thetis_e2e::server::run;
use thetis_e2e::wire::requests::eventually;
use thetis_e2e::{console, reproduce};

use crate::cluster::{await_balance, three};

#[test]
#[ignore = "ci: browser"]
fn the_node_that_leads_too_much_is_named() {
    const TEST: &str = "api::questions::balance::the_node_that_leads_too_much_is_named";
    reproduce(TEST);
    let Some((_nodes, admins)) = three(TEST) else { return };
    await_balance(&admins);
    let api = Api::new(&admins[0]);
    let await_health = |words: &str| {
        eventually(words, || {
            let output =
                run("health").args(["--admin", &admins[1]]).output().expect("the program runs");
            String::from_utf8_lossy(&output.stdout).contains(words).then_some(())
        });
    };
    api.ok("POST", "/topics", Some(&json!({ "name": "orders", "partitions": 30 })));
    await_health("the cluster is balanced");

    let all_to_one = json!({ "topic": "orders", "node": 3 });
    eventually("all have moved", || {
        (api.send("POST", "/cluster/moves", Some(&all_to_one)).1["pending"] == 0).then_some(())
    });
    await_health("balance: node 3 has");
    console::shows(
        &admins[1],
        None,
        "#/cluster",
        &["ode 3 has", "of the mean number of partitions"],
    );

    eventually("it is rebalanced", || {
        (api.send("POST", "/cluster/rebalance", None).0 == 200).then_some(())
    });
    await_health("the cluster is balanced");
}
