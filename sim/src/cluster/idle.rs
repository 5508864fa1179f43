//! What an idle node asks of metadata in a cluster of many nodes, and how long the loss of one node takes.

use std::time::Duration;

use thetis_types::clock::Clock as _;
use thetis_types::{schedule, thread};

use super::clients::served;
use super::clocks::HOUR_MS;
use super::scenarios::SECOND;
use super::site::Site;

/// Longer than the time between two reads of the state among 300 nodes.
const IDLE_SECONDS: u32 = 30;
/// For one node in a second, whatever the size of the cluster.
const KEYS_MAX: u64 = 80;
/// Each makes five nodes connect to all others, and a simulated connection is a thread.
const WRONG_CLOCKS_MAX: usize = 4;
/// With more, those threads exceed what Linux allows by default.
const WRONG_CLOCKS_NODES_MAX: u32 = 100;
const FAILOVER_MAX: Duration = Duration::from_secs(10);

pub(super) fn play(site: &mut Site, nodes: u32) {
    (0..nodes).for_each(|_| site.add());
    site.await_whole();
    site.make_topic_of(nodes);
    site.check_partitions();
    thread::sleep(5 * SECOND);

    let before = totals(site);
    thread::sleep(IDLE_SECONDS * SECOND);
    let after = totals(site);
    let [requests, keys, packets, steps] =
        std::array::from_fn(|at| (after[at] - before[at]) / u64::from(nodes * IDLE_SECONDS));
    println!(
        "{nodes} nodes, each in a second: {requests} requests to metadata, {keys} keys read, {packets} packets to replicas, {steps} steps"
    );
    assert!(keys <= KEYS_MAX, "an idle node reads {keys} keys a second");

    // Nothing refuses connections to it, so its lease must lapse.
    site.isolate(2);
    let ended = schedule::elapsed();
    let count = |site: &Site| {
        site.running()
            .filter(|it| it.node() != 2)
            .map(|it| served(it.catalog()).len())
            .sum::<usize>()
    };
    while count(site) < nodes as usize {
        assert!(schedule::elapsed() < ended + FAILOVER_MAX, "a partition is not served");
        thread::sleep(SECOND / 20);
    }
    println!(
        "all partitions are served {:?} after a node was cut off",
        schedule::elapsed() - ended
    );
    if nodes <= WRONG_CLOCKS_NODES_MAX {
        check_wrong_clocks_are_outvoted(site, nodes);
    }
}

/// A node reads only some clocks. Several jump together, and no node may follow them.
fn check_wrong_clocks_are_outvoted(site: &Site, nodes: u32) {
    let wrong = (1..=nodes).step_by(3).take(WRONG_CLOCKS_MAX);
    wrong.clone().for_each(|node| site.set_clock(node, HOUR_MS));
    thread::sleep(10 * SECOND);
    for node in site.running() {
        let ahead_ms = node.catalog().environment().clock.wall_ms() - site.shared.time.wall_ms();
        assert!(ahead_ms.abs() < 2_000, "node {} is {ahead_ms} ms ahead", node.node());
        let is_named = format!("{:?}", node.health.faults()).contains("the clock of node");
        assert!(
            is_named || wrong.clone().all(|it| it != node.node()),
            "a wrong clock is not named"
        );
    }
}

fn totals(site: &Site) -> [u64; 4] {
    let counts = site.machines.values().map(|it| it.uplink.counts());
    let (requests, keys) = counts.fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    [requests, keys, site.shared.net.packets(), schedule::steps()]
}
