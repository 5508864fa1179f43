//! Keeps the allocations for each batch from growing back. `bench counts --keep DIR` shows where they are.

use std::process::Command;

use thetis_e2e::driver::Driver;
use thetis_e2e::{profile_directory, repository, tool};

#[test]
#[ignore = "ci: slow"]
fn a_batch_reaches_its_consumer_with_few_allocations() {
    // Twice the usual counts, in one of three tries, since timers add to them on a busy machine.
    for (protocol, allocations_max) in [("kafka", 8.0), ("pulsar", 14.0)] {
        let tries = (0..3).map(|_| allocations(protocol));
        let too_high = Vec::from_iter(tries.take_while(|it| *it > allocations_max));
        assert!(too_high.len() < 3, "{protocol}: {too_high:?} for each batch");
    }
}

fn allocations(protocol: &str) -> f64 {
    // The stage's own server is static, so no counter can be preloaded into it.
    let server = profile_directory().join("thetis");
    let mut python = Command::new(tool("python/bin/python", "THETIS_E2E_PYTHON"));
    python.arg("-B").arg(repository().join("bench/counts_allocations.py"));
    let lines = Driver::spawn(python.arg(server).arg(protocol)).finish();
    lines[0].parse().expect("the program prints a number")
}
