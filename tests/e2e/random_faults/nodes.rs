//! The nodes of a run: their processes, a supervisor that starts a node again when it exits, and what they say about
//! their health.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use thetis_e2e::builder::Listener::{Peer, Pulsar, PulsarHttp, Text};
use thetis_e2e::cluster::{Cluster, list};
use thetis_e2e::network::{Host, Network};
use thetis_e2e::say;
use thetis_e2e::server::Server;
use thetis_e2e::wait::eventually;

/// The smallest journal files, so that many are sealed and regrouped. Frequent maintenance soon removes the member of a wiped node.
const FLAGS: [&str; 3] =
    ["--journal-file-bytes=1MiB", "--journal-regroup-after=1s", "--upkeep-interval=2s"];
const REPLICAS: usize = 3;
/// The time between two starts of a node that exits.
const RESTART_BACKOFF: Duration = Duration::from_secs(1);
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster of a run, and what restarts its nodes.
pub(super) struct Supervisor {
    pub(super) cluster: Cluster,
    hosts: Vec<Host>,
    /// When each node was last started; `None` while a fault keeps it stopped.
    started: Vec<Option<Instant>>,
    exits: usize,
    /// The last one that was printed; a node that cannot start repeats it.
    last_exit: String,
}

/// The JSON at a path of the admin listener, whatever the status; `None` if the node does not respond.
fn get(node: &Server, path: &str) -> Option<Value> {
    request(node.admin(), "GET", path).map(|(_, body)| body).filter(|it| !it.is_null())
}

/// Why a node does not see a whole cluster of `count` nodes.
fn defect(node: &Server, count: usize) -> Option<String> {
    let (Some(health), Some(cluster)) = (get(node, "/health"), get(node, "/cluster")) else {
        return Some("it does not respond".to_owned());
    };
    if health["status"] != "ok" {
        return Some(health.to_string());
    }
    if list(&cluster["nodes"]).len() != count {
        return Some(format!("the members are {}", cluster["nodes"]));
    }
    let is_whole = |shard: &Value| {
        // Only the leader must know the states.
        let is_leader = shard["owner"] == cluster["node"];
        let is_in_sync = |replica: &Value| {
            !is_leader || matches!(replica["state"].as_str(), Some("serves" | "follows"))
        };
        let replicas = list(&shard["copies"]);
        shard["owner"].is_u64() && replicas.len() == REPLICAS && replicas.iter().all(is_in_sync)
    };
    list(&cluster["shards"]).iter().find(|shard| !is_whole(shard)).map(Value::to_string)
}

/// The status of a response, and its JSON if it has any; `None` if there is none in time. A node under a fault may never respond.
pub(super) fn request(address: &str, method: &str, path: &str) -> Option<(u16, Value)> {
    let mut socket = TcpStream::connect_timeout(&address.parse().ok()?, HTTP_TIMEOUT).ok()?;
    socket.set_read_timeout(Some(HTTP_TIMEOUT)).ok()?;
    let head = format!("{method} {path} HTTP/1.0\r\nhost: {address}\r\ncontent-length: 0\r\n\r\n");
    socket.write_all(head.as_bytes()).ok()?;
    let mut response = String::new();
    socket.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).unwrap_or_default()))
}

impl Supervisor {
    /// Returns when the nodes are a whole cluster.
    pub(super) fn start(network: &Network, count: u32) -> Supervisor {
        let hosts: Vec<Host> = (0..count).map(|number| network.host(number)).collect();
        let node = Server::builder().listen(&[Text, Pulsar, PulsarHttp]).flags(FLAGS);
        let mut cluster = node.cluster_with(hosts.len(), |index, node| node.host(&hosts[index]));
        // With a wiped disk the founder joins like any other node.
        let second = cluster[1].address(Peer).to_owned();
        cluster[0].add_flags(["--join", &second]);
        let started = vec![Some(Instant::now()); hosts.len()];
        let supervisor = Supervisor { cluster, hosts, started, exits: 0, last_exit: String::new() };
        eventually("the cluster has formed", || supervisor.defect().map_or(Ok(()), Err));
        supervisor
    }

    pub(super) fn count(&self) -> usize {
        self.cluster.len()
    }

    /// How often a node has exited without being told to.
    pub(super) fn exits(&self) -> usize {
        self.exits
    }

    /// How many batches of files the nodes have regrouped.
    pub(super) fn regroupings(&self) -> usize {
        self.cluster.iter().map(|it| it.log().matches("regrouped old records").count()).sum()
    }

    pub(super) fn host(&self, node: usize) -> &Host {
        &self.hosts[node]
    }

    /// The address at which other nodes call this one.
    pub(super) fn peer(&self, node: usize) -> &str {
        self.cluster[node].address(Peer)
    }

    pub(super) fn data(&self, node: usize) -> PathBuf {
        self.cluster[node].data().expect("it has a directory")
    }

    /// Sends a signal, unless the node has just exited.
    pub(super) fn signal(&mut self, node: usize, name: &str) {
        let server = &mut self.cluster[node];
        if !server.has_ended() {
            server.signal(name);
        }
    }

    /// Ends a node with a signal. It stays stopped until `start_again`.
    pub(super) fn stop(&mut self, node: usize, signal: &str) {
        self.signal(node, signal);
        self.started[node] = None;
        eventually("the node has ended", || self.cluster[node].has_ended());
    }

    pub(super) fn start_again(&mut self, node: usize) {
        self.cluster[node].spawn_again();
        self.started[node] = Some(Instant::now());
    }

    /// Starts the nodes that have exited by themselves.
    pub(super) fn supervise(&mut self) {
        for index in 0..self.cluster.len() {
            let node = &mut self.cluster[index];
            let is_due = self.started[index].is_some_and(|at| at.elapsed() >= RESTART_BACKOFF);
            if is_due && node.has_ended() {
                let log = node.log();
                let last = log.lines().next_back().unwrap_or_default();
                let exit = format!("    node {} has exited: {last}", index + 1);
                if exit != self.last_exit {
                    say(&exit);
                }
                self.last_exit = exit;
                self.exits += 1;
                self.start_again(index);
            }
        }
    }

    /// Copies a node's directory as a snapshot of its disk would, and returns the copy.
    pub(super) fn back_up(&mut self, node: usize) -> PathBuf {
        let data = self.data(node);
        let backup = data.with_file_name("backup");
        self.signal(node, "STOP");
        // A call that was under way may still rename a file, and the copy then fails.
        eventually("the directory is copied", || {
            let _ignored = fs::remove_dir_all(&backup);
            let copied = Command::new("cp").arg("-a").arg(&data).arg(&backup).status();
            copied.expect("cp can be run").success()
        });
        self.signal(node, "CONT");
        backup
    }

    /// Why the cluster is not whole.
    pub(super) fn defect(&self) -> Option<String> {
        self.cluster.iter().enumerate().find_map(|(index, node)| {
            Some(format!("node {}: {}", index + 1, defect(node, self.count())?))
        })
    }

    /// Has a running node read all its files. The error is what `thetis verify` printed.
    pub(super) fn verify(&self, node: usize) -> Result<(), String> {
        let (is_sound, said) = self.cluster[node].command("verify");
        if is_sound { Ok(()) } else { Err(said) }
    }

    pub(super) fn save_logs(&self, directory: &Path) {
        for (index, node) in self.cluster.iter().enumerate() {
            // This also runs after a failure, which a second one must not hide.
            let _ignored = fs::write(directory.join(format!("node-{}.log", index + 1)), node.log());
        }
    }

    pub(super) fn keep_directories(&mut self) {
        for (index, node) in self.cluster.iter_mut().enumerate() {
            let home = node.keep().unwrap_or_default();
            say(&format!("the data of node {} is kept in {}", index + 1, home.display()));
        }
    }
}
