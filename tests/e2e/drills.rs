//! The drills of docs/operations/cluster-drills.md, with what the page says that an operator sees and does.
//!
//! These tests carry out the drills and procedures for a cluster in docs/operations:
//!
//! | drill or procedure | test |
//! |---|---|
//! | a node is killed; a disk is lost; replace a node | `cluster::no_acknowledged_record_is_lost_with_a_node` |
//! | two of three are lost; add a node | `cluster_drills::commands_move_shards_and_health_names_what_is_missing` |
//! | a disk is full | `cluster_drills::a_full_disk_of_one_node_loses_nothing` |
//! | the leader of the metadata is lost; a node is drained; a process hangs | `drills::a_node_is_killed_drained_and_frozen` |
//! | one of three is cut off; a link works in one direction only | `drills::a_firewall_cuts_a_node_off` |
//! | a node comes back after a month; remove a node | `drills::a_node_comes_back_after_its_replicas_were_given_up` |
//! | a clock jumps | `drills::the_clock_of_one_node_jumps` |
//! | a shard has lost two of its nodes; hanging transactions | `ways_back::a_shard_that_lost_two_of_its_three_nodes_goes_on_by_force` |
//! | most nodes are lost | `ways_back::one_survivor_of_three_becomes_a_cluster_that_others_join` |
//! | the same with more than three | `ways_back::one_survivor_of_five_gets_the_other_shards_from_disks` |
//! | restore from the bucket | `cluster_objects::a_cluster_is_restored_from_its_bucket_twice` |
//! | back up and restore without a bucket | `cluster_objects::a_cluster_is_restored_from_copies_of_its_directories` |
//! | recover a lost machine | `crash::machine_lost_under_load` |
//! | upgrade | `cluster::nodes_are_restarted_one_after_the_other_under_load`, and the experiment `upgrade` |

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Peer, Pulsar};
use thetis_e2e::clock::{self, FakeClock};
use thetis_e2e::cluster::list;
use thetis_e2e::driver::Driver;
use thetis_e2e::network::Network;
use thetis_e2e::seed::unique;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::skip;
use thetis_e2e::wait::{eventually, such_that};

use crate::cluster::Writer;

/// The directory of a node's replica of a shard.
pub(crate) fn journal(node: &Server, shard: usize) -> PathBuf {
    let name = if shard == 0 { "journal".to_owned() } else { format!("journal-{shard}") };
    node.data().expect("it has a directory").join(name)
}

/// A node of a drill. Its Kafka clients may do everything.
pub(crate) fn node() -> Builder {
    Server::builder().listen(&[Pulsar]).flags([
        "--maintenance-interval=1s",
        "--access-enforce-acls=true",
        "--access-super-users=User:ANONYMOUS",
    ])
}

/// Waits for the end of a drill as the page defines it, and moves the shards home.
pub(crate) fn await_whole(nodes: &[Server]) {
    for node in nodes {
        node.await_health("\"ok\"");
        eventually("all files have their replicas", || {
            node.metric("thetis_cluster_underreplicated_files") == 0.0
        });
    }
    nodes[0].await_command("cluster balance --leaders-only");
}

pub(crate) fn write_to(nodes: &[Server]) -> Writer {
    let all: Vec<&str> = nodes.iter().map(Server::bootstrap).collect();
    Writer::start(&all.join(","), "WAL_ONLY")
}

/// Has a client program do one of its steps.
pub(crate) fn step(clients: &mut Driver, name: &str) {
    clients.send(name);
    clients.await_word("done");
}

/// The nodes with a replica, for each shard.
fn replicas(asked: &Server) -> Vec<Vec<u64>> {
    let nodes = |shard: &Value| {
        list(&shard["copies"]).iter().filter_map(|replica| replica["node"].as_u64()).collect()
    };
    list(&asked.status()["shards"]).iter().map(nodes).collect()
}

/// Waits until each shard has replicas on exactly these nodes.
fn await_replicas_on(asked: &Server, nodes: &[u64]) {
    eventually(&format!("the replicas are on the nodes {nodes:?}"), || {
        let mut shards = replicas(asked);
        shards.iter_mut().for_each(|shard| shard.sort_unstable());
        such_that(shards, |all| all.len() >= 3 && all.iter().all(|shard| shard == nodes))
    });
}

#[test]
#[ignore = "ci: slow"]
fn a_node_is_killed_drained_and_frozen() {
    let mut nodes = node().cluster(3);
    await_whole(&nodes);
    let writer = write_to(&nodes);

    nodes[0].stop(Stop::Kill);
    nodes[1].await_health("node 1 is unavailable");
    eventually("topics can be changed", || {
        let create = ["create", &unique("meanwhile"), "--server", nodes[1].bootstrap()];
        run("topic").args(create).output().expect("it runs").status.success()
    });
    nodes[0].start_again();
    await_whole(&nodes);

    nodes[0].await_command("cluster drain 2");
    nodes.await_takeover(2, 0);
    let (_, status) = nodes[0].command("cluster status");
    assert!(status.contains("draining"), "{status}");
    nodes[0].await_command("cluster resume 2");
    eventually("it leads its shard again", || {
        nodes[0].await_command("cluster balance --leaders-only");
        nodes[1].status()["shards"][1]["owner"] == 2
    });
    await_whole(&nodes);

    nodes[1].signal("STOP");
    nodes[0].await_health("node 2 is unavailable");
    nodes.await_takeover(2, 0);
    nodes[1].signal("CONT");
    nodes[1].await_log("another leader of the shard was chosen");
    await_whole(&nodes);
    writer.finish().check(&nodes[1]);
}

#[test]
#[ignore = "ci: root"]
fn a_firewall_cuts_a_node_off() {
    Network::run_in(|network| {
        let network = match network {
            Ok(network) => network,
            Err(why) => return skip(&format!("no network can be made: {why}")),
        };
        let hosts = [0, 1, 2].map(|number| network.host(number));
        let nodes = node().cluster_with(3, |index, node| node.host(&hosts[index]));
        await_whole(&nodes);
        let writer = write_to(&nodes);

        // Only between the nodes, so that its `/health` can be asked.
        for other in [0, 2] {
            network.block(&hosts[other], nodes[1].address(Peer));
            network.block(&hosts[1], nodes[other].address(Peer));
        }
        nodes[0].await_health("node 2 is unavailable");
        nodes.await_takeover(2, 0);
        nodes[1].await_health("metadata has not responded");
        network.reconnect();
        await_whole(&nodes);

        for other in [0, 2] {
            network.block(&hosts[other], nodes[1].address(Peer));
        }
        nodes.await_takeover(2, 0);
        nodes[0].await_health("node 2 ");
        // Before the repair: the others acknowledge all of it.
        let written = writer.finish();
        network.reconnect();
        await_whole(&nodes);
        written.check(&nodes[1]);
    });
}

#[test]
#[ignore = "ci: nightly"]
fn a_node_comes_back_after_its_replicas_were_given_up() {
    let mut nodes = node().flags(["--cluster-replace-after=2s"]).cluster(4);
    await_whole(&nodes);
    let writer = write_to(&nodes);

    nodes[1].stop(Stop::Kill);
    await_replicas_on(&nodes[0], &[1, 3, 4]);
    nodes[1].start_again();
    await_whole(&nodes);
    let shards = replicas(&nodes[0]);
    nodes[1].stop(Stop::Term);
    for (shard, _) in shards.iter().enumerate().filter(|(_, nodes)| !nodes.contains(&2)) {
        // It never had a replica of each.
        let _ = fs::remove_dir_all(journal(&nodes[1], shard));
    }
    nodes[1].start_again();
    await_whole(&nodes);

    drop(nodes.pop());
    nodes[0].await_command("cluster remove 4");
    await_replicas_on(&nodes[0], &[1, 2, 3]);
    await_whole(&nodes);

    // Without a fourth node. This time it keeps its outdated directories.
    nodes[1].stop(Stop::Kill);
    await_replicas_on(&nodes[0], &[1, 3]);
    let written = writer.finish();
    nodes[1].start_again();
    await_replicas_on(&nodes[0], &[1, 2, 3]);
    await_whole(&nodes);
    nodes[0].stop(Stop::Term);
    written.check(&nodes[1]);
}

/// libfaketime changes the time of day of one process, and leaves its monotonic clock alone.
#[test]
#[ignore = "ci: faketime"]
fn the_clock_of_one_node_jumps() {
    let Ok(library) = clock::library().inspect_err(|why| skip(why)) else { return };
    let mut nodes = node().cluster(3);
    await_whole(&nodes);
    let clock = FakeClock::attach(&mut nodes[1], &library, "+0");
    nodes[1].restart(Stop::Term);
    await_whole(&nodes);
    let addresses = [nodes[0].bootstrap(), nodes[0].pulsar(), nodes[1].pulsar()];
    let mut clients = Driver::python("clock_jump.py", &addresses);
    step(&mut clients, "fill");
    let writer = write_to(&nodes);

    clock.set("+30d");
    nodes[1].await_log("the clocks of the nodes disagree");
    nodes[0].await_health("ahead of the cluster's time");
    assert!(nodes[1].metric("thetis_cluster_clock_skew_seconds") > 0.0);
    step(&mut clients, "ahead");
    let written = writer.finish();

    clock.set("-3h");
    nodes[0].await_health("behind the cluster's time");
    step(&mut clients, "behind");

    clock.set("+0");
    await_whole(&nodes);
    step(&mut clients, "right");
    clients.finish();
    written.check(&nodes[1]);
}
