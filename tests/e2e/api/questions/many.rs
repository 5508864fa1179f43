//! Who lags, among more groups than the metrics have series and a page has rows?

use serde_json::Value;
use thetis_e2e::api::{Api, figure, get};
use thetis_e2e::cluster::list;
use thetis_e2e::wait::{eventually, such_that};

use crate::api::readers::Scene;

const GROUPS: usize = 330;
const PARTITIONS: u32 = 100;
const BEHIND_EVERY: usize = 15;

/// The names in all pages of a list. Each page is asked for at the next of `nodes`.
fn names(nodes: &[Api], query: &str) -> Vec<String> {
    let (mut names, mut cursor) = (Vec::new(), "0".to_owned());
    for node in nodes.iter().cycle() {
        let page = node.get(&format!("/readers?limit=70&cursor={cursor}{query}"));
        names
            .extend(list(&page["items"]).iter().filter_map(|it| Some(it["name"].as_str()?.into())));
        let Value::String(next) = &page["next_cursor"] else { break };
        cursor.clone_from(next);
    }
    names
}

#[test]
#[ignore = "ci: nightly"]
fn the_metrics_keep_all_that_lag_and_the_pages_have_each_group_once() {
    let mut scene = Scene::start(&[("wide", PARTITIONS)], false);
    scene.step(&format!("produce wide {PARTITIONS} 1"));
    scene.step(&format!("commit_groups wide {PARTITIONS} {GROUPS} {BEHIND_EVERY}"));

    eventually("the nodes show each lag, and count what they leave out", || {
        let (mut shown, mut behind, mut omitted) = (0.0, 0, 0.0);
        for node in scene.nodes.iter() {
            let text = get(node.admin(), "/metrics").1;
            for line in text.lines().filter(|it| it.starts_with("thetis_consumer_lag_records")) {
                (shown, behind) = (shown + 1.0, behind + usize::from(line.ends_with(" 1")));
            }
            omitted += figure(&text, "thetis_consumer_lag_omitted");
        }
        such_that((behind, shown, omitted), |_| {
            behind == GROUPS / BEHIND_EVERY && omitted > 0.0 && shown + omitted == 33_000.0
        })
    });

    let mut all = Vec::from_iter((0..GROUPS).map(|it| format!("g{it}")));
    let mut behind = Vec::from_iter(all.iter().step_by(BEHIND_EVERY).cloned());
    all.sort();
    behind.sort();
    let nodes = Vec::from_iter(scene.nodes.iter().map(|it| it.api()));
    for asked in [&nodes[1..2], &nodes[..]] {
        eventually("each group is listed once", || names(asked, "") == all);
        eventually("those that lag come first", || {
            let by_lag = names(asked, "&sort=lag");
            by_lag.len() == GROUPS && by_lag.starts_with(&behind)
        });
    }

    // A new walk does not go on where an earlier one has stopped.
    assert_eq!(nodes[1].get("/readers?limit=3&cursor=3")["total"], GROUPS);
    scene.command("reader delete g0");
    nodes[1].get("/readers?limit=6");
    assert_eq!(nodes[1].get("/readers?limit=3&cursor=6")["items"][0]["name"], all[7]);
}
