//! Pulsar's server keeps its promises, and each fault planted in it is found.

use std::collections::BTreeSet;

use thetis_sim::cluster::{PULSAR_INCIDENTS, PULSAR_KINDS, play_pulsar};
use thetis_sim::{Outcome, PULSAR_FAULTS, Setting, play_many, seeds};

/// Histories in which a fault must show.
const HISTORIES_MAX: u64 = 30;

const README: &str = include_str!("../README.md");

/// The first of `seeds` at which a client notices the planted fault.
fn find(
    play: impl Fn(Setting) -> Outcome,
    planted: &'static str,
    mut seeds: impl Iterator<Item = u64>,
) -> u64 {
    let broken = seeds.find_map(|seed| {
        Some((seed, play(Setting { seed, planted, ..Setting::default() }).failure?))
    });
    let (seed, failure) = broken.unwrap_or_else(|| panic!("not found: {planted}"));
    println!("{planted}\n    seed {seed}: {:.150}", failure.lines().nth(1).unwrap_or(&failure));
    assert!(failure.contains("sim/src/cluster/pulsar"), "no client has noticed: {failure}");
    seed
}

fn assert_passes(play: impl Fn(Setting) -> Outcome, seed: u64) {
    let failure = play(Setting { seed, ..Setting::default() }).failure;
    assert_eq!(failure, None, "seed {seed} without a planted fault");
}

/// The first kind, seed 0, is played by the other tests.
#[test]
fn no_seed_breaks_a_promise_of_pulsar() {
    let summary = play_many(play_pulsar, 1, seeds(1, PULSAR_KINDS), |_, _| {});
    println!("{summary}");
    if let Some(seed) = summary.failures.keys().next() {
        panic!(
            "THETIS_SIM_KIND=pulsar THETIS_SIM_SEED={seed} cargo test -p thetis-sim one_seed -- --ignored --nocapture"
        );
    }
}

#[test]
fn a_seed_gives_the_same_history_of_pulsar_twice() {
    let play = || play_pulsar(Setting::default());
    let (one, other) = (play(), play());
    assert_eq!(one.failure, None);
    assert_eq!(one.fingerprint, other.fingerprint);
}

#[test]
#[ignore = "ci: nightly"]
fn every_fault_planted_in_pulsar_is_found() {
    // One node with a topic that keeps everything: it has all kinds of clients.
    let seeds = || (0..HISTORIES_MAX).map(|it| it * PULSAR_KINDS);
    let found = BTreeSet::from(PULSAR_FAULTS.map(|planted| find(play_pulsar, planted, seeds())));
    found.into_iter().for_each(|seed| assert_passes(play_pulsar, seed));
}

#[test]
fn a_planted_fault_is_found_for_each_incident_of_pulsar() {
    for incident in &PULSAR_INCIDENTS {
        let play = |setting| incident.play(setting);
        assert_passes(play, find(play, incident.fault, 0..HISTORIES_MAX));
    }
}

#[test]
fn the_readme_has_all_faults_planted_in_pulsar() {
    let random = PULSAR_FAULTS.iter().map(|fault| format!("| `{fault}` |"));
    let incidents = PULSAR_INCIDENTS.iter().map(|it| format!("| {} | `{}` |", it.rule, it.fault));
    let missing: Vec<_> = random.chain(incidents).filter(|row| !README.contains(row)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}
