//! `cargo xtask experiment ...`: the long runs, for which the suite has no time. Owns their names and options, and what
//! is installed for each. The work is done by ignored tests, which get the options as variables.

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

use crate::compile::{self, BENCH, END_TO_END, SERVER_ENV, SIMULATION};
use crate::needs::{self, Need};
use crate::{command, package, runner, spec, tools};

/// The versions from which a cluster can be upgraded, and their commits. The last one is the default.
const RELEASES: [(&str, &str); 4] =
    [("0.2.0", "3401737"), ("0.3.0", "6da836f3"), ("0.4.0", "145d7326"), ("0.5.0", "c0fdcc0b")];
/// Names the binary of a release.
const RELEASED_ENV: &str = "THETIS_E2E_RELEASED_BINARY";
const SEED_ENV: &str = "THETIS_E2E_SEED";
/// How often `repeat` runs its tests without `--times`.
const REPEATS: u64 = 100;

/// The tests that `three-nodes` runs, and one of them that it leaves out because it starts Apache Pulsar.
const PROTOCOL_TESTS: &[&str] = &[
    "fetch::",
    "groups::",
    "idempotence::",
    "lookups::",
    "records::",
    "topics::",
    "pulsar::",
    "text::",
];
const NOT_ON_THREE_NODES: &str = "pulsar::both_answer_alike";

/// An experiment that consists of end-to-end tests.
struct Experiment {
    /// Its name, with the kind if it has several.
    words: &'static [&'static str],
    /// Filters that select its tests.
    tests: &'static [&'static str],
    needs: &'static [Need],
    /// What it takes besides `--seed`. The tests know the defaults.
    options: &'static [&'static str],
}

const EXPERIMENTS: &[Experiment] = &[
    Experiment {
        words: &["histories", "kafka"],
        tests: &["kafka_histories::fresh_histories_agree"],
        needs: &[Need::Java, Need::Node, Need::Go],
        options: &["--times", "--nodes"],
    },
    Experiment {
        words: &["histories", "pulsar"],
        tests: &["pulsar_histories::fresh_histories_agree_with_pulsar"],
        needs: &[Need::PulsarBroker],
        options: &["--times", "--nodes"],
    },
    Experiment {
        words: &["histories", "mixed"],
        tests: &["pulsar_histories::fresh_histories_agree_with_the_model"],
        needs: &[],
        options: &["--times", "--nodes"],
    },
    Experiment {
        words: &["histories", "schemas"],
        tests: &["schemas::pulsar::fresh_histories_agree_with_the_broker"],
        needs: &[Need::PulsarBroker],
        options: &["--times", "--nodes"],
    },
    Experiment {
        words: &["histories", "links"],
        tests: &["link_histories::fresh_histories_of_a_second_site"],
        needs: &[],
        options: &["--times", "--nodes"],
    },
    Experiment {
        words: &["histories", "kafka-links"],
        tests: &["link_histories::fresh_histories_of_a_move"],
        needs: &[Need::Java],
        options: &["--times", "--nodes"],
    },
    Experiment {
        words: &["random-faults"],
        tests: &["random_faults::a_cluster_outlasts_all_kinds_of_faults"],
        needs: &[
            Need::Root,
            Need::Java,
            Need::Pulsar,
            Need::Faketime,
            Need::Seaweedfs,
            Need::Bookkeeper,
        ],
        options: &["--times", "--nodes", "--clients", "--faults", "--beside", "--profile"],
    },
    Experiment {
        words: &["moves"],
        tests: &["random_faults::nothing_is_lost_or_doubled_by_many_moves"],
        needs: &[Need::Root, Need::Java, Need::Pulsar],
        options: &["--times", "--clients", "--faults"],
    },
    Experiment {
        words: &["table-faults"],
        tests: &["tables::faults::"],
        needs: &[Need::Tables, Need::Iceberg, Need::S3],
        options: &["--times"],
    },
    Experiment {
        words: &["table-schemas"],
        tests: &["tables::histories::"],
        needs: &[Need::Tables],
        options: &["--times"],
    },
    Experiment {
        words: &["table-spark"],
        tests: &["tables::engines::a_table_goes_on"],
        needs: &[Need::Tables, Need::Iceberg, Need::Spark],
        options: &["--times"],
    },
    Experiment {
        words: &["table-cdc"],
        tests: &["tables::engines::a_copy_equals"],
        needs: &[Need::Tables, Need::Postgres, Need::Spark],
        options: &["--times"],
    },
    Experiment {
        words: &["balancing"],
        tests: &[
            "balancing::three_nodes_grow_to_five_and_shrink_to_three",
            "balancing::replacements_leave_nothing_behind",
            "balancing::nine_nodes_balance_and_outlast_a_rack",
        ],
        needs: &[],
        options: &[],
    },
    Experiment {
        words: &["year"],
        tests: &["year::"],
        needs: &[Need::Root, Need::Faketime, Need::Tables],
        options: &["--times"],
    },
    Experiment {
        words: &["soak"],
        tests: &["soak::", "neighbours::"],
        needs: &[],
        options: &["--times"],
    },
    Experiment {
        words: &["many-delayed"],
        tests: &["many_delayed::"],
        needs: &[],
        options: &["--times"],
    },
];

/// Runs one; true when nothing failed.
pub(crate) fn run(repository: &Path, arguments: &[&str]) -> Result<bool> {
    let first_option = arguments.iter().position(|it| it.starts_with("--"));
    let (words, options) = arguments.split_at(first_option.unwrap_or(arguments.len()));
    match (words, options) {
        (["seeds", kind], _) => seeds(repository, kind, options),
        (["repeat", filters @ ..], _) if !filters.is_empty() => repeat(filters, options),
        (["answers", "kafka"], _) => kafka_answers(repository, options),
        (["answers", "pulsar"], []) => crate::pulsar::answers(repository),
        (["upgrade"], _) => upgrade(repository, options),
        (["containers"], []) => containers(repository),
        (["worst-clients", cases @ ..], []) => worst_clients(repository, cases),
        (["three-nodes"], []) => three_nodes(repository),
        (["spec"], []) => spec::run_large(repository),
        _ => match EXPERIMENTS.iter().find(|experiment| experiment.words == words) {
            Some(experiment) => experiment.run(repository, options),
            None => bail!("no experiment takes {arguments:?}; `cargo xtask` lists them"),
        },
    }
}

/// The options on the command line, each with its value.
struct Options<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Options<'a> {
    /// Fails before anything is built if an option is not `known`, or lacks its number.
    fn parse(arguments: &[&'a str], known: &[&str]) -> Result<Options<'a>> {
        let mut options = Vec::new();
        for pair in arguments.chunks(2) {
            let &[option, value] = pair else { bail!("{} needs a value", pair.concat()) };
            ensure!(
                known.contains(&option),
                "no option {option}; choose from {}",
                known.join(", ")
            );
            let is_count = matches!(option, "--times" | "--seed" | "--nodes");
            ensure!(!is_count || value.parse::<u64>().is_ok(), "{value} is no number");
            options.push((option, value));
        }
        Ok(Options(options))
    }

    fn get(&self, option: &str) -> Option<&'a str> {
        self.0.iter().rfind(|(name, _)| *name == option).map(|(_, value)| *value)
    }

    fn number(&self, option: &str) -> Option<u64> {
        self.get(option)?.parse().ok()
    }
}

impl Experiment {
    /// `tests/e2e/experiment.rs` reads the variables.
    fn run(&self, repository: &Path, options: &[&str]) -> Result<bool> {
        let options = Options::parse(options, &[self.options, &["--seed"]].concat())?;
        needs::install(repository, &self.needs.iter().copied().collect())?;
        let mut cargo = if self.needs.contains(&Need::Faketime) {
            end_to_end_tests_on(repository, &compile::dynamic_server(repository)?)?
        } else {
            end_to_end_tests(repository)?
        };
        cargo.env("THETIS_EXPERIMENT", self.words.join(" "));
        for (option, value) in options.0 {
            match option.trim_start_matches('-') {
                "seed" => cargo.env(SEED_ENV, value),
                name => cargo.env(format!("THETIS_EXPERIMENT_{}", name.to_uppercase()), value),
            };
        }
        run_tests(cargo.args(self.tests))
    }
}

/// Plays new seeds of one kind in the simulation.
fn seeds(repository: &Path, kind: &str, options: &[&str]) -> Result<bool> {
    let options = Options::parse(options, &["--times", "--seed"])?;
    let mut cargo = tests(repository, &[BENCH], &["--test", "sim"]);
    cargo.env("THETIS_SIM_KIND", kind);
    cargo.env("THETIS_SIM_MINUTES", options.get("--times").unwrap_or("120"));
    cargo.envs(options.get("--seed").map(|seed| ("THETIS_SIM_FIRST", seed)));
    run_tests(cargo.arg("fresh_seeds"))
}

/// Runs `cargo xtask test FILTER...` with one seed after the other, until a run fails.
fn repeat(filters: &[&str], options: &[&str]) -> Result<bool> {
    let options = Options::parse(options, &["--times", "--seed"])?;
    let times = options.number("--times").unwrap_or(REPEATS);
    // Far from the seeds of every other run.
    let first = options.number("--seed").unwrap_or_else(|| RandomState::new().hash_one(0) >> 16);
    // Asked once: a build may replace the file meanwhile, and the system then names the deleted one.
    let xtask = std::env::current_exe()?;
    for run in 0..times {
        let seed = first.wrapping_add(run).to_string();
        println!("run {} of {times}, with seed {seed}", run + 1);
        let mut test = Command::new(&xtask);
        test.arg("test").args(filters).env(SEED_ENV, &seed).env("PROPTEST_RNG_SEED", &seed);
        if !test.status().context("could not start xtask")?.success() {
            let filters = filters.join(" ");
            println!(
                "to reproduce: cargo xtask experiment repeat {filters} --seed {seed} --times 1"
            );
            return Ok(false);
        }
    }
    Ok(true)
}

/// Sends generated requests to Apache Kafka and to Thetis.
fn kafka_answers(repository: &Path, options: &[&str]) -> Result<bool> {
    let options = Options::parse(options, &["--times"])?;
    tools::kafka(repository)?;
    let mut cargo = tests(repository, &[BENCH, SIMULATION], &["--lib"]);
    cargo.env("THETIS_KAFKA_ANSWERS", options.get("--times").unwrap_or("50"));
    run_tests(cargo.arg("both_answer_alike"))
}

/// Runs the tests of the protocols on a cluster, although they were written for one node.
fn three_nodes(repository: &Path) -> Result<bool> {
    tools::kafkajs(repository)?;
    tools::kafka(repository)?;
    tools::pulsar(repository, "client")?;
    tools::pulsar(repository, "tools")?;
    let mut tests = end_to_end_tests(repository)?;
    tests.env("THETIS_E2E_NODES", "3").args(PROTOCOL_TESTS);
    run_tests(tests.args(["--skip", NOT_ON_THREE_NODES, "--skip", "api::"]))
}

/// Sends the worst that the limits allow: all cases, or those whose names contain one of `words`.
fn worst_clients(repository: &Path, words: &[&str]) -> Result<bool> {
    let mut tests = end_to_end_tests(repository)?;
    // A case prints nothing until it ends, and has deadlines of its own.
    tests.env("THETIS_E2E_DEADLINE_FACTOR", "5");
    run_tests(tests.env("THETIS_E2E_WORST_CASES", words.join(",")).arg("worst_clients::"))
}

/// Upgrades a cluster of a release to this build, node by node and under load.
fn upgrade(repository: &Path, options: &[&str]) -> Result<bool> {
    let [.., (last, _)] = RELEASES;
    let version = Options::parse(options, &["--from"])?.get("--from").unwrap_or(last);
    let Some((_, commit)) = RELEASES.iter().find(|(known, _)| *known == version) else {
        bail!("no upgrade from {version}; choose from {}", RELEASES.map(|(it, _)| it).join(", "));
    };
    let released = released_server(repository, commit)?;
    run_tests(end_to_end_tests(repository)?.env(RELEASED_ENV, released).arg("upgrade::"))
}

/// Packs the server, and runs its image under Compose and under a kubelet.
fn containers(repository: &Path) -> Result<bool> {
    needs::install(repository, &[Need::Root, Need::Containers].into())?;
    let [.., (_, commit)] = RELEASES;
    let released = released_server(repository, commit)?;
    let server = compile::server(repository)?;
    package::pack(repository, server.clone(), package::Compression::Small)?;
    let mut tests = end_to_end_tests_on(repository, &server)?;
    run_tests(tests.env(RELEASED_ENV, released).arg("containers::"))
}

/// Builds a release from the history of this repository, unless the environment names its binary. The tests need no speed
/// of it, and a build without optimisation is several times quicker.
fn released_server(repository: &Path, commit: &str) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os(RELEASED_ENV) {
        return Ok(std::path::absolute(path)?);
    }
    let home = compile::target_directory(repository)?.join("released").join(commit);
    fs::create_dir_all(&home).with_context(|| format!("could not create {}", home.display()))?;
    let archive = home.join("source.tar");
    let mut git = Command::new("git");
    git.args(["archive", commit, "--output"]).arg(&archive).current_dir(repository);
    command::run(&mut git).context("in a shallow clone, run `git fetch --unshallow` first")?;
    // The files get the commit's time, so cargo builds them only once.
    command::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(&home))?;
    let mut cargo = command::cargo(&home);
    cargo.args(["build", "--locked", "--package", "thetis-cli"]);
    cargo.env("CARGO_PROFILE_DEV_DEBUG", "false");
    command::run(cargo.args(["--target-dir", "target"]))?;
    Ok(home.join("target/debug/thetis"))
}

/// The end-to-end tests on an optimised server, ready for filters.
pub(crate) fn end_to_end_tests(repository: &Path) -> Result<Command> {
    end_to_end_tests_on(repository, &compile::server(repository)?)
}

fn end_to_end_tests_on(repository: &Path, server: &Path) -> Result<Command> {
    tools::python_clients(repository)?;
    let mut cargo = tests(repository, &[BENCH, SIMULATION], &["--test", END_TO_END]);
    cargo.env(SERVER_ENV, server);
    Ok(cargo)
}

/// Cargo's command for some test targets, ready for filters. It runs ignored tests too, one at a time.
fn tests(repository: &Path, excluded: &[&str], targets: &[&str]) -> Command {
    let mut cargo = compile::cargo_test(repository, excluded);
    cargo.args(targets).args(["--", "--include-ignored", "--nocapture", "--quiet"]);
    cargo.arg("--test-threads=1");
    cargo
}

/// Runs tests and shows their output as it comes. True if they pass; an error if none ran, or one was skipped.
pub(crate) fn run_tests(cargo: &mut Command) -> Result<bool> {
    let mut has_run = false;
    let mut skipped = None;
    let passed = command::watch(cargo, |line| {
        println!("{line}");
        has_run |= line.starts_with("running ") && line != "running 0 tests";
        if let Some(why) = runner::skip_reason(line) {
            skipped = Some(why.to_owned());
        }
    })?;
    ensure!(has_run, "no test ran");
    if let Some(why) = skipped {
        bail!("skipped: {why}");
    }
    Ok(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_in_the_arguments_is_named_before_anything_is_built() {
        for (arguments, complaint) in [
            ("histories", "no experiment takes"),
            ("repeat --times 3", "no experiment takes"),
            ("spec --times 3", "no experiment takes"),
            ("moves --nodes 5", "no option --nodes"),
            ("histories kafka --times", "--times needs a value"),
            ("seeds cluster --times long", "long is no number"),
            ("upgrade --from 0.1.0", "0.2.0, 0.3.0, 0.4.0, 0.5.0"),
        ] {
            let arguments = Vec::from_iter(arguments.split(' '));
            let error = run(Path::new("/nonexistent"), &arguments).unwrap_err().to_string();
            assert!(error.contains(complaint), "{arguments:?}: {error}");
        }
    }
}
