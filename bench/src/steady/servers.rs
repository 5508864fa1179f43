//! The servers of one side of `bench steady`. Owns how they are started, and what they cost together.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use tempfile::TempDir;
use thetis_e2e::pulsar;
use thetis_e2e::server::free_address;

use super::Protocol;
use crate::brokers::{self, Broker};
use crate::process::Process;

/// The pause between two looks at whether Apache Pulsar is ready.
const LOOK: Duration = Duration::from_millis(500);

/// One node or a cluster; killed when dropped.
pub(super) struct Servers {
    pub(super) name: &'static str,
    pub(super) protocol: Protocol,
    /// Where clients of the protocol begin.
    pub(super) address: String,
    /// Where Pulsar's topics are created.
    http: Option<String>,
    processes: Vec<Process>,
    dir: TempDir,
}

impl Servers {
    /// A build of Thetis with its defaults: it flushes before it responds.
    pub(super) fn ours(
        name: &'static str,
        binary: &Path,
        base: &Path,
        protocol: Protocol,
        nodes: usize,
    ) -> Result<Servers> {
        let dir = tempfile::tempdir_in(base)?;
        let listeners: Vec<[String; 2]> =
            (0..nodes).map(|_| [free_address(), free_address()]).collect();
        let flags = |node: usize| {
            let [address, http] = &listeners[node];
            vec!["--pulsar", address, "--pulsar-http", http]
        };
        let brokers = brokers::ours(binary, dir.path(), nodes, &flags)?;
        let servers = Servers::of_kafka(name, brokers, dir);
        let [address, http] = listeners[0].clone();
        Ok(match protocol {
            Protocol::Kafka => servers,
            Protocol::Pulsar => Servers { protocol, address, http: Some(http), ..servers },
        })
    }

    /// Apache Kafka, which does not flush, or Apache Pulsar, which does.
    pub(super) fn apache(base: &Path, protocol: Protocol, nodes: usize) -> Result<Servers> {
        let dir = tempfile::tempdir_in(base)?;
        if protocol == Protocol::Pulsar {
            return Servers::apache_pulsar(dir, nodes);
        }
        let brokers = brokers::apache(dir.path(), nodes)?;
        Ok(Servers::of_kafka("apache-kafka(os)", brokers, dir))
    }

    fn of_kafka(name: &'static str, brokers: Vec<Broker>, dir: TempDir) -> Servers {
        let address = brokers[0].address.clone();
        let processes = brokers.into_iter().map(|broker| broker.process).collect();
        Servers { name, protocol: Protocol::Kafka, address, http: None, processes, dir }
    }

    /// One process with one broker and a bookie for each node. That is lighter than a real cluster.
    fn apache_pulsar(dir: TempDir, nodes: usize) -> Result<Servers> {
        let (address, http) = (free_address(), free_address());
        let mut java = pulsar::command_with_bookies(dir.path(), &address, &http, nodes);
        let process = Process::start(&mut java, &dir.path().join("log"), |_log| {
            std::thread::sleep(LOOK);
            pulsar::is_ready(&http)
        })?;
        let (name, protocol) = ("apache-pulsar", Protocol::Pulsar);
        Ok(Servers { name, protocol, address, http: Some(http), processes: vec![process], dir })
    }

    /// Creates the topic if the protocol's clients cannot.
    pub(super) fn prepare_topic(&self, topic: &str, partitions: u64) -> Result<()> {
        let Some(http) = &self.http else { return Ok(()) };
        let body = partitions.to_string();
        let request = format!(
            "PUT /admin/v2/persistent/public/default/{topic}/partitions HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut socket = TcpStream::connect(http)?;
        socket.write_all(request.as_bytes())?;
        let mut response = String::new();
        socket.read_to_string(&mut response)?;
        ensure!(
            response.starts_with("HTTP/1.1 204"),
            "{} did not create {topic}: {response}",
            self.name
        );
        Ok(())
    }

    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        self.processes.iter().map(Process::cpu_seconds).sum()
    }

    pub(super) fn resident_bytes(&self) -> Result<f64> {
        self.processes.iter().map(Process::resident_bytes).sum()
    }

    /// What the other side has left in the page cache must not be written in this one's turn.
    pub(super) fn write_back(&self) -> Result<()> {
        Ok(rustix::fs::syncfs(fs::File::open(self.dir.path())?)?)
    }

    /// Also takes this side's files out of the page cache.
    pub(super) fn forget_files(&self) -> Result<()> {
        self.write_back()?;
        thetis_bench::work::forget(self.dir.path())
    }
}
