//! `cargo xtask release`: says whether a commit that has passed CI is fit to release. Owns which long runs that takes, and the
//! record of those that a commit has passed.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::command;
use crate::compile::{self, PROFILE_ENV, RELEASE, SERVER_ENV};
use crate::report::{self, Report};

/// Each part with its commands of `cargo xtask`.
const PARTS: &[(&str, &[&str])] = &[
    ("nightly", &["ci nightly"]),
    ("worst-clients", &["experiment worst-clients"]),
    (
        "seeds",
        &[
            "experiment seeds node --times 2",
            "experiment seeds cluster --times 2",
            "experiment seeds coordinators --times 2",
            "experiment seeds pulsar --times 2",
            "experiment seeds moves --times 2",
            "experiment seeds tables --times 2",
            "experiment seeds links --times 2",
            "experiment seeds regrouping --times 2",
            "experiment seeds empty-nodes --times 2",
        ],
    ),
    (
        "faults",
        &[
            "experiment random-faults --times 15",
            "experiment moves --times 300",
            "experiment table-faults --times 10",
        ],
    ),
    (
        "bookies",
        &[
            "experiment random-faults --times 10 --profile BOOKKEEPER_WAL_ONLY",
            "experiment random-faults --times 10 --profile BOOKKEEPER_WAL_ASYNC_OBJECT",
            "experiment random-faults --times 10 --profile BOOKKEEPER_WAL_SYNC_OBJECT",
        ],
    ),
    ("upgrade", &["experiment upgrade"]),
    ("containers", &["experiment containers"]),
    ("year", &["experiment year"]),
];

/// Runs the named parts, and is true if they pass. Without names it runs those that this commit has not passed yet, and is
/// true if the commit is fit to release.
pub(crate) fn run(repository: &Path, names: &[&str]) -> Result<bool> {
    let known = Vec::from_iter(PARTS.iter().map(|(name, _)| *name));
    for name in names {
        ensure!(known.contains(name), "there is no part {name}, only {}", known.join(", "));
    }
    let commit = tested_commit(repository)?;
    let record = Record(compile::target_directory(repository)?.join("passed").join(&commit));
    let chosen = if names.is_empty() { record.missing() } else { names.to_vec() };
    let report = Report::new();
    for (name, commands) in PARTS.iter().filter(|(name, _)| chosen.contains(name)) {
        report.check(name, || {
            record.run(name, || {
                run_all(commands)?;
                ensure!(tested_commit(repository)? == commit, "the commit has changed meanwhile");
                Ok(())
            })
        });
    }
    let has_passed = report.conclude();
    println!();
    for name in known {
        println!("{name:<14} {}", record.result(name).as_deref().unwrap_or("not passed"));
    }
    let verdict = if record.missing().is_empty() { "fit" } else { "not yet fit" };
    println!("{commit} is {verdict} to release");
    Ok(has_passed)
}

/// Fails if the tests would run on anything else.
fn tested_commit(repository: &Path) -> Result<String> {
    let git =
        |words: &[&str]| command::output(Command::new("git").args(words).current_dir(repository));
    let changes = git(&["status", "--porcelain"])?;
    ensure!(changes.is_empty(), "commit or remove these changes first:\n{changes}");
    for variable in [SERVER_ENV, "THETIS_E2E_BOOTSTRAP"] {
        ensure!(std::env::var_os(variable).is_none(), "unset {variable}: it names another server");
    }
    Ok(git(&["rev-parse", "HEAD"])?.trim().to_owned())
}

/// Goes on after a failure.
fn run_all(commands: &[&str]) -> Result<()> {
    let mut failed = Vec::new();
    for words in commands {
        println!("$ cargo xtask {words}");
        // Not `current_exe`: cargo may replace that file meanwhile.
        let mut xtask = Command::new(format!("/proc/{}/exe", std::process::id()));
        // As in CI, a skipped test is a failure.
        xtask.env("CI", "true").env(PROFILE_ENV, compile::profile(RELEASE));
        if !xtask.args(words.split(' ')).status()?.success() {
            failed.push(format!("`cargo xtask {words}`"));
        }
    }
    ensure!(failed.is_empty(), "{} failed", failed.join(" and "));
    Ok(())
}

/// A directory with a file for each part whose last run has passed.
struct Record(PathBuf);

impl Record {
    fn result(&self, part: &str) -> Option<String> {
        fs::read_to_string(self.0.join(part)).ok()
    }

    fn missing(&self) -> Vec<&'static str> {
        PARTS.iter().map(|(name, _)| *name).filter(|it| self.result(it).is_none()).collect()
    }

    fn run(&self, part: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let file = self.0.join(part);
        fs::create_dir_all(&self.0)?;
        if file.exists() {
            fs::remove_file(&file)?;
        }
        let began = report::now();
        work()?;
        Ok(fs::write(file, format!("passed in {}", report::clock_time(began.elapsed())))?)
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_failure_cancels_an_earlier_pass() {
        let record = Record(std::env::temp_dir().join(format!("passed-{}", std::process::id())));
        for part in record.missing() {
            record.run(part, || Ok(())).unwrap();
        }
        assert!(record.missing().is_empty());
        record.run("seeds", || bail!("a new seed fails")).unwrap_err();
        assert_eq!(record.missing(), ["seeds"]);
        fs::remove_dir_all(record.0).unwrap();
    }
}
