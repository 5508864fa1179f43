//! The nodes of a run: their processes, a supervisor that starts a node again when it exits, and what they say about
//! their health.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar, PulsarHttp, Text};
use thetis_e2e::cluster::{Cluster, list};
use thetis_e2e::disk::{self, volatile::Device};
use thetis_e2e::names::NameServer;
use thetis_e2e::network::{Host, Network};
use thetis_e2e::s3::{CREDENTIALS, S3Server};
use thetis_e2e::say;
use thetis_e2e::server::Server;
use thetis_e2e::wait::eventually;

/// The smallest journal files, so that many are sealed and regrouped. Frequent maintenance soon removes the member of a wiped node.
const FLAGS: [&str; 3] =
    ["--journal-file-bytes=1MiB", "--journal-regroup-after=1s", "--upkeep-interval=2s"];
/// After this time records, subscriptions and offsets expire in a run with conditions.
pub(super) const RETENTION_MINUTES: u64 = 6 * 60;
/// The same on all hosts, so that a wrong address leads to another node. The network is the run's own.
const PEER_PORT: u16 = 9093;
const REPLICAS: usize = 3;
/// The time between two starts of a node that exits.
const RESTART_BACKOFF: Duration = Duration::from_secs(1);
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster of a run, and what restarts its nodes.
pub(super) struct Supervisor {
    pub(super) cluster: Cluster,
    hosts: Vec<Host>,
    /// Only in a run with conditions.
    names: Option<NameServer>,
    /// When each node was last started; `None` while a fault keeps it stopped.
    started: Vec<Option<Instant>>,
    exits: usize,
    /// The last one that was printed; a node that cannot start repeats it.
    last_exit: String,
    _bucket: Option<S3Server>,
    pub(super) bookies: Option<Bookies>,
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
    send(address, method, path, &Value::Null)
}

/// The same with a body, unless that is null.
fn send(address: &str, method: &str, path: &str, body: &Value) -> Option<(u16, Value)> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let mut socket = TcpStream::connect_timeout(&address.parse().ok()?, HTTP_TIMEOUT).ok()?;
    socket.set_read_timeout(Some(HTTP_TIMEOUT)).ok()?;
    let request = format!(
        "{method} {path} HTTP/1.0\r\nhost: {address}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    socket.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some((head.split(' ').nth(1)?.parse().ok()?, serde_json::from_str(body).unwrap_or_default()))
}

/// The JSON from the first of these listeners at which the request succeeds, or else all responses.
pub(super) fn send_to_any(
    addresses: &[String],
    method: &str,
    path: &str,
    body: &Value,
) -> Result<Value, String> {
    let mut failures = Vec::new();
    for address in addresses {
        match send(address, method, path, body) {
            Some((200..300, response)) => return Ok(response),
            failure => failures.push(failure),
        }
    }
    Err(format!("{method} {path}: {failures:?}"))
}

/// The host name of a node in a run with conditions.
pub(super) fn name_of(node: usize) -> String {
    format!("node-{}.test", node + 1)
}

/// Nodes that know each other by name, have a disk each, and let things expire.
fn members_for_conditions(node: &Builder, hosts: &mut [Host], names: &NameServer) -> Vec<Server> {
    let mut members = node.members(hosts.len(), |index, node| {
        let host = &mut hosts[index];
        names.add(&name_of(index), host);
        node.host(host).flags([
            format!("--cluster={}:{PEER_PORT}", host.address),
            format!("--cluster-advertised={}:{PEER_PORT}", name_of(index)),
            format!("--topic-retention={RETENTION_MINUTES}m"),
            format!("--group-offsets-retention={RETENTION_MINUTES}m"),
        ])
    });
    for member in &mut members {
        member.mount(disk::Kind::Large).expect("these faults need loop devices and FUSE");
    }
    members
}

impl Supervisor {
    /// Returns when the nodes are a whole cluster.
    pub(super) fn start(network: &Network, count: u32, has_conditions: bool) -> Supervisor {
        let mut hosts: Vec<Host> = (0..count).map(|number| network.host(number)).collect();
        let mut node = Server::builder().listen(&[Text, Pulsar, PulsarHttp]).flags(FLAGS);
        let bucket = super::option::<String>("profile").map(|profile| {
            // The other server reads its whole bucket for each listing.
            let bucket = S3Server::start_seaweed();
            let flags = ["--topic-profile", &profile, "--objects", &bucket.url("faults")];
            node = node.clone().flags(flags).variables(&CREDENTIALS);
            bucket
        });
        let bookies = super::has_bookies().then(super::bookies::start);
        node = node
            .flags(bookies.iter().map(|it| format!("--bookkeeper={}", super::bookies::url(it))));
        let names = has_conditions.then(|| NameServer::start(network));
        let mut cluster = Cluster::start(match &names {
            Some(names) => members_for_conditions(&node, &mut hosts, names),
            None => node.members(hosts.len(), |index, node| node.host(&hosts[index])),
        });
        // With a wiped disk the founder joins like any other node.
        let second = cluster[1].address(Peer).to_owned();
        cluster[0].add_flags(["--join", &second]);
        let started = vec![Some(Instant::now()); hosts.len()];
        let supervisor = Supervisor {
            cluster,
            hosts,
            names,
            started,
            exits: 0,
            last_exit: String::new(),
            _bucket: bucket,
            bookies,
        };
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

    pub(super) fn names(&self) -> &NameServer {
        self.names.as_ref().expect("the run has conditions")
    }

    pub(super) fn device(&self, node: usize) -> Device {
        self.cluster[node].disk().device().expect("the run has conditions").clone()
    }

    /// What each node says of the cluster; null if it does not respond.
    pub(super) fn views(&self) -> Vec<Value> {
        self.cluster.iter().map(|node| get(node, "/cluster").unwrap_or_default()).collect()
    }

    /// A shard that the node leads, or that it does not respond.
    pub(super) fn led_by(&self, node: usize) -> Option<String> {
        let Some(view) = get(&self.cluster[node], "/cluster") else {
            return Some("it does not respond".to_owned());
        };
        list(&view["shards"]).iter().find(|it| it["owner"] == view["node"]).map(Value::to_string)
    }

    /// A request to the HTTP API of any node.
    pub(super) fn api(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        send_to_any(&self.cluster.addresses(Admin), method, &format!("/api/v1{path}"), body)
    }

    /// `None` if no node can tell.
    pub(super) fn has_topic(&self, name: &str) -> Option<bool> {
        let topics = self.api("GET", &format!("/topics?search={name}"), &Value::Null).ok()?;
        Some(list(&topics["items"]).iter().any(|topic| topic["name"] == name))
    }

    /// Creates a topic unless it exists.
    pub(super) fn create_topic(&self, name: &str, partitions: usize, settings: &Value) {
        let topic = json!({ "name": name, "partitions": partitions, "settings": settings });
        eventually("the topic is created", || match self.has_topic(name) {
            Some(true) => Ok(()),
            _ => self.api("POST", "/topics", &topic).map(drop),
        });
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

    /// Kills all nodes at the same moment, so that none takes over from another. They stay stopped.
    pub(super) fn kill_all(&mut self) {
        for node in self.cluster.iter().filter(|node| node.is_running()) {
            let pid = node.process().try_into().ok().and_then(Pid::from_raw);
            kill_process(pid.expect("it is a process"), Signal::KILL).expect("it is a child");
        }
        (0..self.count()).for_each(|node| self.stop(node, "KILL"));
    }

    pub(super) fn start_again(&mut self, node: usize) {
        self.cluster[node].spawn_again();
        self.started[node] = Some(Instant::now());
    }

    /// Starts the nodes that have exited by themselves.
    pub(super) fn supervise(&mut self) {
        self.bookies.iter_mut().for_each(Bookies::supervise);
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

    /// Empties the directory of a stopped node. The directory itself may be a mount point.
    pub(super) fn wipe(&self, node: usize) {
        let wiped =
            Command::new("find").arg(self.data(node)).args(["-mindepth", "1", "-delete"]).status();
        assert!(wiped.expect("find can be run").success(), "the directory cannot be emptied");
    }

    /// Gives a stopped node the files of a backup.
    pub(super) fn restore(&self, node: usize, backup: &Path) {
        self.wipe(node);
        let copied = Command::new("cp").arg("-aT").arg(backup).arg(self.data(node)).status();
        assert!(copied.expect("cp can be run").success(), "the backup cannot be copied");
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
