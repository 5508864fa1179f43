//! Apache Pulsar in one process on loopback, for comparisons: how it is started, and when it is ready.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::driver::Driver;
use crate::repository;
use crate::server::free_address;
use crate::slots::{self, Weight};
use crate::wait::eventually;

/// Packages of the JVM into which it reaches.
const OPENED: &str = "java.base/java.io java.base/java.lang java.base/java.nio java.base/java.util \
    java.base/java.util.zip java.base/jdk.internal.misc java.base/jdk.internal.platform java.base/sun.net \
    java.management/sun.management jdk.management/com.sun.management.internal";

/// A running broker. Dropping it kills the process.
#[derive(Debug)]
pub struct Broker {
    /// Where it listens for clients.
    pub address: String,
    /// Where it listens for tools.
    pub http: String,
    _process: Driver,
    _home: TempDir,
    _weight: Weight,
}

impl Broker {
    /// Starts one with further lines of `broker.conf`, and waits until it is ready.
    ///
    /// # Panics
    /// When it does not start.
    #[must_use]
    pub fn start(settings: &str) -> Broker {
        // ZooKeeper, a bookie and the broker.
        let weight = slots::take(2 * slots::JVM);
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let (address, http) = (free_address(), free_address());
        let mut java = command(home.path(), &address, &http);
        // Tests are too short for the second compiler to pay off.
        java.env("JDK_JAVA_OPTIONS", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC");
        let file = fs::File::options().append(true).open(home.path().join("broker.conf"));
        file.and_then(|mut it| it.write_all(settings.as_bytes())).expect("it was just written");
        let process = Driver::spawn(&mut java);
        eventually("Apache Pulsar is ready", || is_ready(&http));
        Broker { address, http, _process: process, _home: home, _weight: weight }
    }
}

/// The command that runs it in the empty directory `home`, with its protocol and HTTP at two loopback addresses.
///
/// # Panics
/// When no file can be written.
#[must_use]
pub fn command(home: &Path, address: &str, http: &str) -> Command {
    command_with_bookies(home, address, http, 1)
}

/// The same with so many bookies. Each has all messages, and a majority acknowledges them.
///
/// # Panics
/// As [`command`].
#[must_use]
pub fn command_with_bookies(home: &Path, address: &str, http: &str, bookies: usize) -> Command {
    // Several would all be given the same port. With 0, each finds its own.
    let bookie = if bookies == 1 { free_address() } else { "0".to_owned() };
    let bookie = bookie.trim_start_matches("127.0.0.1:");
    let settings =
        format!("{}allowEphemeralPorts={}\n", settings(address, http, bookies), bookies == 1);
    fs::write(home.join("broker.conf"), settings).expect("the directory can be written to");
    let mut java = java(home, "org.apache.pulsar.PulsarStandaloneStarter");
    java.args(["--config", "broker.conf", "-nfw", "-nss"]);
    java.args([
        "--metadata-dir",
        "meta",
        "--bookkeeper-dir",
        "bookie",
        "--bookkeeper-port",
        bookie,
    ]);
    java.args(["--num-bookies", &bookies.to_string()]);
    java
}

/// The lines of `broker.conf` for these two loopback addresses, and for so many bookies.
#[must_use]
pub fn settings(address: &str, http: &str, bookies: usize) -> String {
    let [port, http] = [address, http].map(|it| it.trim_start_matches("127.0.0.1:"));
    format!(
        "{}managedLedgerDefaultEnsembleSize={bookies}\nmanagedLedgerDefaultWriteQuorum={bookies}\n\
         managedLedgerDefaultAckQuorum={}\nbrokerServicePort={port}\nwebServicePort={http}\n",
        include_str!("../clients/pulsar/broker.conf"),
        bookies / 2 + 1,
    )
}

/// The command that runs its class `main` in `home`.
#[must_use]
pub fn java(home: &Path, main: &str) -> Command {
    let mut java = Command::new("java");
    // Its caches are sized by these limits.
    java.args(["-Xmx2g", "-XX:MaxDirectMemorySize=4g", "-Djava.net.preferIPv4Stack=true"]);
    java.args(OPENED.split(' ').map(|package| format!("--add-opens={package}=ALL-UNNAMED")));
    java.arg("-cp").arg(repository().join(".tools/pulsar-broker/*")).arg(main).current_dir(home);
    java
}

/// Whether it has created the topic of its transaction coordinators, which it does last.
#[must_use]
pub fn is_ready(http: &str) -> bool {
    let ask = || -> io::Result<String> {
        let mut socket = TcpStream::connect(http)?;
        socket.write_all(b"GET /admin/v2/persistent/pulsar/system/partitioned?includeSystemTopic=true HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer)?;
        Ok(answer)
    };
    ask().is_ok_and(|answer| answer.contains("transaction_coordinator_assign"))
}
