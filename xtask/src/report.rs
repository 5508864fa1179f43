//! The result of a run: what passed, failed or was skipped, and how long each step took. Several threads add to one
//! report.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::Result;

/// How one test or check ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    Passed,
    Failed,
    /// With the reason.
    Skipped(String),
}

/// Collects outcomes and durations.
#[derive(Debug)]
pub(crate) struct Report {
    began: Instant,
    /// In CI every test must run, so a skipped one fails the run.
    skips_fail: bool,
    totals: Mutex<Totals>,
}

#[derive(Debug, Default)]
struct Totals {
    passed: usize,
    failed: Vec<String>,
    /// A few lines about each test that failed. In a long output, they are easiest to find at its end.
    causes: Vec<String>,
    skipped: Vec<String>,
    steps: Vec<Step>,
}

/// A row of the final table.
#[derive(Debug)]
struct Step {
    name: String,
    /// Since the run began. Steps overlap, so their durations do not add up.
    start: Duration,
    duration: Duration,
}

impl Report {
    /// An empty report, strict about skipped tests if the environment has `CI=true`.
    pub(crate) fn new() -> Report {
        let skips_fail = std::env::var_os("CI").is_some_and(|value| value == "true");
        Report { began: now(), skips_fail, totals: Mutex::default() }
    }

    /// Counts one test or check.
    pub(crate) fn count(&self, name: &str, outcome: &Outcome) {
        let mut totals = self.totals();
        match outcome {
            Outcome::Passed => totals.passed += 1,
            Outcome::Failed => totals.failed.push(name.to_owned()),
            Outcome::Skipped(why) => totals.skipped.push(format!("{name}: {why}")),
        }
    }

    /// Keeps why the test `name` failed, for the conclusion.
    pub(crate) fn note_cause(&self, name: &str, lines: &[&str]) {
        self.totals().causes.push(format!("{name}:\n    {}", lines.join("\n    ")));
    }

    /// Runs a step and records its duration. An error is printed and counted as a failure.
    pub(crate) fn step<T>(&self, name: &str, work: impl FnOnce() -> Result<T>) -> Option<T> {
        println!("== {name}");
        let start = self.began.elapsed();
        let result = work();
        let duration = self.began.elapsed() - start;
        if let Err(error) = &result {
            println!("{name}: {error:#}");
            self.count(name, &Outcome::Failed);
        }
        println!("== {name} took {}", clock_time(duration));
        self.totals().steps.push(Step { name: name.to_owned(), start, duration });
        result.ok()
    }

    /// Runs a step that also counts as one passed test if it succeeds.
    pub(crate) fn check(&self, name: &str, work: impl FnOnce() -> Result<()>) {
        if self.step(name, work).is_some() {
            self.count(name, &Outcome::Passed);
        }
    }

    /// Prints the durations, what was skipped or failed, and as the last line the counts. True if the run passed.
    pub(crate) fn conclude(&self) -> bool {
        let mut totals = self.totals();
        totals.steps.sort_by_key(|step| step.start);
        println!("\n{:>7} {:>7}  step", "start", "took");
        for Step { name, start, duration } in &totals.steps {
            println!("{:>7} {:>7}  {name}", clock_time(*start), clock_time(*duration));
        }
        let cpu = clock_time(crate::cpu::of_children());
        println!("{:>7} {:>7}  total, with {cpu} of CPU\n", "", clock_time(self.began.elapsed()));
        for cause in &totals.causes {
            println!("{cause}\n");
        }
        for name in &totals.skipped {
            println!("skipped: {name}");
        }
        for name in &totals.failed {
            println!("failed: {name}");
        }
        let fails_by_skips = self.skips_fail && !totals.skipped.is_empty();
        if fails_by_skips {
            println!("the run fails because tests were skipped and CI=true");
        }
        println!(
            "{} passed, {} failed, {} skipped",
            totals.passed,
            totals.failed.len(),
            totals.skipped.len()
        );
        totals.failed.is_empty() && !fails_by_skips
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.totals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The start of something whose duration is reported.
#[expect(clippy::disallowed_methods, reason = "durations of steps are real time")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Minutes and seconds.
pub(crate) fn clock_time(duration: Duration) -> String {
    format!("{}:{:02}", duration.as_secs() / 60, duration.as_secs() % 60)
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_skipped_test_is_not_passed_and_fails_only_in_ci() {
        for skips_fail in [false, true] {
            let report = Report { skips_fail, ..Report::new() };
            report.count("mounts", &Outcome::Skipped("not root".to_owned()));
            assert_eq!(report.conclude(), !skips_fail);
            assert_eq!(report.totals().passed, 0);
            assert_eq!(report.totals().skipped, ["mounts: not root"]);
        }
    }

    #[test]
    fn a_step_counts_when_it_fails_and_a_check_always() {
        let report = Report::new();
        assert_eq!(report.step("build", || Ok(7)), Some(7));
        report.check("fmt", || Ok(()));
        assert!(report.conclude());
        report.check("clippy", || bail!("a warning"));
        assert!(!report.conclude());
        let totals = report.totals();
        assert_eq!((totals.passed, totals.steps.len()), (1, 3));
        assert_eq!(totals.failed, ["clippy"]);
    }
}
