//! Profile-guided optimisation: builds a server that counts its branches, runs `bench/training.py` on it, and builds the server
//! again for those counts.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::PROGRAM;
use crate::compile::{self, FULL, SERVER};
use crate::{command, tools};

/// The crates on the path of a record, and the binary. The compiler would take all that the training does not run for
/// unimportant, such as tables. All depend on the first.
const TRAINED: [&str; 15] = [
    "thetis-types",
    "thetis-net",
    "thetis-journal",
    "thetis-replication",
    "thetis-wal",
    "thetis-stream",
    "thetis-catalog",
    "thetis-cursor",
    "thetis-records",
    "thetis-isolation",
    "thetis-readahead",
    "thetis-kafka",
    "thetis-pulsar",
    "thetis",
    "thetis-cli",
];

/// Returns the static server.
pub(super) fn trained_server(repository: &Path) -> Result<PathBuf> {
    let profdata = tools::python_clients(repository)
        .and_then(|()| tools::llvm_profdata(repository))
        .context("the training lacks a tool; `cargo xtask package --no-training` needs none")?;
    let directory = compile::target_directory(repository)?.join("training");
    let (counts, profile) = (directory.join("counts"), directory.join("merged.profdata"));
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }
    fs::create_dir_all(&counts)?;
    let wrapper = directory.join("rustc-wrapper");
    write_wrapper(&wrapper)?;

    // Not static: a counting build keeps unused code, which refers to symbols that only the shared C library has.
    let cargo_profile = compile::profile(FULL);
    let mut cargo =
        cargo_with(repository, &wrapper, &format!("-Cprofile-generate={}", counts.display()))?;
    command::run(cargo.args(["build", "--profile", &cargo_profile, "--package", SERVER]))?;
    let counting = compile::profile_directory(repository, &cargo_profile)?.join("thetis");
    let mut python = Command::new(repository.join(".tools/python/bin/python"));
    python.arg("-B").arg(repository.join("bench/training.py"));
    command::run(python.arg(counting).arg(directory.join("servers.log")))?;
    command::run(Command::new(profdata).args(["merge", "-o"]).arg(&profile).arg(&counts))?;
    let cargo = cargo_with(repository, &wrapper, &format!("-Cprofile-use={}", profile.display()))?;
    compile::static_server_with(cargo, repository, FULL)
}

/// Stable cargo has no flags for single crates, and `RUSTFLAGS` would build all dependencies twice.
fn write_wrapper(path: &Path) -> Result<()> {
    let case = format!(
        r#"case "$CARGO_PKG_NAME" in {}) exec "$@" "$TRAINING_FLAG";; esac"#,
        TRAINED.join("|")
    );
    fs::write(path, ["#!/bin/sh", &case, r#"exec "$@""#].join("\n"))?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(PROGRAM))?)
}

/// A cargo that compiles the [`TRAINED`] crates again, with `flag`.
fn cargo_with(repository: &Path, wrapper: &Path, flag: &str) -> Result<Command> {
    // Cargo does not see that the flag has changed.
    let clean = ["clean", "--profile", &compile::profile(FULL), "--package", TRAINED[0]];
    command::run(command::cargo(repository).args(clean))?;
    let mut cargo = command::cargo(repository);
    cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper).env("TRAINING_FLAG", flag);
    Ok(cargo)
}
