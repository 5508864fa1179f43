//! The Java program in `bench/steady/`, which has the producers and consumers of one load. Owns how it is compiled, started
//! and asked.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use tempfile::TempDir;
use thetis_e2e::driver::Driver;
use thetis_e2e::repository;

use super::Protocol;
use super::loads::Load;
use super::production::{PASSWORD, USER};
use super::servers::{Role, Servers};

/// The clients share their processors with the servers. The second compiler would take them in the middle of a round.
const JVM: [&str; 4] = ["-Xms1G", "-Xmx2G", "-XX:+UseParallelGC", "-XX:TieredStopAtLevel=1"];

/// Users have clients on other machines. There a thousand threads do not get nearly all of the scheduler's turns, and a
/// consumer that catches up takes no processor from the producers. So these run at lower priorities.
const MANY_PRODUCERS_NICENESS: &str = "10";
const READER_NICENESS: &str = "19";

/// Its classes.
pub(super) struct Program(TempDir);

/// The program while it runs; killed when dropped.
pub(super) struct Clients(Driver);

/// What it says after a command.
#[derive(Deserialize)]
pub(super) struct Response {
    /// Sent, or read.
    pub(super) records: f64,
    /// p50, p99 and p99.9 of those that were sent.
    #[serde(default)]
    pub(super) latencies_ms: [f64; 3],
}

/// The class path of a protocol's clients.
pub(super) fn jars(protocol: Protocol) -> PathBuf {
    repository().join(match protocol {
        Protocol::Kafka => crate::brokers::KAFKA_JARS,
        Protocol::Pulsar => ".tools/pulsar-client/*",
    })
}

impl Program {
    pub(super) fn compile(base: &Path) -> Result<Program> {
        let classes = tempfile::tempdir_in(base)?;
        let mut javac = Command::new("javac");
        javac.args(["-proc:none", "-d"]).arg(classes.path());
        javac.arg("-cp").arg(std::env::join_paths([Protocol::Kafka, Protocol::Pulsar].map(jars))?);
        for source in fs::read_dir(repository().join("bench/steady"))? {
            javac.arg(source?.path());
        }
        ensure!(javac.status().context("could not start javac")?.success(), "{javac:?} failed");
        Ok(Program(classes))
    }

    /// Starts the clients of `load` on a new topic of `servers`.
    pub(super) fn start(&self, servers: &Servers, load: &Load) -> Result<Clients> {
        servers.prepare_topic(&load.topic(), load.partitions)?;
        self.spawn(servers, load, if load.producers > 1 { MANY_PRODUCERS_NICENESS } else { "0" })
    }

    /// Starts a program that only reads that topic. In the same one, its garbage would pause the producers.
    pub(super) fn start_reader(&self, servers: &Servers, load: &Load) -> Result<Clients> {
        self.spawn(servers, &Load { producers: 0, consumers: 0, ..*load }, READER_NICENESS)
    }

    fn spawn(&self, servers: &Servers, load: &Load, niceness: &str) -> Result<Clients> {
        let mut java = Command::new("nice");
        java.args(["-n", niceness, "java"]).args(JVM).arg("-cp");
        java.arg(std::env::join_paths([self.0.path().to_owned(), jars(servers.protocol)])?);
        let prefix = if servers.role == Role::Minimal { "Minimal" } else { "" };
        let (address, certificate) = match load.is_encrypted {
            true => (&servers.tls.addresses[0], &*servers.tls.certificate),
            false => (&servers.address, ""),
        };
        java.args(["Load", &format!("{prefix}{:?}", servers.protocol), address, &load.topic()]);
        java.args([certificate, load.compression]);
        java.args(if load.is_authenticated { [USER, PASSWORD] } else { [""; 2] });
        let Load { partitions, records_per_s, batch_bytes, is_keyed, producers, consumers, .. } =
            *load;
        let numbers =
            [partitions, records_per_s, batch_bytes, is_keyed.into(), producers, consumers];
        java.args(numbers.map(|number| number.to_string()));
        Ok(Clients(Driver::spawn(&mut java)))
    }
}

impl Clients {
    /// Has a command carried out.
    pub(super) fn ask(&mut self, command: &str) -> Result<Response> {
        self.send(command);
        self.response()
    }

    /// Only gives it.
    pub(super) fn send(&mut self, command: &str) {
        self.0.send(command);
    }

    /// Waits until it is carried out.
    pub(super) fn response(&mut self) -> Result<Response> {
        Ok(serde_json::from_str(&format!("{{{}", self.0.await_word("{")))?)
    }
}
