//! `cargo xtask test`: installs what is needed, runs every check and test in an order that fails fast
//! on what is cheap, and goes on after failures so that one run shows all of them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread::{self, JoinHandle};

use anyhow::{Context as _, Result};

use crate::count::Count;
use crate::{command, package, spec, tidy, tools};

/// The test that starts the release binary.
const END_TO_END: [&str; 2] = ["--test", "e2e"];
/// A small example. With it, rustdoc compiles all dependencies with the features that tests ask for, as clippy does just
/// before, so that none is compiled twice.
const AN_EXAMPLE: [&str; 2] = ["--example", "seed"];
/// The crate that simulates. Built with the others it would put its scheduler into all of them.
const SIMULATION: &str = "thetis-sim";
/// Its tests, a file each.
const SIMULATED: &str = "sim/tests";
/// The crate whose binary is the server.
const SERVER: &str = "thetis-cli";
/// What the random inputs of property tests are drawn from, so that one commit passes or fails the
/// same way everywhere. Fresh inputs: CONTRIBUTING.md.
const PROPERTY_SEED: &str = "20261201";
/// How long the list of known vulnerabilities may take to come.
const ADVISORY_SECONDS_MAX: &str = "120";

/// Runs everything; true when nothing failed.
pub(crate) fn run(repository: &Path) -> Result<bool> {
    tools::install(repository)?;
    let vulnerabilities = fetch_advisories(repository);
    let mut count = Count::default();
    count.step("tidy", tidy::run(repository)?);
    let mut step = |name: &str, cargo: &mut Command| {
        let passed = command::run(cargo).inspect_err(|error| eprintln!("{error:#}")).is_ok();
        count.step(name, passed);
    };
    step("fmt", cargo(repository).args(["fmt", "--all", "--check"]));
    step("ruff", &mut tools::ruff(repository));
    let deny = ["check", "bans", "licenses", "sources"];
    step("cargo-deny bans, licenses, sources", deny_command(repository).args(deny));
    advisories(repository, vulnerabilities, &mut count);
    let mut units = cargo_test(repository);
    units.args(["--exclude", SIMULATION, "--no-fail-fast"]);
    if std::env::var_os("PROPTEST_RNG_SEED").is_none() {
        units.env("PROPTEST_RNG_SEED", PROPERTY_SEED);
    }
    tests(&mut units, "cargo test", &mut count)?;
    tests(simulation(repository)?.arg("--nocapture"), "simulation", &mut count)?;
    let is_built = build_end_to_end(repository, &mut count);
    thread::scope(|scope| {
        let checks = scope.spawn(|| slow_checks(repository));
        if is_built {
            tests(&mut end_to_end_tests(repository), "end-to-end tests", &mut count)?;
        }
        for (name, passed) in checks.join().expect("running commands does not panic") {
            count.step(name, passed);
        }
        anyhow::Ok(())
    })?;
    Ok(count.conclude())
}

/// Clippy, rustdoc and the specification, and whether each passed. They take the processor time that the end-to-end tests
/// leave while they wait.
fn slow_checks(repository: &Path) -> Vec<(&'static str, bool)> {
    // On Linux a priority belongs to one thread and to what that starts.
    if let Ok(thread) = fs::read_link("/proc/thread-self") {
        let _ = command::output(Command::new("renice").args(["19", "-p"]).args(thread.file_name()));
    }
    // First, so that the tests have begun when clippy locks the build directory.
    let specified = spec::run(repository).inspect_err(|error| eprintln!("{error:#}"));
    let mut steps = vec![("specification", specified.unwrap_or(false))];
    let mut step = |name, cargo: &mut Command| {
        steps.push((
            name,
            command::output(cargo).inspect_err(|error| eprintln!("{error:#}")).is_ok(),
        ));
    };
    for targets in [["--all-targets"].as_slice(), &END_TO_END] {
        let mut clippy = cargo(repository);
        clippy.args(["clippy", "--workspace"]).args(targets).args(["--", "-D", "warnings"]);
        step("clippy", &mut clippy);
    }
    // The binary and the library share the name `thetis`, so their pages must not meet in one run.
    for (name, targets) in [
        ("rustdoc", ["--lib", "--bin", "xtask"].as_slice()),
        ("rustdoc of the binary", &["--bin", "thetis"]),
    ] {
        let mut doc = cargo(repository);
        doc.args(["doc", "--workspace", "--no-deps", "--document-private-items"]).args(targets);
        step(name, doc.args(AN_EXAMPLE).env("RUSTDOCFLAGS", "-D warnings"));
    }
    steps
}

/// Builds the release binary once, its packages, and the tests that drive it. Returns whether those can run.
fn build_end_to_end(repository: &Path, count: &mut Count) -> bool {
    let list = |()| command::output(end_to_end_tests(repository).arg("--list"));
    if let Err(error) = build_server(repository).and_then(list) {
        eprintln!("{error:#}");
        count.fail("release build and end-to-end tests");
        return false;
    }
    let packed = package::make(repository).inspect_err(|error| eprintln!("{error:#}"));
    count.step("packages", packed.is_ok());
    true
}

/// Builds the binary that the end-to-end tests start and that the packages hold. It needs nothing of the system it
/// runs on, not even the C library. The flag is given to the binary alone, so that its dependencies are those of
/// `cargo build --release`.
pub(crate) fn build_server(repository: &Path) -> Result<()> {
    let mut cargo = cargo(repository);
    cargo.args(["rustc", "--release", "--package", SERVER, "--bin", "thetis"]);
    command::run(cargo.args(["--", "-C", "target-feature=+crt-static"]))
}

/// The end-to-end tests, ready for further arguments of the test runner.
pub(crate) fn end_to_end_tests(repository: &Path) -> Command {
    let mut cargo = cargo_test(repository);
    cargo.args(["--exclude", SIMULATION]).args(END_TO_END).args(["--", "--test-threads=1"]);
    cargo
}

/// The tests inside the crates, ready for further arguments of the test runner.
pub(crate) fn unit_tests(repository: &Path) -> Command {
    let mut cargo = cargo_test(repository);
    cargo.args(["--exclude", SIMULATION, "--lib", "--"]);
    cargo
}

/// The tests of the simulation, ready for further arguments of the test runner.
pub(crate) fn simulation(repository: &Path) -> Result<Command> {
    let mut cargo = cargo_test(repository);
    for file in fs::read_dir(repository.join(SIMULATED)).context(SIMULATED)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            cargo.arg("--test").args(path.file_stem());
        }
    }
    cargo.arg("--");
    Ok(cargo)
}

/// `cargo test` of the workspace, whichever tests of it are wanted: a package alone asks other features of what
/// all depend on, and that would be compiled anew.
fn cargo_test(repository: &Path) -> Command {
    let mut cargo = cargo(repository);
    cargo.args(["test", "--workspace"]);
    cargo
}

/// Runs cargo's tests, shows them, and counts them.
fn tests(cargo: &mut Command, name: &str, count: &mut Count) -> Result<()> {
    let failed_before = count.failed();
    let succeeded = command::watch(cargo, |line| {
        println!("{line}");
        count.test_line(line);
    })?;
    // Failed tests are in the runner's summaries; what did not build has none.
    if !succeeded && count.failed() == failed_before {
        count.fail(name);
    }
    Ok(())
}

/// Begins to fetch the list of known vulnerabilities, which lives in a git repository of its own. Where packets get lost,
/// that takes until its limit, so other checks run meanwhile.
fn fetch_advisories(repository: &Path) -> JoinHandle<Result<()>> {
    let mut fetch = Command::new("timeout");
    fetch.arg(ADVISORY_SECONDS_MAX).arg(tools::cargo_deny(repository)).args(["fetch", "db"]);
    fetch.current_dir(repository);
    thread::spawn(move || command::run(&mut fetch))
}

/// Known vulnerabilities of our dependencies. Where their list cannot be reached, this is not checked, and the last lines
/// say so.
fn advisories(repository: &Path, fetched: JoinHandle<Result<()>>, count: &mut Count) {
    if let Err(error) = fetched.join().expect("running a command does not panic") {
        eprintln!("{error:#}");
        count.skip("advisories: the RustSec database cannot be reached from here");
        return;
    }
    let check = deny_command(repository).args(["--offline", "check", "advisories"]).status();
    count.step("cargo-deny advisories", check.is_ok_and(|status| status.success()));
}

fn deny_command(repository: &Path) -> Command {
    let mut command = Command::new(tools::cargo_deny(repository));
    command.arg("--workspace").current_dir(repository);
    command
}

/// The cargo that runs us, in the repository.
fn cargo(repository: &Path) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(repository);
    command
}
