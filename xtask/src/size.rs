//! Keeps the build from growing unnoticed. Its time depends on the machine, but the size of the compiler's output does not, and
//! time grows with it. Reads the `dev` build of the server, and checks that the tests use the same one.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::command;
use crate::compile::{self, SERVER, artifacts};

/// Kilobytes of libraries and programs, with Rust 1.100 on x86-64. The commit that raises one says why. Optimised code costs
/// several times as much, so it is also counted alone.
const BUDGETS: [Budget; 3] = [
    Budget { name: "all crates", kilobytes: 1_357_000, counts: |_| true },
    Budget { name: "optimised in dev", kilobytes: 29_100, counts: |it| it.is_optimised },
    Budget { name: "fully optimised in release", kilobytes: 305_800, counts: |it| it.is_hot },
];

/// How far a count may exceed its budget.
const GROWTH_PERCENT_MAX: u64 = 5;

struct Budget {
    name: &'static str,
    kilobytes: u64,
    counts: fn(&Unit) -> bool,
}

/// What one run of the compiler has made.
struct Unit {
    name: String,
    kilobytes: u64,
    is_optimised: bool,
    is_hot: bool,
}

/// Prints the counts, and fails if one has grown too much, or if the tests compile a crate of the server again.
pub(crate) fn check(repository: &Path) -> Result<()> {
    let manifest = fs::read_to_string(repository.join("Cargo.toml"))?;
    let of_server = artifacts(command::cargo(repository).args(["build", "--package", SERVER]))?;
    let of_tests = artifacts(compile::cargo_test(repository, &[]).arg("--no-run"))?;
    let mut units = Vec::new();
    for artifact in of_server.iter().filter(|it| it["target"]["kind"][0] != "custom-build") {
        let unit = unit(artifact, &manifest).with_context(|| format!("no output in {artifact}"))?;
        ensure!(
            of_tests.iter().any(|it| it["filenames"] == artifact["filenames"]),
            "the tests compile {} again, and all above it: they ask for other features, or Cargo.toml gives it another profile",
            unit.name
        );
        units.push(unit);
    }
    units.sort_by_key(|it| std::cmp::Reverse(it.kilobytes));
    let largest = units.iter().take(10).map(|it| format!("{} {}", it.name, it.kilobytes));
    println!(
        "size: the largest of {} crates, in kB: {}",
        units.len(),
        Vec::from_iter(largest).join(", ")
    );
    judge(&units, &BUDGETS)
}

fn unit(artifact: &Value, manifest: &str) -> Option<Unit> {
    let name = artifact["target"]["name"].as_str()?.to_owned();
    let hot = |line: &str| Some(line.strip_suffix(".opt-level = 3")?.replace('-', "_"));
    Some(Unit {
        kilobytes: fs::metadata(artifact["filenames"][0].as_str()?).ok()?.len() / 1_000,
        is_optimised: artifact["profile"]["opt_level"] != "0",
        is_hot: manifest.lines().filter_map(hot).any(|it| it == name),
        name,
    })
}

fn judge(units: &[Unit], budgets: &[Budget]) -> Result<()> {
    let mut grown = Vec::new();
    for Budget { name, kilobytes, counts } in budgets {
        let found: u64 = units.iter().filter(|it| counts(it)).map(|it| it.kilobytes).sum();
        println!("size: {name}: {found} kB, with a budget of {kilobytes}");
        grown.extend((found * 100 >= kilobytes * (100 + GROWTH_PERCENT_MAX)).then_some(*name));
    }
    ensure!(
        grown.is_empty(),
        "the build has grown by {GROWTH_PERCENT_MAX} % or more ({}). Make it smaller (CONTRIBUTING.md#builds), or raise \
         the budget in xtask/src/size.rs and give the reason in the commit",
        grown.join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_fails_at_a_twentieth_above_its_budget() {
        let budgets = [Budget { name: "hot", kilobytes: 100, counts: |it| it.is_hot }];
        let unit = |kilobytes, is_hot| Unit {
            name: String::new(),
            kilobytes,
            is_optimised: false,
            is_hot,
        };
        assert!(judge(&[unit(104, true), unit(1, false)], &budgets).is_ok());
        assert!(judge(&[unit(104, true), unit(1, true)], &budgets).is_err());
    }
}
