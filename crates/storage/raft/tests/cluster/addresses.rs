//! Members that come back at other addresses.

use std::net::{SocketAddr, TcpListener};

use thetis_types::testing::eventually;

use crate::rig::{Node, World, cluster, has, leader, listener, put};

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
