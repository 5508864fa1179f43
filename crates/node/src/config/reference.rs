//! Generates docs/reference/settings.md from the table of settings, and tests that the page is current.

use std::collections::BTreeSet;
use std::path::Path;

use super::settings::{Setting, TABLE};

const HEAD: &str = "\
# Settings

<!-- Generated from crates/node/src/config/settings.rs by `THETIS_RECORD=1 cargo test -p thetis-node reference`. -->

Each setting is a key of the configuration file, a flag of `thetis serve` and an environment variable. The variable is the
key in capitals after `THETIS_`, with `_` for the dot: `data.dir` is `THETIS_DATA_DIR`. A flag overrides a variable, and a
variable [the file](../operations/running.md#settings). `thetis config explain` shows the values in effect.

[values.md](values.md) says how sizes, durations, lists and paths are written.
";

const COLUMNS: &str = "| key, flag | value | default | meaning |\n|---|---|---|---|\n";

/// The first part of a setting's key.
fn section(setting: &Setting) -> &'static str {
    setting.name.key.split_once('.').map_or("data", |(section, _)| section)
}

fn row(setting: &Setting) -> String {
    let Setting { name, alias, default, unit, meaning, .. } = setting;
    let default = if default.is_empty() { "empty".to_owned() } else { format!("`{default}`") };
    let unit = unit.replace('|', ", ");
    let alias = alias.map(|it| format!(" Also called `{}`, `--{}`.", it.key, it.flag));
    let meaning = meaning.trim().to_owned() + &alias.unwrap_or_default();
    format!("| `{}`<br>`--{}` | {unit} | {default} | {meaning} |\n", name.key, name.flag)
}

fn page() -> String {
    let mut page = HEAD.to_owned();
    let mut seen = BTreeSet::new();
    for name in TABLE.iter().map(section).filter(|name| seen.insert(*name)) {
        page += &format!("\n## {name}\n\n{COLUMNS}");
        page.extend(TABLE.iter().filter(|setting| section(setting) == name).map(row));
    }
    page
}

#[test]
fn the_page_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
    if std::env::var_os("THETIS_RECORD").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    assert!(
        std::fs::read_to_string(&path).unwrap() == page(),
        "docs/reference/settings.md is outdated; run THETIS_RECORD=1 cargo test -p thetis-node reference"
    );
}
