//! `cargo xtask experiment ...`: what the suite does a little of for every change, done much of. Each is a
//! test of the suite with a variable that says how much; here they are found and named.

use std::path::Path;

use anyhow::{Context as _, Result, bail};

use crate::{command, spec, test, tools};

/// An experiment.
struct Experiment {
    name: &'static str,
    suite: Suite,
    /// The test that it is.
    test: &'static str,
    /// What `--times` is given to, and what it is without.
    variable: &'static str,
    times: u64,
}

/// Where its test is.
enum Suite {
    /// Beside the real binary.
    EndToEnd,
    /// In the simulation.
    Simulation,
    /// In a crate, beside what it tests.
    Unit,
}

const EXPERIMENTS: [Experiment; 15] = [
    Experiment {
        name: "cluster-seeds",
        suite: Suite::Simulation,
        test: "fresh_cluster_seeds",
        variable: "THETIS_SIM_MINUTES",
        times: 120,
    },
    Experiment {
        name: "seeds",
        suite: Suite::Simulation,
        test: "fresh_seeds",
        variable: "THETIS_SIM_MINUTES",
        times: 120,
    },
    Experiment {
        name: "kills",
        suite: Suite::EndToEnd,
        test: "crash::killed_under_load",
        variable: "THETIS_E2E_CRASH_ROUNDS",
        times: 1000,
    },
    Experiment {
        name: "power-cuts",
        suite: Suite::EndToEnd,
        test: "power_cuts::nothing_acknowledged_is_lost",
        variable: "THETIS_E2E_POWER_CUTS",
        times: 1000,
    },
    Experiment {
        name: "device-errors",
        suite: Suite::EndToEnd,
        test: "device_errors::whatever_request_fails_nothing_acknowledged_is_lost",
        variable: "THETIS_E2E_DEVICE_ERRORS",
        times: 500,
    },
    Experiment {
        name: "flipped-bits",
        suite: Suite::EndToEnd,
        test: "flipped_bits::nothing_wrong_is_served",
        variable: "THETIS_E2E_FLIPPED_BITS",
        times: 64,
    },
    Experiment {
        name: "soak",
        suite: Suite::EndToEnd,
        test: "soak::disk_memory_and_latency_stay_flat",
        variable: "THETIS_E2E_SOAK_MINUTES",
        times: 60,
    },
    Experiment {
        name: "neighbours",
        suite: Suite::EndToEnd,
        test: "neighbours::a_busy_topic_takes_what_it_keeps_beside_all_kinds_of_others",
        variable: "THETIS_E2E_NEIGHBOURS_MINUTES",
        times: 60,
    },
    Experiment {
        name: "bookkeeper-kills",
        suite: Suite::EndToEnd,
        test: "bookkeeper::one_node_is_killed_changes_profiles_and_gives_ledgers_back",
        variable: "THETIS_E2E_BOOKKEEPER_KILLS",
        times: 100,
    },
    Experiment {
        name: "slow-consumers",
        suite: Suite::EndToEnd,
        test: "slow_consumers::a_thousand_slow_consumers_hold_up_nobody",
        variable: "THETIS_E2E_SLOW_CONSUMERS_ROUNDS",
        times: 5,
    },
    Experiment {
        name: "slow-device",
        suite: Suite::EndToEnd,
        test: "slow_device::a_slow_flush_delays_nobody_else",
        variable: "THETIS_E2E_SLOW_DEVICE_ROUNDS",
        times: 1000,
    },
    Experiment {
        name: "lost-nodes",
        suite: Suite::EndToEnd,
        test: "lost_nodes::a_node_is_lost_every_ten_seconds",
        variable: "THETIS_E2E_LOST_NODES_MINUTES",
        times: 60,
    },
    Experiment {
        name: "many-partitions",
        suite: Suite::EndToEnd,
        test: "many_partitions::the_loss_of_a_node_is_soon_over",
        variable: "THETIS_E2E_PARTITIONS",
        times: 100_000,
    },
    Experiment {
        name: "kafka-answers",
        suite: Suite::Unit,
        test: "answers_test::both_answer_alike",
        variable: "THETIS_KAFKA_ANSWERS",
        times: 50,
    },
    Experiment {
        name: "many-updates",
        suite: Suite::EndToEnd,
        test: "many_updates::compaction_keeps_last_values_while_they_are_written",
        variable: "THETIS_E2E_UPDATES",
        times: 10_000_000,
    },
];

/// Runs one; true when nothing failed.
pub(crate) fn run(repository: &Path, arguments: &[&str]) -> Result<bool> {
    let (name, times) = match arguments {
        ["spec"] => return spec::run_large(repository),
        ["pulsar-answers"] => return crate::pulsar::answers(repository),
        [name] => (name, None),
        [name, "--times", times] => {
            (name, Some(times.parse().with_context(|| format!("{times} is no number"))?))
        }
        _ => bail!("one experiment at a time, and `--times NUMBER`"),
    };
    let Some(experiment) = EXPERIMENTS.iter().find(|experiment| experiment.name == *name) else {
        let names: Vec<&str> = EXPERIMENTS.iter().map(|experiment| experiment.name).collect();
        bail!("there is no experiment {name}, only spec, pulsar-answers, {}", names.join(", "));
    };
    let mut cargo = match experiment.suite {
        Suite::EndToEnd => {
            tools::disks()?;
            test::build_server(repository)?;
            test::end_to_end_tests(repository)
        }
        Suite::Simulation => test::simulation(repository)?,
        Suite::Unit => {
            tools::kafka(repository)?;
            test::unit_tests(repository)
        }
    };
    cargo.args(["--exact", experiment.test, "--include-ignored", "--nocapture"]);
    cargo.env(experiment.variable, times.unwrap_or(experiment.times).to_string());
    command::watch(&mut cargo, |line| println!("{line}"))
}
