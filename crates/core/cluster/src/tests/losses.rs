//! Too many replicas are lost, or one went back in time: what the cluster refuses, and the ways back.

use std::fs;
use std::path::Path;
use std::time::Duration;

use thetis_stream::record::NEXT_STREAM;
use thetis_types::ShardId;
use thetis_types::testing::eventually;

use crate::records::{State, status_key};
use crate::tests::nodes::{Place, Started, append, contents, make_topic, says, stream, whole};
use crate::{Error, Loss, keep_only, survival};

const SHARD: ShardId = ShardId(0);

/// Three nodes, and a topic in the first one's shard with the record "first" on all of them.
pub(super) fn three(place: &Place) -> [Started; 3] {
    let first = place.start(11);
    make_topic(&first, 1);
    append(&stream(&[&first], 0), "first").unwrap();
    let nodes = [first, place.start(12), place.start(13)];
    whole(&nodes.each_ref());
    nodes
}

pub(super) fn appends(nodes: &[&Started], what: &str) {
    eventually("the shard takes records", || append(&stream(nodes, 0), what).ok());
}

pub(super) fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        match entry.file_type().unwrap().is_dir() {
            true => copy_tree(&entry.path(), &to.join(entry.file_name())),
            false => drop(fs::copy(entry.path(), to.join(entry.file_name())).unwrap()),
        }
    }
}

#[test]
fn a_shard_goes_on_from_its_last_replica_only_by_force() {
    let place = Place::new();
    let [first, second, third] = three(&place);
    drop((second, first));
    says(&third, "`thetis cluster elect`");
    says(&third, "node 1 is unavailable; start it: it has replicas that are needed");
    assert!(matches!(third.operator.forget(1), Err(Error::Needed { node: 1, .. })));
    assert!(third.overview.nodes()[0].is_away);

    let planned = eventually("a plan", || third.operator.elect(Some(SHARD), false).unwrap().pop());
    assert_eq!((planned.leader, &planned.given_up[..]), (3, &[1, 2][..]));
    assert_ne!(planned.loss, Loss::Everything);
    assert_eq!(State::read(&*place.environment.meta).unwrap().replica_nodes(SHARD).len(), 3);

    assert!(third.operator.elect(None, true).unwrap().contains(&planned));
    appends(&[&third], "second");
    assert_eq!(contents(&stream(&[&third], 0)), ["first", "second"]);
    says(&third, "shard-0 has 1 of 3 replicas");

    // The lost nodes come back after all, and follow.
    let nodes = [place.start(11), place.start(12), third];
    whole(&nodes.each_ref());
    appends(&nodes.each_ref(), "third");
    assert_eq!(nodes[2].operator.elect(Some(SHARD), true).unwrap(), []);
}

/// The two replicas that respond are a quorum, and neither has the record.
#[test]
fn a_takeover_waits_for_the_replica_that_did_not_go_back_in_time() {
    let place = Place::new();
    let [first, second, third] = three(&place);
    drop(third);
    let (disk, backup) = (place.directory(12).join("journal-0"), place.directory(99));
    drop(second);
    place.await_stopped(12);
    copy_tree(&disk, &backup);
    let second = place.start(12);
    appends(&[&first], "second");
    let floor = first.overview.newest_status(SHARD, &State::default()).unwrap().floor;
    let reported = || State::read(&*place.environment.meta).unwrap().floors(SHARD).quorum;
    eventually("the leader reports it", || (reported() >= floor).then_some(()));
    drop((second, first));
    place.await_stopped(12);
    fs::remove_dir_all(&disk).unwrap();
    copy_tree(&backup, &disk);

    let [second, third] = [place.start(12), place.start(13)];
    let planned = eventually("a plan", || second.operator.elect(Some(SHARD), false).unwrap().pop());
    assert_eq!((planned.loss, planned.given_up), (Loss::Behind, vec![1]));
    let first = place.start(11);
    assert_eq!(contents(&stream(&[&first, &second, &third], 0)), ["first", "second"]);
}

#[test]
fn a_disk_that_dropped_writes_since_the_last_report_loses_nothing_in_a_power_failure() {
    let mut place = Place::new();
    let [first, second, third] = three(&place);
    drop((third, second));
    place.await_stopped(12);
    let (disk, backup) = (place.directory(12).join("journal-0"), place.directory(99));
    copy_tree(&disk, &backup);
    let second = place.start(12);
    appends(&[&first], "second");
    drop((second, first));
    [11, 12].into_iter().for_each(|name| place.await_stopped(name));
    fs::remove_dir_all(&disk).unwrap();
    copy_tree(&backup, &disk);
    let _ = place.environment.meta.write(thetis_meta::Write::delete(status_key(SHARD))).unwrap();

    place.boot.id = "second".into();
    let [second, third] = [place.start(12), place.start(13)];
    says(&third, "has rebooted, so the shard waits");
    eventually("only force would give it a leader", || {
        second.operator.elect(Some(SHARD), false).unwrap().pop()
    });
    let first = place.start(11);
    assert_eq!(contents(&stream(&[&first, &second, &third], 0)), ["first", "second"]);
    // Nodes that have caught up are trusted again.
    for node in [&second, &third] {
        eventually("it catches up", || node.health.catch_up_waits_for().map_or(Ok(()), Err));
    }
    drop(first);
    appends(&[&second, &third], "third");
}

#[test]
fn rebooted_nodes_go_on_without_the_third_after_their_wait() {
    let mut place = Place::new();
    drop(three(&place));
    [12, 13].into_iter().for_each(|name| place.await_stopped(name));
    place.boot = crate::Boot { id: "second".into(), wait: Duration::from_secs(1) };
    let nodes = [place.start(12), place.start(13)];
    assert_eq!(contents(&stream(&nodes.each_ref(), 0)), ["first"]);
}

#[test]
fn one_node_goes_on_alone_though_its_metadata_is_older_than_its_replicas() {
    let place = Place::new();
    let [first, second, third] = three(&place);
    drop((first, third));
    second.end();
    second.local.replica_service.fence(SHARD, 5000).unwrap();
    drop(second);
    place.await_stopped(12);
    let meta = &*place.environment.meta;
    assert!(matches!(survival(meta, 99), Err(Error::NeverJoined)));
    let plan = survival(meta, 12).unwrap();
    assert_eq!((plan.node, plan.removed, plan.shards.len()), (2, vec![1, 3], 3));

    let next_id = || {
        let key = thetis_catalog::shard_key(SHARD).word("store").word("next-stream");
        let (_, payload) = NEXT_STREAM.open(&meta.get(&key).unwrap().unwrap().value).unwrap();
        u64::from_le_bytes(payload[..].try_into().unwrap())
    };
    let known = next_id();
    keep_only(meta, 12, &crate::Claimant::default()).unwrap();
    assert_eq!(next_id(), known + 1_000, "the lost nodes may have used later ids");
    let second = place.start(12);
    appends(&[&second], "second");
    assert_eq!(contents(&stream(&[&second], 0)), ["first", "second"]);
    assert_eq!(second.overview.nodes().len(), 1);
}

#[test]
fn a_shard_without_any_replica_can_begin_again_empty() {
    let place = Place::new();
    drop(three(&place));
    let fourth = place.start(14);
    let planned = eventually("a plan", || fourth.operator.elect(Some(SHARD), false).unwrap().pop());
    assert_eq!((planned.leader, planned.loss), (4, Loss::Everything));
    fourth.operator.elect(None, true).unwrap();
    appends(&[&fourth], "again");
    assert_eq!(contents(&stream(&[&fourth], 0)), ["again"]);
}

#[test]
fn a_node_that_comes_back_after_a_month_gets_its_replicas_again() {
    let place = Place::new();
    let [first, second, third] = three(&place);
    drop(third);
    eventually("its replicas are given up", || {
        *place.time.skipped.lock() += Duration::from_secs(30 * 24 * 3600);
        // Every lease has lapsed with that.
        std::thread::sleep(Duration::from_secs(2));
        first.overview.shards().iter().all(|shard| shard.replicas.len() == 2).then_some(())
    });
    appends(&[&first, &second], "second");
    let third = place.start(13);
    whole(&[&first, &second, &third]);
    drop(first);
    appends(&[&second, &third], "third");
    let mut found = contents(&stream(&[&second, &third], 0));
    // An append whose outcome was unknown is made again.
    found.dedup();
    assert_eq!(found, ["first", "second", "third"]);
}

#[test]
fn a_restored_replica_is_reported_and_one_that_lags_is_not() {
    let place = Place::new();
    let [first, second, third] = three(&place);
    let (disk, backup) = (place.directory(13).join("journal-0"), place.directory(99));
    let state = || State::read(&*place.environment.meta).unwrap();
    let floor = |nodes: &[&Started]| {
        let status =
            || nodes.iter().find_map(|it| it.overview.newest_status(SHARD, &State::default()));
        eventually("a node leads", status).floor
    };
    drop(third);
    place.await_stopped(13);
    copy_tree(&disk, &backup);
    appends(&[&first, &second], "second");
    let floor = floor(&[&first, &second]);
    eventually("the leader reports it", || (state().floors(SHARD).quorum >= floor).then_some(()));
    let third = place.start(13);
    assert_eq!(third.scrubber.damage().found, 0);

    let replica = state().replicas[&SHARD].iter().find(|it| it.node == third.node()).unwrap().copy;
    let has_caught_up = || state().floors(SHARD).replicas.get(&replica) >= Some(&floor);
    eventually("the replica has caught up", || has_caught_up().then_some(()));
    drop((third, second, first));
    [11, 12, 13].into_iter().for_each(|name| place.await_stopped(name));
    fs::remove_dir_all(&disk).unwrap();
    copy_tree(&backup, &disk);
    let third = place.start(13);
    says(&third, "the replica of shard-0 on this node has lost data (it is older than it was");
    assert_eq!((third.scrubber.damage().found, third.scrubber.damage().repaired), (1, 0));

    let [first, second] = [place.start(11), place.start(12)];
    eventually("it is repaired", || (third.scrubber.damage().repaired == 1).then_some(()));
    assert_eq!(third.scrubber.damage().damaged, []);
    assert_eq!([first.scrubber.damage().found, second.scrubber.damage().found], [0, 0]);
}
