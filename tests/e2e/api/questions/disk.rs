//! Which topic fills the disk?

use serde_json::json;
use thetis_e2e::console;
use thetis_e2e::wait::eventually;

use crate::api::clients::top;
use crate::api::topics::fill;
use crate::cluster::three;

#[test]
#[ignore = "ci: browser"]
fn the_topic_with_the_most_bytes_on_disk_is_named() {
    let nodes = three();
    nodes.await_balance();
    let api = nodes[0].api();
    // Only the sum over the nodes makes `traces` the largest.
    for (name, partitions, records) in [("orders", 1, 80), ("traces", 3, 45)] {
        api.ok("POST", "/topics", Some(&json!({"name": name, "partitions": partitions})));
        (0..partitions).for_each(|partition| fill(&nodes[0], name, partition, records));
    }

    eventually("it is the first row", || {
        let shown = top(nodes[2].admin(), &["topics", "--sort=disk"]);
        let first = shown.lines().nth(1)?;
        (first.starts_with("traces ") && first.contains("141 KiB")).then_some(())
    });
    console::shows(nodes[1].admin(), None, "#/topics?sort=disk", &["traces", "141 KiB"]);
}
