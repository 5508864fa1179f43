//! Links that work in one direction only, and nodes that stop without a quorum.

use std::time::Duration;

use thetis_meta::{MetaError, MetaStore, Write};
use thetis_types::testing::eventually;

use crate::rig::{Node, World, cluster, has, key, leader, put};

fn go_on(nodes: &[&Node]) {
    for node in nodes {
        put(node.member(), "after");
        assert!(has(node.member(), "after"));
    }
}

#[test]
fn a_leader_that_cannot_be_called_is_replaced_and_keeps_no_lease() {
    let world = World::default();
    let nodes = cluster(3, &world);
    let first = leader(&nodes);
    let [faulty, second, third] = [0, 1, 2].map(|step| &nodes[(first + step) % 3]);
    // On a busy machine, a lease may end before its key is written.
    let lease = eventually("a key with a lease", || {
        let lease = faulty.member().grant_lease(Duration::from_secs(2)).unwrap();
        drop(faulty.member().write(Write::put(key("alive"), "alive").with_lease(lease)));
        has(faulty.member(), "alive").then_some(lease)
    });
    world.cables.block(second.address, faulty.address);
    world.cables.block(third.address, faulty.address);
    std::thread::scope(|scope| {
        scope.spawn(|| eventually("renewals to fail", || faulty.member().renew_lease(lease).err()));
        go_on(&[second, third]);
        eventually("the lease to end", || (!has(second.member(), "alive")).then_some(()));
    });
    assert_ne!(second.member().status().leader, Some(faulty.id()));
    assert!(faulty.member().faults()[0].what.contains("both directions"));
    world.cables.repair();
    go_on(&[faulty]);
}

#[test]
fn a_member_that_loses_large_packets_does_not_stop_writes() {
    for steps_after_leader in [0, 1] {
        let world = World::default();
        let mut nodes = cluster(3, &world);
        let faulty = (leader(&nodes) + steps_after_leader) % 3;
        nodes.rotate_left(faulty);
        world.cables.lose_large_packets(nodes[0].address);
        let large = || Write::put(key("large"), vec![1; 4096]);
        drop(nodes[0].member().write(large()));
        let _ = eventually("a large write", || nodes[1].member().write(large()).ok());
        assert_ne!(nodes[1].member().status().leader, Some(nodes[0].id()));
    }
}

#[test]
fn a_leader_that_only_one_follower_can_call_goes_on_with_that_one() {
    let world = World::default();
    let mut nodes = cluster(3, &world);
    let first = leader(&nodes);
    let [second, third] = [(first + 1) % 3, (first + 2) % 3];
    world.cables.block(nodes[third].address, nodes[first].address);
    eventually("the link to be missed", || {
        let member = nodes[third].member();
        // On a busy machine another leader is elected meanwhile.
        let is_replaced = member.status().leader.is_some_and(|it| it != nodes[first].id());
        (is_replaced || !member.faults().is_empty()).then_some(())
    });
    go_on(&[&nodes[second]]);
    // One direction is better than no majority.
    nodes[second].stop();
    put(nodes[first].member(), "with the third");
}

#[test]
fn a_leader_of_five_that_reaches_one_follower_lets_it_vote() {
    let world = World::default();
    let mut nodes = cluster(5, &world);
    let first = leader(&nodes);
    nodes.rotate_left(first);
    nodes[4].stop();
    for other in &nodes[2..4] {
        world.cables.block(nodes[0].address, other.address);
        world.cables.block(other.address, nodes[0].address);
    }
    go_on(&[&nodes[2], &nodes[3]]);
}

#[test]
fn calls_without_a_quorum_end_when_they_are_stopped() {
    // No call would end by a new election.
    let mut nodes = cluster(3, &World::patient(std::sync::Arc::new(crate::rig::Real::default())));
    let first = leader(&nodes);
    nodes.rotate_left(first);
    nodes[1..].iter_mut().for_each(Node::stop);
    let member = nodes[0].member();
    let is_stopped =
        |error: MetaError| assert!(format!("{error:?}").contains("is stopping"), "{error}");
    std::thread::scope(|scope| {
        scope.spawn(|| is_stopped(member.write(Write::put(key("k"), "v")).unwrap_err()));
        scope.spawn(|| is_stopped(member.get(&key("k")).unwrap_err()));
        std::thread::sleep(Duration::from_millis(100));
        member.stop_calls();
    });
    let later = member.write(Write::put(key("k"), "v")).unwrap_err();
    assert!(matches!(later, MetaError::Refused(_)), "{later}");
}
