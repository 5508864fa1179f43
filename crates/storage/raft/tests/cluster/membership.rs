//! Members come and go: the first brings its data, others get it, whoever was away long gets a snapshot, and a member
//! that lost its disk is another one.

use std::fs;
use std::sync::Arc;

use bytes::Bytes;
use thetis_meta::conformance::ManualClock;
use thetis_meta::{Condition, EmbeddedStore, Key, MetaError, MetaStore, Refusal, Renewal, Write};
use thetis_raft::Member;
use thetis_types::testing::eventually;

use crate::rig::{Real, World, cluster, leader, listener, options};

fn key(number: u64) -> Key {
    Key::of("k").number(number)
}

fn put(store: &dyn MetaStore, number: u64, value: &'static str) {
    // Once more when the leader was lost: it may be done twice.
    let put = || store.put_if(key(number), Bytes::from(value), Condition::Any, 0).ok();
    assert!(eventually("a write", put).done().is_some());
}

fn get(store: &dyn MetaStore, number: u64) -> Option<Bytes> {
    store.get(&key(number)).unwrap().map(|stored| stored.value)
}

#[test]
fn a_node_with_data_becomes_the_first_member() {
    let directory = tempfile::tempdir().unwrap();
    let clock = Arc::new(Real::default());
    let alone = EmbeddedStore::open(directory.path(), clock.clone()).unwrap();
    put(&alone, 1, "from before");
    let version = alone.get(&key(1)).unwrap().unwrap().version;
    drop(alone);
    let first = Member::found(directory.path(), options(listener())).unwrap();
    assert_eq!(first.get(&key(1)).unwrap().unwrap().version, version);
    put(&first, 2, "from now");
    // Later members get what was there before the log began.
    let known = vec![first.status().members[0].address.clone()];
    let elsewhere = tempfile::tempdir().unwrap();
    let second = Member::join(elsewhere.path(), options(listener()), known).unwrap();
    assert_eq!(get(&second, 1), Some(Bytes::from("from before")));
    assert_eq!(get(&second, 2), Some(Bytes::from("from now")));
    drop((first, second));
    // From now on the file is nobody's own.
    let refused = EmbeddedStore::open(directory.path(), clock.clone()).err();
    assert!(matches!(refused, Some(MetaError::Refused(Refusal::OfMember))));
    let look = EmbeddedStore::look(directory.path(), clock).unwrap();
    assert_eq!(get(&look, 2), Some(Bytes::from("from now")));
}

#[test]
fn a_node_with_data_of_its_own_cannot_join() {
    let nodes = cluster(1, &World::default());
    let directory = tempfile::tempdir().unwrap();
    let clock = Arc::new(Real::default());
    put(&EmbeddedStore::open(directory.path(), clock.clone()).unwrap(), 1, "its own");
    let known = vec![nodes[0].address.to_string()];
    let refused = Member::join(directory.path(), options(listener()), known).err();
    assert!(matches!(refused, Some(MetaError::Refused(Refusal::OfNoMember))), "{refused:?}");
    let alone = EmbeddedStore::open(directory.path(), clock).unwrap();
    assert_eq!(get(&alone, 1), Some(Bytes::from("its own")));
}

#[test]
fn a_member_that_was_away_while_the_log_was_cut_gets_a_snapshot() {
    let mut nodes = cluster(3, &World::default());
    let away = (leader(&nodes) + 1) % 3;
    put(nodes[away].member(), 1, "old");
    let seen = nodes[away].member().status().applied;
    nodes[away].stop();
    let store = nodes[(away + 1) % 3].member();
    store.delete_if(key(1), Condition::Any).unwrap().done().unwrap();
    put(store, 2, "new");
    // More than the log keeps.
    eventually("the log to be cut", || {
        let _ = eventually("a write", || store.write(Write::put(key(100), vec![7; 1 << 20])).ok());
        let mut running = nodes.iter().flat_map(|node| &node.member);
        running.all(|member| member.status().cut > seen).then_some(())
    });
    nodes[away].restart();
    let back = nodes[away].member();
    assert_eq!((get(back, 1), get(back, 2)), (None, Some(Bytes::from("new"))));
    assert_eq!(get(back, 100).map(|value| (value.len(), value[0])), Some((1 << 20, 7)));
    // It has its say again.
    let other = (away + 1) % 3;
    nodes[other].stop();
    put(nodes[away].member(), 3, "together");
}

#[test]
fn restarts_do_not_keep_the_log_from_being_cut() {
    let mut nodes = cluster(1, &World::default());
    for _ in 0..2 {
        (0..4_200).for_each(|_| put(nodes[0].member(), 1, "value"));
        nodes[0].stop();
        nodes[0].restart();
    }
    eventually("the log to be cut", || (nodes[0].member().status().cut > 200).then_some(()));
}

#[test]
fn a_quiet_log_is_cut_as_the_days_pass() {
    let clock = Arc::new(ManualClock::default());
    let nodes = cluster(1, &World { clock: clock.clone(), ..World::default() });
    eventually("the log to be cut", || {
        let status = nodes[0].member().status();
        assert!(status.applied < 8_000, "only its length would cut it");
        put(nodes[0].member(), 1, "value");
        clock.advance(std::time::Duration::from_hours(24));
        (status.cut > 0).then_some(())
    });
}

#[test]
fn a_member_that_lost_its_disk_comes_back_as_another() {
    let mut nodes = cluster(3, &World::default());
    put(nodes[0].member(), 1, "kept");
    let lost = nodes[2].id();
    let address = nodes[2].address;
    nodes[2].stop();
    for file in fs::read_dir(nodes[2].directory.path()).unwrap() {
        fs::remove_file(file.unwrap().path()).unwrap();
    }
    let listener = std::net::TcpListener::bind(address).unwrap();
    let known = vec![nodes[0].address.to_string(), nodes[1].address.to_string()];
    let directory = nodes[2].directory.path();
    let back = Member::join(directory, options(listener), known);
    let back = back.unwrap();
    let new = back.status().member;
    assert_ne!(new, lost);
    assert_eq!(get(&back, 1), Some(Bytes::from("kept")));
    let voters = |member: &Member| {
        let members = member.status().members;
        members.into_iter().filter(|it| it.votes).map(|it| it.member).collect::<Vec<_>>()
    };
    eventually("the others to be known", || voters(&back).contains(&lost).then_some(()));
    assert!(!voters(&back).contains(&new));
    back.remove(lost).unwrap();
    back.promote(new).unwrap();
    nodes[2].member = Some(back);
    nodes[0].stop();
    put(nodes[1].member(), 2, "with the new one");
    let voters = voters(nodes[1].member());
    assert!(voters.len() == 3 && voters.contains(&new) && !voters.contains(&lost));
}

/// Callers decide their next change by the status.
#[test]
fn a_member_sees_its_own_change_of_members() {
    let nodes = cluster(3, &World::patient(Arc::new(Real::default())));
    let third = nodes[2].id();
    let vote = |member: &Member| {
        member.status().members.iter().find(|it| it.member == third).map(|it| it.votes)
    };
    for asking in nodes.iter().cycle().take(150).map(|node| node.member()) {
        eventually("the promotion", || asking.promote(third).ok());
        assert_eq!(vote(asking), Some(true));
        eventually("the demotion", || asking.demote(third).ok());
        assert_eq!(vote(asking), Some(false));
    }
    eventually("the removal", || nodes[1].member().remove(third).ok());
    assert_eq!(vote(nodes[1].member()), None);
}

/// The time of leases runs at the leader only, and anew when the leader changes.
#[test]
fn a_new_leader_ends_no_lease_early() {
    let clock = Arc::new(ManualClock::default());
    let mut nodes = cluster(3, &World { clock: clock.clone(), ..World::default() });
    let first = leader(&nodes);
    let ttl = std::time::Duration::from_secs(10);
    let store = nodes[first].member();
    let lease = store.grant_lease(ttl).unwrap();
    assert!(store.write(Write::put(key(1), "bound").with_lease(lease)).unwrap().done().is_some());
    clock.advance(ttl * 9 / 10);
    nodes[first].stop();
    let second = leader(&nodes);
    let store = nodes[second].member();
    // The new leader has looked at its clock.
    assert_eq!(store.sweep().unwrap(), 0);
    clock.advance(ttl * 9 / 10);
    assert_eq!(get(store, 1), Some(Bytes::from("bound")));
    assert_eq!(store.renew_lease(lease).unwrap(), Renewal::Renewed);
    clock.advance(ttl * 9 / 10);
    assert_eq!(get(store, 1), Some(Bytes::from("bound")));
    clock.advance(ttl / 10);
    assert_eq!(get(store, 1), None);
    assert_eq!(store.renew_lease(lease).unwrap(), Renewal::Lapsed);
}

#[test]
#[ignore = "ci: slow"]
fn who_is_cut_off_answers_nothing_and_the_others_go_on() {
    let world = World::default();
    let nodes = cluster(3, &world);
    put(nodes[0].member(), 1, "before");
    let first = leader(&nodes);
    let (cut, other) = (&nodes[first], &nodes[(first + 1) % 3]);
    world.cables.cut(cut.address);
    put(other.member(), 1, "after");
    // It still has the old value, and may not say so.
    let refused = cut.member().get(&key(1)).err();
    assert!(matches!(refused, Some(MetaError::Refused(_))), "{refused:?}");
    world.cables.repair();
    let found = eventually("an answer", || cut.member().get(&key(1)).ok());
    assert_eq!(found.map(|stored| stored.value), Some(Bytes::from("after")));
}

/// The leader has the change in its log, where it stays.
#[test]
#[ignore = "ci: slow"]
fn a_change_of_members_without_a_quorum_is_not_called_refused() {
    let world = World::patient(Arc::new(Real::default()));
    // Of two members, the one that stays would be a quorum for the change.
    let nodes = cluster(3, &world);
    let (first, second) = (nodes[0].member(), nodes[1].id());
    nodes[1..].iter().for_each(|node| world.cables.cut(node.address));
    let failed = first.remove(second);
    assert!(matches!(failed, Err(MetaError::Unknown { .. })), "{failed:?}");
    world.cables.repair();
    eventually("the removal", || first.remove(second).ok());
    assert_eq!(first.status().members.len(), 2);
}

#[test]
fn a_running_member_keeps_a_vote_that_the_quorum_needs() {
    let mut nodes = cluster(3, &World::default());
    // The next leader has then never heard from the third member.
    nodes.iter_mut().for_each(|node| node.stop());
    nodes[..2].iter_mut().for_each(|node| node.restart());
    let (first, second) = (nodes[0].member(), nodes[1].id());
    put(first, 1, "a quorum");
    for failed in [first.demote(second), first.remove(second)] {
        assert!(matches!(failed, Err(MetaError::Refused(_))), "{failed:?}");
    }
    put(first, 1, "still a quorum");
}

/// A question that it took and never answers goes to the next leader, before the asking node is taken for lost, too.
#[test]
fn a_leader_that_falls_silent_holds_up_nobody() {
    let world = World::default();
    let nodes = cluster(3, &world);
    put(nodes[0].member(), 1, "before");
    let first = leader(&nodes);
    world.cables.silence(nodes[first].address);
    let found = nodes[(first + 1) % 3].member().get(&key(1)).unwrap();
    assert_eq!(found.map(|stored| stored.value), Some(Bytes::from("before")));
}

#[test]
fn reads_send_no_heartbeats_to_a_member_without_a_vote() {
    let world = World::default();
    let mut nodes = cluster(3, &world);
    let first = leader(&nodes);
    nodes.rotate_left(first);
    nodes[0].member().demote(nodes[2].id()).unwrap();
    eventually("the learner gets far fewer requests than there are reads", || {
        world.cables.take_requests(nodes[2].address);
        (0..200).try_for_each(|_| nodes[0].member().get(&key(1)).map(drop)).ok()?;
        (world.cables.take_requests(nodes[2].address) < 50).then_some(())
    });
    put(nodes[0].member(), 1, "still arrives");
    assert_eq!(get(nodes[2].member(), 1), Some(Bytes::from("still arrives")));
}
