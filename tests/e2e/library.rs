//! The library as a program outside the workspace uses it: built from the files that `cargo package` makes, with
//! `default-features = false`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use thetis_e2e::{repository, say, target};

/// Crates that the library may need without its default features, ours included.
const CRATES_MAX: usize = 60;

/// The packages are complete, and a local log needs few crates.
#[test]
#[ignore = "ci: packages"]
fn packages_serve_a_lean_program() {
    // Compiled dependencies are kept between runs.
    let home = target().join("lean");
    let packages = unpacked_packages(&home.join("packages"));
    let program = home.join("program");
    std::fs::create_dir_all(&program).expect("a directory can be made");
    // The same versions as in the workspace, which are on this machine.
    std::fs::copy(repository().join("Cargo.lock"), program.join("Cargo.lock"))
        .expect("it is there");
    run(Command::new("cp").arg("-r").arg(repository().join("tests/clients/rust/.")).arg(&program));

    let cargo = |arguments: &[&str]| {
        let mut cargo = cargo(&program);
        cargo.env("CARGO_TARGET_DIR", home.join("target")).env("CARGO_PROFILE_DEV_DEBUG", "false");
        for (name, path) in &packages {
            cargo.arg("--config").arg(format!("patch.crates-io.{name}.path={path:?}"));
        }
        run(cargo.arg("--offline").args(arguments))
    };
    let tree = cargo(&["tree", "--edges", "normal,build", "--prefix", "none"]);
    // The first line is the program itself.
    let crates: BTreeSet<&str> =
        tree.lines().skip(1).map(|line| line.trim_end_matches(" (*)")).collect();
    say(&format!("  a local log needs {} crates", crates.len()));
    assert!(crates.iter().any(|one| one.starts_with("thetis v")), "{tree}");
    assert!(
        crates.len() <= CRATES_MAX,
        "{} crates, more than {CRATES_MAX}: {crates:#?}",
        crates.len()
    );

    let data = tempfile::tempdir().expect("a temporary directory can be made");
    let data = data.path().to_str().expect("temporary directories have plain names");
    assert_eq!(cargo(&["run", "--quiet", "--", data]), "3 records\n");
}

/// `cargo package` of all that may be published, unpacked: names and directories.
fn unpacked_packages(place: &Path) -> Vec<(String, PathBuf)> {
    let metadata =
        run(cargo(&repository()).args(["metadata", "--no-deps", "--format-version", "1"]));
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo speaks JSON");
    let all = metadata["packages"].as_array().expect("a workspace has packages");
    // `publish = false` is an empty list of registries.
    let published = all.iter().filter(|package| package["publish"].is_null());
    let text = |value: &Value| value.as_str().expect("packages have names and versions").to_owned();
    let published: Vec<(String, String)> =
        published.map(|package| (text(&package["name"]), text(&package["version"]))).collect();
    let mut package = cargo(&repository());
    package.args(["package", "--offline", "--no-verify", "--allow-dirty"]);
    package.env("CARGO_TARGET_DIR", target());
    for (name, _) in &published {
        package.args(["--package", name]);
    }
    run(&mut package);
    // What an earlier run left may be of a package that is gone.
    let _ignored = std::fs::remove_dir_all(place);
    std::fs::create_dir_all(place).expect("a directory can be made");
    let unpack = |(name, version): (String, String)| {
        let archive = target().join(format!("package/{name}-{version}.crate"));
        // With the time of now: the archive's is always the same, and cargo would keep what it compiled before.
        run(Command::new("tar").arg("-C").arg(place).arg("-mxzf").arg(archive));
        let path = place.join(format!("{name}-{version}"));
        (name, path)
    };
    published.into_iter().map(unpack).collect()
}

fn cargo(directory: &Path) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(directory);
    cargo
}

/// Runs a program and gives what it printed.
fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program can be started");
    let told = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}\n{told}", output.status);
    String::from_utf8(output.stdout).expect("it prints UTF-8")
}
