//! Each rule of the cluster's protocol is needed, and the simulation of several nodes finds when it is broken. Beside
//! faults that leave a quorum, shards are served.

use thetis_sim::cluster::{
    EMPTY_NODES, FULL_DISKS, IDENTITY_RULES, INCIDENTS, MOVE_RULES, OUTAGES, SCENARIOS, Scenario,
    WRONG_CLOCKS, play_damage, play_empty_nodes, play_misnamed,
};
use thetis_sim::{Setting, play_many, seeds};
use thetis_types::thread::each;

/// Seeds in which a fault must show.
const SEEDS_MAX: u64 = 100;
/// The same for incidents, whose steps leave little to chance.
const INCIDENT_SEEDS_MAX: u64 = 10;

/// What is lost without the rule. The same seed must lose nothing with it.
fn loss(scenario: &Scenario, seeds_max: u64) -> Result<String, String> {
    let play =
        |seed, planted| scenario.play(Setting { seed, planted, ..Setting::default() }).failure;
    let broken = (1..=seeds_max).find_map(|seed| Some((seed, play(seed, scenario.fault)?)));
    let (seed, failure) = broken.ok_or("the fault is not found")?;
    match play(seed, "") {
        None => Ok(format!("seed {seed}: {:.150}", failure.lines().nth(1).unwrap_or(&failure))),
        Some(failure) => Err(format!("seed {seed} fails with the rule, too: {failure}")),
    }
}

fn assert_found(scenarios: &[Scenario], seeds_max: u64) {
    let found = each(scenarios, 2, |scenario| {
        let loss = loss(scenario, seeds_max);
        println!("{}\n    {loss:?}", scenario.rule);
        loss.is_ok()
    });
    assert!(!found.contains(&false), "see above");
}

/// The first column of the table that begins with `header`.
fn first_column<'a>(page: &'a str, header: &str) -> Vec<&'a str> {
    let rows = page.lines().skip_while(|line| !line.starts_with(header)).skip(2);
    rows.map_while(|row| Some(row.split('|').nth(1)?.trim())).collect()
}

/// The stage `nightly` shows that these scenarios can fail.
#[test]
fn moves_wrong_clocks_and_full_disks_lose_nothing() {
    for scenario in MOVE_RULES.iter().chain(&WRONG_CLOCKS).chain(&FULL_DISKS) {
        let failure = scenario.play(Setting { seed: 1, ..Setting::default() }).failure;
        assert_eq!(failure, None, "{}", scenario.rule);
    }
}

/// In some seeds, the first shard opens before the nodes have agreed on the time.
#[test]
fn a_new_shard_saves_the_time_as_soon_as_there_is_one() {
    let behind = WRONG_CLOCKS.iter().find(|it| it.rule == "all nodes start a year behind").unwrap();
    let play = |seed, planted| behind.play(Setting { seed, planted, ..Setting::default() }).failure;
    let seed =
        (1..=SEEDS_MAX).find(|seed| play(*seed, "time: the first time is not saved").is_some());
    assert_eq!(play(seed.expect("the fault is found"), ""), None);
}

#[test]
fn a_planted_fault_is_found_for_each_rule() {
    assert_found(&SCENARIOS, SEEDS_MAX);
}

#[test]
#[ignore = "ci: nightly"]
fn a_planted_fault_is_found_for_each_incident() {
    assert_found(&INCIDENTS, INCIDENT_SEEDS_MAX);
}

#[test]
#[ignore = "ci: nightly"]
fn a_planted_fault_is_found_for_each_rule_of_moves() {
    assert_found(&MOVE_RULES, SEEDS_MAX);
}

#[test]
fn a_planted_fault_is_found_for_each_rule_of_identity() {
    assert_found(&IDENTITY_RULES, INCIDENT_SEEDS_MAX);
}

#[test]
fn a_record_that_misnames_replicas_is_repaired() {
    let failures = play_many(play_misnamed, 2, seeds(5, 7), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[ignore = "ci: nightly"]
fn every_record_that_misnames_replicas_is_repaired() {
    let failures = play_many(play_misnamed, 2, seeds(0, 32), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[ignore = "ci: nightly"]
fn a_planted_fault_is_found_for_each_wrong_clock() {
    assert_found(&WRONG_CLOCKS, INCIDENT_SEEDS_MAX);
    let listed = first_column(include_str!("../README.md"), "| wrong clock |");
    assert_eq!(listed, WRONG_CLOCKS.map(|scenario| scenario.rule));
}

#[test]
#[ignore = "ci: nightly"]
fn a_planted_fault_is_found_for_each_safeguard_of_full_disks() {
    assert_found(&FULL_DISKS, INCIDENT_SEEDS_MAX);
}

#[test]
fn a_planted_fault_is_found_for_each_safeguard_of_empty_nodes() {
    assert_found(&EMPTY_NODES, INCIDENT_SEEDS_MAX);
}

#[test]
fn empty_nodes_serve_what_the_bucket_has() {
    let failures = play_many(play_empty_nodes, 2, seeds(0, 8), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[ignore = "ci: nightly"]
fn empty_nodes_lose_nothing_in_more_histories() {
    let failures = play_many(play_empty_nodes, 2, seeds(8, 48), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_quorum_is_enough() {
    let failures = OUTAGES.map(|play| play_many(play, 2, seeds(1, 5), |_, _| {}).failures);
    assert!(failures.iter().all(|it| it.is_empty()), "{failures:#?}");
}

#[test]
fn damage_on_one_node_does_not_spread() {
    let failures = play_many(play_damage, 2, seeds(1, 12), |_, _| {}).failures;
    assert!(failures.is_empty(), "{failures:#?}");
    let planted = "mirror: a leader does not check its files";
    let is_found =
        |seed| play_damage(Setting { seed, planted, ..Setting::default() }).failure.is_some();
    assert!((1..=SEEDS_MAX).any(is_found), "the fault is not found");
}

#[test]
fn the_rules_are_those_of_the_specification() {
    let rules = first_column(include_str!("../../spec/README.md"), "| rule |");
    assert_eq!(rules, SCENARIOS.map(|scenario| scenario.rule));
}

#[test]
fn the_rules_of_moves_are_those_of_the_specification() {
    let mut rules = first_column(include_str!("../../spec/README.md"), "| rule of moves |");
    // Clients notice nothing without it, because the handle of a part that has left never takes records again.
    rules.retain(|rule| *rule != "the topic is reread when a place disappears");
    assert_eq!(rules, MOVE_RULES.map(|scenario| scenario.rule));
}

#[test]
fn the_incidents_are_those_of_the_readme() {
    let incidents = first_column(include_str!("../README.md"), "| incident |");
    assert_eq!(incidents, INCIDENTS.map(|incident| incident.rule));
}
