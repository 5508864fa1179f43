//! A cluster of the last release is upgraded node by node under load. `upgrade.py` has the Kafka and Pulsar clients.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use tempfile::TempDir;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{self, free_address};
use thetis_e2e::wire::requests::eventually;
use thetis_e2e::{reproduce, say};
use thetis_text::client::Client;

use crate::cluster::{await_copies, seen};
use crate::lost_nodes::TextWriter;

/// The variable that names the binary of the last release.
const RELEASED_BINARY: &str = "THETIS_E2E_RELEASED_BINARY";
/// Lines of a node's log that a failing test prints.
const LOG_LINES_SHOWN: usize = 60;

/// A node that each start may run with another binary.
struct Node {
    home: TempDir,
    kafka: String,
    pulsar: String,
    http: String,
    text: String,
    admin: String,
    /// How it founds or joins the cluster.
    membership: Vec<String>,
    process: Option<Child>,
}

impl Node {
    fn new(membership: &[&str]) -> Node {
        Node {
            home: tempfile::tempdir().expect("a temporary directory can be made"),
            kafka: free_address(),
            pulsar: free_address(),
            http: free_address(),
            text: free_address(),
            admin: free_address(),
            membership: membership.iter().map(|&flag| flag.to_owned()).collect(),
            process: None,
        }
    }

    fn start(&mut self, program: &Path) {
        let output = self.home.path().join("output");
        let log = File::options().create(true).append(true).open(self.home.path().join("log"));
        let mut command = Command::new(program);
        command.env_clear().arg("serve").arg("--data").arg(self.home.path().join("data"));
        command.args(["--kafka", &self.kafka, "--text", &self.text, "--admin", &self.admin]);
        command.args(["--pulsar", &self.pulsar, "--pulsar-http", &self.http]);
        command.args(["--upkeep-interval", "1s"]).args(&self.membership).stdin(Stdio::null());
        command.stdout(File::create(&output).expect("a file can be made"));
        command.stderr(log.expect("the log can be opened"));
        let process = self.process.insert(command.spawn().expect("the program can be started"));
        eventually("the node is ready", || {
            assert_eq!(process.try_wait().expect("it is a child"), None, "the node has ended");
            fs::read_to_string(&output).ok()?.lines().any(|line| line == "ready").then_some(())
        });
    }

    /// Stops it with SIGTERM, as an operator does.
    fn stop(&mut self) {
        let process = self.process.as_mut().expect("the node runs");
        let signal = Command::new("kill").args(["-TERM", &process.id().to_string()]).status();
        assert!(signal.expect("kill can be run").success(), "SIGTERM could not be sent");
        let status = eventually("the node has ended", || process.try_wait().expect("a child"));
        self.process = None;
        assert!(status.success(), "the node ended with {status}");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take() {
            // Already ended is as good as killed.
            let _ignored = process.kill();
            let _ignored = process.wait();
        }
        if thread::panicking() {
            let log = fs::read_to_string(self.home.path().join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
            say(&format!("the log of the node at {} ends with:\n{last}", self.kafka));
        }
    }
}

/// Three nodes and the clients that keep them busy.
struct Cluster {
    nodes: [Node; 3],
    clients: Driver,
}

fn addresses(nodes: &[Node], of: fn(&Node) -> &String) -> Vec<String> {
    nodes.iter().map(of).cloned().collect()
}

impl Cluster {
    fn start(program: &Path) -> Cluster {
        let [first, second, third] = std::array::from_fn(|_| free_address());
        let mut nodes = [
            Node::new(&["--cluster", &first]),
            Node::new(&["--cluster", &second, "--join", &first]),
            Node::new(&["--cluster", &third, "--join", &first]),
        ];
        nodes.iter_mut().for_each(|node| node.start(program));
        await_copies(&addresses(&nodes, |node| &node.admin));
        let kafka = addresses(&nodes, |node| &node.kafka).join(",");
        let pulsar = addresses(&nodes, |node| &node.pulsar).join(",");
        let http = addresses(&nodes, |node| &node.http).join(",");
        let mut clients = Driver::python("upgrade.py", &[&kafka, &pulsar, &http]);
        clients.await_word("running");
        Cluster { nodes, clients }
    }

    /// Starts a node again with the program under test, as docs/operations/upgrade.md says.
    fn restart(&mut self, index: usize) {
        say(&format!("  node {} starts again", index + 1));
        self.nodes[index].stop();
        self.nodes[index].start(&server::program());
        self.await_progress();
    }

    /// Runs `thetis cluster upgrade` at the first node.
    fn raise_level(&self) -> Output {
        let mut command = server::run("cluster");
        command.args(["upgrade", "--admin", &self.nodes[0].admin]);
        command.output().expect("the program can be started")
    }

    /// Waits until the cluster is whole, and serves every client as it is now.
    fn await_progress(&mut self) {
        await_copies(&addresses(&self.nodes, |node| &node.admin));
        self.clients.send("progress");
        self.clients.await_word("progressed");
        // Two of the nodes have to forward these requests.
        for node in &self.nodes {
            let (host, port) = node.text.rsplit_once(':').expect("an address has a port");
            let port = port.parse().expect("a port is a number");
            eventually("each node takes a text request", || {
                let mut client = Client::connect(host, port, None).ok()?;
                client.register("probe", None).ok()?;
                client.put("probe", "a line").ok()
            });
        }
    }
}

#[test]
#[ignore = "needs the binary of the last release: cargo xtask experiment upgrade"]
fn nothing_is_lost_doubled_or_wrongly_visible() {
    reproduce("upgrade::nothing_is_lost_doubled_or_wrongly_visible");
    let released = std::env::var_os(RELEASED_BINARY).map(PathBuf::from);
    let released = released.unwrap_or_else(|| panic!("set {RELEASED_BINARY} to that binary"));
    let mut cluster = Cluster::start(&released);
    let texts = addresses(&cluster.nodes, |node| &node.text);
    let is_over = Arc::new(AtomicBool::new(false));
    let text = thread::spawn({
        let is_over = Arc::clone(&is_over);
        move || TextWriter::run(&texts, "segment=200", &is_over)
    });
    cluster.await_progress();

    cluster.restart(0);
    cluster.restart(1);
    let early = cluster.raise_level();
    assert_eq!(early.status.code(), Some(1), "one node is still old: {early:?}");
    assert_eq!(seen(&cluster.nodes[0].admin)["level"], 0);
    cluster.restart(2);

    let raised = cluster.raise_level();
    assert!(raised.status.success(), "all nodes are new: {raised:?}");
    for node in &cluster.nodes {
        eventually("each node has the new level", || {
            (seen(&node.admin)["level"] == 1).then_some(())
        });
    }
    cluster.await_progress();
    // From this start on, a node has only one port for the others.
    (0..cluster.nodes.len()).for_each(|index| cluster.restart(index));

    is_over.store(true, Ordering::Relaxed);
    let text = text.join().expect("it writes to the end");
    cluster.nodes.iter().for_each(|node| text.check(&node.text));
    cluster.clients.send("check");
    say(&format!("  {}", cluster.clients.await_word("checked")));
    cluster.clients.finish();
}
