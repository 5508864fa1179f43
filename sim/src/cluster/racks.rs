//! A cluster of many nodes in racks. It grows from three nodes, spreads their partitions by load, and loses a rack.

use std::collections::BTreeSet;
use std::time::Duration;

use thetis_cluster::BalancerSettings;
use thetis_types::{schedule, thread};

use super::clients::served;
use super::machine::End;
use super::scenarios::SECOND;
use super::site::Site;

const RACKS: u32 = 3;
/// Partitions for each node. All have the same load.
const PARTITIONS_MEAN: usize = 3;
const BALANCING_MAX: Duration = Duration::from_secs(120);
const TAKEOVERS_MAX: Duration = Duration::from_secs(30);

pub(super) fn play(site: &mut Site, nodes: u32) {
    let interval = 4 * SECOND;
    site.shared.balancing =
        Some(BalancerSettings { interval, load_min: 1, ..BalancerSettings::default() });
    site.shared.rack_of = |node| Some(format!("rack-{}", node % RACKS));
    (0..RACKS).for_each(|_| site.add());
    let partitions = nodes as usize * PARTITIONS_MEAN;
    site.make_topic_of(u32::try_from(partitions).expect("there are few"));
    (RACKS..nodes).for_each(|_| site.add());
    site.await_whole();
    assert_one_replica_in_each_rack(site);

    let is_even = |counts: &[usize]| counts.iter().all(|it| *it <= PARTITIONS_MEAN + 1);
    write_until(site, BALANCING_MAX, "the load is not spread", |counts| {
        counts.iter().sum::<usize>() == partitions && is_even(counts)
    });

    // The first node plans, and has the earlier parts of a third of the partitions.
    (1..=nodes).step_by(RACKS as usize).for_each(|node| site.end(node, End::PowerCut));
    write_until(site, TAKEOVERS_MAX, "partitions take no records", |counts| {
        counts.iter().sum::<usize>() == partitions
    });
    site.check_partitions();
}

fn assert_one_replica_in_each_rack(site: &Site) {
    for (shard, known) in site.view().shards {
        let racks: BTreeSet<u32> = known.replicas.iter().map(|node| node % RACKS).collect();
        assert_eq!(racks.len(), RACKS as usize, "{shard} has replicas on {:?}", known.replicas);
    }
}

/// Appends a record to each partition every second, until the numbers that the nodes acknowledge are as wanted.
fn write_until(
    site: &Site,
    at_most: Duration,
    failure: &str,
    is_wanted: impl Fn(&[usize]) -> bool,
) {
    let until = schedule::elapsed() + at_most;
    let clients = &site.shared.clients;
    loop {
        let next = schedule::elapsed() + SECOND;
        let streams: Vec<_> = site.running().map(|node| served(node.catalog())).collect();
        let counts = thread::each(&streams, streams.len(), |streams| {
            streams.iter().filter(|stream| clients.write(stream, 20)).count()
        });
        if is_wanted(&counts) {
            return;
        }
        assert!(schedule::elapsed() < until, "{failure}: the nodes acknowledge {counts:?}");
        thread::sleep(next.saturating_sub(schedule::elapsed()));
    }
}
