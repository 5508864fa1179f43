//! Pulsar's schemas get the answers of Apache Pulsar (`docs/conformance/pulsar-schemas.md`). `schema_histories.py` plays and
//! judges the histories.

use thetis_e2e::repository;

use crate::histories::{self, Histories, apache_pulsar};

fn recorded() -> String {
    format!("--recorded={}", repository().join("tests/clients/pulsar/schema-answers.txt").display())
}

#[test]
#[ignore = "ci: slow"]
fn histories_get_the_recorded_answers_of_apache_pulsar() {
    histories::run("histories.py", &["schemas", &recorded()], 1, &[]);
}

#[test]
fn clients_use_large_and_concurrent_versions_across_a_restart() {
    histories::run("pulsar_schemas.py", &[], 1, &[]);
}

#[test]
#[ignore = "run by `cargo xtask experiment histories schemas`"]
fn fresh_histories_agree_with_the_broker() {
    let (_broker, apache) = apache_pulsar();
    let recorded = std::env::var_os("THETIS_RECORD").map(|_| recorded());
    let mut arguments = vec!["schemas", &apache];
    arguments.extend(recorded.as_deref());
    Histories::fresh(300).play(&[], &arguments);
}
