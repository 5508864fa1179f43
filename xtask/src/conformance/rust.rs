//! The tests of Kafka's clients in Rust. Each crate's tests are built with a manifest of ours, which leaves out the
//! dependencies that start containers or a JVM.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::Outcome;
use super::packages::{link, rust_crate};
use super::servers::Servers;
use super::suites::{librdkafka, limited, outcome};

const RDKAFKA_NEEDS: &str = r#"
rdkafka = { version = "=0.40.0", default-features = false, features = ["dynamic-linking", "tokio"] }
rdkafka-sys = { version = "=4.11.1", default-features = false }
anyhow = "1"
backon = { version = "1", default-features = false, features = ["std-blocking-sleep"] }
env_logger = { version = "0.11", default-features = false }
log = "0.4"
maplit = "1"
rand = "0.9"
regex = "1"
"#;

/// Takes the place of the module that starts Apache Kafka in a container.
const RDKAFKA_SERVER: &str = r#"
#[derive(Debug)]
pub struct KafkaContext {
    pub bootstrap_servers: String,
    pub version: String,
}

impl KafkaContext {
    pub async fn shared() -> anyhow::Result<std::sync::Arc<Self>> {
        Ok(Self { bootstrap_servers: std::env::var("KAFKA_CONNECT")?, version: "4.1.0".into() }.into())
    }
}
"#;

const RSKAFKA_NEEDS: &str = r#"
rskafka = { version = "=0.6.0", default-features = false }
assert_matches = "1"
chrono = { version = "0.4", default-features = false }
dotenvy = "0.15"
parking_lot = "0.12"
# The version in its lock file is too old for our compiler.
rsasl = { version = "2.3.1", default-features = false }
tracing = "0.1"
tracing-log = "0.2"
tracing-subscriber = { version = "0.3", features = ["env-filter"] }
uuid = { version = "1", features = ["v4"] }
"#;

pub(super) fn install_rdkafka(work: &Path) -> Result<PathBuf> {
    let directory = package(work, "rdkafka", "0.40.0", RDKAFKA_NEEDS)?;
    fs::write(directory.join("tests/utils/containers.rs"), RDKAFKA_SERVER)?;
    link(&librdkafka(work)?.join("src"), &directory.join("library"))?;
    Ok(directory)
}

pub(super) fn install_rskafka(work: &Path) -> Result<PathBuf> {
    let directory = package(work, "rskafka", "0.6.0", RSKAFKA_NEEDS)?;
    // These compare it with other clients, one of which they download.
    for file in ["java_helper.rs", "produce_consume.rs", "rdkafka_helper.rs"] {
        fs::write(directory.join("tests").join(file), "")?;
    }
    Ok(directory)
}

/// A crate's source, with a manifest that builds only its tests, against the published crate.
fn package(work: &Path, name: &str, version: &str, needs: &str) -> Result<PathBuf> {
    let directory = rust_crate(work, name, version)?;
    // Our compiler will do.
    let toolchain = directory.join("rust-toolchain.toml");
    if toolchain.exists() {
        fs::remove_file(toolchain)?;
    }
    let manifest = format!(
        r#"[package]
name = "{name}-tests"
edition = "2021"
autolib = false
autobenches = false
autoexamples = false
[workspace]
[profile.dev]
debug = false
[dependencies]
futures = "0.3"
tokio = {{ version = "1", features = ["macros", "rt-multi-thread", "sync", "time"] }}{needs}"#
    );
    fs::write(directory.join("Cargo.toml"), manifest)?;
    Ok(directory)
}

pub(super) fn command(directory: &Path, servers: &Servers, only: Option<&str>) -> Command {
    let mut suite = limited("cargo", directory);
    suite.args(["test", "--no-fail-fast", "--", "--exact"]).args(only);
    for variable in ["PKG_CONFIG_PATH", "LIBRARY_PATH", "LD_LIBRARY_PATH"] {
        suite.env(variable, directory.join("library"));
    }
    suite.env("TEST_INTEGRATION", "1").env("TEST_BROKER_IMPL", "kafka").env("RUST_LOG", "off");
    suite.env("KAFKA_CONNECT", &servers.address).env("KAFKA_SASL_CONNECT", &servers.sasl_address);
    suite
}

pub(super) fn read(line: &str) -> Option<(String, Outcome)> {
    let (name, rest) = line.strip_prefix("test ")?.split_once(" ... ")?;
    Some((name.to_owned(), outcome(rest.split(',').next()?, ["ok", "ignored", "FAILED"])?))
}
