//! Members that come back at other addresses.

use std::net::{SocketAddr, TcpListener};

use thetis_raft::Member;
use thetis_types::testing::eventually;

use crate::rig::{Node, World, cluster, directory, has, leader, listener, options, put};

/// Every member writes and reads, and the log names the present addresses.
fn assert_together(nodes: &[Node], name: &str) {
    for node in nodes {
        put(node.member(), name);
        assert!(has(node.member(), name));
        eventually("the new addresses", || {
            let members = node.member().status().members;
            let is_named = |other: &Node| {
                members
                    .iter()
                    .any(|it| it.member == other.id() && it.address == other.address.to_string())
            };
            nodes.iter().all(is_named).then_some(())
        });
    }
}

#[test]
fn a_follower_and_then_the_leader_move_without_seeds() {
    let mut nodes = cluster(3, &World::default());
    let first = leader(&nodes);
    for moving in [(first + 1) % 3, first] {
        nodes[moving].stop();
        nodes[moving].start_at(listener(), &[]);
        assert_together(&nodes, &format!("after {moving}"));
    }
}

#[test]
fn a_member_moves_that_the_majority_needs() {
    let mut nodes = cluster(2, &World::default());
    let follower = 1 - leader(&nodes);
    nodes[follower].stop();
    nodes[follower].start_at(listener(), &[]);
    assert_together(&nodes, "after");
}

#[test]
fn all_members_move_and_the_seeds_name_all_or_one() {
    let mut nodes = cluster(3, &World::default());
    for seed_count in [3, 1] {
        nodes.iter_mut().for_each(Node::stop);
        let listeners = [listener(), listener(), listener()];
        let seeds: Vec<SocketAddr> = listeners.iter().map(|it| it.local_addr().unwrap()).collect();
        for (node, listener) in nodes.iter_mut().zip(listeners) {
            node.start_at(listener, &seeds[..seed_count]);
        }
        assert_together(&nodes, &format!("with {seed_count}"));
    }
}

#[test]
fn members_swap_their_addresses() {
    let mut nodes = cluster(3, &World::default());
    nodes.iter_mut().for_each(Node::stop);
    let mut addresses: Vec<SocketAddr> = nodes.iter().map(|node| node.address).collect();
    addresses.rotate_left(1);
    for (node, address) in nodes.iter_mut().zip(addresses) {
        node.start_at(TcpListener::bind(address).unwrap(), &[]);
    }
    assert_together(&nodes, "after");
}

/// Otherwise the two would take the member's place from each other, and both acknowledge entries.
#[test]
fn one_of_two_processes_of_a_member_stops_and_names_both() {
    let mut nodes = cluster(3, &World::default());
    let follower = (leader(&nodes) + 1) % 3;
    nodes.rotate_left(follower);
    nodes[0].stop();
    let copy = directory();
    for file in std::fs::read_dir(nodes[0].directory.path()).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    nodes[0].restart();
    let second = options(listener());
    let addresses = [nodes[0].address.to_string(), second.address.clone()];
    let twin = Member::open(copy.path(), second).unwrap();
    let names_both = |member: &Member| {
        member.faults().iter().any(|it| addresses.iter().all(|address| it.what.contains(address)))
    };
    // Usually the first one, unless the second is too slow to report its address.
    eventually("a process stops", || {
        [nodes[0].member(), &twin].into_iter().find(|it| names_both(it))
    });
    put(nodes[1].member(), "after");
}
