//! The container image: an archive that `docker load` and `podman load` take, and that is an OCI layout as well. It holds
//! the binary, certificates and little else, and is made without a container engine.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::{FILE, PROGRAM, Release, architecture, place, tar};
use crate::command;

/// Whom the server runs as, by the custom of images without a shell.
const USER: &str = "65532";
/// Certificates of public authorities, a file each, as Debian's package `ca-certificates` brings them. The list in
/// `/etc/ssl` may have others, which only the machine that builds trusts.
const AUTHORITIES: &str = "/usr/share/ca-certificates/mozilla";

/// `thetis-VERSION-image.tar.gz`.
pub(super) fn make(release: &Release<'_>) -> Result<PathBuf> {
    let image = release.dist.join("parts/image");
    let blobs = image.join("blobs/sha256");
    fs::create_dir_all(&blobs)?;
    let layer = blob(&blobs, &layer(release)?)?;
    let config = json_blob(release, &blobs, &config(release, &layer)?)?;
    let descriptor = |kind: &str, (digest, bytes): &(String, u64)| {
        let media = format!("application/vnd.oci.image.{kind}");
        json!({"mediaType": media, "digest": format!("sha256:{digest}"), "size": bytes})
    };
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("config.v1+json", &config),
        "layers": [descriptor("layer.v1.tar", &layer)],
    });
    let manifest = json_blob(release, &blobs, &manifest)?;
    let mut entry = descriptor("manifest.v1+json", &manifest);
    entry["annotations"] = json!({
        "io.containerd.image.name": format!("docker.io/library/thetis:{}", release.version),
        "org.opencontainers.image.ref.name": release.version,
    });
    let index = json!({"schemaVersion": 2, "manifests": [entry]});
    fs::write(image.join("index.json"), index.to_string())?;
    fs::write(image.join("oci-layout"), json!({"imageLayoutVersion": "1.0.0"}).to_string())?;
    // What engines read that do not know the layout.
    let path = |digest: &str| format!("blobs/sha256/{digest}");
    let tags = [format!("thetis:{}", release.version), "thetis:latest".to_owned()];
    let old = json!([{"Config": path(&config.0), "RepoTags": tags, "Layers": [path(&layer.0)]}]);
    fs::write(image.join("manifest.json"), old.to_string())?;

    let made = release.dist.join(format!("thetis-{}-image.tar.gz", release.version));
    command::run(tar(release).arg("-czf").arg(&made).arg("-C").arg(&image).args([
        "blobs",
        "index.json",
        "manifest.json",
        "oci-layout",
    ]))?;
    Ok(made)
}

/// The files of the image as a tar archive.
fn layer(release: &Release<'_>) -> Result<PathBuf> {
    let root = release.dist.join("parts/root");
    place(&release.binary, &root.join("usr/bin/thetis"), PROGRAM)?;
    place(&release.notices, &root.join("usr/share/doc/thetis/THIRD-PARTY"), FILE)?;
    place(&release.repository.join("LICENSE"), &root.join("usr/share/doc/thetis/copyright"), FILE)?;
    let users = format!("root:x:0:0::/:/\nthetis:x:{USER}:{USER}::/data:/\n");
    let groups = format!("root:x:0:\nthetis:x:{USER}:\n");
    let files =
        [("passwd", users), ("group", groups), ("ssl/certs/ca-certificates.crt", authorities()?)];
    for (name, text) in files {
        let path = root.join("etc").join(name);
        fs::create_dir_all(path.parent().context("a file is in a directory")?)?;
        fs::write(path, text)?;
    }
    fs::create_dir_all(root.join("data"))?;
    fs::create_dir_all(root.join("tmp"))?;
    let made = release.dist.join("parts/layer.tar");
    command::run(tar(release).arg("-cf").arg(&made).arg("-C").arg(&root).args(["etc", "usr"]))?;
    command::run(
        tar(release).args(["--mode=1777", "-rf"]).arg(&made).arg("-C").arg(&root).arg("tmp"),
    )?;
    // The last of two owners counts.
    let owner = [format!("--owner={USER}"), format!("--group={USER}")];
    command::run(tar(release).args(owner).arg("-rf").arg(&made).arg("-C").arg(&root).arg("data"))?;
    Ok(made)
}

fn authorities() -> Result<String> {
    let missing = || format!("could not read {AUTHORITIES}; install the package ca-certificates");
    let mut paths = Vec::new();
    for entry in fs::read_dir(AUTHORITIES).with_context(missing)? {
        paths.push(entry?.path());
    }
    paths.sort();
    let texts: Result<Vec<String>, _> = paths.iter().map(fs::read_to_string).collect();
    Ok(texts.with_context(missing)?.concat())
}

/// How the image is run. Clients on the same machine need no further setting with `-p 9092:9092`.
fn config(release: &Release<'_>, layer: &(String, u64)) -> Result<Value> {
    let mut date = Command::new("date");
    date.args(["--utc", "+%Y-%m-%dT%H:%M:%SZ", "--date"]).arg(format!("@{}", release.date));
    Ok(json!({
        "architecture": architecture()?,
        "os": "linux",
        "created": command::output(&mut date)?.trim(),
        "config": {
            "User": format!("{USER}:{USER}"),
            "Env": [
                "PATH=/usr/bin",
                "THETIS_DATA_DIR=/data",
                // With exactly this value, a node keeps its default admin listener on loopback.
                "THETIS_KAFKA_LISTEN=0.0.0.0:9092",
                "THETIS_KAFKA_ADVERTISED=localhost:9092",
            ],
            "Entrypoint": ["/usr/bin/thetis"],
            "Cmd": ["serve"],
            "ExposedPorts": {"9092/tcp": {}},
            "Volumes": {"/data": {}},
            "WorkingDir": "/data",
            "StopSignal": "SIGTERM",
            "Labels": {
                "org.opencontainers.image.title": "thetis",
                "org.opencontainers.image.version": release.version,
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        },
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", layer.0)]},
    }))
}

fn json_blob(release: &Release<'_>, blobs: &Path, value: &Value) -> Result<(String, u64)> {
    let path = release.dist.join("parts/blob.json");
    fs::write(&path, value.to_string())?;
    blob(blobs, &path)
}

/// Moves a file to where its digest names it. Returns digest and size.
fn blob(blobs: &Path, file: &Path) -> Result<(String, u64)> {
    let sum = command::output(Command::new("sha256sum").arg("--binary").arg(file))?;
    let digest = sum.split_whitespace().next().context("sha256sum gives a sum")?.to_owned();
    let bytes = fs::metadata(file)?.len();
    fs::rename(file, blobs.join(&digest))?;
    Ok((digest, bytes))
}
