//! An etcd server as a process: on free loopback ports and a directory of its own, ended by a kill and started again on
//! the same data. `cargo xtask test` installs it under `.tools/`; `THETIS_E2E_ETCD` names another directory with `etcd`
//! and `etcdctl`.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::server::free_address;
use crate::tool;
use crate::wait::eventually;

/// How long its metrics may take.
const METRICS_WAIT_MAX: Duration = Duration::from_secs(30);

/// A server and its data. Dropping it kills and reaps the process and deletes the data.
#[derive(Debug)]
pub struct Etcd {
    address: String,
    metrics: String,
    flags: Vec<String>,
    home: TempDir,
    child: Option<Child>,
}

impl Etcd {
    /// A running, empty server.
    #[must_use]
    pub fn start() -> Etcd {
        Etcd::start_members(1, &[]).remove(0)
    }

    /// The running members of one cluster, with further flags. They speak TLS to clients if those have `--cert-file`.
    ///
    /// # Panics
    /// When they cannot be started.
    #[must_use]
    pub fn start_members(count: usize, further: &[String]) -> Vec<Etcd> {
        let has_tls = further.iter().any(|flag| flag.starts_with("--cert-file"));
        let scheme = if has_tls { "https" } else { "http" };
        let peers: Vec<String> = (0..count).map(|_| free_address()).collect();
        let all: Vec<String> = peers.iter().map(|peer| format!("{peer}=http://{peer}")).collect();
        let member = |peer: &String| {
            let (address, metrics) = (free_address(), free_address());
            let home =
                TempDir::with_prefix("thetis-etcd-").expect("a temporary directory can be made");
            let mut flags = vec![
                format!("--name={peer}"),
                format!("--data-dir={}", home.path().join("data").display()),
                format!("--listen-client-urls={scheme}://{address}"),
                format!("--advertise-client-urls={scheme}://{address}"),
                format!("--listen-metrics-urls=http://{metrics}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{peer}"),
                format!("--initial-cluster={}", all.join(",")),
            ];
            flags.extend_from_slice(further);
            let mut member = Etcd { address, metrics, flags, home, child: None };
            member.launch();
            member
        };
        let members: Vec<Etcd> = peers.iter().map(member).collect();
        members.iter().for_each(Etcd::await_ready);
        members
    }

    /// A running `etcd grpc-proxy` in front of this server.
    ///
    /// # Panics
    /// When it cannot be started.
    #[must_use]
    pub fn proxy(&self) -> Etcd {
        let address = free_address();
        let home = TempDir::with_prefix("thetis-etcd-").expect("a temporary directory can be made");
        let flags = vec![
            "grpc-proxy".to_owned(),
            "start".to_owned(),
            format!("--endpoints={}", self.address),
            format!("--listen-addr={address}"),
            format!("--advertise-client-url={address}"),
            format!("--data-dir={}", home.path().join("data").display()),
        ];
        let mut proxy = Etcd { metrics: address.clone(), address, flags, home, child: None };
        proxy.start_again();
        proxy
    }

    /// `host:port` for clients.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The address for `thetis serve --metadata`.
    #[must_use]
    pub fn url(&self) -> String {
        format!("etcd://{}/thetis", self.address)
    }

    /// Kills the server and starts it again on the same ports and data.
    pub fn restart(&mut self) {
        self.stop();
        self.start_again();
    }

    /// Kills the server; its data stay.
    pub fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Already ended is as good as killed.
            let _ignored = child.kill();
            let _ignored = child.wait();
        }
    }

    /// Freezes the process: it accepts connections, and responds to nothing.
    ///
    /// # Panics
    /// When it does not run.
    pub fn freeze(&self) {
        self.signal("STOP");
    }

    /// Lets a frozen process go on.
    pub fn thaw(&self) {
        self.signal("CONT");
    }

    fn signal(&self, name: &str) {
        let process = self.child.as_ref().expect("it runs").id().to_string();
        let sent = Command::new("kill").args(["-s", name, &process]).status();
        assert!(sent.expect("kill can be run").success(), "SIG{name} could not be sent");
    }

    /// Starts a stopped server, and waits until it answers.
    pub fn start_again(&mut self) {
        self.launch();
        self.await_ready();
    }

    /// Where it keeps its data.
    #[must_use]
    pub fn data(&self) -> std::path::PathBuf {
        self.home.path().join("data")
    }

    /// Requests of all kinds since the process started: reads, writes, renewals of leases.
    ///
    /// # Panics
    /// When it does not run.
    #[must_use]
    pub fn requests(&self) -> u64 {
        let metrics = self.get("/metrics").expect("etcd shows its metrics");
        let lines = metrics.lines().filter(|line| line.starts_with("grpc_server_started_total{"));
        // Large counts are written with an exponent.
        let sum: f64 = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum();
        sum.to_string().parse().expect("a count is a whole number")
    }

    /// What `etcdctl` prints with these arguments.
    ///
    /// # Panics
    /// When it fails.
    pub fn control(&self, arguments: &[&str]) -> String {
        let mut command = program("etcdctl");
        command.args(["--endpoints", &self.address, "--dial-timeout=60s", "--command-timeout=60s"]);
        let output = command.args(arguments).output().expect("etcdctl runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn launch(&mut self) {
        assert!(self.child.is_none(), "the server still runs");
        let log = File::options().create(true).append(true).open(self.home.path().join("log"));
        let mut command = program("etcd");
        command.args(&self.flags).stdout(Stdio::null()).stderr(log.expect("the log can be opened"));
        self.child = Some(command.spawn().expect("etcd can be started"));
    }

    fn await_ready(&self) {
        eventually(&format!("etcd is ready on {}", self.address), || {
            let is_ready = self.get("/health").is_ok_and(|it| it.contains(r#""health":"true""#));
            is_ready
                .then_some(())
                .ok_or_else(|| std::fs::read_to_string(self.home.path().join("log")))
        });
    }

    fn get(&self, path: &str) -> io::Result<String> {
        let mut socket = TcpStream::connect(&self.metrics)?;
        socket.set_read_timeout(Some(METRICS_WAIT_MAX))?;
        write!(socket, "GET {path} HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        socket.read_to_string(&mut answer)?;
        Ok(answer)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.stop();
    }
}

fn program(name: &str) -> Command {
    let mut command = Command::new(tool("etcd/usr/bin", "THETIS_E2E_ETCD").join(name));
    // Settings of the developer's shell are not meant for it. Version 3.4 starts on Arm only with this one.
    command.env_clear().env("ETCD_UNSUPPORTED_ARCH", "arm64").stdin(Stdio::null());
    command
}
