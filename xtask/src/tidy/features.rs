//! The tests reuse the build of the server only if they ask for no further feature of a package that the server uses. With one
//! more, cargo would compile that package again, and all above it.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;

use crate::command;

/// Packages of the server that have other features in the whole workspace.
pub(crate) fn check(repository: &Path) -> Result<Vec<String>> {
    let tree = |selection: &[&str]| {
        let mut cargo = command::cargo(repository);
        cargo.args(["tree", "--locked", "--prefix=none", "--format={p} {f}"]);
        command::output(cargo.args(selection))
    };
    Ok(compare(&tree(&["--edges=normal,build"])?, &tree(&["--workspace"])?))
}

fn compare(server: &str, workspace: &str) -> Vec<String> {
    let finding = |package: &&str| {
        format!(
            "{package}: `cargo tree --workspace --edges features` shows more features; ask for them in crates/cli/Cargo.toml, or \
             for fewer in the tests"
        )
    };
    packages(server).difference(&packages(workspace)).map(finding).collect()
}

fn packages(tree: &str) -> BTreeSet<&str> {
    tree.lines().map(|line| line.trim_end_matches(" (*)").trim()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_may_add_packages_but_no_features() {
        let server = "a v1 std\nb v1 \na v1 std (*)\n";
        assert!(compare(server, "a v1 std\nb v1 \nc v1 std\n").is_empty());
        let findings = compare(server, "a v1 default,std\nb v1 \n");
        assert!(matches!(&findings[..], [one] if one.starts_with("a v1 std:")), "{findings:?}");
    }
}
