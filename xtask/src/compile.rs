//! What cargo builds: the test binaries and the server. Tests are always built together with the server's package, so that
//! their dependencies have the server's features, and cargo reuses the build of `cargo run`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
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
/// Names the server for these tests. Without it they start the one of `cargo run`.
pub(crate) const SERVER_ENV: &str = "THETIS_E2E_BINARY";
/// Names another profile for the server that a command builds.
pub(crate) const PROFILE_ENV: &str = "XTASK_PROFILE";
/// Set when cargo calls this program in place of the compiler. Its value is the user's own wrapper, or empty.
pub(crate) const WRAPPING_ENV: &str = "XTASK_WRAPS_RUSTC";

/// The profiles of Cargo.toml.
pub(crate) const DEV: &str = "dev";
pub(crate) const RELEASE: &str = "release";
pub(crate) const FULL: &str = "full";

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
    let mut cargo = wrapped_cargo(repository);
    cargo.args(["test", "--workspace"]);
    for package in excluded {
        cargo.args(["--exclude", package]);
    }
    cargo
}

/// `cargo test` of the library and its storage, with the portable system calls. The server is not built that way, because it
/// would take the place of the real one.
pub(crate) fn portable(repository: &Path) -> Command {
    let mut cargo = wrapped_cargo(repository);
    cargo.args(["test", "--features=thetis-journal/portable"]);
    for package in ["thetis", "thetis-journal", "thetis-meta", "thetis-os"] {
        cargo.args(["--package", package]);
    }
    cargo
}

/// `cargo test` of some packages alone; `None` if a name is not that of a library in the workspace.
pub(crate) fn cargo_test_of(repository: &Path, names: &[&str]) -> Result<Option<Command>> {
    let metadata = tidy::metadata(repository)?;
    let packages = metadata["packages"].as_array().context("cargo metadata has no packages")?;
    let mut cargo = wrapped_cargo(repository);
    // The server has no library, so none of its tests are built.
    cargo.args(["test", "--package", SERVER, "--lib"]);
    for name in names {
        let package = packages.iter().find(|it| it["name"] == *name && it["source"].is_null());
        let Some(targets) = package.and_then(|it| it["targets"].as_array()) else {
            return Ok(None);
        };
        let of_kind = |kind: &'static str| targets.iter().filter(move |it| it["kind"][0] == kind);
        if of_kind("lib").next().is_none() || of_kind("test").any(|it| it["name"] == END_TO_END) {
            return Ok(None);
        }
        cargo.args(["--package", name]);
        cargo.args(
            of_kind("test").filter_map(|it| Some(format!("--test={}", it["name"].as_str()?))),
        );
    }
    Ok(Some(cargo))
}

/// A cargo that compiles through [`wrap_rustc`]. Cargo reuses what it built without a wrapper.
fn wrapped_cargo(repository: &Path) -> Command {
    let mut cargo = command::cargo(repository);
    // Not `current_exe`: cargo may replace that file meanwhile.
    cargo.env("RUSTC_WRAPPER", format!("/proc/{}/exe", std::process::id()));
    cargo.env(WRAPPING_ENV, std::env::var_os("RUSTC_WRAPPER").unwrap_or_default());
    cargo
}

/// Runs the compiler as cargo asks, but never optimises unit tests. They compile their whole crate again, and a
/// profile cannot give them another level than the library. Returns only on failure.
pub(crate) fn wrap_rustc(users_wrapper: OsString) -> std::io::Error {
    let mut words = std::iter::once(users_wrapper)
        .filter(|it| !it.is_empty())
        .chain(std::env::args_os().skip(1));
    let mut rustc = Command::new(words.next().unwrap_or_default());
    rustc.args(words);
    let has = |end: &str| rustc.get_args().any(|it| it.to_string_lossy().ends_with(end));
    if has("--test") && has("src/lib.rs") {
        rustc.args(["-Copt-level=0", "-Ccodegen-units=16"]);
    }
    rustc.exec()
}

/// Builds the tests and examples that a `cargo test` selects.
pub(crate) fn test_binaries(repository: &Path, mut cargo: Command) -> Result<Vec<TestBinary>> {
    let metadata = tidy::metadata(repository)?;
    let packages = metadata["packages"].as_array().context("cargo metadata has no packages")?;
    let mut binaries = Vec::new();
    for artifact in artifacts(cargo.arg("--no-run"))? {
        if artifact["profile"]["test"] == true {
            let binary = test_binary(&artifact, packages);
            binaries
                .push(binary.with_context(|| format!("unexpected message of cargo: {artifact}"))?);
        }
    }
    binaries.sort_by(|one, other| one.executable.cmp(&other.executable));
    Ok(binaries)
}

/// Runs a build, and returns cargo's message about each crate that it has compiled or reused.
pub(crate) fn artifacts(cargo: &mut Command) -> Result<Vec<Value>> {
    cargo.arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit());
    let mut messages = Vec::new();
    for line in command::output(cargo)?.lines() {
        let message: Value = serde_json::from_str(line).context("cargo's messages are not JSON")?;
        messages.extend(Some(message).filter(|it| it["reason"] == "compiler-artifact"));
    }
    Ok(messages)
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

/// The profile that the environment names, or else the `usual` one.
pub(crate) fn profile(usual: &str) -> String {
    std::env::var(PROFILE_ENV).unwrap_or_else(|_| usual.to_owned())
}

/// The directory with the programs of a profile.
pub(crate) fn profile_directory(repository: &Path, profile: &str) -> Result<PathBuf> {
    Ok(target_directory(repository)?.join(if profile == DEV { "debug" } else { profile }))
}

/// Builds the server as the packages hold it, and returns its path. It needs nothing of the system it runs on, not even the
/// C library. The flags are given to the binary alone, so that its dependencies are those of `cargo build`.
pub(crate) fn static_server(repository: &Path, usual_profile: &str) -> Result<PathBuf> {
    static_server_with(command::cargo(repository), repository, usual_profile)
}

/// The static server for the end-to-end tests of a stage. Unoptimised, Raft took a third of their CPU time, which is several times
/// what its build costs. The profile `dev` cannot have this, because it would slow every first build.
pub(crate) fn server_of_stages(repository: &Path) -> Result<PathBuf> {
    let mut cargo = command::cargo(repository);
    cargo.arg("--config=profile.dev.package.thetis-raft.opt-level='s'");
    static_server_with(cargo, repository, DEV)
}

/// [`static_server`] with the caller's environment for `cargo`.
pub(crate) fn static_server_with(
    mut cargo: Command,
    repository: &Path,
    usual_profile: &str,
) -> Result<PathBuf> {
    let profile = profile(usual_profile);
    cargo.args(["rustc", "--profile", &profile, "--package", SERVER, "--bin", "thetis"]);
    command::run(cargo.args(["--", "-Ctarget-feature=+crt-static", "-Cstrip=symbols"]))?;
    set_aside(repository, &profile, "static")
}

/// Moves the server into a folder, because the next build puts its own binary under the usual name.
fn set_aside(repository: &Path, profile: &str, folder: &str) -> Result<PathBuf> {
    let directory = profile_directory(repository, profile)?;
    let path = directory.join(folder).join("thetis");
    std::fs::create_dir_all(directory.join(folder))
        .and_then(|()| std::fs::rename(directory.join("thetis"), &path))
        .with_context(|| format!("could not move the server to {}", path.display()))?;
    Ok(path)
}

/// The server that the environment names, or else the static one of the profile `release`.
pub(crate) fn server(repository: &Path) -> Result<PathBuf> {
    match std::env::var_os(SERVER_ENV) {
        Some(path) => Ok(std::path::absolute(path)?),
        None => static_server(repository, RELEASE),
    }
}

/// The same, but linked dynamically, so that a test can preload a library.
pub(crate) fn dynamic_server(repository: &Path) -> Result<PathBuf> {
    if std::env::var_os(SERVER_ENV).is_some() {
        return server(repository);
    }
    let profile = profile(RELEASE);
    let mut cargo = command::cargo(repository);
    command::run(cargo.args(["build", "--profile", &profile, "--package", SERVER]))?;
    set_aside(repository, &profile, "dynamic")
}

/// The directory that cargo builds into.
pub(crate) fn target_directory(repository: &Path) -> Result<PathBuf> {
    let metadata = tidy::metadata(repository)?;
    let target = metadata["target_directory"].as_str();
    Ok(target.context("cargo names no target directory")?.into())
}
