//! When a change counts, and what is kept for whom.

use std::time::Duration;

use thetis_types::schedule::{Setting, run};

use crate::change_order::{Ended, Order};
use crate::ids::{Member, Reach, ReplicaId, fences_needed, quorum};
use crate::peer::ReplicaSet;
use crate::wire::{Change, Data};

fn members(replicas: &[u64]) -> ReplicaSet {
    let member =
        |replica: &u64| Member { node: *replica, id: ReplicaId(*replica), address: String::new() };
    ReplicaSet::new(&Vec::from_iter(replicas.iter().map(member))).unwrap()
}

/// The leader has replica 1.
fn leader(replicas: &[u64]) -> Order {
    let mut order = Order::behind(1, 100 << 20);
    order.own = Some(ReplicaId(1));
    order.replace(&members(replicas), Duration::ZERO);
    for link in order.links.values_mut() {
        link.follows = true;
    }
    order
}

fn change(order: &mut Order, bytes: usize) -> u64 {
    order.begin().unwrap();
    order.done(None, vec![(Change::SyncDir, Data::new(vec![1; bytes]))])
}

#[test]
fn a_majority_counts_and_its_fences_leave_none() {
    assert_eq!([1, 2, 3, 4, 5].map(quorum), [1, 2, 2, 3, 3]);
    for replicas in 1..10 {
        assert_eq!(
            replicas - fences_needed(replicas),
            quorum(replicas) - 1,
            "too few without a fence"
        );
    }
    assert!(leader(&[1]).counts(1));
    let mut order = leader(&[1, 2, 3]);
    let number = change(&mut order, 0);
    assert!(!order.counts(number));
    order.acked(ReplicaId(3), number);
    assert!(order.counts(number) && !order.counts(number + 1));
}

/// 1. A record counts with replicas 1 and 3. 2. Replica 3 is replaced by 4; metadata still names 3. 3. The next record is
///    on 1 and 4. 4. Node 1 is lost, and 2 and 3 are asked: neither has it.
#[test]
fn while_replicas_are_replaced_both_sets_have_a_say() {
    let steps = || {
        let mut order = leader(&[1, 2, 3]);
        let before = change(&mut order, 0);
        order.acked(ReplicaId(3), before);
        order.replace(&members(&[1, 2, 4]), Duration::ZERO);
        assert!(!order.may_settle(), "neither 2 nor 4 has what 3 has");
        order.acked(ReplicaId(4), before);
        assert!(order.may_settle());
        let number = change(&mut order, 0);
        order.acked(ReplicaId(4), number);
        assert!(!order.counts(number), "2 and 3 do not have it");
        order.settle();
        assert!(order.counts(number));
        assert!(!order.links.contains_key(&ReplicaId(3)));
    };
    assert_eq!(run(Setting::default(), steps).failure, None);
    let planted = "mirror: only the newest set counts";
    assert!(run(Setting { planted, ..Setting::default() }, steps).failure.is_some());
}

#[test]
fn a_replica_that_leaves_and_returns_at_once_has_one_thread() {
    let mut order = leader(&[1, 2, 3]);
    let give = |order: &mut Order, replicas: &[u64]| {
        let new = order.replace(&members(replicas), Duration::ZERO);
        order.acked(ReplicaId(2), order.last);
        assert!(order.may_settle());
        order.settle();
        new
    };
    give(&mut order, &[1, 2]);
    assert_eq!(give(&mut order, &[1, 2, 3]), [], "its thread has not noticed that it was gone");
    assert!(order.next_attempt(ReplicaId(3)).is_some());

    give(&mut order, &[1, 2]);
    assert!(order.next_attempt(ReplicaId(3)).is_none());
    assert_eq!(give(&mut order, &[1, 2, 3]), [ReplicaId(3)]);
}

/// A node that ran alone gets a second one, which has to fetch all that it stored.
#[test]
fn nobody_waits_until_a_new_replica_is_brought_up() {
    let mut order = leader(&[1]);
    order.replace(&members(&[1, 2]), Duration::ZERO);
    let number = change(&mut order, 0);
    assert!(order.counts(number) && !order.may_settle());
    order.acked(ReplicaId(2), number);
    assert!(order.may_settle());
    let next = change(&mut order, 0);
    assert!(!order.counts(next), "both replicas have a say");
    order.acked(ReplicaId(2), next);
    assert!(order.counts(next));
}

#[test]
fn changes_are_kept_without_limit_only_for_whom_others_wait() {
    let mut order = leader(&[1, 2, 3]);
    for _ in 0..110 {
        change(&mut order, 1 << 20);
    }
    assert!(order.links.values().all(|link| link.follows && link.queue.len() == 110));
    order.acked(ReplicaId(2), order.last);
    change(&mut order, 1);
    let follows = [2, 3].map(|replica| order.links[&ReplicaId(replica)].follows);
    assert_eq!(follows, [true, false], "replica 3 is brought up by copying");
    assert!(order.links[&ReplicaId(3)].queue.is_empty());
}

#[test]
fn a_long_queue_is_kept_while_its_changes_are_recent() {
    let mut order = leader(&[1, 2, 3]);
    let mut follows_at = |seconds, bytes| {
        order.note_time(Duration::from_secs(seconds));
        let number = change(&mut order, bytes);
        order.acked(ReplicaId(2), number);
        order.links[&ReplicaId(3)].follows
    };
    assert!(follows_at(10, 80 << 20));
    assert!(follows_at(11, 1) && follows_at(12, 1) && follows_at(13, 1));
    assert!(!follows_at(14, 1));
}

#[test]
fn the_end_is_final_and_its_first_reason_stays() {
    let mut order = leader(&[1, 2, 3]);
    order.begin().unwrap();
    order.end(Ended::Fenced { epoch: 4 });
    order.end(Ended::Stopped);
    assert!(!order.is_still(), "a change is on its way");
    order.done(None, Vec::new());
    assert!(order.is_still());
    assert!(order.begin().unwrap_err().to_string().contains("epoch 4"));
    assert!(order.begin_everywhere(1, Vec::new()).is_err());
}

#[test]
fn the_epoch_of_the_contents_decides_before_the_position() {
    let reach = |epoch, position, sound| Reach { epoch, position: Some(position), sound };
    let mut found =
        [reach(2, 10, true), reach(1, 99, true), reach(2, 10, false), reach(2, 9, true)];
    found.sort_unstable();
    let order = [reach(1, 99, true), reach(2, 9, true), reach(2, 10, false), reach(2, 10, true)];
    assert_eq!(found, order);
    assert!(Reach { epoch: 2, position: None, sound: true } < reach(2, 0, false));
}

#[test]
fn a_set_has_no_node_or_replica_twice() {
    let member = |(node, id)| Member { node, id: ReplicaId(id), address: String::new() };
    for third in [(3, 1), (3, 2), (1, 3)] {
        assert!(ReplicaSet::new(&[(1, 1), (2, 2), third].map(member)).is_err());
    }
}
