//! Runs the examples in doc comments. `cargo test --doc` expands every crate to look for them, whatever its manifest says,
//! so the crates without any are left out.

use std::path::Path;
use std::{fs, io};

use anyhow::{Context as _, Result};

use crate::compile::{self, SERVER};
use crate::{command, tidy};

/// Runs those of all packages but the `excluded` ones.
pub(crate) fn run(repository: &Path, excluded: &[&str]) -> Result<()> {
    let metadata = tidy::metadata(repository)?;
    let packages = metadata["packages"].as_array().context("cargo metadata has no packages")?;
    let mut excluded = excluded.to_vec();
    // The server stays, for the features of the dependencies.
    for package in packages.iter().filter(|it| it["source"].is_null() && it["name"] != SERVER) {
        let manifest = package["manifest_path"].as_str().context("a package has no manifest")?;
        if !may_have_examples(&Path::new(manifest).with_file_name("src"))? {
            excluded.extend(package["name"].as_str());
        }
    }
    command::run(compile::cargo_test(repository, &excluded).args(["--doc", "--quiet"]))
}

fn may_have_examples(path: &Path) -> io::Result<bool> {
    if !path.is_dir() {
        return Ok(may_have_example(&String::from_utf8_lossy(&fs::read(path)?)));
    }
    fs::read_dir(path)?
        .try_fold(false, |found, entry| Ok(found || may_have_examples(&entry?.path())?))
}

fn may_have_example(source: &str) -> bool {
    source.contains("doc = include")
        || source.matches("```").count() != 2 * source.matches("```text").count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_block_of_text_is_no_example() {
        let block = |kind| format!("/// ```{kind}\n/// code\n/// ```\n");
        assert_eq!(
            ["text", "", "no_run"].map(|it| may_have_example(&block(it))),
            [false, true, true]
        );
        assert!(may_have_example("#[doc = include_str!(\"README.md\")]"));
    }
}
