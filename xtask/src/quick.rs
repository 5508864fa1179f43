//! `cargo xtask test`: the checks and tests that everybody runs. They need no root and nothing from the network but
//! package registries. It goes on after failures, so that one run shows all of them. The other stages are in `ci.rs`.

use std::path::Path;
use std::process::Command;
use std::thread;

use anyhow::ensure;

use crate::compile::{self, BENCH, SIMULATION, TestBinary};
use crate::report::Report;
use crate::runner::{self, Test};
use crate::{command, doc_tests, needs, tidy, tools};

/// Not even built here: they have stages of their own.
const EXCLUDED: [&str; 2] = [SIMULATION, BENCH];

/// Runs tidy, fmt, the examples in the docs, and all tests without a mark. True if they pass.
pub(crate) fn run(repository: &Path) -> bool {
    let report = Report::new();
    report.check("tidy", || {
        ensure!(tidy::run(repository)?, "it has findings");
        Ok(())
    });
    report.check("fmt", || {
        command::run(command::cargo(repository).args(["fmt", "--all", "--check"]))
    });
    if let Some(binaries) = prepare(repository, compile::cargo_test(repository, &EXCLUDED), &report)
    {
        thread::scope(|scope| {
            scope.spawn(|| report.check("doc tests", || doc_tests::run(repository, &EXCLUDED)));
            report.step("tests", || {
                let tests = runner::list(&binaries)?;
                let unmarked: Vec<&Test<'_>> =
                    tests.iter().filter(|test| test.needs.is_empty()).collect();
                runner::run(&unmarked, None, &report)
            });
        });
    }
    report.conclude()
}

/// Runs the tests, marked or not, whose names contain one of `filters`, and installs what they need. True if they pass.
pub(crate) fn run_some(repository: &Path, filters: &[&str]) -> bool {
    let report = Report::new();
    // Filters that name packages need only those built.
    let packages: Vec<&str> =
        filters.iter().filter_map(|filter| filter.split('/').next()).collect();
    let cargo = compile::cargo_test_of(repository, &packages).ok().flatten();
    let cargo = cargo.unwrap_or_else(|| compile::cargo_test(repository, &[]));
    if let Some(binaries) = prepare(repository, cargo, &report) {
        report.step("tests", || {
            let tests = runner::list(&binaries)?;
            let is_wanted =
                |test: &&Test<'_>| filters.iter().any(|filter| test.to_string().contains(filter));
            let wanted: Vec<&Test<'_>> = tests.iter().filter(is_wanted).collect();
            needs::install(repository, &runner::needs_of(&wanted))?;
            runner::run(&wanted, None, &report)
        });
    }
    report.conclude()
}

/// Builds the tests, and meanwhile installs the Python clients.
fn prepare(repository: &Path, cargo: Command, report: &Report) -> Option<Vec<TestBinary>> {
    thread::scope(|scope| {
        scope.spawn(|| report.step("install Python clients", || tools::python_clients(repository)));
        report.step("build tests", || compile::test_binaries(repository, cargo))
    })
}
