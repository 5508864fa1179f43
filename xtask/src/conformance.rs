//! `cargo xtask conformance kafka`: runs the test suites of Kafka's clients, each against a fresh server, and writes what
//! came out into `docs/conformance/kafka.md`. Owns the comparison and the report; what the suites are and
//! which of their tests may fail is in `suites`, where they come from in `packages`, what they run against in `servers`.

mod packages;
mod rust;
mod servers;
mod suites;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;

use anyhow::{Context as _, Result, bail};

use crate::{command, compile};
use servers::Servers;
use suites::{SUITES, Suite};

/// The report. Only what stands between the two marks is written by us.
const REPORT: &str = "docs/conformance/kafka.md";
const BEGIN: &str = "<!-- Written by `cargo xtask conformance kafka`. -->\n";
const END: &str = "<!-- The end of what it writes. -->\n";

/// What became of a test. One that is told of twice has the later of these.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Outcome {
    Passed,
    Skipped,
    Failed,
}

/// The tests of a suite and what became of them.
type Outcomes = BTreeMap<String, Outcome>;

/// Runs the suites with these names, or all of them, and writes the report. True when all came out as expected.
pub(crate) fn run(repository: &Path, names: &[&str]) -> Result<bool> {
    if let Some(unknown) = names.iter().find(|name| SUITES.iter().all(|it| it.name != **name)) {
        let known: Vec<&str> = SUITES.iter().map(|suite| suite.name).collect();
        bail!("there is no suite {unknown}, only {}", known.join(", "));
    }
    let server = compile::server(repository)?;
    let mut surprises = Vec::new();
    let mut ran = Vec::new();
    for suite in SUITES.iter().filter(|suite| names.is_empty() || names.contains(&suite.name)) {
        let outcomes = run_suite(repository, &server, suite)?;
        let [passed, failed, skipped] = counts(&outcomes);
        println!("{}: {passed} passed, {failed} failed, {skipped} skipped", suite.name);
        surprises.extend(compare(suite, &outcomes));
        ran.push((suite, outcomes));
    }
    write_report(&repository.join(REPORT), &ran)?;
    for surprise in &surprises {
        println!("{surprise}");
    }
    Ok(surprises.is_empty())
}

fn run_suite(repository: &Path, server: &Path, suite: &Suite) -> Result<Outcomes> {
    let work = repository.join(".tools/conformance");
    let installed = (suite.install)(&work)?;
    let directory = repository.join("target/conformance").join(suite.name);
    if directory.exists() {
        fs::remove_dir_all(&directory)?;
    }
    fs::create_dir_all(&directory)?;
    let servers = Servers::start(server, &directory, &work, suite.setup)?;
    let path = directory.join("output.log");
    let mut log = File::create(&path)?;
    println!("{}: the output is in {}", suite.name, path.display());
    let mut run = |only: Option<&str>| -> Result<Outcomes> {
        let mut outcomes = Outcomes::new();
        // A suite fails as a whole if one test does, so its own end says nothing more.
        command::watch(&mut (suite.command)(&installed, &servers, only), |line| {
            // The log is for people; what counts was read from the line itself.
            let _ignored = writeln!(log, "{line}");
            if let Some((name, outcome)) = (suite.read)(line) {
                let known = outcomes.entry(name).or_insert(outcome);
                *known = outcome.max(*known);
            }
        })?;
        Ok(outcomes)
    };
    let mut outcomes = run(None)?;
    outcomes.extend(suite.left_out.iter().map(|test| ((*test).to_owned(), Outcome::Skipped)));
    // Some tests measure milliseconds, and fail while others run beside them.
    for (test, outcome) in &mut outcomes {
        if *outcome == Outcome::Failed && !suite.is_exception(test) {
            println!("{}: {test} failed and is run again, alone", suite.name);
            *outcome = run(Some(test))?.get(test).copied().unwrap_or(Outcome::Failed);
        }
    }
    Ok(outcomes)
}

/// What is not as the table of suites says.
fn compare(suite: &Suite, outcomes: &Outcomes) -> Vec<String> {
    let name = suite.name;
    let mut surprises = Vec::new();
    if outcomes.len() != suite.tests {
        surprises.push(format!("{name}: {} tests ended, not {}", outcomes.len(), suite.tests));
    }
    for (test, outcome) in outcomes {
        match (outcome, suite.is_exception(test)) {
            (Outcome::Passed, true) => {
                surprises.push(format!("{name}: {test} passes: it is no exception any more"));
            }
            (Outcome::Failed, false) => surprises.push(format!("{name}: {test} failed")),
            (Outcome::Skipped, false) => surprises.push(format!("{name}: {test} was skipped")),
            (Outcome::Passed, false) | (_, true) => {}
        }
    }
    let exceptions = suite.exceptions.iter().flat_map(|(tests, _)| *tests);
    let unknown = exceptions.filter(|exception| !outcomes.contains_key(**exception));
    surprises.extend(unknown.map(|it| format!("{name}: the exception {it} is no test that ran")));
    surprises
}

/// How many passed, failed and were skipped.
fn counts(outcomes: &Outcomes) -> [usize; 3] {
    [Outcome::Passed, Outcome::Failed, Outcome::Skipped]
        .map(|wanted| outcomes.values().filter(|outcome| **outcome == wanted).count())
}

/// Puts the results between the marks of the report.
fn write_report(path: &Path, ran: &[(&Suite, Outcomes)]) -> Result<()> {
    let report = fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let parts = report.split_once(BEGIN).and_then(|(head, rest)| {
        let (before, tail) = rest.split_once(END)?;
        Some((head, before, tail))
    });
    let (head, before, tail) =
        parts.with_context(|| format!("{} lost its marks", path.display()))?;
    let written = format!("{head}{BEGIN}\n{}\n{END}{tail}", tables(ran, before));
    fs::write(path, written).with_context(|| format!("could not write {}", path.display()))
}

/// A suite that did not run keeps its row of the tables `before`.
fn tables(ran: &[(&Suite, Outcomes)], before: &str) -> String {
    let mut text =
        "| suite | from | passed | failed | skipped |\n|---|---|---|---|---|\n".to_owned();
    for Suite { name, package, .. } in &SUITES {
        let head = format!("| {name} | {package} |");
        let row = match ran.iter().find(|(suite, _)| suite.name == *name) {
            Some((_, outcomes)) => {
                let [passed, failed, skipped] = counts(outcomes);
                Some(format!("{head} {passed} | {failed} | {skipped} |"))
            }
            None => before.lines().find(|line| line.starts_with(&head)).map(str::to_owned),
        };
        text.extend(row.map(|row| row + "\n"));
    }
    text.push_str("\n| suite | tests | why they do not pass |\n|---|---|---|\n");
    for suite in &SUITES {
        for (tests, reason) in suite.exceptions {
            let tests = tests.join("`, `");
            // Writing to a string cannot fail.
            let _ignored = writeln!(text, "| {} | `{tests}` | {reason} |", suite.name);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_differs_from_the_table_is_told() {
        let suite = Suite {
            tests: 4,
            exceptions: &[(&["fixed", "gone"], "they failed"), (&["known"], "it fails")],
            ..SUITES[0]
        };
        let outcomes = [
            ("fixed", Outcome::Passed),
            ("known", Outcome::Failed),
            ("broken", Outcome::Failed),
            ("left out", Outcome::Skipped),
            ("fine", Outcome::Passed),
        ];
        let outcomes: Outcomes =
            outcomes.map(|(name, outcome)| (name.to_owned(), outcome)).into_iter().collect();
        let surprises = compare(&suite, &outcomes).join("\n");
        for told in
            ["5 tests ended, not 4", "fixed passes", "broken failed", "left out was", "gone is no"]
        {
            assert!(surprises.contains(told), "{told} is not in\n{surprises}");
        }
        assert_eq!(surprises.lines().count(), 5, "{surprises}");
    }
}
