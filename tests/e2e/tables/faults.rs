//! Three nodes keep six tables while they are killed and paused and their partitions move. Afterwards each reader must
//! see the rows that a `read_committed` consumer decodes. The clients are in `clients/python/table_faults`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use thetis_e2e::api::get;
use thetis_e2e::builder::Listener::{Pulsar, Registry, Text};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::s3::{CREDENTIALS, S3Server};
use thetis_e2e::say;
use thetis_e2e::seed::{Dice, process_seed};
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;

use super::expected::Expected;
use super::foreign::RestCatalog;
use super::readers::{Reader, Source};
use crate::experiment::{is_experiment, option};

/// The topics and their partitions.
const TOPICS: [(&str, u32); 6] =
    [("avro", 3), ("protobuf", 2), ("json", 1), (COMPACTED, 2), ("pulsar", 2), ("text", 1)];
const COMPACTED: &str = "latest";
/// The tables that are also read during the run.
const WATCHED: [&str; 2] = ["avro", COMPACTED];
const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Move, Fault::Pause];
/// The number of faults in the experiment, without `--times`.
const EXPERIMENT_FAULTS: usize = 60;
/// Outside the experiment, a reader tries one of so many filters.
const FILTERS_SHARE: u64 = 6;
/// Short times, so that merges, expiry and the removal of orphans meet the faults.
const UPKEEP: [&str; 4] = [
    "--upkeep-interval=1s",
    "--table-upkeep-interval=2s",
    "--table-snapshot-age=5s",
    "--table-orphan-age=20s",
];

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    /// Until the others have taken over. The node then goes on with what it had prepared as a leader.
    Pause,
    Move,
}

#[test]
#[ignore = "ci: tables"]
fn with_the_built_in_catalog() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let run = Run::start(&[location(directory.path())]);
    let catalog = Catalog { address: run.nodes[1].admin().to_owned(), path: "/iceberg", s3: None };
    let mut readers = vec![Reader::duckdb()];
    if is_experiment() {
        readers.extend([Reader::pyiceberg(), Reader::java()]);
    }
    run.judge(&catalog, &mut readers, || true);
}

#[test]
#[ignore = "ci: tables, iceberg, nightly"]
fn with_a_foreign_catalog_whose_answers_are_lost() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let foreign = RestCatalog::start(directory.path(), None);
    let mut proxy = Driver::python("table_faults/proxy.py", &[&foreign.address]);
    let flags = [
        location(directory.path()),
        format!("--table-catalog=http://{}", proxy.await_word("ready")),
    ];
    let run = Run::start(&flags);
    let catalog = Catalog { address: foreign.address.clone(), path: "", s3: None };
    run.judge(&catalog, &mut [Reader::duckdb(), Reader::pyiceberg(), Reader::java()], || {
        proxy.send("count");
        let spoiled = proxy.await_word("spoiled");
        say(&format!("  spoiled commits: {spoiled}"));
        ["lost 200", "failed 200", "late", "dropped"].iter().all(|kind| spoiled.contains(kind))
    });
}

#[test]
#[ignore = "long: cargo xtask experiment table-faults"]
fn in_a_bucket() {
    let s3 = S3Server::start();
    let flags = [format!("--table-location={}", s3.url("tables"))];
    let run = Run::start(&flags);
    let catalog =
        Catalog { address: run.nodes[1].admin().to_owned(), path: "/iceberg", s3: Some(&s3) };
    s3.way().lose_answers("PUT", 5);
    run.judge(&catalog, &mut [Reader::duckdb(), Reader::pyiceberg()], || true);
}

fn seed() -> u64 {
    if is_experiment() { process_seed() } else { 1 }
}

fn location(directory: &Path) -> String {
    format!("--table-location=file://{}", directory.display())
}

/// The REST catalog that readers ask.
struct Catalog<'a> {
    address: String,
    path: &'a str,
    s3: Option<&'a S3Server>,
}

impl Catalog<'_> {
    fn source(&self, topic: &str) -> Source {
        let source = Source::catalog(&format!("http://{}{}", self.address, self.path), topic);
        self.s3.into_iter().fold(source, Source::on_s3)
    }

    /// Whether the table has a snapshot that merged files, and has lost its first snapshot.
    fn shows_upkeep(&self, topic: &str) -> bool {
        let path = format!("{}/v1/namespaces/thetis/tables/{topic}", self.path);
        let (_, body) = get(&self.address, &path);
        let table: Value = serde_json::from_str(&body).unwrap_or_default();
        table["metadata"]["snapshots"].as_array().is_some_and(|snapshots| {
            snapshots.iter().any(|it| it["summary"]["operation"] == "replace")
                && snapshots.iter().all(|it| it["sequence-number"] != 1)
        })
    }
}

/// The nodes, and the dice that choose their faults.
struct Run {
    nodes: Cluster,
    dice: Dice,
}

impl Run {
    fn start(flags: &[String]) -> Run {
        let node = Server::builder().listen(&[Registry, Pulsar, Text]).variables(&CREDENTIALS);
        let run =
            Run { nodes: node.flags(UPKEEP).flags(flags).cluster(3), dice: Dice::new(seed()) };
        for (topic, partitions) in TOPICS {
            run.create(topic, partitions);
        }
        run
    }

    fn create(&self, topic: &str, partitions: u32) {
        let mut settings = json!({ "thetis.table": "schema", "thetis.table.interval.ms": "1000" });
        match topic {
            COMPACTED => {
                settings["cleanup.policy"] = json!("compact");
                settings["max.compaction.lag.ms"] = json!("1000");
                settings["delete.retention.ms"] = json!("1000");
            }
            "pulsar" => settings["thetis.schema.shared"] = json!("true"),
            "text" => settings["thetis.table"] = json!("raw"),
            _ => settings["retention.ms"] = json!("-1"),
        }
        let body = json!({ "name": topic, "partitions": partitions, "settings": settings });
        eventually("the topic is created", || {
            let (status, answer) = self.nodes[0].api().send("POST", "/topics", Some(&body));
            assert!(status != 400, "{answer}");
            matches!(status, 200 | 201 | 409)
        });
    }

    fn start_load(&self, output: &Path) -> Driver {
        let kafka: Vec<_> = self.nodes.iter().map(Server::bootstrap).collect();
        let settings = json!({
            "kafka": kafka, "registry": self.nodes.addresses(Registry),
            "pulsar": self.nodes.addresses(Pulsar), "text": self.nodes.addresses(Text),
            "partitions": BTreeMap::from(TOPICS), "seed": seed(), "output": output,
        });
        let mut load = Driver::python("table_faults/load.py", &[&settings.to_string()]);
        load.await_word("wrote");
        load
    }

    /// Returns when the cluster is whole again.
    fn suffer(&mut self, fault: Fault) {
        let index = self.dice.index(self.nodes.len());
        let other = (index + 1) % self.nodes.len();
        say(&format!("  {fault:?}, node {}", index + 1));
        // Faults must meet all phases of a commit.
        let mut wait = || std::thread::sleep(Duration::from_millis(self.dice.between(0, 1500)));
        wait();
        match fault {
            Fault::Kill => {
                self.nodes[index].stop(Stop::Kill);
                self.nodes.await_takeover(index + 1, other);
                self.nodes[index].start_again();
            }
            Fault::Pause => {
                self.nodes[index].signal("STOP");
                self.nodes.await_takeover(index + 1, other);
                wait();
                self.nodes[index].signal("CONT");
            }
            Fault::Move => {
                for (topic, partitions) in TOPICS {
                    let partition = format!("{topic}/{}", self.dice.index(partitions as usize));
                    let target = self.dice.index(self.nodes.len()) + 1;
                    let drain =
                        if is_experiment() && self.dice.once_in(2) { " --drain" } else { "" };
                    self.nodes[other]
                        .await_command(&format!("cluster move {partition} --to {target}{drain}"));
                }
            }
        }
        self.nodes.await_balance();
    }

    /// Runs the load until the faults are over, upkeep was seen and `is_enough`; then compares.
    fn judge(
        mut self,
        catalog: &Catalog<'_>,
        readers: &mut [Reader],
        mut is_enough: impl FnMut() -> bool,
    ) {
        let count = if is_experiment() {
            option("times").unwrap_or(EXPERIMENT_FAULTS)
        } else {
            FAULTS.len()
        };
        let output = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let mut load = self.start_load(output.path());
        let mut early_reads = Vec::new();
        let mut without_upkeep = BTreeSet::from(WATCHED);
        for fault in FAULTS.into_iter().cycle().take(count) {
            load.send("evolve");
            self.suffer(fault);
            load.await_word("wrote");
            for topic in WATCHED {
                early_reads
                    .push((topic, readers[0].wait_until(&catalog.source(topic), &[], |_| Ok(()))));
            }
            without_upkeep.retain(|topic| !catalog.shows_upkeep(topic));
        }
        eventually("files were merged, snapshots expired and commits spoiled", || {
            std::thread::sleep(Duration::from_millis(300));
            without_upkeep.retain(|topic| !catalog.shows_upkeep(topic));
            without_upkeep.is_empty() && is_enough()
        });
        load.finish();
        let consumed = std::fs::read(output.path()).expect("the file is there");
        let consumed: BTreeMap<String, Vec<Value>> =
            serde_json::from_slice(&consumed).expect("it is JSON");
        for (topic, _) in TOPICS {
            say(&format!("  {topic}: {} rows", consumed[topic].len()));
            let expected = Expected::new(&consumed[topic], topic == COMPACTED);
            for (_, rows) in early_reads.iter().filter(|(read, _)| *read == topic) {
                expected.check_early(rows);
            }
            for reader in &mut *readers {
                let mut filters = expected.filters(&mut self.dice);
                filters.retain(|_| is_experiment() || self.dice.once_in(FILTERS_SHARE));
                expected.check(reader, &catalog.source(topic), &filters);
            }
        }
        for node in self.nodes.iter() {
            assert!(!node.log().contains("panicked"), "{}", node.log());
        }
    }
}
