//! Who gets which entry, in each mode.

use super::*;

const A: ConsumerId = ConsumerId(1);
const B: ConsumerId = ConsumerId(2);

fn entry(start: u64, count: u64) -> OffsetRange {
    OffsetRange::at(Offset(start), count)
}

fn delivery(mode: Mode) -> Delivery {
    let mut delivery = Delivery::new(mode, Offset(0));
    for (id, name) in [(A, "a"), (B, "b")] {
        delivery.join(id, Consumer { name: name.into(), ..Consumer::default() }, Offset(0));
        delivery.permit(id, 10);
    }
    delivery
}

#[test]
fn one_gets_everything_and_the_next_begins_at_the_mark() {
    let mut delivery = delivery(Mode::One(0));
    assert_eq!(delivery.offer(entry(0, 1), 0, 1), Some(Given { to: A, refusals: 0 }));
    assert_eq!(delivery.offer(entry(1, 3), 0, 3).map(|given| given.to), Some(A));
    assert_eq!(delivery.figures(A), (6, 2));
    delivery.finish(Offset(0));
    delivery.leave(A, Offset(1));
    assert_eq!((delivery.active(), delivery.wanted()), (Some(B), Some(Offset(1))));
    delivery.offer(entry(1, 3), 0, 3);
    delivery.refuse(B, Some(&[Offset(1)]), Offset(1));
    assert_eq!(delivery.wanted(), Some(Offset(1)), "in order, so all of it again");
}

#[test]
fn anyone_who_has_room_takes_turns_and_refusals_are_counted() {
    let mut delivery = delivery(Mode::Any);
    let to: Vec<_> = (0..4).map(|at| delivery.offer(entry(at, 1), 0, 1).unwrap().to).collect();
    assert_eq!(to, [A, B, A, B]);
    delivery.refuse(A, Some(&[Offset(2)]), Offset(0));
    assert_eq!(delivery.wanted(), Some(Offset(2)));
    assert_eq!(delivery.offer(entry(2, 1), 0, 1), Some(Given { to: A, refusals: 1 }));
    delivery.leave(A, Offset(0));
    assert_eq!(delivery.wanted(), Some(Offset(0)));
    assert_eq!(delivery.offer(entry(0, 1), 0, 1), Some(Given { to: B, refusals: 0 }));
    assert_eq!(delivery.offer(entry(2, 1), 0, 1), Some(Given { to: B, refusals: 1 }));
    assert_eq!(delivery.wanted(), Some(Offset(4)));
}

#[test]
fn nobody_gets_more_than_there_is_room_for() {
    let mut delivery = delivery(Mode::Any);
    delivery.offer(entry(0, 30), 0, 30);
    delivery.offer(entry(30, 30), 0, 30);
    assert_eq!(delivery.wanted(), None);
    delivery.permit(A, 21);
    assert_eq!(delivery.wanted(), Some(Offset(60)));
}

#[test]
fn a_consumer_at_its_limit_is_passed_over_until_it_finishes_an_entry() {
    let mut delivery = delivery(Mode::Any);
    delivery.limit_consumer(A, 1);
    let to: Vec<_> = (0..3).map(|at| delivery.offer(entry(at, 1), 0, 1).unwrap().to).collect();
    assert_eq!(to, [A, B, B]);
    delivery.refuse(A, Some(&[Offset(1)]), Offset(0));
    assert_eq!(delivery.consumer_of(Offset(1)), Some(B), "only its own consumer refuses it");
    delivery.finish_until(Offset(1));
    assert_eq!(delivery.next_taker(0), Some(A));
}

#[test]
fn what_is_postponed_comes_when_it_is_due() {
    let mut delivery = delivery(Mode::Any);
    delivery.postpone(entry(0, 1), 0, 50);
    assert_eq!((delivery.pass_time(49), delivery.wanted()), (Some(50), Some(Offset(1))));
    assert_eq!((delivery.pass_time(50), delivery.wanted()), (None, Some(Offset(0))));
}

#[test]
fn delayed_entries_hold_up_no_other_and_come_when_they_are_due() {
    let mut delivery = delivery(Mode::ByKey);
    let count = UNFINISHED_MAX as u64 + 1;
    (0..count).for_each(|at| delivery.delay(entry(at, 1), 1_000_000 - at.cast_signed()));
    assert_eq!((delivery.pass_time(0), delivery.wanted()), (Some(800_000), Some(Offset(count))));
    assert_eq!(delivery.pass_time(800_001), Some(800_002));
    for at in [count - 2, count - 1] {
        assert_eq!(delivery.wanted(), Some(Offset(at)));
        delivery.end_delay(entry(at, 1), 0);
        assert!(delivery.offer(entry(at, 1), 0, 1).is_some());
    }
    assert_eq!(delivery.wanted(), Some(Offset(count)));
    delivery.finish_delayed(entry(0, count - 5));
    assert_eq!(delivery.delayed_count(), 3);
}

#[test]
fn the_rest_of_an_entry_waits_when_a_part_has_left() {
    let mut delivery = delivery(Mode::Any);
    delivery.offer(entry(0, 6), 0, 6);
    delivery.refuse(A, None, Offset(0));
    delivery.pass(entry(0, 2));
    assert_eq!(delivery.offer(entry(2, 1), 0, 1), Some(Given { to: B, refusals: 1 }));
    assert_eq!(delivery.end_of(Offset(2)), Some(Offset(3)));
    assert_eq!(delivery.end_of_waiting(Offset(3)), Some(Offset(6)));
    delivery.pass(entry(1, 5));
    assert_eq!(delivery.wanted(), Some(Offset(6)));
}

#[test]
fn ranges_of_keys_go_to_whoever_wants_them() {
    let mut delivery = Delivery::new(Mode::ByKey, Offset(0));
    for (id, keys) in [(A, (0, 9)), (B, (10, 19))] {
        let consumer = Consumer { keys: vec![keys], ..Consumer::default() };
        delivery.join(id, consumer, Offset(0));
        delivery.permit(id, 10);
    }
    assert_eq!(delivery.offer(entry(0, 1), 9, 1).map(|given| given.to), Some(A));
    assert_eq!(delivery.offer(entry(1, 1), 10, 1).map(|given| given.to), Some(B));
    assert_eq!(delivery.offer(entry(2, 1), 20, 1), None, "nobody wants it");
}
