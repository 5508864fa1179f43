//! What cargo builds for the tests: the test binaries and the release binary. Tests are always built with `--workspace`,
//! because a package alone asks for other features of its dependencies, and cargo would compile those again.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::{command, tidy};

/// The packages whose tests have a stage of their own.
pub(crate) const SIMULATION: &str = "thetis-sim";
pub(crate) const BENCH: &str = "thetis-bench";
/// The package whose binary is the server.
pub(crate) const SERVER: &str = "thetis-cli";
/// The test target that starts the server as a process.
pub(crate) const END_TO_END: &str = "e2e";
/// Names the server for these tests. Without it they start the one of the test profile.
pub(crate) const SERVER_ENV: &str = "THETIS_E2E_BINARY";

/// A program with tests.
#[derive(Debug)]
pub(crate) struct TestBinary {
    pub(crate) package: String,
    /// `lib`, `bin`, or the name of an integration test.
    pub(crate) target: String,
    pub(crate) executable: PathBuf,
    /// The package's directory, in which its tests run.
    pub(crate) directory: PathBuf,
}

/// `cargo test` of the workspace without the `excluded` packages.
pub(crate) fn cargo_test(repository: &Path, excluded: &[&str]) -> Command {
    let mut cargo = command::cargo(repository);
    cargo.args(["test", "--workspace"]);
    for package in excluded {
        cargo.args(["--exclude", package]);
    }
    cargo
}

/// Builds the tests and examples of all packages but the `excluded` ones.
pub(crate) fn test_binaries(repository: &Path, excluded: &[&str]) -> Result<Vec<TestBinary>> {
    let metadata = tidy::metadata(repository)?;
    let packages = metadata["packages"].as_array().context("cargo metadata has no packages")?;
    let mut cargo = cargo_test(repository, excluded);
    cargo.args(["--no-run", "--message-format=json-render-diagnostics"]);
    let mut binaries = Vec::new();
    for line in command::output(cargo.stderr(Stdio::inherit()))?.lines() {
        let message: Value = serde_json::from_str(line).context("cargo's messages are not JSON")?;
        if message["profile"]["test"] == true {
            let binary = test_binary(&message, packages);
            binaries.push(binary.with_context(|| format!("unexpected message of cargo: {line}"))?);
        }
    }
    binaries.sort_by(|one, other| one.executable.cmp(&other.executable));
    Ok(binaries)
}

fn test_binary(artifact: &Value, packages: &[Value]) -> Option<TestBinary> {
    let package = packages.iter().find(|package| package["id"] == artifact["package_id"])?;
    let kind = artifact["target"]["kind"][0].as_str()?;
    let target = if kind == "test" { artifact["target"]["name"].as_str()? } else { kind };
    Some(TestBinary {
        package: package["name"].as_str()?.to_owned(),
        target: target.to_owned(),
        executable: artifact["executable"].as_str()?.into(),
        directory: Path::new(package["manifest_path"].as_str()?).parent()?.to_owned(),
    })
}

/// Builds the binary that the packages hold, and returns its path. It needs nothing of the system it runs on, not even the
/// C library. The flag is given to the binary alone, so that its dependencies are those of `cargo build --release`.
pub(crate) fn release_binary(repository: &Path) -> Result<PathBuf> {
    let mut cargo = command::cargo(repository);
    cargo.args(["rustc", "--release", "--package", SERVER, "--bin", "thetis"]);
    command::run(cargo.args(["--", "-C", "target-feature=+crt-static"]))?;
    Ok(target_directory(repository)?.join("release/thetis"))
}

/// The server that the environment names, or else the release binary.
pub(crate) fn server(repository: &Path) -> Result<PathBuf> {
    match std::env::var_os(SERVER_ENV) {
        Some(path) => Ok(std::path::absolute(path)?),
        None => release_binary(repository),
    }
}

/// The directory that cargo builds into.
pub(crate) fn target_directory(repository: &Path) -> Result<PathBuf> {
    let metadata = tidy::metadata(repository)?;
    let target = metadata["target_directory"].as_str();
    Ok(target.context("cargo names no target directory")?.into())
}
