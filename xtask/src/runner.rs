//! Lists the tests of test binaries and runs them, each in a process of its own and several at a time. Cargo would run one
//! binary after the other, and count a test that skips itself as passed. The stages choose which tests run.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use anyhow::{Context as _, Result, bail, ensure};

use crate::compile::{END_TO_END, SERVER_ENV, SIMULATION, TestBinary};
use crate::needs::{self, Need};
use crate::report::{self, Outcome, Report};
use crate::{command, cpu};

/// Overrides how many tests run at a time.
const JOBS_ENV: &str = "THETIS_TEST_JOBS";
/// A test that takes longer is taken to hang, and is killed.
const TEST_SECONDS_MAX: &str = "1200";
/// The same for the simulation, which gets only the processor time that the other stages leave.
const SIMULATION_SECONDS_MAX: &str = "3600";
/// The exit code of `timeout` then.
const TIMED_OUT: i32 = 124;
/// What the random inputs of tests are drawn from, so that one commit gets the same inputs everywhere.
const SEED: &str = "20261201";
/// Override the seed of the property tests and of the end-to-end tests.
const SEED_ENVS: [&str; 2] = ["PROPTEST_RNG_SEED", "THETIS_E2E_SEED"];
/// Begins a line by which a test says that it left out all or a part of its work.
const SKIPPED: &str = "SKIPPED";
/// The last lines of a failed test's output that are printed. Its log has all.
const FAILURE_LINES_SHOWN: usize = 200;
/// The lines that are printed again at the end of the run, and how many of them follow the first panic.
const CAUSE_LINES: usize = 28;
const CAUSE_LINES_AFTER_PANIC: usize = 20;

/// A test that some stage runs.
#[derive(Debug)]
pub(crate) struct Test<'a> {
    pub(crate) binary: &'a TestBinary,
    name: String,
    /// Empty for a test without a mark.
    pub(crate) needs: BTreeSet<Need>,
}

impl Test<'_> {
    pub(crate) fn is_end_to_end(&self) -> bool {
        self.binary.target == END_TO_END
    }
}

impl fmt::Display for Test<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} {}", self.binary.package, self.binary.target, self.name)
    }
}

/// The tests of these binaries, without those that are ignored for another reason than a mark.
pub(crate) fn list(binaries: &[TestBinary]) -> Result<Vec<Test<'_>>> {
    let mut tests = Vec::new();
    for binary in binaries {
        let output =
            |arguments: &[&str]| command::output(Command::new(&binary.executable).args(arguments));
        let all = output(&["--list"])?;
        let ignored = output(&["--list", "--ignored"])?;
        let ignored = listed_names(&ignored);
        // A listing has no reasons. They are printed when a binary is asked to run tests that it then ignores.
        let reasons = match ignored.as_slice() {
            [] => String::new(),
            names => output(&[&["--exact", "--color=never"], names].concat())?,
        };
        for name in listed_names(&all) {
            let needs = if ignored.contains(&name) {
                let reason = ignore_reason(&reasons, name);
                let reason =
                    reason.with_context(|| format!("{name} is not in this output:\n{reasons}"))?;
                needs::parse(reason).with_context(|| name.to_owned())?
            } else {
                Some(BTreeSet::new())
            };
            tests.extend(needs.map(|needs| Test { binary, name: name.to_owned(), needs }));
        }
    }
    Ok(tests)
}

fn listed_names(listing: &str) -> Vec<&str> {
    listing.lines().filter_map(|line| line.strip_suffix(": test")).collect()
}

fn ignore_reason<'a>(output: &'a str, name: &str) -> Option<&'a str> {
    let start = format!("test {name} ");
    let line = output.lines().find(|line| line.starts_with(&start))?;
    line.split_once("... ignored").map(|(_, reason)| reason.trim_start_matches(", "))
}

/// All that these tests need.
pub(crate) fn needs_of(tests: &[&Test<'_>]) -> BTreeSet<Need> {
    tests.iter().flat_map(|test| &test.needs).copied().collect()
}

/// Runs tests and counts their outcomes. End-to-end tests start `server`, if one is given.
pub(crate) fn run(tests: &[&Test<'_>], server: Option<&Path>, report: &Report) -> Result<()> {
    ensure!(!tests.is_empty(), "there is no such test");
    let jobs = jobs()?;
    let run_and_count = |test: &Test<'_>| {
        let outcome = run_one(test, server, report).unwrap_or_else(|error| {
            println!("FAILED  {test}: {error:#}");
            Outcome::Failed
        });
        report.count(&test.to_string(), &outcome);
    };
    let (alone, mut together): (Vec<&Test<'_>>, Vec<&Test<'_>>) =
        tests.iter().partition(|test| test.needs.contains(&Need::Alone));
    alone.into_iter().for_each(run_and_count);
    // The long ones first, so that the run does not end with one of them beside idle processors.
    together.sort_by_key(|test| (test.needs.is_empty(), !test.is_end_to_end()));
    let queue = Mutex::new(VecDeque::from(together));
    let first = || lock(&queue).pop_front();
    // End-to-end tests mostly wait, and so do many others. Short tests from the other end use the processors meanwhile.
    let last = || {
        lock(&queue).pop_back_if(|test| {
            test.needs.is_empty() && !test.is_end_to_end() && test.binary.package != SIMULATION
        })
    };
    // The stage `e2e` has no short tests, and would leave the processors idle.
    let first_of_ci = || {
        lock(&queue).pop_front_if(|test| {
            test.is_end_to_end() && !test.needs.is_empty() && !test.needs.contains(&Need::Nightly)
        })
    };
    thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| std::iter::from_fn(first).for_each(run_and_count));
        }
        for _ in 0..jobs / 2 {
            let next = || last().or_else(first_of_ci);
            scope.spawn(move || std::iter::from_fn(next).for_each(run_and_count));
        }
    });
    Ok(())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// How many tests run at a time: more than there are processors, because most tests also wait.
fn jobs() -> Result<usize> {
    let Ok(text) = std::env::var(JOBS_ENV) else {
        return Ok(2 * thread::available_parallelism().map_or(1, usize::from));
    };
    match text.parse() {
        Ok(jobs) if jobs > 0 => Ok(jobs),
        _ => bail!("{JOBS_ENV} is {text:?}; it must be a number of at least 1"),
    }
}

/// Runs one test and prints a line about it, or its output if it fails.
fn run_one(test: &Test<'_>, server: Option<&Path>, report: &Report) -> Result<Outcome> {
    let path = log_path(test)?;
    // Not a pipe: a server that outlives a failed test would keep it open.
    let log =
        File::create(&path).with_context(|| format!("could not create {}", path.display()))?;
    let is_simulation = test.binary.package == SIMULATION;
    let seconds_max = if is_simulation { SIMULATION_SECONDS_MAX } else { TEST_SECONDS_MAX };
    let mut process = cpu::timing_shell();
    // In our process group, so that Ctrl-C reaches the test and its servers.
    process.args(["timeout", "--foreground", seconds_max]).arg(&test.binary.executable);
    process.args(["--exact", &test.name, "--include-ignored", "--nocapture", "--quiet"]);
    process.current_dir(&test.binary.directory).env("CARGO_MANIFEST_DIR", &test.binary.directory);
    for variable in SEED_ENVS {
        process.env(variable, std::env::var_os(variable).unwrap_or_else(|| SEED.into()));
    }
    // No library can be preloaded into the release binary, which is static.
    let server = server.filter(|_| !test.needs.contains(&Need::Faketime));
    process.envs(server.map(|server| (SERVER_ENV, server)));
    process.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let began = report::now();
    let status = process.status().context("could not start `sh`")?;
    let seconds = began.elapsed().as_secs_f64();
    let output = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
    let (output, cpu) = cpu::split_off(&output);
    let times = format!("{seconds:6.1} s {:6.1} s CPU", cpu.as_secs_f64());
    let outcome = judge(status.success(), output);
    match &outcome {
        Outcome::Passed => println!("ok      {times}  {test}"),
        Outcome::Skipped(why) => println!("skipped {times}  {test}: {why}"),
        Outcome::Failed => {
            let lines: Vec<&str> = output.lines().collect();
            let shown = lines[lines.len().saturating_sub(FAILURE_LINES_SHOWN)..].join("\n    ");
            let end = match status.code() {
                Some(TIMED_OUT) => format!("killed after {seconds_max} s"),
                _ => status.to_string(),
            };
            let path = path.display();
            println!("FAILED  {times}  {test}\n    {shown}\n    {end}; the log is {path}");
            report.note_cause(&test.to_string(), cause(&lines));
        }
    }
    Ok(outcome)
}

/// The lines of a failed test's output that are likeliest to say why: those at its first panic, or the last.
fn cause<'a>(lines: &'a [&'a str]) -> &'a [&'a str] {
    let panic = lines.iter().position(|line| line.contains("panicked at"));
    let end = panic.map_or(lines.len(), |at| lines.len().min(at + 1 + CAUSE_LINES_AFTER_PANIC));
    &lines[end.saturating_sub(CAUSE_LINES)..end]
}

/// `target/debug/test-logs/PACKAGE/TARGET/NAME.log`, in a directory that exists.
fn log_path(test: &Test<'_>) -> Result<PathBuf> {
    let profile = test.binary.executable.ancestors().nth(5);
    let profile = profile.context("a test binary is outside the target directory")?;
    let directory = profile.join("test-logs").join(&test.binary.package).join(&test.binary.target);
    fs::create_dir_all(&directory)
        .with_context(|| format!("could not create {}", directory.display()))?;
    Ok(directory.join(format!("{}.log", test.name.replace("::", "."))))
}

/// The outcome of a process that was to run one test.
fn judge(succeeded: bool, output: &str) -> Outcome {
    // A test that ends its process early has not passed, whatever the exit code.
    if !succeeded || !output.contains("test result: ok. 1 passed") {
        return Outcome::Failed;
    }
    match output.lines().find_map(skip_reason) {
        Some(why) => Outcome::Skipped(why.to_owned()),
        None => Outcome::Passed,
    }
}

/// Why a test skips itself, if this line of its output says so.
pub(crate) fn skip_reason(line: &str) -> Option<&str> {
    Some(line.trim_start().strip_prefix(SKIPPED)?.trim_start_matches([':', ' ']))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSED: &str = "test result: ok. 1 passed; 0 failed; 0 ignored\n";

    #[test]
    fn only_a_test_that_ran_to_its_end_passes() {
        assert_eq!(judge(true, PASSED), Outcome::Passed);
        assert_eq!(judge(false, PASSED), Outcome::Failed);
        assert_eq!(judge(true, "running 1 test\n"), Outcome::Failed);
        assert_eq!(judge(true, "test result: ok. 0 passed; 0 failed\n"), Outcome::Failed);
    }

    #[test]
    fn the_cause_of_a_failure_is_at_its_first_panic() {
        let mut lines = vec!["log"; 100];
        assert_eq!(cause(&lines[..3]), ["log"; 3]);
        lines[40..42].copy_from_slice(&["thread 'a' panicked at a.rs:1:1:", "why"]);
        lines[90] = "thread 'b' panicked at b.rs:1:1:";
        assert!(cause(&lines).contains(&"why") && cause(&lines).len() == CAUSE_LINES);
    }

    #[test]
    fn a_test_that_says_so_is_skipped_unless_it_fails() {
        for line in ["SKIPPED not root", "  SKIPPED: not root"] {
            let output = format!("running 1 test\n{line}\n{PASSED}");
            assert_eq!(judge(true, &output), Outcome::Skipped("not root".to_owned()));
            assert_eq!(judge(false, &output), Outcome::Failed);
        }
    }

    #[test]
    #[ignore = "only listed, by marks_are_read_from_a_real_binary"]
    fn ignored_without_a_mark() {
        panic!("no stage runs this test");
    }

    /// Guards against a change in what Rust's test harness prints.
    #[test]
    fn marks_are_read_from_a_real_binary() {
        let binaries = [TestBinary {
            package: "xtask".to_owned(),
            target: "bin".to_owned(),
            executable: std::env::current_exe().unwrap(),
            directory: env!("CARGO_MANIFEST_DIR").into(),
        }];
        let tests = list(&binaries).unwrap();
        let needs = |name: &str| {
            tests.iter().find(|test| test.name.ends_with(name)).map(|test| test.needs.clone())
        };
        assert_eq!(needs("::marks_are_read_from_a_real_binary"), Some(BTreeSet::new()));
        assert_eq!(needs("::ignored_without_a_mark"), None);
        let output =
            "test a::bc ... ignored, other\ntest a::b - should panic ... ignored, ci: s3\n";
        assert_eq!(ignore_reason(output, "a::b"), Some("ci: s3"));
    }
}
