//! The Debian package: the binary, its service, completions and manual. Its scripts and its control file are in
//! `packaging/debian`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::{Compression, FILE, PROGRAM, Release, architecture, place, place_all};
use crate::command;

/// Files of `packaging/debian` that dpkg runs.
const SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

/// `thetis_VERSION_ARCHITECTURE.deb`.
pub(super) fn make(release: &Release<'_>, compression: Compression) -> Result<PathBuf> {
    let root = release.dist.join("parts/debian");
    let (share, packaging) = (root.join("usr/share"), release.repository.join("packaging"));
    place(&release.binary, &root.join("usr/bin/thetis"), PROGRAM)?;
    place(
        &packaging.join("thetis.service"),
        &root.join("usr/lib/systemd/system/thetis.service"),
        FILE,
    )?;
    place(&packaging.join("thetis.toml"), &root.join("etc/thetis/thetis.toml"), FILE)?;
    place_all(&release.manual, &share.join("man/man1"))?;
    let mut gzip = Command::new("gzip");
    gzip.args(["-9", "--no-name", "--recursive"]).arg(share.join("man/man1"));
    command::run(&mut gzip)?;
    for (name, place_of_shell) in [
        ("thetis", "bash-completion/completions"),
        ("_thetis", "zsh/vendor-completions"),
        ("thetis.fish", "fish/vendor_completions.d"),
    ] {
        let to = share.join(place_of_shell).join(name);
        place(&release.completions.join(name), &to, FILE)?;
    }
    let documents = share.join("doc/thetis");
    place(&release.repository.join("LICENSE"), &documents.join("copyright"), FILE)?;
    place(&release.notices, &documents.join("THIRD-PARTY"), FILE)?;

    let size = command::output(Command::new("du").args(["--summarize", "-k"]).arg(&root))?;
    let size = size.split_whitespace().next().context("du gives a size")?;
    control(release, &packaging.join("debian"), &root.join("DEBIAN"), size)?;
    let made = release.dist.join(format!("thetis_{}_{}.deb", release.version, architecture()?));
    let mut build = Command::new("dpkg-deb");
    if compression == Compression::Fast {
        build.args(["-Zgzip", "-z1"]);
    }
    build.env("SOURCE_DATE_EPOCH", &release.date).args(["--root-owner-group", "--build"]);
    command::run(build.arg(&root).arg(&made))?;
    Ok(made)
}

/// What dpkg reads and runs.
fn control(release: &Release<'_>, from: &Path, to: &Path, kibibytes: &str) -> Result<()> {
    for script in SCRIPTS {
        place(&from.join(script), &to.join(script), PROGRAM)?;
    }
    place(&from.join("conffiles"), &to.join("conffiles"), FILE)?;
    let fields = fs::read_to_string(from.join("control")).context("packaging/debian/control")?;
    let fields = fields
        .replace("@VERSION@", &release.version)
        .replace("@ARCHITECTURE@", architecture()?)
        .replace("@KIBIBYTES@", kibibytes);
    fs::write(to.join("control"), fields).context("the control file could not be written")
}
