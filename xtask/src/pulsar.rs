//! `cargo xtask conformance pulsar` and `experiment answers pulsar`: end-to-end tests that need parts of Apache Pulsar from
//! Maven. Owns what is installed for each; the tests are in `tests/e2e/pulsar.rs`.

use std::path::Path;

use anyhow::Result;

use crate::{experiment, tools};

/// The test that starts a real broker.
const COMPARISON: &str = "pulsar::both_answer_alike";

/// Runs all tests with Pulsar's clients. True when they pass.
pub(crate) fn conformance(repository: &Path) -> Result<bool> {
    tools::pulsar(repository, "tools")?;
    run(repository, &["pulsar::", "--skip", COMPARISON])
}

/// Sends the same commands to Apache Pulsar and to Thetis. True when they differ only as recorded.
pub(crate) fn answers(repository: &Path) -> Result<bool> {
    tools::pulsar(repository, "broker")?;
    run(repository, &[COMPARISON])
}

fn run(repository: &Path, filter: &[&str]) -> Result<bool> {
    tools::pulsar(repository, "client")?;
    experiment::run_tests(experiment::end_to_end_tests(repository)?.args(filter))
}
