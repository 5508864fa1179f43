//! `cargo xtask ci`: the stages that follow `cargo xtask test`. Owns which tests belong to which stage, and what runs
//! beside what:
//!
//! ```text
//! build     install     e2e, bench     packages
//!           sim         lint           spec
//! ```
//!
//! The lower row only computes, at the lowest priority: it takes the processor time that the upper row leaves while it
//! waits. No test that waits in real time may run there.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;

use anyhow::{Context as _, Result, ensure};

use crate::compile::{self, BENCH, SIMULATION, TestBinary};
use crate::needs::{self, Need};
use crate::report::Report;
use crate::runner::{self, Test};
use crate::spec::Extent;
use crate::{command, lint, package, size, spec, tools};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Size,
    Lint,
    EndToEnd,
    Packages,
    Bench,
    Simulation,
    Specification,
    /// Runs only if it is named.
    Nightly,
}

const STAGES: [(&str, Stage); 8] = [
    ("size", Stage::Size),
    ("lint", Stage::Lint),
    ("e2e", Stage::EndToEnd),
    ("packages", Stage::Packages),
    ("bench", Stage::Bench),
    ("sim", Stage::Simulation),
    ("spec", Stage::Specification),
    ("nightly", Stage::Nightly),
];

/// The stage that runs a test; `None` if `cargo xtask test` does.
fn stage_of(test: &Test<'_>) -> Option<Stage> {
    if test.needs.contains(&Need::Nightly) {
        Some(Stage::Nightly)
    } else if test.needs.contains(&Need::Packages) {
        Some(Stage::Packages)
    } else if test.binary.package == SIMULATION {
        Some(Stage::Simulation)
    } else if !test.needs.is_empty() {
        Some(Stage::EndToEnd)
    } else {
        (test.binary.package == BENCH).then_some(Stage::Bench)
    }
}

/// Runs the stages with these names, or all but `nightly`. It goes on after failures. True if they pass.
pub(crate) fn run(repository: &Path, names: &[&str]) -> Result<bool> {
    let stage = |name: &&str| {
        let found = STAGES.iter().find(|(known, _)| known == name).map(|(_, stage)| *stage);
        let known = STAGES.map(|(known, _)| known).join(", ");
        found.with_context(|| format!("there is no stage {name}, only {known}"))
    };
    let stages = match names {
        [] => STAGES.iter().map(|(_, stage)| *stage).filter(|it| *it != Stage::Nightly).collect(),
        _ => names.iter().map(stage).collect::<Result<_>>()?,
    };
    let run = Run { repository, stages, report: Report::new() };
    run.all();
    Ok(run.report.conclude())
}

struct Run<'a> {
    repository: &'a Path,
    stages: Vec<Stage>,
    report: Report,
}

impl Run<'_> {
    fn has(&self, stage: Stage) -> bool {
        self.stages.contains(&stage)
    }

    fn starts_servers(&self) -> bool {
        self.has(Stage::EndToEnd) || self.has(Stage::Nightly) || self.has(Stage::Packages)
    }

    fn all(&self) {
        if self.has(Stage::Size) {
            self.report.check("size", || size::check(self.repository));
        }
        // Before the tests: building those puts the server that is not static back into its place.
        let build = || compile::server_of_stages(self.repository);
        let server =
            self.starts_servers().then(|| self.report.step("build server", build)).flatten();
        let binaries = self.build_tests().unwrap_or_default();
        thread::scope(|scope| {
            if self.has(Stage::Simulation) {
                scope.spawn(|| {
                    lower_priority();
                    self.report.step("sim", || self.tests(Stage::Simulation, &binaries, None));
                });
            }
            if !binaries.is_empty() {
                self.install(&binaries);
            }
            // Not before: the linters install some of the same tools.
            let linters = scope.spawn(|| {
                lower_priority();
                self.lint();
                scope.spawn(|| self.specification());
            });
            for (name, stage) in [("e2e", Stage::EndToEnd), ("nightly", Stage::Nightly)] {
                if let Some(server) = server.as_deref().filter(|_| self.has(stage)) {
                    self.report.step(name, || self.tests(stage, &binaries, Some(server)));
                }
            }
            if self.has(Stage::Bench) {
                self.report.step("bench", || self.tests(Stage::Bench, &binaries, None));
            }
            // The tests of the packages call cargo, which must not meet the linters in the target directory.
            linters.join().expect("the linters report their failures");
            if let Some(server) = server.as_deref().filter(|_| self.has(Stage::Packages)) {
                self.report.step("packages", || {
                    package::pack(self.repository, server.to_owned(), package::Compression::Fast)?;
                    self.tests(Stage::Packages, &binaries, Some(server))
                });
            }
        });
        // Last, because its build replaces the library's examples, which other tests run.
        if self.has(Stage::Nightly) {
            self.report.step("portable", || self.portable());
        }
    }

    /// Runs the tests of the library and its storage without the calls that only Linux has.
    fn portable(&self) -> Result<()> {
        let binaries = compile::test_binaries(self.repository, compile::portable(self.repository))?;
        let tests = runner::list(&binaries)?;
        let unmarked: Vec<&Test<'_>> = tests.iter().filter(|test| test.needs.is_empty()).collect();
        runner::run(&unmarked, None, &self.report)
    }

    /// Builds the tests, if a stage has any.
    fn build_tests(&self) -> Option<Vec<TestBinary>> {
        if self
            .stages
            .iter()
            .all(|stage| matches!(stage, Stage::Size | Stage::Lint | Stage::Specification))
        {
            return None;
        }
        let cargo = compile::cargo_test(self.repository, &[]);
        self.report.step("build tests", || compile::test_binaries(self.repository, cargo))
    }

    /// Installs what the tests of the chosen stages need.
    fn install(&self, binaries: &[TestBinary]) {
        self.report.step("install", || {
            if self.starts_servers() {
                tools::python_package()?;
                tools::python_clients(self.repository)?;
            }
            let tests = runner::list(binaries)?;
            let is_chosen = |test: &&Test<'_>| stage_of(test).is_some_and(|stage| self.has(stage));
            let chosen: Vec<&Test<'_>> = tests.iter().filter(is_chosen).collect();
            needs::install(self.repository, &runner::needs_of(&chosen))
        });
    }

    fn lint(&self) {
        if self.has(Stage::Lint) {
            self.report.step("lint", || {
                lint::run(self.repository, &self.report);
                Ok(())
            });
        }
    }

    fn specification(&self) {
        if self.has(Stage::Specification) || self.has(Stage::Nightly) {
            let extent =
                if self.has(Stage::Nightly) { Extent::All } else { Extent::WithoutCounterexamples };
            self.report.check("spec", || {
                ensure!(spec::run(self.repository, extent)?, "a model did not behave as expected");
                Ok(())
            });
        }
    }

    fn tests(&self, stage: Stage, binaries: &[TestBinary], server: Option<&Path>) -> Result<()> {
        let tests = runner::list(binaries)?;
        let of_stage: Vec<&Test<'_>> =
            tests.iter().filter(|test| stage_of(test) == Some(stage)).collect();
        runner::run(&of_stage, server, &self.report)
    }
}

/// Gives this thread and all that it starts the lowest priority. On Linux a priority belongs to a thread.
fn lower_priority() {
    if let Ok(thread) = fs::read_link("/proc/thread-self") {
        // At its old priority the work is done all the same.
        let _ = command::output(Command::new("renice").args(["19", "-p"]).args(thread.file_name()));
    }
}
