//! Kafka's transactions and compaction keep their promises, and each fault planted in them is found.

use thetis_sim::{KAFKA_EVERY, KAFKA_FAULTS, Setting, play, play_many, seeds};

/// Histories in which nothing may break.
const HISTORIES: u64 = 30;
/// Histories in which a fault must show.
const HISTORIES_MAX: u64 = 200;

/// `THETIS_SIM_HISTORIES` asks for more of them.
#[test]
fn committed_records_are_read_once_and_last_values_stay() {
    let asked = std::env::var("THETIS_SIM_HISTORIES").ok().and_then(|it| it.parse().ok());
    let next = seeds(0, asked.unwrap_or(HISTORIES));
    let summary = play_many(play, 1, || Some(next()? * KAFKA_EVERY), |_, _| {});
    println!("{summary}");
    if let Some(seed) = summary.failures.keys().next() {
        panic!("THETIS_SIM_SEED={seed} cargo test -p thetis-sim one_seed -- --ignored --nocapture");
    }
}

#[test]
fn a_seed_gives_the_same_transactions_twice() {
    let setting = || Setting { seed: KAFKA_EVERY, is_recorded: true, ..Setting::default() };
    assert_eq!(play(setting()).fingerprint, play(setting()).fingerprint);
}

#[test]
#[ignore = "ci: nightly"]
fn every_fault_planted_in_them_is_found() {
    for planted in KAFKA_FAULTS {
        let broken = (0..HISTORIES_MAX).map(|it| it * KAFKA_EVERY).find_map(|seed| {
            Some((seed, play(Setting { seed, planted, ..Setting::default() }).failure?))
        });
        let (seed, failure) = broken.unwrap_or_else(|| panic!("not found: {planted}"));
        println!("{planted}\n    seed {seed}: {:.150}", failure.lines().nth(1).unwrap_or(&failure));
        assert_eq!(play(Setting { seed, ..Setting::default() }).failure, None, "without the fault");
    }
}
