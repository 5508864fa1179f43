//! Groups with members of both protocols, as their members see them.

use bytes::Bytes;
use proptest::prelude::*;

use super::consumers::{beat, first, scene_of, shown};
use super::scene::*;
use crate::group::embedded::Assignment;
use crate::group::message::*;
use crate::group::{LEAVING, LEAVING_FOR_NOW};
use crate::wire::{JoinGroupProtocol, SyncGroupRequest};

fn assignment(partitions: &[i32]) -> Bytes {
    Assignment::write(&[("t".to_owned(), partitions.to_vec())])
}

/// The join of a cooperative member that goes on reading these partitions.
fn owning(member: &str, partitions: &[i32]) -> Request {
    let metadata =
        [&subscription(&["t"])[..], &[0; 4], &assignment(partitions)[2..]].concat().into();
    Request::Join(Join {
        protocols: vec![JoinGroupProtocol { name: "range".into(), metadata }],
        ..rejoin(member)
    })
}

fn assign(member: &str, generation: i32, assignment: Bytes) -> Request {
    let Request::Sync(sync) = sync(member, generation, &[]) else { unreachable!() };
    Request::Sync(SyncGroupRequest { assignments: vec![assigned(id(member), assignment)], ..sync })
}

/// A classic group of `c#1`, which reads both partitions.
fn classic(join: Join, user_data: &[u8]) -> Scene {
    let mut scene = scene_of(2);
    scene.ask("c", Request::Join(Join { requires_known_member_id: false, ..join }));
    scene.pass(10_000);
    let mut bytes = assignment(&[0, 1]).to_vec();
    *bytes.last_mut().unwrap() = user_data.len().try_into().unwrap();
    bytes.extend(user_data);
    scene.ask("c", assign("c#1", 1, bytes.into()));
    scene
}

#[track_caller]
fn expect(scene: &mut Scene, request: Request, response: &str) {
    let said = scene.ask("c", request);
    assert_eq!(said.lines().find_map(|line| line.strip_prefix("c: ")), Some(response));
}

#[test]
fn a_group_goes_to_the_consumer_protocol_and_back() {
    let scene = &mut classic(join("c"), b"");
    assert_eq!(scene.consume(first("a")), "a: epoch 2 ()");
    expect(scene, heartbeat("c#1", 1), "heartbeat RebalanceInProgress");
    expect(scene, Request::Commit(commit("c#1", 1, 0, 7)), "commit t-0:None");
    expect(scene, owning("c#1", &[0, 1]), "joined 1 range as c#1 led by  []");
    expect(scene, sync("c#1", 1, &[]), r#"synced [("t", [0])]"#);
    assert_eq!(scene.consume(beat("a", 2)), "a: epoch 2 as before");
    expect(scene, owning("c#1", &[0]), "joined 2 range as c#1 led by  []");
    expect(scene, sync("c#1", 2, &[]), r#"synced [("t", [0])]"#);
    assert_eq!(scene.consume(beat("a", 2)), "a: epoch 2 (t-1)");
    expect(scene, heartbeat("c#1", 2), "heartbeat None");
    expect(scene, Request::Commit(commit("c#1", 1, 0, 7)), "commit t-0:IllegalGeneration");

    scene.consume(beat("a", LEAVING));
    // A crash in the rebalance leaves no partition without a reader.
    for _ in 0..2 {
        scene.restart();
        expect(scene, heartbeat("c#1", 2), "heartbeat RebalanceInProgress");
    }
    expect(scene, Request::Commit(commit("c#1", 2, 0, 8)), "commit t-0:None");
    expect(scene, owning("c#1", &[0]), "joined 3 range as c#1 led by c#1 [c#1]");
    expect(scene, assign("c#1", 3, assignment(&[0, 1])), r#"synced [("t", [0, 1])]"#);
    scene.restart();
    expect(scene, heartbeat("c#1", 3), "heartbeat None");
    expect(scene, shown(), "no consumers");
}

#[test]
fn a_static_member_changes_its_protocol_and_keeps_its_partitions() {
    let scene = &mut classic(static_join("c"), b"");
    let named = |beat| ConsumerHeartbeat { group_instance_id: Some("c".into()), ..beat };
    assert_eq!(scene.consume(named(first("a"))), "a: epoch 2 (t-0 t-1)");
    scene.consume(named(beat("a", LEAVING_FOR_NOW)));
    expect(scene, Request::Join(static_join("c")), "joined 2 range as c#2 led by  []");
    expect(scene, sync("c#2", 2, &[]), r#"synced [("t", [0, 1])]"#);
    expect(scene, remove_instances(&["c"]), "left None [/c:None]");
}

#[test]
fn groups_that_need_their_own_assignor_stay_classic() {
    let streams = Join { protocols: vec![protocol("stream")], ..join("c") };
    let connect = Join { protocol_type: "connect".into(), ..join("c") };
    for join in [streams, connect] {
        let scene = &mut classic(join, b"tasks");
        assert_eq!(scene.consume(first("a")), "a: consume GroupIdNotFound");
        expect(scene, heartbeat("c#1", 1), "heartbeat None");
    }
}

#[test]
fn a_classic_member_that_does_not_join_again_is_removed() {
    let scene = &mut classic(join("c"), b"");
    scene.consume(first("a"));
    for _ in 0..3 {
        expect(scene, heartbeat("c#1", 1), "heartbeat RebalanceInProgress");
        scene.consume(beat("a", 2));
        scene.pass(20_000);
    }
    assert_eq!(scene.consume(beat("a", 2)), "a: epoch 3 (t-0 t-1)");
    expect(scene, owning("c#1", &[0, 1]), "join UnknownMemberId id=c#1");
}

proptest! {
    /// The scene checks the invariants after each step.
    #[test]
    fn any_history_is_answered_and_replays(steps in prop::collection::vec((0..14, 1..4, 1..5), 1..60)) {
        let mut scene = classic(join("c"), b"");
        for (step, who, epoch) in steps {
            let (old, new) = (format!("c#{who}"), format!("n{}", who % 2));
            match step {
                0 => drop(scene.consume(first(&new))),
                1 => drop(scene.consume(beat(&new, epoch))),
                2 | 3 => drop(scene.consume(beat(&new, LEAVING))),
                4 => drop(scene.ask("c", Request::Join(join("c")))),
                5 => drop(scene.ask("c", owning(&old, &[]))),
                6 => drop(scene.ask("c", assign(&old, epoch, assignment(&[0, 1])))),
                7 | 8 => drop(scene.ask("c", heartbeat(&old, epoch))),
                9 => drop(scene.ask("c", leave(&[&old]))),
                10 => drop(scene.pass(11_000)),
                11 => scene.restart(),
                _ if !scene.held.is_empty() => drop(scene.settle(Written::Durable)),
                _ => scene.log = [Log::Takes, Log::Holds, Log::Refuses][usize::try_from(who - 1).unwrap()],
            }
        }
        scene.log = Log::Takes;
        while !scene.held.is_empty() {
            scene.settle(Written::Durable);
        }
        prop_assert_eq!(scene.coordinator.snapshot(), scene.replayed().snapshot());
        scene.pass(400_000);
        prop_assert_eq!(scene.unanswered(), 0);
    }
}
