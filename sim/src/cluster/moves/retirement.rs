//! The steps for the rules about a shard that retires: that of a fourth node, which is decommissioned.

use thetis_catalog::{MoveRequest, move_requests_key};
use thetis_cluster::BalancerSettings;
use thetis_meta::Key;
use thetis_types::{ShardId, thread};

use super::rules::{commit_late, streams_key};
use crate::cluster::clients::{TOPIC, served};
use crate::cluster::metadata::Access;
use crate::cluster::scenarios::{A, B, RECORD, SECOND, STEP_MAX};
use crate::cluster::site::Site;

const D: u32 = 4;
const SHARD_OF_D: ShardId = ShardId(D - 1);

fn set_up(site: &mut Site) {
    site.shared.balancing =
        Some(BalancerSettings { is_automatic: false, ..BalancerSettings::default() });
    site.found(D);
}

fn decommission(site: &Site) {
    site.node(A).expect("it runs").operator.decommission(D, false).expect("three nodes stay");
}

fn await_retirement(site: &Site) {
    site.wait(STEP_MAX, |view| !view.shards.contains_key(&SHARD_OF_D));
}

pub(super) fn the_drain_is_held_up(site: &mut Site) {
    set_up(site);
    site.move_to(A, D);
    site.write(D, RECORD);
    site.move_to(D, A);
    site.partition(A, TOPIC);
    site.access(A, Access::Held(Key::of("rewritten")));
    decommission(site);
    await_retirement(site);
}

pub(super) fn the_commit_follows_the_check(site: &mut Site) {
    set_up(site);
    // A node that is decommissioned hands its shard over, and this needs to know to whom.
    site.node(D).expect("it runs").operator.drain(D, true).expect("metadata responds");
    site.wait(STEP_MAX, |view| view.owner(SHARD_OF_D).is_some_and(|it| it.id != D));
    site.await_whole();
    let leader = site.view().shards[&SHARD_OF_D].owner.expect("the cluster is whole");
    let source = if leader == A { B } else { A };
    site.move_to(A, source);
    commit_late(site, TOPIC, (source, D));
    // The read with which the leader finds the shard empty.
    site.access(leader, Access::SlowOnce(streams_key(D), 2 * SECOND));
    decommission(site);
    site.wait(STEP_MAX, |_| site.machines[&leader].uplink.access() == Access::Open);
    site.deliver(source);
    site.write(leader, RECORD);
    await_retirement(site);
}

pub(super) fn the_commit_follows_the_retirement(site: &mut Site) {
    set_up(site);
    commit_late(site, TOPIC, (A, D));
    decommission(site);
    await_retirement(site);
    thread::sleep(SECOND);
    site.deliver(A);
    site.access(A, Access::Open);
    let is_served =
        || site.running().flat_map(|it| served(it.catalog())).any(|it| it.part() != it.id());
    assert!(site.wait(2 * STEP_MAX, |_| is_served()), "the partition has no leader");
}

pub(in crate::cluster) fn a_request_follows_the_retirement(site: &mut Site) {
    set_up(site);
    site.move_to(A, D);
    let (_, stream) = site.partition(D, TOPIC).expect("it has moved");
    thread::sleep(SECOND);
    let catalog = site.node(B).expect("it runs").catalog();
    site.access(B, Access::LateOnce(move_requests_key()));
    let _ = catalog.moves.request(&[(stream.id(), MoveRequest::default())]);
    decommission(site);
    await_retirement(site);
    site.deliver(B);
    let is_done = || catalog.moves.requested().is_ok_and(|it| it.is_empty());
    assert!(site.wait(STEP_MAX, |_| is_done()), "the request is never carried out");
}
