//! Commits that are overtaken: by a later commit, by a deletion, or by a rebalance.

use super::consumers::{beat, first, owning, scene_of};
use super::scene::{Log, Scene, commit, fetch, fetch_all, rejoin};
use crate::group::consumers::{LEAVING, LEAVING_FOR_NOW};
use crate::group::message::{Commit, ConsumerHeartbeat, InTransaction, Request, Written};
use crate::partition::{End, Producer};

fn plain(scene: &mut Scene, at: i64) -> String {
    scene.ask("c", Request::Commit(commit("", -1, 0, at)))
}

/// Commits an offset in the transaction of this producer.
fn pending(scene: &mut Scene, producer_id: i64, at: i64) {
    let transaction = Some(InTransaction { producer_id, producer_epoch: 0, ends: 0 });
    let said = scene.ask("c", Request::Commit(Commit { transaction, ..commit("", -1, 0, at) }));
    assert!(said.starts_with(&format!("log: g/t-0 of {producer_id}={at}\n")), "{said}");
}

fn end(scene: &mut Scene, id: i64, commits: bool) -> String {
    let producer = Producer { id, epoch: 0 };
    let end = End { producer, coordinator_epoch: 0, commits, is_epoch_bumped: false };
    scene.ask("m", Request::EndTransaction(end))
}

/// Checks the stable offset of `t-0`, also after a restart.
fn assert_offset(scene: &mut Scene, expected: i64) {
    for _ in 0..2 {
        let said = scene.ask("f", fetch(Some(vec![("t".into(), vec![0])]), true));
        assert_eq!(said, format!("f: offsets t-0={expected}/-1\"\"\n"));
        scene.restart();
    }
}

#[test]
fn a_transaction_does_not_undo_a_later_commit() {
    let mut scene = Scene::new();
    pending(&mut scene, 7, 19);
    plain(&mut scene, 20);
    end(&mut scene, 7, true);
    assert_offset(&mut scene, 20);

    pending(&mut scene, 8, 21);
    end(&mut scene, 8, true);
    assert_offset(&mut scene, 21);
}

#[test]
fn the_latest_committed_transaction_counts_in_whatever_order_they_end() {
    // The ids fall, so that their order cannot stand in for that of the log.
    for order in [[9, 8, 7], [9, 7, 8], [8, 9, 7], [8, 7, 9], [7, 9, 8], [7, 8, 9]] {
        for (aborted, expected) in [(0, 30), (7, 20), (8, 30)] {
            for restarts in [false, true] {
                let mut scene = Scene::new();
                for (producer_id, at) in [(9, 10), (8, 20), (7, 30)] {
                    pending(&mut scene, producer_id, at);
                }
                for producer_id in order {
                    if restarts {
                        scene.restart();
                    }
                    end(&mut scene, producer_id, producer_id != aborted);
                }
                assert_offset(&mut scene, expected);
            }
        }
    }
}

#[test]
fn a_marker_waits_for_the_commit_that_supersedes_its_offset() {
    for (written, expected) in [(Written::Durable, 20), (Written::Not, 19)] {
        let mut scene = Scene::new();
        pending(&mut scene, 7, 19);
        scene.log = Log::Holds;
        assert_eq!(plain(&mut scene, 20), "log: g/t-0=20, g/t-0 of 7 gone\n");
        assert_eq!(end(&mut scene, 7, true), "m: ended CoordinatorNotAvailable\n");
        scene.settle(written);
        scene.log = Log::Takes;
        end(&mut scene, 7, true);
        assert_offset(&mut scene, expected);
    }
}

/// The tombstone for the older offset of producer 7 would remove the newer one that is in flight.
#[test]
fn a_marker_does_not_remove_a_later_offset_in_flight() {
    let mut scene = Scene::new();
    pending(&mut scene, 7, 10);
    pending(&mut scene, 8, 20);
    scene.log = Log::Holds;
    pending(&mut scene, 7, 30);
    assert_eq!(end(&mut scene, 8, true), "m: ended CoordinatorNotAvailable\n");
    scene.settle(Written::Durable);
    scene.log = Log::Takes;
    end(&mut scene, 8, true);
    end(&mut scene, 7, true);
    assert_offset(&mut scene, 30);
}

#[test]
fn deleted_offsets_do_not_return_with_an_open_transaction() {
    let offset =
        Request::DeleteOffsets { group_id: "g".into(), topics: vec![("t".into(), vec![0])] };
    for deletion in [offset, Request::DeleteGroup { group_id: "g".into() }] {
        for has_committed in [false, true] {
            let mut scene = Scene::new();
            if has_committed {
                plain(&mut scene, 1);
            }
            pending(&mut scene, 7, 100);
            assert!(scene.ask("d", deletion.clone()).contains("d: deleted None"));
            assert_eq!(scene.ask("?", Request::List), "?: groups \n");
            scene.restart();
            end(&mut scene, 7, true);
            assert_eq!(scene.ask("f", fetch_all()), "f: offsets \n");
        }
    }
}

/// The code with which a member's commit for one partition is answered.
fn code(scene: &mut Scene, commit: Commit) -> String {
    let said = scene.ask("c", Request::Commit(commit));
    said.trim_end().rsplit(':').next().expect("a response").to_owned()
}

#[test]
fn an_earlier_epoch_commits_the_partitions_that_the_member_has_had_since() {
    let mut scene = scene_of(2);
    assert_eq!(scene.consume(first("a")), "a: epoch 1 (t-0 t-1)");
    scene.consume(first("b"));
    assert_eq!(scene.consume(beat("a", 1)), "a: epoch 1 (t-0)");
    assert_eq!(scene.consume(owning(&scene, "a", 1, &[0])), "a: epoch 2 as before");
    assert_eq!(code(&mut scene, commit("a", 1, 0, 5)), "None");
    assert_eq!(code(&mut scene, commit("a", 1, 1, 5)), "StaleMemberEpoch", "it gave that one up");

    scene.consume(beat("b", LEAVING));
    assert_eq!(scene.consume(beat("a", 2)), "a: epoch 3 (t-0 t-1)");
    assert_eq!(code(&mut scene, commit("a", 1, 0, 5)), "None");
    assert_eq!(code(&mut scene, commit("a", 1, 1, 5)), "StaleMemberEpoch", "it had lost that one");
    assert_eq!(code(&mut scene, commit("a", 4, 0, 5)), "StaleMemberEpoch");

    // A start raises the epoch, too.
    scene.restart();
    assert_eq!(scene.consume(beat("a", 3)), "a: epoch 4 as before");
    assert_eq!(code(&mut scene, commit("a", 3, 1, 5)), "None");
}

#[test]
fn a_transaction_commits_offsets_while_the_group_waits_for_its_assignment() {
    let mut scene = Scene::new();
    scene.stable(&["a"]);
    scene.ask("a", Request::Join(rejoin("a#1")));
    assert_eq!(code(&mut scene, commit("a#1", 2, 0, 5)), "RebalanceInProgress");
    let transaction = Some(InTransaction { producer_id: 7, producer_epoch: 0, ends: 0 });
    let within = |generation| Commit { transaction, ..commit("a#1", generation, 0, 5) };
    assert_eq!(code(&mut scene, within(1)), "IllegalGeneration");
    assert_eq!(code(&mut scene, within(2)), "None");
}

#[test]
fn the_commit_of_a_replaced_static_member_is_that_of_an_unknown_one() {
    let mut scene = scene_of(1);
    let group_instance_id = Some("i".to_owned());
    let named = |beat| ConsumerHeartbeat { group_instance_id: Some("i".into()), ..beat };
    scene.consume(named(first("a")));
    scene.consume(named(beat("a", LEAVING_FOR_NOW)));
    assert_eq!(scene.consume(named(first("b"))), "b: epoch 1 (t-0)");
    let late = Commit { group_instance_id, ..commit("a", 1, 0, 5) };
    assert_eq!(code(&mut scene, late), "UnknownMemberId");
}
