//! `cargo xtask package`: what people install, in `target/dist`: a release archive, a Debian package and a container
//! image. All hold one binary, the one that the end-to-end tests drive.

mod debian;
mod image;
mod notices;
mod training;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail};

use crate::command;
use crate::compile::{self, FULL, SERVER};

/// Completions: what clap calls the shell, and how its file is named.
const SHELLS: [(&str, &str); 3] = [("bash", "thetis"), ("zsh", "_thetis"), ("fish", "thetis.fish")];
/// Modes of files and of programs.
const FILE: u32 = 0o644;
const PROGRAM: u32 = 0o755;

/// What all packages share.
struct Release<'a> {
    repository: &'a Path,
    /// Where the packages go.
    dist: PathBuf,
    version: String,
    /// The stripped binary.
    binary: PathBuf,
    /// Manual pages.
    manual: PathBuf,
    /// A directory with the files of [`SHELLS`].
    completions: PathBuf,
    /// Licences of all that the binary contains.
    notices: PathBuf,
    /// Seconds since 1970 that all files are dated with, so that one binary makes one package.
    date: String,
}

/// Builds the server and packs it.
pub(crate) fn build_and_pack(repository: &Path, trains: bool) -> Result<()> {
    let binary = match trains {
        true => training::trained_server(repository)?,
        false => compile::static_server(repository, FULL)?,
    };
    pack(repository, binary, Compression::Small)
}

/// How the Debian package is compressed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    Small,
    /// For CI. Its binary is large, and would take minutes to pack and install.
    Fast,
}

/// Packs a static server.
pub(crate) fn pack(repository: &Path, binary: PathBuf, compression: Compression) -> Result<()> {
    let release = prepare(repository, binary)?;
    for made in [archive(&release)?, debian::make(&release, compression)?, image::make(&release)?] {
        println!("{} ({} KiB)", made.display(), fs::metadata(&made)?.len() / 1024);
    }
    Ok(())
}

fn prepare(repository: &Path, binary: PathBuf) -> Result<Release<'_>> {
    let metadata = crate::tidy::metadata(repository)?;
    let target =
        PathBuf::from(metadata["target_directory"].as_str().context("no target directory")?);
    let packages = metadata["packages"].as_array().context("cargo metadata has no packages")?;
    let server = packages.iter().find(|package| package["name"] == SERVER);
    let version = server.and_then(|server| server["version"].as_str());
    let version = version.context("the server has no version")?.to_owned();

    let dist = target.join("dist");
    // What an earlier version left must not be taken for this one's.
    if dist.exists() {
        fs::remove_dir_all(&dist)
            .with_context(|| format!("could not remove {}", dist.display()))?;
    }
    let (manual, completions) = (dist.join("parts/man"), dist.join("parts/completions"));
    fs::create_dir_all(&manual)?;
    fs::create_dir_all(&completions)?;
    command::run(Command::new(&binary).arg("manual").arg(&manual))?;
    for (shell, name) in SHELLS {
        let script = command::output(Command::new(&binary).args(["completions", shell]))?;
        fs::write(completions.join(name), script)?;
    }
    let notices = dist.join("parts/THIRD-PARTY");
    fs::write(&notices, notices::collect(repository, packages)?)?;
    let date = match std::env::var("SOURCE_DATE_EPOCH") {
        Ok(date) => date,
        Err(_) => {
            let mut git = Command::new("git");
            git.args(["log", "-1", "--format=%ct"]).current_dir(repository);
            command::output(&mut git)?.trim().to_owned()
        }
    };
    Ok(Release { repository, dist, version, binary, manual, completions, notices, date })
}

/// `thetis-VERSION-ARCHITECTURE-linux.tar.gz`: to unpack anywhere and run.
fn archive(release: &Release<'_>) -> Result<PathBuf> {
    let name = format!("thetis-{}-{}-linux", release.version, std::env::consts::ARCH);
    let tree = release.dist.join("parts/archive");
    let root = tree.join(&name);
    place(&release.binary, &root.join("thetis"), PROGRAM)?;
    for file in ["CHANGELOG.md", "LICENSE", "README.md"] {
        place(&release.repository.join(file), &root.join(file), FILE)?;
    }
    for file in ["production.toml", "thetis.service", "thetis.toml"] {
        place(&release.repository.join("packaging").join(file), &root.join(file), FILE)?;
    }
    place(&release.notices, &root.join("THIRD-PARTY"), FILE)?;
    place_all(&release.manual, &root.join("man/man1"))?;
    place_all(&release.completions, &root.join("completions"))?;
    place_all(&release.repository.join("docs"), &root.join("docs"))?;
    let made = release.dist.join(format!("{name}.tar.gz"));
    command::run(tar(release).arg("-czf").arg(&made).arg("-C").arg(&tree).arg(&name))?;
    Ok(made)
}

/// A `tar` whose output depends on the files alone. Whom they belong to is given: root, mostly.
fn tar(release: &Release<'_>) -> Command {
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--format=gnu", "--owner=0", "--group=0", "--numeric-owner"]);
    tar.arg(format!("--mtime=@{}", release.date));
    tar
}

/// Copies a file, with the directories above it.
fn place(from: &Path, to: &Path, mode: u32) -> Result<()> {
    let copy = || {
        if let Some(above) = to.parent() {
            fs::create_dir_all(above)?;
        }
        fs::copy(from, to)?;
        fs::set_permissions(to, fs::Permissions::from_mode(mode))
    };
    copy().with_context(|| format!("could not copy {} to {}", from.display(), to.display()))
}

/// Copies all files below a directory.
fn place_all(from: &Path, to: &Path) -> Result<()> {
    let entries =
        fs::read_dir(from).with_context(|| format!("could not list {}", from.display()))?;
    for entry in entries {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { place_all(&from, &to)? } else { place(&from, &to, FILE)? }
    }
    Ok(())
}

/// The name that Debian and container engines have for the processor.
fn architecture() -> Result<&'static str> {
    match std::env::consts::ARCH {
        "x86_64" => Ok("amd64"),
        "aarch64" => Ok("arm64"),
        other => bail!("packages are made for x86_64 and aarch64, not for {other}"),
    }
}
