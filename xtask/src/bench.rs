//! `cargo xtask bench ...`: builds the bench and what it drives as they are released, and becomes the
//! bench. What is measured is the bench's business.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::{command, compile, tools};

/// The bench, and the server that it starts from its own directory.
const BENCH: [&str; 2] = ["--package", "thetis-bench"];
const SERVER: [&str; 2] = ["--package", "thetis-cli"];
/// Asks for the rivals of long build. It is taken here and not handed on.
const RIVALS: &str = "--rivals";
/// A workspace of its own, so that nobody builds it who does not ask for it.
const RIVALS_MANIFEST: &str = "bench/rivals/Cargo.toml";
/// Where the bench looks for their program.
const RIVALS_ENV: &str = "BENCH_RIVALS";
/// Their names, which are features of their workspace.
const LONG_BUILT: [&str; 2] = ["raft-engine", "rocksdb"];

/// Builds, then runs the bench with `arguments` in place of this process; returns only on failure.
pub(crate) fn run(repository: &Path, arguments: &[&str]) -> Result<bool> {
    if let ["move", arguments @ ..] = arguments {
        return run_beside_kafka(repository, "bench/moves.py", arguments);
    }
    if let ["aged", arguments @ ..] = arguments {
        return run_beside_kafka(repository, "bench/aged.py", arguments);
    }
    if let ["link", arguments @ ..] = arguments {
        tools::kafka(repository)?;
        tools::java_program(repository, "mirror")?;
        return run_beside_kafka(repository, "bench/links.py", arguments);
    }
    if let ["counts", arguments @ ..] = arguments {
        tools::python_clients(repository)?;
        let error = python(repository, "bench/counts.py", arguments)?.exec();
        return Err(error).context("could not start bench/counts.py");
    }
    if let ["tables", arguments @ ..] = arguments {
        return run_tables(repository, arguments);
    }
    if let ["object", arguments @ ..] = arguments {
        tools::python_clients(repository)?;
        tools::kafka(repository)?;
        tools::pulsar(repository, "client")?;
        let error = python(repository, "bench/objects.py", arguments)?.exec();
        return Err(error).context("could not start bench/objects.py");
    }
    let mut build = cargo_build(repository);
    build.args(BENCH);
    match arguments.first() {
        Some(&"object-log") => tools::fast_s3_server(repository)?,
        Some(&"kafka") => {
            tools::kafka(repository)?;
            build.args(SERVER);
        }
        Some(&"steady") => {
            tools::kafka(repository)?;
            tools::pulsar(repository, "client")?;
            if !arguments.iter().any(|it| matches!(*it, "--alone" | "--production" | "--help")) {
                tools::pulsar(repository, "broker")?;
            }
            if arguments.contains(&"--bookkeeper") {
                tools::bookkeeper(repository)?;
            }
            if needs_server(arguments) {
                build.args(SERVER);
            }
        }
        _ => {}
    }
    command::run(&mut build)?;
    let target = compile::target_directory(repository)?;
    let bench = built(repository, "thetis-bench")?;
    let mut command = Command::new(&bench);
    if arguments.contains(&RIVALS) {
        command.env(RIVALS_ENV, build_rivals(repository, &target, arguments)?);
    }
    let error = command.args(arguments.iter().filter(|argument| **argument != RIVALS)).exec();
    Err(error).with_context(|| format!("could not start {}", bench.display()))
}

/// `bench move`, `bench aged` and `bench link` are Python programs. With `--server` they measure a server that is already built.
fn run_beside_kafka(repository: &Path, script: &str, arguments: &[&str]) -> Result<bool> {
    tools::python_clients(repository)?;
    if !arguments.contains(&"--alone") {
        tools::kafka(repository)?;
    }
    let mut python = python(repository, script, arguments)?;
    python.arg("--jars").arg(repository.join(".tools/kafka"));
    Err(python.exec()).with_context(|| format!("could not start {script}"))
}

/// `bench tables` is one too.
fn run_tables(repository: &Path, arguments: &[&str]) -> Result<bool> {
    tools::python_clients(repository)?;
    tools::table_readers(repository)?;
    if !arguments.contains(&"--alone") {
        tools::iceberg(repository)?;
    }
    let error = python(repository, "bench/tables.py", arguments)?.exec();
    Err(error).context("could not start bench/tables.py")
}

/// The command for a script, which is told of the server. Builds that, unless `arguments` name one.
fn python(repository: &Path, script: &str, arguments: &[&str]) -> Result<Command> {
    let mut python = Command::new(repository.join(".tools/python/bin/python"));
    python.arg("-B").arg(repository.join(script)).args(arguments);
    if needs_server(arguments) {
        command::run(cargo_build(repository).args(SERVER))?;
        python.arg("--server").arg(built(repository, "thetis")?);
    }
    Ok(python)
}

fn needs_server(arguments: &[&str]) -> bool {
    !arguments.iter().any(|it| it.starts_with("--server") || *it == "--help")
}

/// Builds the rivals of long build, or only those that `--beside` names; returns their program.
fn build_rivals(repository: &Path, target: &Path, arguments: &[&str]) -> Result<PathBuf> {
    // A directory of its own: what the two workspaces share has other features in each.
    let target = target.join("rivals");
    let mut build = command::cargo(repository);
    build
        .args(["build", "--release", "--manifest-path", RIVALS_MANIFEST, "--target-dir"])
        .arg(&target);
    let words = arguments.iter().flat_map(|argument| argument.split([',', '=']));
    let named: Vec<&str> = words.filter(|word| LONG_BUILT.contains(word)).collect();
    if !named.is_empty() {
        build.args(["--no-default-features", "--features", &named.join(",")]);
    }
    command::run(&mut build)?;
    Ok(target.join("release/thetis-rivals"))
}

fn cargo_build(repository: &Path) -> Command {
    let mut build = command::cargo(repository);
    build.args(["build", "--profile", &compile::profile(compile::FULL)]);
    build
}

/// A program of [`cargo_build`].
fn built(repository: &Path, program: &str) -> Result<PathBuf> {
    Ok(compile::profile_directory(repository, &compile::profile(compile::FULL))?.join(program))
}
