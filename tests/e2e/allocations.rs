//! Keeps the allocations for each batch from growing back. `bench counts --keep DIR` shows where they are.

use std::process::Command;

use thetis_e2e::driver::Driver;
use thetis_e2e::{profile_directory, repository, tool};

#[test]
#[ignore = "ci: slow"]
fn a_batch_reaches_its_consumer_with_few_allocations() {
    // The stage's own server is static, so no counter can be preloaded into it.
    let server = profile_directory().join("thetis");
    // Twice the usual counts, since timers add to them on a busy machine.
    for (protocol, allocations_max) in [("kafka", 8.0), ("pulsar", 14.0)] {
        let mut python = Command::new(tool("python/bin/python", "THETIS_E2E_PYTHON"));
        python.arg("-B").arg(repository().join("bench/counts_allocations.py"));
        let lines = Driver::spawn(python.arg(&server).arg(protocol)).finish();
        let allocations: f64 = lines[0].parse().unwrap();
        assert!(allocations <= allocations_max, "{protocol}: {allocations} for each batch");
    }
}
