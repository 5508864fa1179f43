//! The nodes of the demo, each a `thetis serve` process, so that a user can kill one. Owns their directory, ports and
//! settings, and that none outlives the demo.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;

use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use tempfile::TempDir;
use thetis::SystemEntropy;
use thetis_node::access_remedy;
use thetis_types::clock::Entropy as _;
use tokio::net::TcpSocket;

use super::DemoArgs;
use crate::exit::Failure;
use crate::stop::{POLL_EVERY, Stop};
use crate::{admin, output};

const SECRET_FILE: &str = "demo.secret";
/// Lines from the end of a node's log that are shown when it fails.
const LOG_LINES_MAX: usize = 5;

/// One node. Fields are only added: they are part of `--json`.
#[derive(Serialize)]
pub(super) struct Node {
    pub(super) node: u16,
    pub(super) pid: u32,
    pub(super) kafka: SocketAddr,
    pub(super) admin: SocketAddr,
    pub(super) pulsar: SocketAddr,
    pub(super) pulsar_http: SocketAddr,
    pub(super) text: SocketAddr,
    /// `None` in a build without it.
    pub(super) registry: Option<SocketAddr>,
}

/// The nodes. Dropping it stops them, and deletes a temporary directory.
pub(super) struct Nodes {
    /// At least one.
    pub(super) all: Vec<Node>,
    pub(super) directory: PathBuf,
    running: Vec<(u16, Child)>,
    temporary: Option<TempDir>,
    ports: Ports,
}

/// Sockets that are bound and do not listen. The kernel chooses their ports for nobody else, but a node can listen there.
struct Ports {
    reserved: Vec<TcpSocket>,
    wants_usual: bool,
    /// Where the listeners for clients are bound.
    interface: Ipv4Addr,
}

impl Ports {
    /// The port `usual` if it is wanted and free, or else any, as an address on loopback.
    fn reserve(&mut self, usual: u16) -> io::Result<SocketAddr> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        let bind = |port| socket.bind((self.interface, port).into());
        if !self.wants_usual || bind(usual).is_err() {
            bind(0)?;
        }
        let port = socket.local_addr()?.port();
        self.reserved.push(socket);
        Ok((Ipv4Addr::LOCALHOST, port).into())
    }
}

impl Nodes {
    /// Starts the processes. Call it on the main thread: they end with the thread that has started them.
    pub(super) fn start(args: &DemoArgs) -> Result<Nodes, Failure> {
        let place = args.data.clone().unwrap_or_else(std::env::temp_dir);
        let failed = |error: io::Error| {
            let why = format!("could not start the demo in {}: {error}", place.display());
            let other = "name another directory with --data DIR";
            let hint =
                access_remedy(&error).map_or(other.to_owned(), |it| format!("{it}; or {other}"));
            Failure::failed(why).hint(hint)
        };
        let temporary = args.data.is_none().then(|| TempDir::with_prefix("thetis-demo-"));
        let temporary = temporary.transpose().map_err(failed)?;
        let directory = temporary.as_ref().map_or(place.as_path(), TempDir::path);
        fs::create_dir_all(directory).map_err(failed)?;
        let directory = directory.canonicalize().map_err(failed)?;
        let found = (1..).take_while(|node| data_of(&directory, *node).exists()).count();
        if found > 0 && found != usize::from(args.nodes) {
            let why =
                format!("{} has a demo of {}", place.display(), output::counted(found, "node"));
            let hint = format!("continue with --nodes {found}, or name another directory");
            return Err(Failure::usage(why).hint(hint));
        }
        let interface =
            if args.all_interfaces { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        let ports = Ports { reserved: Vec::new(), wants_usual: !args.free_ports, interface };
        let mut nodes = Nodes { all: Vec::new(), directory, running: Vec::new(), temporary, ports };
        nodes.spawn(args.nodes).map_err(failed)?;
        Ok(nodes)
    }

    fn spawn(&mut self, count: u16) -> io::Result<()> {
        let peers: Vec<_> = (0..count).map(|_| self.ports.reserve(0)).collect::<Result<_, _>>()?;
        let seeds = Vec::from_iter(peers.iter().map(ToString::to_string)).join(",");
        for (index, peer) in (0..count).zip(peers) {
            let node = index + 1;
            let mut command = self.serve(node)?;
            let mut listen = |flag: &str, usual: u16| {
                self.ports.reserve(usual).inspect(|address| {
                    command.arg(flag).arg(format!("{}:{}", self.ports.interface, address.port()));
                })
            };
            // The ports next to these are known for other things.
            let first_only = |usual| if index == 0 { usual } else { 0 };
            let kafka = listen("--kafka", 9092 + index)?;
            let admin = listen("--admin", admin::default_address().port + index)?;
            let pulsar = listen("--pulsar", first_only(6650))?;
            let pulsar_http = listen("--pulsar-http", first_only(8080))?;
            let text = listen("--text", first_only(9091))?;
            let registry =
                cfg!(feature = "registry").then(|| listen("--registry", first_only(8081)));
            let registry = registry.transpose()?;
            command.args(["--kafka-advertised", &kafka.to_string()]);
            if count > 1 {
                command.args(["--cluster", &peer.to_string(), "--join", &seeds]);
                command.args(["--cluster-node-id", &node.to_string()]);
                command.arg("--cluster-secret-file").arg(self.secret()?);
            }
            let child = command.spawn()?;
            let pid = child.id();
            self.all.push(Node { node, pid, kafka, admin, pulsar, pulsar_http, text, registry });
            self.running.push((node, child));
        }
        Ok(())
    }

    /// The command of a node, without its addresses.
    fn serve(&self, node: u16) -> io::Result<Command> {
        let data = data_of(&self.directory, node);
        fs::create_dir_all(&data)?;
        let objects = reqwest::Url::from_file_path(self.directory.join("demo-objects"))
            .expect("the directory is absolute");
        let mut command = Command::new(std::env::current_exe()?);
        // The user's settings may name a real cluster or bucket.
        let is_foreign = |name: &std::ffi::OsStr| !name.to_string_lossy().starts_with("THETIS_");
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| is_foreign(name)));
        command.args(["serve", "--config", "/dev/null", "--end-with-parent", "--data"]).arg(data);
        command.args(["--objects", objects.as_str(), "--journal-file-bytes", "16MiB"]);
        command.args(["--group-rebalance-delay", "200ms", "--kafka-internal-partitions", "3"]);
        let log = File::options().create(true).append(true).open(self.log(node))?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        // Ctrl-C then reaches only the demo, which ends its clients first.
        command.process_group(0);
        Ok(command)
    }

    fn log(&self, node: u16) -> PathBuf {
        data_of(&self.directory, node).with_extension("log")
    }

    /// The file with the secret of the cluster, made at the first call.
    fn secret(&self) -> io::Result<PathBuf> {
        let path = self.directory.join(SECRET_FILE);
        if !path.exists() {
            let mut file =
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
            (0..4).try_for_each(|_| write!(file, "{:016x}", SystemEntropy.next_u64()))?;
        }
        Ok(path)
    }

    /// Waits until every node accepts clients, or for the stop.
    pub(super) fn wait_until_ready(&mut self, stop: &Stop) -> Result<(), Failure> {
        let (sender, outcomes) = mpsc::channel();
        for (node, child) in &mut self.running {
            let (node, stdout, sender) = (*node, child.stdout.take(), sender.clone());
            thread::spawn(move || {
                let line = stdout.and_then(|it| BufReader::new(it).lines().next()?.ok());
                sender.send((node, line.is_some()))
            });
        }
        let mut starting = self.running.len();
        while starting > 0 && !stop.is_set() {
            match outcomes.recv_timeout(POLL_EVERY) {
                Ok((_, true)) => starting -= 1,
                Ok((node, false)) => return Err(self.failure(node, "did not start")),
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Reports a node that has ended, and fails if it was the last.
    pub(super) fn watch(&mut self) -> Result<(), Failure> {
        let has_ended = |(_, child): &mut (u16, Child)| matches!(child.try_wait(), Ok(Some(_)));
        let Some((node, _)) = self.running.extract_if(.., has_ended).next() else { return Ok(()) };
        if self.running.is_empty() {
            return Err(self.failure(node, "has ended"));
        }
        output::note(&format!("node {node} has ended; its log is {}", self.log(node).display()));
        Ok(())
    }

    /// Shows the end of the node's log, which may be deleted next.
    fn failure(&self, node: u16, what: &str) -> Failure {
        let log = fs::read_to_string(self.log(node)).unwrap_or_default();
        log.lines().skip(log.lines().count().saturating_sub(LOG_LINES_MAX)).for_each(output::note);
        Failure::failed(format!("node {node} {what}; above is the end of its log"))
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        // Data that is deleted next needs no flush and no handover.
        let signal = if self.temporary.is_some() { Signal::KILL } else { Signal::TERM };
        for (_, child) in &self.running {
            let _ = kill_process(Pid::from_child(child), signal);
        }
        for (_, child) in &mut self.running {
            let _ = child.wait();
        }
    }
}

fn data_of(directory: &Path, node: u16) -> PathBuf {
    directory.join(format!("demo-node{node}"))
}
