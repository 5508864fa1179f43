//! Tables beside real programs: Debezium in Kafka Connect writes the changes of PostgreSQL, and Spark changes the tables.
//! The comparisons are in `clients/tables`.

use std::process::Command;

use serde_json::json;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::driver::Driver;
use thetis_e2e::seed::{Dice, process_seed};
use thetis_e2e::server::{Server, Stop, free_address, program};
use thetis_e2e::{repository, say, slots, tool};

use super::foreign::RestCatalog;
use crate::experiment::{is_experiment, option};

/// The slots of Spark or Connect, and of what runs beside it.
const WEIGHT: usize = 4;

/// The value of `--times` in an experiment, or `default` there; otherwise `in_suite`.
pub(super) fn times(in_suite: u64, default: u64) -> String {
    if is_experiment() { option("times").unwrap_or(default) } else { in_suite }.to_string()
}

pub(super) fn seed() -> u64 {
    if is_experiment() { process_seed() % 1_000_000 } else { 1 }
}

fn python(script: &str, arguments: &[&str]) -> Driver {
    let mut python = Command::new(tool("tables/bin/python", "THETIS_E2E_TABLES_PYTHON"));
    python.arg("-B").arg(repository().join("tests/clients/tables").join(script));
    Driver::spawn(python.args(arguments))
}

fn copy(kafka: &str, admin: &str, changes: &str) -> Driver {
    let (connect, postgres) = (free_address(), free_address());
    let settings = json!({
        "program": program(), "kafka": kafka, "admin": admin, "connect": connect,
        "postgres": postgres.rsplit(':').next(), "changes": changes.parse::<u64>().ok(), "seed": seed(),
    });
    python("cdc.py", &[&settings.to_string()])
}

#[test]
#[ignore = "ci: tables, postgres"]
fn the_commands_of_the_manual_copy_a_database_table() {
    let _slots = slots::take(WEIGHT);
    copy(&free_address(), &free_address(), "0").finish();
}

#[test]
#[ignore = "ci: nightly, tables, postgres, spark"]
fn a_copy_equals_its_source_after_faults_and_new_definitions() {
    let _slots = slots::take(WEIGHT);
    let lake = tempfile::tempdir().expect("a directory can be made");
    let location = format!("--table-location={}", lake.path().display());
    let mut nodes = Server::builder().flags([&location, "--table-upkeep-interval=2s"]).cluster(3);
    let (mut dice, mut faults) = (Dice::new(seed()), 0);
    copy(&nodes.bootstrap(), nodes[0].admin(), &times(6_000, 100_000)).finish_with_kills(|| {
        let (node, partition) = (dice.index(3), dice.index(3));
        let other = (node + 1) % 3;
        faults += 1;
        say(&format!("  fault {faults}, node {}", node + 1));
        // The fault must meet the changes on their way.
        std::thread::sleep(std::time::Duration::from_millis(dice.between(500, 3_000)));
        if faults % 2 == 1 {
            nodes[node].stop(Stop::Kill);
            nodes.await_takeover(node + 1, other);
            nodes[node].start_again();
            nodes.await_balance();
        } else {
            let to = node + 1;
            nodes[other]
                .await_command(&format!("cluster move shop.public.things/{partition} --to {to}"));
        }
    });
}

#[test]
#[ignore = "ci: nightly, tables, iceberg, spark"]
fn a_table_goes_on_or_shows_a_fault_after_what_spark_does() {
    let _slots = slots::take(WEIGHT);
    let lake = tempfile::tempdir().expect("a directory can be made");
    let catalog = RestCatalog::start(lake.path(), None);
    let url = format!("http://{}", catalog.address);
    let flags = [
        &format!("--table-catalog={url}"),
        "--table-upkeep-interval=1s",
        "--table-snapshot-age=5s",
    ];
    let node = Server::builder().listen(&[Admin]).flags(flags).start();
    let arguments = [node.admin(), &url, &seed().to_string(), &times(4, 200)];
    say(&python("foreign_operations.py", &arguments).await_word("done"));
}
