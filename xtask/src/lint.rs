//! The stage `lint`: compilers' and linters' warnings in all languages, the rules for dependencies, and the site. Also
//! `cargo xtask advisories`, which no stage runs because it needs the internet.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::report::Report;
use crate::{command, compile, site, tools};

/// A small example. With it, rustdoc compiles all dependencies with the features that tests ask for, as clippy does just
/// before, so that none is compiled twice.
const AN_EXAMPLE: [&str; 2] = ["--example", "seed"];
/// Directories of Java clients, and the jars that each is compiled with.
const JAVA_CLIENTS: [(&str, &str); 9] = [
    ("docs/clients/examples/java", ".tools/kafka/*"),
    ("tests/clients/java", ".tools/kafka/*"),
    ("tests/clients/avro", ".tools/avro/*"),
    ("tests/clients/bookkeeper", ".tools/bookkeeper/*"),
    ("tests/clients/tables", ".tools/iceberg/*"),
    ("tests/clients/spark", ".tools/spark/*"),
    ("bench/tables", ".tools/iceberg/*"),
    ("bench/object", ".tools/kafka/*:.tools/pulsar-client/*"),
    ("bench/steady", ".tools/kafka/*:.tools/pulsar-client/*"),
];
/// All of javac's warnings but those about the jars themselves.
const JAVA_WARNINGS: &str = "-Xlint:all,-path,-classfile";

/// Runs every linter, also after one has failed.
pub(crate) fn run(repository: &Path, report: &Report) {
    report.check("lint: Python", || python(repository));
    report.check("lint: Python types", || python_types(repository));
    report.check("lint: JavaScript", || javascript(repository));
    report.check("lint: Go", || command::run(tools::go(repository)?.arg("vet")));
    report.check("lint: console", || console(repository));
    report.check("lint: site", || site::build(repository));
    report.check("lint: cargo-deny", || deny(repository, &["bans", "licenses", "sources"]));
    report.check("lint: clippy", || {
        let mut clippy = command::cargo(repository);
        command::run(clippy.args([
            "clippy",
            "--workspace",
            "--all-targets",
            "--",
            "-D",
            "warnings",
        ]))
    });
    // In the workspace, other crates turn the features on.
    report.check("lint: the library without its features", || {
        let mut check = command::cargo(repository);
        command::run(check.args(["check", "-p", "thetis", "--no-default-features"]))
    });
    report.check("lint: rustdoc", || rustdoc(repository));
    report.check("lint: Java", || java(repository));
}

/// Checks our dependencies against RustSec's list of vulnerabilities, which it fetches from GitHub.
pub(crate) fn advisories(repository: &Path) -> Result<()> {
    deny(repository, &["advisories"])
}

fn deny(repository: &Path, checks: &[&str]) -> Result<()> {
    let mut deny = Command::new(tools::linter(repository, "cargo-deny")?);
    command::run(deny.args(["--workspace", "check"]).args(checks).current_dir(repository))
}

fn rustdoc(repository: &Path) -> Result<()> {
    let sysroot = command::output(Command::new("rustc").args(["--print", "sysroot"]))?;
    // The binary and the library share the name `thetis`, so their pages must not meet in one run.
    for targets in [["--lib", "--bin", "xtask"].as_slice(), &["--bin", "thetis"]] {
        let mut doc = command::cargo(repository);
        doc.args(["doc", "--workspace", "--no-deps", "--document-private-items"]).args(targets);
        // What `cargo clippy` has just set, so that cargo reuses its results. If these differ, cargo only checks the crates again.
        doc.env("RUSTC_WORKSPACE_WRAPPER", Path::new(sysroot.trim()).join("bin/clippy-driver"));
        doc.env("CLIPPY_ARGS", "-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__");
        doc.env("RUSTDOC", repository.join("xtask/check-docs"));
        command::run(doc.args(AN_EXAMPLE).env("RUSTDOCFLAGS", "-D warnings"))?;
    }
    Ok(())
}

fn python(repository: &Path) -> Result<()> {
    let ruff = tools::linter(repository, "ruff")?;
    for arguments in [["check"].as_slice(), &["format", "--check", "--output-format=concise"]] {
        command::run(
            Command::new(&ruff).args(arguments).arg("--no-cache").current_dir(repository),
        )?;
    }
    Ok(())
}

/// Checks the benchmarks. Their client libraries are in other environments, and count as untyped.
fn python_types(repository: &Path) -> Result<()> {
    let mut mypy = Command::new(tools::linter(repository, "mypy")?);
    mypy.args(["--strict", "--ignore-missing-imports", "--cache-dir=.tools/linters/cache"]);
    for directory in ["bench", "bench/tables", "docs/clients/examples/python"] {
        mypy.args(sources(&repository.join(directory), "py")?);
    }
    command::run(mypy.current_dir(repository))
}

fn javascript(repository: &Path) -> Result<()> {
    tools::node()?;
    for directory in ["tests/clients/js", "docs/clients/examples/node"] {
        for script in sources(&repository.join(directory), "js")? {
            command::run(Command::new("node").arg("--check").arg(script))?;
        }
    }
    Ok(())
}

/// Checks the console's types against the OpenAPI file, and lints it and its tests.
fn console(repository: &Path) -> Result<()> {
    tools::console_packages(repository)?;
    let checks = repository.join("tests/console");
    let run = |program: &str, arguments: &[&str]| {
        let program = repository.join(".tools/console/node_modules/.bin").join(program);
        command::run(Command::new(program).args(arguments).current_dir(&checks))
    };
    let types = "--output=../../.tools/console/openapi.d.ts";
    // A field with a default may be left out of a request.
    let defaults = "--default-non-nullable=false";
    run("openapi-typescript", &["../../docs/reference/openapi.json", types, defaults])?;
    run("tsc", &[])?;
    run("biome", &["check", "--error-on-warnings", ".", "../../crates/protocols/admin/console"])
}

fn java(repository: &Path) -> Result<()> {
    tools::kafka(repository)?;
    tools::avro(repository)?;
    tools::bookkeeper(repository)?;
    tools::iceberg(repository)?;
    tools::spark(repository)?;
    tools::pulsar(repository, "client")?;
    let classes = compile::target_directory(repository)?.join("java-lint");
    for (directory, jars) in JAVA_CLIENTS {
        let mut javac = Command::new("javac");
        // It ends before the optimising compiler could pay off.
        javac.arg("-J-XX:TieredStopAtLevel=1");
        javac.args([JAVA_WARNINGS, "-Werror", "-proc:none", "-cp", jars, "-d"]).arg(&classes);
        javac.args(sources(&repository.join(directory), "java")?);
        command::run(javac.current_dir(repository))?;
    }
    Ok(())
}

/// The files of a directory that have this extension.
fn sources(directory: &Path, extension: &str) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)
        .with_context(|| format!("could not list {}", directory.display()))?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|found| found == extension));
    Ok(paths)
}
