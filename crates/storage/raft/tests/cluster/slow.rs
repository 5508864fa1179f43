//! Members that are slow.

use thetis_types::testing::eventually;

use crate::rig::{World, cluster, has, leader, put};

#[test]
fn members_that_respond_later_than_the_next_heartbeat_elect_a_leader_and_serve() {
    let world = World::default();
    let mut nodes = cluster(3, &world);
    let first = leader(&nodes);
    nodes.rotate_left(first);
    world.cables.delay(world.silence * 7 / 10);
    nodes[0].stop();
    put(nodes[1].member(), "slow");
    assert!(has(nodes[2].member(), "slow"));
}

#[test]
fn an_unfit_leader_hands_over() {
    let nodes = cluster(3, &World::default());
    let first = leader(&nodes);
    nodes[first].member().set_unfit(true);
    eventually("another leader", || leader(&nodes) != first);
    put(nodes[first].member(), "after");
}
