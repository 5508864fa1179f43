//! Random histories give the same observations on Apache Pulsar and on Thetis, and those of both protocols on one topic
//! agree with a model (`docs/conformance/pulsar-histories.md`).

use crate::histories::{Histories, apache_pulsar};

const FLAGS: [&str; 1] = ["--maintenance-interval=500ms"];
/// The default retention keeps no message, as that of Apache Pulsar.
const LIKE_PULSAR: [&str; 2] = [FLAGS[0], "--topic-retention=1m"];

#[test]
#[ignore = "ci: nightly, pulsar-broker"]
fn fixed_histories_agree_with_pulsar_and_planted_faults_are_found() {
    let (_broker, apache) = apache_pulsar();
    Histories { nodes: 1, seed: 1, times: 40 }
        .play(&LIKE_PULSAR, &["pulsar", &apache, "--planted"]);
}

#[test]
#[ignore = "ci: slow"]
fn fixed_histories_agree_with_the_model_and_planted_faults_are_found() {
    Histories { nodes: 1, seed: 1, times: 40 }.play(&FLAGS, &["mixed", "--planted"]);
}

#[test]
#[ignore = "ci: nightly"]
fn fixed_histories_agree_with_the_model_through_failovers() {
    Histories { nodes: 3, seed: 101, times: 16 }.play(&FLAGS, &["mixed"]);
}

#[test]
#[ignore = "ci: slow"]
fn histories_that_have_found_a_fault_agree_with_the_model() {
    // A producer's batches are trimmed after a kill; a topic with a view grows; a subscription is reset into a trimmed batch;
    // another one begins behind an open transaction; a trim removes the start of a backlog.
    for seed in [1061, 1089, 2416, 2607, 3526] {
        Histories { nodes: 1, seed, times: 1 }.play(&FLAGS, &["mixed"]);
    }
}

#[test]
#[ignore = "run by `cargo xtask experiment histories pulsar`"]
fn fresh_histories_agree_with_pulsar() {
    let (_broker, apache) = apache_pulsar();
    Histories::fresh(1000).play(&LIKE_PULSAR, &["pulsar", &apache]);
}

#[test]
#[ignore = "run by `cargo xtask experiment histories mixed`"]
fn fresh_histories_agree_with_the_model() {
    Histories::fresh(1000).play(&FLAGS, &["mixed"]);
}
