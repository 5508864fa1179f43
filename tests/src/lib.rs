//! The harness of the end-to-end tests: server and client processes, raw Kafka bytes, a large real file, seeded
//! randomness. The tests are in `e2e/`, the client programs in `clients/`.
//!
//! The harness uses no crate of the product: with the product's codec it would share its mistakes. It panics on
//! every failure, because only tests call it.

pub mod apache;
pub mod api;
pub mod azurite;
pub mod bookies;
pub mod builder;
pub mod clock;
pub mod cluster;
mod companions;
pub mod console;
pub mod corpus;
pub mod disk;
pub mod driver;
pub mod etcd;
pub mod gcs;
pub mod lossy;
pub mod machine;
pub mod names;
pub mod network;
pub mod oxia;
mod ports;
pub mod proxy;
pub mod pulsar;
pub mod s3;
mod seaweed;
pub mod seed;
pub mod server;
pub mod slots;
pub mod wait;
pub mod wire;

use std::io::Write as _;

/// Writes one line to the standard error of the process, past the capture of the test runner: what
/// was skipped and how to reproduce must be readable also when a test passes.
pub fn say(line: &str) {
    let mut stderr = std::io::stderr().lock();
    // A closed standard error is no reason to fail a test.
    let _ignored = writeln!(stderr, "{line}");
}

/// The directory of the repository.
#[must_use]
pub fn repository() -> std::path::PathBuf {
    let mut path = std::path::PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    path.pop();
    path
}

/// The directory that cargo builds into.
///
/// # Panics
/// When this is not a program that cargo built.
#[must_use]
pub fn target() -> std::path::PathBuf {
    profile_directory().parent().expect("a profile is in a target directory").to_owned()
}

/// The directory of the profile that this test was built with.
#[must_use]
pub fn profile_directory() -> std::path::PathBuf {
    let test = std::env::current_exe().expect("a process knows its own path");
    // The test runs from `<target>/<profile>/build/<package>/<hash>/out`.
    test.ancestors().nth(5).expect("a test is built into a target directory").to_owned()
}

/// A program under `.tools`, where `cargo xtask install` puts what the tests need, or the one that the
/// environment names in `variable`.
///
/// # Panics
/// When it is missing.
#[must_use]
pub fn tool(path: &str, variable: &str) -> std::path::PathBuf {
    if let Some(path) = std::env::var_os(variable) {
        return path.into();
    }
    let path = repository().join(".tools").join(path);
    assert!(path.exists(), "{} is missing: run `cargo xtask install`", path.display());
    path
}

/// The name of the running test, which is that of its thread.
fn test_name() -> Option<String> {
    std::thread::current().name().filter(|name| *name != "main").map(str::to_owned)
}

/// Says that the running test cannot do all of its work.
pub fn skip(why: &str) {
    say(&format!("SKIPPED {}: {why}", test_name().unwrap_or_default()));
}

/// Prints the command that repeats the running test, once, before its first server.
fn announce() {
    thread_local!(static IS_SAID: std::cell::Cell<bool> = const { std::cell::Cell::new(false) });
    if let Some(test) = test_name().filter(|_| !IS_SAID.replace(true)) {
        reproduce(&test);
    }
}

/// Prints the command that runs one test alone. A test with a [`server::Server`] need not call it.
pub fn reproduce(test: &str) {
    let seed = seed::process_seed();
    let server = match std::env::var("THETIS_E2E_BINARY") {
        Ok(path) => format!(" THETIS_E2E_BINARY={path}"),
        Err(_) => String::new(),
    };
    say(&format!("to reproduce: THETIS_E2E_SEED={seed}{server} cargo xtask test {test}"));
}
