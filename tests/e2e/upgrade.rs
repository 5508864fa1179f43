//! A cluster of a release, 0.2.0 or later, is upgraded node by node under load. `upgrade.py` has the Kafka and Pulsar clients.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value, json};
use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp, Registry, Text};
use thetis_e2e::cluster::{Cluster, list};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{self, Server};
use thetis_e2e::wait::{eventually, such_that};
use thetis_e2e::{api, say};
use thetis_text::client::Client;

use crate::regrouping;
use crate::text_writer::TextWriter;

/// The variable that names the binary of the release.
const RELEASED_BINARY: &str = "THETIS_E2E_RELEASED_BINARY";
/// The highest level of this release.
const LEVEL: u64 = 4;
/// The topics of `upgrade.py`. The first has a table.
const TOPICS: [&str; 4] = ["plain", "decided", "orders", "moves"];

/// Three nodes and the clients that keep them busy.
struct Upgrade {
    nodes: Cluster,
    clients: Driver,
    /// Whether the cluster began with 0.2.0: at level 0, and without registry, tables and moves.
    is_from_level_0: bool,
    /// How often it has made progress.
    rounds: usize,
}

impl Upgrade {
    fn start(program: &Path, tables: &Path) -> Upgrade {
        // Its version does not tell: both 0.2.0 and 0.3.0 print 0.1.0.
        let help = Command::new(program).args(["schema", "--help"]).output();
        let is_from_level_0 = !help.expect("the program can be started").status.success();
        let mut node = Server::builder().program(program).listen(&[Pulsar, PulsarHttp, Text]);
        if !is_from_level_0 {
            node =
                node.listen(&[Registry]).flags([format!("--table-location={}", tables.display())]);
        }
        let nodes = node.flags(["--upkeep-interval=1s", "--journal-file-bytes=1MiB"]).cluster(3);
        let pulsar = nodes.addresses(Pulsar).join(",");
        let http = nodes.addresses(PulsarHttp).join(",");
        let mut clients = Driver::python("upgrade.py", &[&nodes.bootstrap(), &pulsar, &http]);
        clients.await_word("running");
        if !is_from_level_0 {
            let table = json!({ "thetis.table": "raw", "thetis.table.interval.ms": "500" });
            nodes[0].api().ok("PATCH", "/topics/plain", Some(&json!({ "settings": table })));
        }
        Upgrade { nodes, clients, is_from_level_0, rounds: 0 }
    }

    /// Starts a node again with the program under test, as docs/operations/upgrade.md says.
    fn restart(&mut self, index: usize) {
        say(&format!("  node {} starts again", index + 1));
        let node = &mut self.nodes[index];
        node.signal("TERM");
        let status = node.await_exit();
        assert!(status.success(), "the node ended with {status}");
        node.set_program(&server::program());
        node.add_variable("THETIS_JOURNAL_REGROUP_AFTER", "1s");
        node.start_again();
        self.await_progress();
    }

    /// Runs `thetis cluster upgrade` at the first node.
    fn raise_level(&self) -> Output {
        let mut command = server::run("cluster");
        command.args(["upgrade", "--admin", self.nodes[0].admin()]);
        command.output().expect("the program can be started")
    }

    /// Waits until the cluster is whole, and serves every client as it is now.
    fn await_progress(&mut self) {
        self.nodes.await_replicas();
        self.rounds += 1;
        if !self.is_from_level_0 {
            self.register_schemas();
            self.move_partitions();
            let rows = self.table_rows();
            eventually("the table grows", || such_that(self.table_rows(), |now| *now > rows));
        }
        self.clients.send("progress");
        self.clients.await_word("progressed");
        // Two of the nodes have to forward these requests.
        for node in self.nodes.iter() {
            let (host, port) = node.text().rsplit_once(':').expect("an address has a port");
            let port = port.parse().expect("a port is a number");
            eventually("each node takes a text request", || {
                let mut client = Client::connect(host, port, None).ok()?;
                client.register("probe", None).ok()?;
                client.put("probe", "a line").ok()
            });
        }
    }

    /// Each node registers a schema. Then each has all schemas so far, under the ids that they got.
    fn register_schemas(&self) {
        let schema = |id: usize| json!({ "type": "fixed", "name": "Block", "size": id });
        let count = self.rounds * self.nodes.len();
        for (node, id) in self.nodes.iter().zip(count - self.nodes.len() + 1..) {
            let body = json!({ "schema": schema(id).to_string() });
            node.api().ok("POST", &format!("/subjects/block-{id}/versions"), Some(&body));
        }
        for address in self.nodes.addresses(Registry) {
            for id in 1..=count {
                let (_, found) = api::get(&address, &format!("/schemas/ids/{id}/schema"));
                assert_eq!(serde_json::from_str(&found).ok(), Some(schema(id)), "at {address}");
            }
        }
    }

    /// Moves each partition to the next node, so that a mixed cluster has moves from old nodes to new ones and back.
    fn move_partitions(&self) {
        let api = self.nodes[self.rounds % self.nodes.len()].api();
        let leaders = |topic: &str| -> Option<Vec<u64>> {
            let partitions = api.get(&format!("/topics/{topic}/partitions"));
            list(&partitions["items"]).iter().map(|it| it["leader"].as_u64()).collect()
        };
        // A shard that goes back to its node would change leaders, too.
        self.nodes.await_balance();
        for topic in TOPICS {
            let before = eventually("each partition has a leader", || leaders(topic));
            let after = Vec::from_iter(before.iter().map(|leader| leader % 3 + 1));
            for (partition, node) in after.iter().enumerate() {
                let body = json!({ "topic": topic, "partition": partition, "node": node });
                api.ok("POST", "/cluster/moves", Some(&body));
            }
            eventually(&format!("the partitions of {topic} are at {after:?}"), || {
                such_that(leaders(topic), |now| now.as_ref() == Some(&after))
            });
        }
    }

    fn table_rows(&self) -> u64 {
        let table = self.nodes[0].api().get("/tables/plain");
        table["contents"]["rows"].as_u64().unwrap_or(0)
    }

    /// The table has as many rows as its topic has records, once it has caught up.
    fn check_table(&self, records: &Value) {
        let table = eventually("the table has caught up", || {
            such_that(self.nodes[0].api().get("/tables/plain"), |table| {
                let next = list(&table["partitions"]).iter().map(|it| it["next_offset"].as_u64());
                next.sum::<Option<u64>>() == records.as_u64()
            })
        });
        assert_eq!(*records, self.table_rows(), "{table}");
    }
}

#[test]
#[ignore = "needs the binary of the last release: cargo xtask experiment upgrade"]
fn nothing_is_lost_doubled_or_wrongly_visible() {
    let released = std::env::var_os(RELEASED_BINARY).map(PathBuf::from);
    let released = released.unwrap_or_else(|| panic!("set {RELEASED_BINARY} to that binary"));
    let tables = tempfile::tempdir().expect("a temporary directory can be made");
    let mut upgrade = Upgrade::start(&released, tables.path());
    let texts = upgrade.nodes.addresses(Text);
    let is_over = Arc::new(AtomicBool::new(false));
    let text = thread::spawn({
        let is_over = Arc::clone(&is_over);
        move || TextWriter::run(&texts, "segment=200", &is_over)
    });
    upgrade.await_progress();
    let aged = (!upgrade.is_from_level_0).then(|| regrouping::fill(&upgrade.nodes));

    let level = upgrade.nodes[0].status()["level"].as_u64().unwrap_or(0);
    upgrade.restart(0);
    upgrade.restart(1);
    let early = upgrade.raise_level();
    assert_eq!(early.status.code(), Some(1), "one node is still old: {early:?}");
    assert_eq!(upgrade.nodes[0].status()["level"], level);
    upgrade.restart(2);

    let raised = upgrade.raise_level();
    assert!(raised.status.success(), "all nodes are new: {raised:?}");
    for node in upgrade.nodes.iter() {
        eventually("each node has the new level", || node.status()["level"] == LEVEL);
    }
    upgrade.await_progress();
    if upgrade.is_from_level_0 {
        // From this start on, a node has only one port for the others.
        (0..upgrade.nodes.len()).for_each(|index| upgrade.restart(index));
    }

    if let Some(began_ms) = aged {
        eventually("the records of the release are regrouped", || {
            upgrade.nodes.iter().any(|node| node.log().contains("regrouped old records"))
        });
        regrouping::check(&upgrade.nodes, began_ms);
    }

    is_over.store(true, Ordering::Relaxed);
    let text = text.join().expect("it writes to the end");
    upgrade.nodes.iter().for_each(|node| text.check(node.text()));
    upgrade.clients.send("check");
    let counts = upgrade.clients.await_word("checked");
    say(&format!("  {counts}"));
    if !upgrade.is_from_level_0 {
        let counts: Value = serde_json::from_str(&counts).expect("the counts are JSON");
        upgrade.check_table(&counts["Kafka's records"]["records"]);
    }
    upgrade.clients.finish();
}
