//! Damage on one node at a time loses nothing and is repaired, and the simulation finds when a rule for that is broken.

use thetis_sim::cluster::{
    play_changed_last_record, play_damaged_tail, play_random_damage, play_unnoticed_loss,
};
use thetis_sim::{Outcome, Setting, play_many, seeds};

/// Seeds in which a fault must show.
const SEEDS_MAX: u64 = 60;

fn assert_found(play: fn(Setting) -> Outcome, planted: &'static str) {
    let failure = |seed| play(Setting { seed, planted, ..Setting::default() }).failure;
    let failure = (1..=SEEDS_MAX).find_map(failure);
    println!("{planted}: {failure:?}");
    assert!(failure.is_some(), "{planted:?} is not found");
}

#[test]
fn random_damage_is_repaired() {
    let failures = play_many(play_random_damage, 2, seeds(1, 12), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
    assert_found(play_random_damage, "replica: nothing is scrubbed");
    assert_found(play_random_damage, "mirror: a leader reads only its own files");
}

#[test]
fn damage_in_the_last_write_is_not_taken_for_a_torn_write() {
    let failures = play_many(play_changed_last_record, 2, seeds(1, 4), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_damaged_tail_is_not_cut_off_the_others() {
    let failures = play_many(play_damaged_tail, 2, seeds(1, 6), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
    assert_found(play_damaged_tail, "replica: a damaged tail counts as torn");
}

#[test]
fn committed_bytes_that_a_leader_lacks_are_kept() {
    let failures = play_many(play_unnoticed_loss, 2, seeds(1, 3), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
    assert_found(play_unnoticed_loss, "replica: committed bytes are replaced unchecked");
}
