//! The pages of docs/reference that are generated from the program. Each test fails if its page is outdated, and writes it if
//! `THETIS_RECORD` is set.

mod metrics;
mod routes;

use std::fs;

use thetis_e2e::repository;
use thetis_e2e::server::run;

#[test]
fn the_commands_are_current() {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let status = run("manual").arg("--markdown").arg(directory.path()).status();
    assert!(status.expect("the program runs").success());
    let page = fs::read_to_string(directory.path().join("commands.md")).expect("it was written");
    assert_current("commands.md", &page);
}

fn assert_current(file: &str, generated: &str) {
    let path = repository().join("docs/reference").join(file);
    if std::env::var_os("THETIS_RECORD").is_some() {
        fs::write(&path, generated).expect("the page can be written");
    }
    let stored = fs::read_to_string(&path).expect("the page is there");
    let equal_lines = stored.lines().zip(generated.lines()).take_while(|(a, b)| a == b).count();
    assert!(
        stored == generated,
        "docs/reference/{file}:{} is outdated; run THETIS_RECORD=1 cargo xtask test reference::\n\
         stored:    {:?}\ngenerated: {:?}",
        equal_lines + 1,
        stored.lines().nth(equal_lines),
        generated.lines().nth(equal_lines),
    );
}

/// Text for a cell of a table.
fn cell(text: &str) -> String {
    text.replace('\n', " ").replace('|', "\\|")
}
