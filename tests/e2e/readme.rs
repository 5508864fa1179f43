//! The commands of the README and of the tutorial, as a newcomer pastes them. They run in a copy of this machine, since they
//! listen on the usual ports and install a program.

use std::fs;
use std::path::Path;
use std::process::Command;

use thetis_e2e::machine::run_apart;
use thetis_e2e::server::program;
use thetis_e2e::{repository, target, tool};

/// Ends a loop that waits in vain. The README's commands may include a whole build.
const README_SECONDS_MAX: u32 = 3600;
const TUTORIAL_SECONDS_MAX: u32 = 600;

/// The demo runs while the other commands are pasted. In the copy of the repository, cargo finds the build of the tests.
/// `cargo install` is told to use that too, unless `XTASK_PROFILE` names another: an optimised one takes long to build.
#[test]
#[ignore = "ci: packages, root"]
fn every_command_works_as_pasted() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let readme = fs::read_to_string(repository().join("README.md")).expect("there is one");
    // `.ci/run` begins with that command.
    let mut blocks = blocks(&readme, "sh").filter(|block| *block != "cargo xtask test\n");
    let demo = blocks.next().expect("it begins with the demo").trim_end();
    let script = format!(
        r#"
        export CARGO_HOME={cargo_home} CARGO_TARGET_DIR={target} CARGO_NET_OFFLINE=true
        PATH=$CARGO_HOME/bin:$PATH
        cd {repository}
        touch ~/demo.txt
        {demo} >> ~/demo.txt &
        until grep 'http://127.0.0.1:9600' ~/demo.txt; do kill -0 $!; sleep 0.2; done
        curl -fsS http://127.0.0.1:9600 | grep '<title>'
        cargo() {{ command cargo "$@" --profile {profile}; }}
        {others}
        kill -INT $!
        wait $!
        "#,
        cargo_home = cargo_home().display(),
        profile = std::env::var("XTASK_PROFILE").unwrap_or_else(|_| "dev".to_owned()),
        target = target().display(),
        repository = repository().display(),
        others = String::from_iter(blocks),
    );
    let Some(printed) = paste(home.path(), &script, README_SECONDS_MAX) else { return };
    assert!(printed.contains("\nhello\n"), "{printed}");
}

/// The lines of the blocks marked `text` must be printed, in their order.
#[test]
#[ignore = "ci: tables, root"]
fn the_tutorial_prints_what_it_shows() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    fs::copy(program(), home.path().join("thetis")).expect("the program can be copied");
    // The copy has no network.
    download(&["confluent-kafka", "pulsar-client", "duckdb"], &home.path().join("wheels"));
    install_duckdb_extensions(home.path());
    let tutorial = fs::read_to_string(repository().join("docs/tutorial.md")).expect("there is one");
    let script = format!(
        "export PATH=$PWD:$PATH PIP_NO_INDEX=1 PIP_FIND_LINKS=$PWD/wheels\n{}",
        String::from_iter(blocks(&tutorial, "sh"))
    );
    let Some(printed) = paste(home.path(), &script, TUTORIAL_SECONDS_MAX) else { return };
    let shown = String::from_iter(blocks(&tutorial, "text"));
    assert!(!shown.is_empty(), "the tutorial shows no output");
    let mut lines = printed.lines();
    for expected in shown.lines() {
        assert!(lines.any(|line| line == expected), "{expected:?} is missing in:\n{printed}");
    }
}

/// Runs commands in one shell with a new home directory, until one fails. Returns what they printed.
fn paste(home: &Path, commands: &str, seconds_max: u32) -> Option<String> {
    fs::write(home.join("pasted.sh"), commands).expect("the script can be written");
    let script = format!(
        "export RUSTUP_HOME=${{RUSTUP_HOME:-$HOME/.rustup}}
        HOME=$PWD no_proxy=127.0.0.1 timeout {seconds_max} bash -euo pipefail pasted.sh"
    );
    run_apart(home, &script)
}

/// A page's blocks of code in one language.
pub(crate) fn blocks<'a>(page: &'a str, language: &'a str) -> impl Iterator<Item = &'a str> {
    let all = page.split("```").skip(1).step_by(2);
    all.filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}

/// Where cargo keeps its downloads, and installs programs.
fn cargo_home() -> std::path::PathBuf {
    std::env::var_os("CARGO_HOME").map_or_else(
        || Path::new(&std::env::var_os("HOME").expect("there is a home directory")).join(".cargo"),
        Into::into,
    )
}

/// Fetches the versions of Python packages that the tests use.
fn download(packages: &[&str], directory: &Path) {
    let mut pip = Command::new(tool("python/bin/python", "THETIS_E2E_PYTHON"));
    pip.args(["-m", "pip", "download", "--quiet", "--dest"]).arg(directory);
    let pins = String::from_iter(["python", "tables"].map(|clients| {
        let file = repository().join("tests/clients").join(clients).join("requirements.txt");
        fs::read_to_string(file).expect("there is one")
    }));
    // As constraints, pip would refuse the lines that have extras.
    for package in packages {
        let mut pins = pins.lines().filter_map(|line| line.split_once("=="));
        let pin = pins.find(|(name, _)| name.split('[').next() == Some(package));
        pip.arg(format!("{package}=={}", pin.expect("its version is pinned").1));
    }
    assert!(pip.status().expect("Python can be started").success());
}

/// Puts the extensions where DuckDB would download them to.
fn install_duckdb_extensions(home: &Path) {
    let script = "from duckdb_extensions import import_extension\n\
                  for name in 'avro', 'httpfs', 'iceberg': import_extension(name)";
    let mut python = Command::new(tool("tables/bin/python", "THETIS_E2E_TABLES_PYTHON"));
    python.args(["-c", script]).env("HOME", home);
    assert!(python.status().expect("Python can be started").success());
}
