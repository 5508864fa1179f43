//! `cargo xtask conformance programs`: end-to-end tests with real programs that are too large for CI. Owns their names and
//! what is installed for each; the tests are in `tests/e2e/programs.rs`.

use std::path::Path;

use anyhow::{Result, bail};

use crate::{experiment, tools};

/// Installs what a test needs into the repository's `.tools`.
type Install = fn(&Path) -> Result<()>;

/// A test's name begins with that of its program.
const PROGRAMS: [(&str, Install); 6] = [
    ("quix", tools::quix_streams),
    ("table-view", |repository| tools::pulsar(repository, "client")),
    ("flink-kafka", |repository| tools::java_program(repository, "flink")),
    ("flink-pulsar", |repository| tools::java_program(repository, "flink")),
    ("flink-link", |repository| {
        tools::kafka(repository)?;
        tools::java_program(repository, "flink")
    }),
    ("mirror-maker", |repository| {
        tools::kafka(repository)?;
        tools::java_program(repository, "mirror")
    }),
];

/// Runs the programs with these names, or all of them, one at a time. True when they pass.
pub(crate) fn run(repository: &Path, names: &[&str]) -> Result<bool> {
    let known = PROGRAMS.map(|(name, _)| name);
    if let Some(unknown) = names.iter().find(|name| !known.contains(name)) {
        bail!("there is no program {unknown}, only {}", known.join(", "));
    }
    let mut filters = Vec::new();
    for (name, install) in PROGRAMS {
        if names.is_empty() || names.contains(&name) {
            install(repository)?;
            filters.push(format!("programs::{}_", name.replace('-', "_")));
        }
    }
    experiment::run_tests(experiment::end_to_end_tests(repository)?.args(filters))
}
