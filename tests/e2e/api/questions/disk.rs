//! Which topic fills the disk?

use serde_json::json;
use thetis_e2e::api::Api;
use thetis_e2e::wire::requests::eventually;
use thetis_e2e::{console, reproduce};

use crate::api::clients::top;
use crate::api::topics::fill;
use crate::cluster::{await_balance, three};

#[test]
#[ignore = "ci: browser"]
fn the_topic_with_the_most_bytes_on_disk_is_named() {
    const TEST: &str = "api::questions::disk::the_topic_with_the_most_bytes_on_disk_is_named";
    reproduce(TEST);
    let Some((nodes, admins)) = three(TEST) else { return };
    await_balance(&admins);
    let api = Api::new(&admins[0]);
    // Only the sum over the nodes makes `traces` the largest.
    for (name, partitions, records) in [("orders", 1, 80), ("traces", 3, 45)] {
        api.ok("POST", "/topics", Some(&json!({"name": name, "partitions": partitions})));
        (0..partitions).for_each(|partition| fill(&nodes[0], name, partition, records));
    }

    eventually("it is the first row", || {
        let shown = top(&admins[2], &["topics", "--sort=disk"]);
        let first = shown.lines().nth(1)?;
        (first.starts_with("traces ") && first.contains("141 KiB")).then_some(())
    });
    console::shows(&admins[1], None, "#/topics?sort=disk", &["traces", "141 KiB"]);
}
