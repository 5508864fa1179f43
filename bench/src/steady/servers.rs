//! The servers of one side of `bench steady`. Owns how they are started, and what they cost together.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use tempfile::TempDir;
use thetis_e2e::bookies::Bookies;
use thetis_e2e::disk::Disk;
use thetis_e2e::pulsar;
use thetis_e2e::server::free_address;

use super::{Protocol, minimal, on_bookies, production};
use crate::brokers::{self, Broker};
use crate::process::Process;
use crate::tls::Tls;

/// The pause between two looks at whether Apache Pulsar is ready.
const LOOK: Duration = Duration::from_millis(500);

/// What a side is in a comparison.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Ours,
    /// Another build of Thetis.
    Before,
    /// Apache Kafka or Apache Pulsar.
    Rival,
    /// See [`minimal`].
    Minimal,
}

/// One node or a cluster; killed when dropped.
pub(super) struct Servers {
    pub(super) role: Role,
    pub(super) name: &'static str,
    pub(super) protocol: Protocol,
    /// Where clients of the protocol begin.
    pub(super) address: String,
    pub(super) tls: Tls,
    /// Where Pulsar's topics are created.
    http: Option<String>,
    processes: Vec<Process>,
    /// Mounted in `dir`, so they are dropped after the processes and before it.
    _disks: Vec<Disk>,
    dir: TempDir,
}

impl Servers {
    /// A build of Thetis with its defaults and `more` flags: it flushes before it responds.
    pub(super) fn ours(
        role: Role,
        binary: &Path,
        base: &Path,
        protocol: Protocol,
        nodes: usize,
        more: &[&str],
    ) -> Result<Servers> {
        let dir = tempfile::tempdir_in(base)?;
        let tls = Tls::create(dir.path(), nodes)?;
        let Tls { certificate, key, .. } = &tls;
        let listeners = |encrypted: &String| {
            let of_kafka = format!("TLS=SSL://{encrypted}?certificate={certificate}&key={key}");
            [free_address(), free_address(), of_kafka]
        };
        let listeners: Vec<[String; 3]> = tls.addresses.iter().map(listeners).collect();
        let flags = |node: usize| {
            let [address, http, of_kafka] = &listeners[node];
            let mut flags = vec!["--pulsar", address, "--pulsar-http", http];
            flags.extend(more);
            match protocol {
                Protocol::Kafka => flags.extend(["--kafka-listeners", of_kafka]),
                Protocol::Pulsar => {
                    flags.extend(["--pulsar-tls", &tls.addresses[node]]);
                    flags.extend(["--pulsar-tls-certificate-file", certificate]);
                    flags.extend(["--pulsar-tls-key-file", key]);
                }
            }
            flags
        };
        let brokers = brokers::ours(binary, dir.path(), nodes, &flags)?;
        let name = if role == Role::Ours { "thetis" } else { "before" };
        let servers = Servers::of_kafka(role, name, brokers, tls, dir);
        let [address, http, _] = listeners[0].clone();
        Ok(match protocol {
            Protocol::Kafka => servers,
            Protocol::Pulsar => Servers { protocol, address, http: Some(http), ..servers },
        })
    }

    /// A build of Thetis as [`production`] sets it up.
    pub(super) fn production(role: Role, binary: &Path, base: &Path) -> Result<Servers> {
        let dir = tempfile::tempdir_in(base)?;
        let tls = Tls::create(dir.path(), production::NODES)?;
        let disks = production::mount_disks(dir.path())?;
        let brokers = production::start(binary, dir.path(), &tls)?;
        let name = if role == Role::Ours { "thetis" } else { "before" };
        Ok(Servers { _disks: disks, ..Servers::of_kafka(role, name, brokers, tls, dir) })
    }

    /// Apache Kafka, which does not flush, or Apache Pulsar, which does.
    pub(super) fn apache(base: &Path, protocol: Protocol, nodes: usize) -> Result<Servers> {
        let dir = tempfile::tempdir_in(base)?;
        let tls = Tls::create(dir.path(), nodes)?;
        if protocol == Protocol::Pulsar {
            return Servers::apache_pulsar(dir, nodes, tls);
        }
        let brokers = brokers::apache(dir.path(), nodes, Some(&tls))?;
        Ok(Servers::of_kafka(Role::Rival, "apache-kafka(os)", brokers, tls, dir))
    }

    /// The minimal server. Its clients send as often as those of `protocol`.
    pub(super) fn minimal(base: &Path, protocol: Protocol) -> Result<Servers> {
        let (dir, address) = (tempfile::tempdir_in(base)?, free_address());
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["minimal", &address]).arg(dir.path());
        let is_ready = |log: &str| log.contains(minimal::READY);
        let process = Process::start(&mut command, &dir.path().join("log"), is_ready)?;
        let (brokers, no_tls) = (vec![Broker { process, address }], Tls::create(dir.path(), 0)?);
        Ok(Servers {
            protocol,
            ..Servers::of_kafka(Role::Minimal, "minimal", brokers, no_tls, dir)
        })
    }

    fn of_kafka(
        role: Role,
        name: &'static str,
        brokers: Vec<Broker>,
        tls: Tls,
        dir: TempDir,
    ) -> Servers {
        let address = brokers[0].address.clone();
        let processes = brokers.into_iter().map(|broker| broker.process).collect();
        Servers {
            role,
            name,
            protocol: Protocol::Kafka,
            address,
            tls,
            http: None,
            processes,
            _disks: Vec::new(),
            dir,
        }
    }

    /// One process with one broker and a bookie for each node. That is lighter than a real cluster.
    fn apache_pulsar(dir: TempDir, nodes: usize, tls: Tls) -> Result<Servers> {
        let (address, http) = (free_address(), free_address());
        let java = pulsar::command_with_bookies(dir.path(), &address, &http, nodes);
        Servers::start_pulsar(java, dir, tls, address, http)
    }

    /// A broker alone, so that the bookies' cost is on neither side.
    pub(super) fn pulsar_broker(base: &Path, bookies: &Bookies) -> Result<Servers> {
        let (dir, address, http) = (tempfile::tempdir_in(base)?, free_address(), free_address());
        let tls = Tls::create(dir.path(), 1)?;
        let java = on_bookies::broker(dir.path(), bookies, &address, &http)?;
        Servers::start_pulsar(java, dir, tls, address, http)
    }

    fn start_pulsar(
        mut java: Command,
        dir: TempDir,
        tls: Tls,
        address: String,
        http: String,
    ) -> Result<Servers> {
        let Tls { addresses, certificate, key, .. } = &tls;
        let port = addresses[0].trim_start_matches("127.0.0.1:");
        writeln!(
            fs::File::options().append(true).open(dir.path().join("broker.conf"))?,
            "brokerServicePortTls={port}\ntlsCertificateFilePath={certificate}\ntlsKeyFilePath={key}"
        )?;
        let process = Process::start(&mut java, &dir.path().join("log"), |_log| {
            std::thread::sleep(LOOK);
            pulsar::is_ready(&http)
        })?;
        let brokers = vec![Broker { process, address }];
        let servers = Servers::of_kafka(Role::Rival, "apache-pulsar", brokers, tls, dir);
        Ok(Servers { protocol: Protocol::Pulsar, http: Some(http), ..servers })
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
