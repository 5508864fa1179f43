//! The licences of all that is linked into the binary, as their authors ask: each text once, under the names of those
//! that came with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde_json::Value;

use crate::command;
use crate::compile::SERVER;

/// How files with licences begin, in capitals.
const NAMES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];
/// Of the C library that a static binary contains, where Debian has it.
const C_LIBRARY: &str = "/usr/share/doc/libc6/copyright";

/// The text for all packages that the server is linked from.
pub(super) fn collect(repository: &Path, packages: &[Value]) -> Result<String> {
    let mut tree = command::cargo(repository);
    tree.args(["tree", "--package", SERVER, "--edges", "normal,no-proc-macro", "--prefix", "none"]);
    let tree = command::output(tree.args(["--format", "{p}"]))?;
    let linked: BTreeSet<&str> = tree.lines().collect();
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    // Those of ours have no source.
    for package in packages.iter().filter(|package| !package["source"].is_null()) {
        let text = |field: &str| package[field].as_str().unwrap_or_default();
        let name = format!("{} v{}", text("name"), text("version"));
        if !linked.contains(name.as_str()) {
            continue;
        }
        let home =
            Path::new(text("manifest_path")).parent().context("a manifest is in a directory")?;
        let heading = format!("{name} ({})", text("license"));
        for entry in
            fs::read_dir(home).with_context(|| format!("could not list {}", home.display()))?
        {
            let entry = entry?;
            let file = entry.file_name().to_string_lossy().to_ascii_uppercase();
            if entry.path().is_file() && NAMES.iter().any(|start| file.starts_with(start)) {
                let licence = String::from_utf8_lossy(&fs::read(entry.path())?).trim().to_owned();
                texts.entry(licence).or_default().push(heading.clone());
            }
        }
    }
    let licence =
        fs::read_to_string(C_LIBRARY).with_context(|| format!("could not read {C_LIBRARY}"))?;
    let heading =
        "GNU C Library (LGPL-2.1-or-later); building Thetis from its source links it with another";
    texts.entry(licence.trim().to_owned()).or_default().push(heading.to_owned());
    let section = |(text, names): (&String, &Vec<String>)| {
        format!("{}\n\n{text}\n\n{}\n", names.join("\n"), "-".repeat(80))
    };
    Ok(texts.iter().map(section).collect())
}
