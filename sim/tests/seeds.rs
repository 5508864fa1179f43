//! Seeds that once broke an invariant, some more, and as many fresh ones as there is time for; and that a seed is a
//! history.

use std::collections::BTreeSet;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::str::FromStr;
use std::time::{Duration, Instant};

use thetis_sim::{
    Outcome, REGROUP_FAULTS, Setting, Summary, cluster, links, play, play_cut_regrouping,
    play_many, play_regrouping, seeds, tables,
};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;

/// Seeds that broke an invariant when they were fresh. A change of the simulation makes other histories of them;
/// what each found has a test of its own where it was fixed.
const KEPT: [(u64, &str); 12] = [
    (15, "a file was called damaged whose last cut had not become durable"),
    (62, "an index record that a late write put back was called damage"),
    (219, "pages of a failed flush were believed by the next process"),
    (264, "an object came after its run was forgotten"),
    (1161, "a file that could not be removed stood before a hole"),
    (1173, "an index record of a replaced owner was called damage"),
    (1243, "a reader did not find what was moved to objects under it"),
    (1583, "what a failed flush had lost was forgotten, though it was handed over"),
    (157_317_282_654_672, "a form that a replaced owner merged late was called missing"),
    (157_317_282_654_697, "a file that ended with filler was taken for one that had lost frames"),
    (200_133, "an object was named after it had been given back as abandoned"),
    (39_067_736_268_515, "a merge wrote a head for a log that its stream had dropped"),
];

/// A kind of history, and its name.
type Kind = (fn(Setting) -> Outcome, &'static str);
const NODE: Kind = (play, "node");
const CLUSTER: Kind = (cluster::play, "cluster");
const COORDINATORS: Kind = (cluster::play_coordinators, "coordinators");
const PULSAR: Kind = (cluster::play_pulsar, "pulsar");
const MOVES: Kind = (cluster::play_moves, "moves");
const TABLES: Kind = (tables::play, "tables");
const LINKS: Kind = (links::play, "links");
const REGROUPING: Kind = (play_regrouping, "regrouping");
const EMPTY_NODES: Kind = (cluster::play_empty_nodes, "empty-nodes");
const KINDS: [Kind; 9] =
    [NODE, CLUSTER, COORDINATORS, PULSAR, MOVES, TABLES, LINKS, REGROUPING, EMPTY_NODES];

/// The kind that `THETIS_SIM_KIND` names; one node without it.
fn chosen_kind() -> Kind {
    let Ok(name) = std::env::var("THETIS_SIM_KIND") else { return NODE };
    let kind = KINDS.into_iter().find(|(_, known)| *known == name);
    kind.unwrap_or_else(|| panic!("no kind {name}; choose from {:?}", KINDS.map(|(_, it)| it)))
}

fn number<T: FromStr>(name: &str) -> Option<T> {
    std::env::var(name).ok()?.parse().ok()
}

fn recorded(seed: u64) -> Setting {
    Setting { seed, is_recorded: true, ..Setting::default() }
}

/// Plays what `next` gives on all processors.
fn play_all((play, kind): Kind, next: impl Fn() -> Option<u64> + Sync) {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let tell = |seed, outcome: &Outcome| {
        if let Some(failure) = &outcome.failure {
            println!("seed {seed}: {failure}");
        }
    };
    let summary: Summary = play_many(play, threads, next, tell);
    println!("{summary}");
    if let Some(seed) = summary.failures.keys().next() {
        panic!(
            "THETIS_SIM_KIND={kind} THETIS_SIM_SEED={seed} cargo test -p thetis-sim one_seed -- --ignored --nocapture"
        );
    }
}

#[test]
fn no_seed_breaks_an_invariant() {
    let kept = KEPT.iter().map(|(seed, _)| *seed);
    kept.for_each(|seed| assert_eq!(play(recorded(seed)).failure, None, "seed {seed}"));
    play_all(NODE, seeds(1, 4));
}

#[test]
fn no_seed_breaks_an_invariant_in_a_cluster() {
    play_all(CLUSTER, seeds(1, 11));
}

#[test]
#[ignore = "ci: nightly"]
fn no_further_seed_breaks_an_invariant() {
    play_all(NODE, seeds(4, 61));
    play_all(COORDINATORS, seeds(7, 13));
    play_all(CLUSTER, seeds(11, 31));
}

#[test]
fn no_seed_breaks_a_promise_of_coordinators() {
    play_all(COORDINATORS, seeds(1, 7));
}

#[test]
fn no_seed_breaks_a_promise_while_partitions_move() {
    play_all(MOVES, seeds(0, cluster::MOVE_KINDS));
    // A move closes Pulsar's producers, and their order must be the seed's too.
    let fingerprint = || cluster::play_moves(Setting { seed: 4, ..Setting::default() }).fingerprint;
    assert_eq!(fingerprint(), fingerprint());
}

#[test]
fn no_seed_breaks_a_promise_while_journals_regroup() {
    let mut regrouped = [0, 0];
    for seed in 0..8 {
        let outcome = play_regrouping(Setting { seed, ..Setting::default() });
        assert_eq!(outcome.failure, None, "seed {seed}");
        regrouped[usize::from(seed % 2 == 0)] += outcome.counts.get("regrouped").unwrap_or(&0);
    }
    assert!(!regrouped.contains(&0), "on one node, and in a cluster: {regrouped:?}");
}

#[test]
fn a_regrouping_outlasts_a_loss_of_power_and_each_planted_fault_is_found() {
    let first_failure = |planted| {
        let play = |seed| play_cut_regrouping(Setting { seed, planted, ..Setting::default() });
        (0..400).find_map(|seed| Some((seed, play(seed).failure?)))
    };
    assert_eq!(first_failure(""), None);
    for planted in REGROUP_FAULTS {
        let (seed, failure) =
            first_failure(planted).unwrap_or_else(|| panic!("not found: {planted}"));
        println!("{planted}\n    seed {seed}: {:.150}", failure.lines().nth(1).unwrap_or(&failure));
    }
}

#[test]
fn no_seed_breaks_a_promise_of_links() {
    play_all(LINKS, seeds(0, 40));
    // A skip ends inside a batch while a transaction is open.
    play_all(LINKS, seeds(68_804_418_400_879, 68_804_418_400_880));
}

#[test]
#[ignore = "ci: nightly"]
fn every_fault_planted_in_links_is_found() {
    for planted in links::FAULTS {
        let play = |seed, planted| links::play(Setting { seed, planted, ..Setting::default() });
        let found = (0..200).find_map(|seed| Some((seed, play(seed, planted).failure?)));
        let (seed, failure) = found.unwrap_or_else(|| panic!("not found: {planted}"));
        println!("{planted}\n    seed {seed}: {:.150}", failure.lines().nth(1).unwrap_or(&failure));
        assert!(failure.contains("sim/src/links"), "the judge has not noticed: {failure}");
        assert_eq!(play(seed, "").failure, None, "seed {seed} without a planted fault");
    }
}

#[test]
fn no_seed_breaks_a_promise_of_tables() {
    play_all(TABLES, seeds(2, 3));
    let play = || tables::play(Setting { seed: 1, ..Setting::default() });
    let (one, other) = (play(), play());
    assert_eq!((one.failure, one.fingerprint), (None, other.fingerprint));
}

#[test]
#[ignore = "ci: nightly"]
fn every_fault_planted_in_tables_is_found() {
    let mut passed = BTreeSet::new();
    for planted in tables::FAULTS {
        let play = |seed, planted| tables::play(Setting { seed, planted, ..Setting::default() });
        let found = (1..200).step_by(2).find_map(|seed| Some((seed, play(seed, planted).failure?)));
        let (seed, failure) = found.unwrap_or_else(|| panic!("not found: {planted}"));
        println!("{planted}\n    seed {seed}: {:.150}", failure.lines().nth(1).unwrap_or(&failure));
        assert!(failure.contains("sim/src/tables"), "no reader has noticed: {failure}");
        if passed.insert(seed) {
            assert_eq!(play(seed, "").failure, None, "seed {seed} without a planted fault");
        }
    }
}

/// With an odd `THETIS_SIM_SEED` the topic is compacted.
#[test]
#[ignore = "ci: nightly"]
fn the_files_of_tables_stay_bounded_for_a_day() {
    let seed = number("THETIS_SIM_SEED").unwrap_or(0);
    assert_eq!(tables::play_day(Setting { seed, ..Setting::default() }).failure, None);
}

/// `THETIS_SIM_NODES` says how many.
#[test]
fn nodes_form_balance_and_lose_a_rack() {
    let nodes: u32 = number("THETIS_SIM_NODES").unwrap_or(6);
    let seed = number("THETIS_SIM_SEED").unwrap_or(1);
    // Each node follows each other one. A hundred nodes take about 3 000 steps for each pair.
    let steps_max = Some(30_000 * u64::from(nodes).pow(2));
    let outcome = cluster::play_racks(Setting { seed, steps_max, ..Setting::default() }, nodes);
    println!("{:?}, {} steps, {:?}", outcome.elapsed, outcome.steps, outcome.counts);
    assert_eq!(outcome.failure, None);
}

#[test]
fn an_idle_node_reads_no_more_in_a_larger_cluster() {
    let nodes: u32 = number("THETIS_SIM_NODES").unwrap_or(12);
    let steps_max = Some(30_000 * u64::from(nodes).pow(2).max(100));
    let seed = number("THETIS_SIM_SEED").unwrap_or(1);
    let outcome = cluster::play_idle(Setting { seed, steps_max, ..Setting::default() }, nodes);
    assert_eq!(outcome.failure, None);
}

#[test]
fn a_seed_gives_the_same_history_twice() {
    for (seed, (play, _)) in
        (1..).zip([NODE, NODE, NODE, NODE, NODE, CLUSTER, CLUSTER, COORDINATORS])
    {
        let (one, other) = (play(recorded(seed)), play(recorded(seed)));
        let differs = one.trace.iter().zip(&other.trace).position(|(one, other)| one != other);
        if let Some(at) = differs {
            let around = at.saturating_sub(10)..=at;
            panic!("seed {seed}, step {at}:\n{:#?}\n{:#?}", &one.trace[around], other.trace[at]);
        }
        assert_eq!(one.fingerprint, other.fingerprint, "seed {seed}");
    }
}

/// `THETIS_SIM_MINUTES` says for how long, `THETIS_SIM_FIRST` which seed is the first.
#[test]
#[ignore = "takes as long as it is told to: cargo xtask experiment seeds"]
#[expect(clippy::disallowed_methods, reason = "how long to play is real time")]
fn fresh_seeds() {
    let time = Duration::from_secs(60 * number::<u64>("THETIS_SIM_MINUTES").unwrap_or(1));
    // Far from those of every other run.
    let first = number("THETIS_SIM_FIRST").unwrap_or_else(|| RandomState::new().hash_one(0) >> 16);
    println!("from seed {first} on, for {} minutes", time.as_secs() / 60);
    let (began, next) = (Instant::now(), seeds(first, u64::MAX));
    play_all(chosen_kind(), || next().filter(|_| began.elapsed() < time));
}

/// `THETIS_SIM_SEED` says which; prints the last `THETIS_SIM_LINES` of its history.
#[test]
#[ignore = "shows the history of one seed"]
fn one_seed() {
    let (play, _) = chosen_kind();
    // Only on request: the values of some log lines are read under locks, which gives the seed another history.
    if let Ok(level) = std::env::var("THETIS_SIM_LOG") {
        let level: LevelFilter = level.parse().expect("THETIS_SIM_LOG is a level, such as warn");
        let time: fn(&mut Writer<'_>) -> fmt::Result =
            |out| write!(out, "{:>12.6}", thetis_types::schedule::elapsed().as_secs_f64());
        tracing_subscriber::fmt().with_max_level(level).with_timer(time).with_ansi(false).init();
    }
    let outcome = play(recorded(number("THETIS_SIM_SEED").expect("THETIS_SIM_SEED is a number")));
    let lines = number("THETIS_SIM_LINES").unwrap_or(100_usize);
    let tail = outcome.trace.len().saturating_sub(lines);
    outcome.trace[tail..].iter().for_each(|line| println!("{line}"));
    println!("{:?} {:?}", outcome.elapsed, outcome.counts);
    assert_eq!(outcome.failure, None);
}
