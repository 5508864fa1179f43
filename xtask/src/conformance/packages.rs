//! Brings the suites from the package registries that publish them. What is there already is not brought again.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;

use crate::command;

/// The source of a crate, in a directory that may be written to.
pub(super) fn rust_crate(work: &Path, name: &str, version: &str) -> Result<PathBuf> {
    let target = work.join(format!("{name}-{version}"));
    if target.exists() {
        return Ok(target);
    }
    // Cargo brings what a package depends on, and tells where it put it.
    let asking = work.join("asking");
    fs::create_dir_all(asking.join("src"))?;
    fs::write(asking.join("src/lib.rs"), "")?;
    let manifest = format!(
        "[package]\nname = \"asking\"\nversion = \"0.0.0\"\nedition = \"2024\"\n[workspace]\n\
         [dependencies]\n{name} = \"={version}\"\n"
    );
    fs::write(asking.join("Cargo.toml"), manifest)?;
    let mut metadata = cargo();
    metadata.args(["metadata", "--format-version", "1"]).current_dir(&asking);
    let metadata: Value = serde_json::from_str(&command::output(&mut metadata)?)?;
    let packages = metadata["packages"].as_array().context("cargo lists no packages")?;
    let package = packages.iter().find(|package| package["name"] == name);
    let manifest = package.and_then(|package| package["manifest_path"].as_str());
    let manifest = Path::new(manifest.context("cargo does not list the crate")?);
    let source = manifest.with_file_name(".");
    place(work, &target, |unfinished| {
        command::run(Command::new("cp").arg("--recursive").arg(source).arg(unfinished))
    })
}

/// The source of a Go module, in Go's own cache.
pub(super) fn go_module(name: &str, version: &str) -> Result<PathBuf> {
    if !command::exists("go") {
        bail!("the suites of Go clients need Go: install it, or name other suites");
    }
    let mut go = Command::new("go");
    let told =
        command::output(go.args(["mod", "download", "-json", &format!("{name}@{version}")]))?;
    let told: Value = serde_json::from_str(&told)?;
    Ok(told["Dir"].as_str().context("go names no directory")?.into())
}

/// The directory with a program that Go builds from `package`.
pub(super) fn go_program(work: &Path, name: &str, package: &str, version: &str) -> Result<PathBuf> {
    let target = work.join(format!("{name}-{version}"));
    if target.exists() {
        return Ok(target);
    }
    place(work, &target, |unfinished| {
        let mut go = Command::new("go");
        command::run(go.args(["install", &format!("{package}@{version}")]).env("GOBIN", unfinished))
    })
}

/// The source of a Python package, with an environment beside it that has `needs`.
pub(super) fn python_package(
    work: &Path,
    name: &str,
    version: &str,
    needs: &[&str],
) -> Result<PathBuf> {
    let target = work.join(format!("{name}-{version}"));
    if target.exists() {
        return Ok(target);
    }
    place(work, &target, |unfinished| {
        let environment = unfinished.join("environment");
        command::run(crate::tools::python_command().args(["-m", "venv"]).arg(&environment))?;
        let pip = |act: &str| {
            let mut pip = Command::new(environment.join("bin/python"));
            pip.args(["-m", "pip", act, "--quiet", "--disable-pip-version-check"]);
            pip.current_dir(unfinished);
            pip
        };
        command::run(pip("install").args(needs))?;
        let package = format!("{name}=={version}");
        command::run(pip("download").args(["--no-deps", "--no-binary", name, &package]))?;
        let unpack = "tar --extract --gzip --strip-components=1 --file *.tar.gz";
        command::run(Command::new("sh").args(["-c", unpack]).current_dir(unfinished))
    })
}

/// Makes a directory whole or not at all.
fn place(work: &Path, target: &Path, make: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let unfinished = work.join("unfinished");
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished)?;
    }
    fs::create_dir_all(&unfinished)?;
    make(&unfinished)?;
    fs::rename(&unfinished, target)?;
    Ok(target.to_owned())
}

fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Makes a link to `target`. One that is there is replaced: it leads nowhere if the repository was moved.
pub(super) fn link(target: &Path, link: &Path) -> Result<()> {
    if link.is_symlink() {
        fs::remove_file(link)?;
    }
    std::os::unix::fs::symlink(fs::canonicalize(target)?, link)
        .with_context(|| format!("could not make the link {}", link.display()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_link_that_leads_nowhere_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("link");
        std::os::unix::fs::symlink("gone", &path).unwrap();
        super::link(directory.path(), &path).unwrap();
        assert!(path.is_dir());
    }
}
