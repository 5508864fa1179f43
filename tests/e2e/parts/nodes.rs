//! One node or three as a subject.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Peer};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::etcd::Etcd;
use thetis_e2e::server::{Server, run};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{Codec, Producer, Record, encode, now_ms};
use thetis_e2e::wire::requests::{FetchLimits, PRODUCE_VERSION, produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};

use super::{PROFILES, Part, Subject, remove, snapshot};

const IN_LEDGERS: [&str; 3] =
    ["BOOKKEEPER_WAL_ONLY", "BOOKKEEPER_WAL_ASYNC_OBJECT", "BOOKKEEPER_WAL_SYNC_OBJECT"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Alone,
    /// One node.
    BookKeeper,
    Raft,
    Etcd,
    /// Three nodes that keep no record on their own disks.
    EtcdAndBookKeeper,
}

pub(super) struct Nodes {
    nodes: Vec<Server>,
    shape: Shape,
    builder: Builder,
    home: TempDir,
    etcd: Option<Etcd>,
    bookies: Option<Bookies>,
}

impl Nodes {
    pub(super) fn new(shape: Shape) -> Nodes {
        let home = TempDir::new().unwrap();
        let etcd = matches!(shape, Shape::Etcd | Shape::EtcdAndBookKeeper).then(Etcd::start);
        let bookies = matches!(shape, Shape::BookKeeper | Shape::EtcdAndBookKeeper)
            .then(|| Bookies::start(1));
        let builder = Server::builder()
            .listen(&[Admin])
            .flags(["--objects", &format!("file://{}/bucket", home.path().display())])
            .flags([
                "--objects-linger=5ms",
                "--journal-file-bytes=1MiB",
                "--maintenance-interval=1s",
            ])
            .flags(etcd.iter().map(|it| format!("--metadata={}", it.url())))
            .flags(bookies.iter().map(|it| format!("--bookkeeper={}?ensemble=1", it.url())));
        let mut nodes = match shape {
            Shape::Alone | Shape::BookKeeper => vec![builder.build()],
            Shape::Raft => builder.members(3, |_, node| node),
            Shape::Etcd | Shape::EtcdAndBookKeeper => {
                Vec::from_iter((0..3).map(|_| builder.clone().listen(&[Peer]).build()))
            }
        };
        match nodes.len() {
            1 => nodes[0].start_again(),
            _ => nodes = std::mem::take(&mut *Cluster::start(nodes)),
        }
        let new = Nodes { nodes, shape, builder, home, etcd, bookies };
        for topic in new.topics() {
            new.nodes[0].connect().request_topic(topic, 1, &[("thetis.profile", topic)]);
        }
        new
    }

    /// Only with etcd.
    pub(super) fn add_node(&mut self) {
        self.nodes.push(self.builder.clone().listen(&[Peer]).start());
    }

    pub(super) fn declare_restore(&mut self) {
        self.nodes.iter_mut().for_each(|it| it.add_flags(["--data-restored=may-4"]));
    }

    /// `target` is the number of a node, and further flags.
    pub(super) fn move_all(&self, target: &str) {
        for topic in self.topics() {
            self.nodes[0].await_command(&format!("cluster move {topic} --to {target}"));
        }
    }

    fn connections(&self) -> impl Iterator<Item = Connection> {
        let running = self.nodes.iter().filter(|it| it.is_running());
        running
            .filter_map(|it| Connection::open_within(it.bootstrap(), Duration::from_secs(3)).ok())
    }

    fn data(&self, node: usize) -> PathBuf {
        self.nodes[node].data().unwrap()
    }
}

impl Subject for Nodes {
    fn start(&mut self) {
        self.nodes.iter_mut().for_each(Server::spawn_again);
        for node in &mut self.nodes {
            eventually("the node responds or ends", || {
                node.has_ended() || node.api().try_outside("GET", "/health").is_ok()
            });
        }
    }

    fn stop(&mut self, is_crash: bool) {
        for node in &mut self.nodes {
            if !node.has_ended() {
                node.signal(if is_crash { "KILL" } else { "TERM" });
            }
        }
        self.nodes.iter_mut().filter(|it| it.is_running()).for_each(|it| _ = it.await_exit());
    }

    fn topics(&self) -> Vec<&'static str> {
        match self.shape {
            Shape::BookKeeper => [&PROFILES[..], &IN_LEDGERS].concat(),
            Shape::EtcdAndBookKeeper => IN_LEDGERS.into(),
            _ => PROFILES.into(),
        }
    }

    fn complaints(&mut self) -> String {
        let complaint = |node: &mut Server| {
            if node.has_ended() {
                let log = node.latest_log();
                // The last line may have the word in its middle, as in "os error 111".
                let start = log.rfind("error").min(log.rfind("\nthetis: "));
                return log[start.unwrap_or(0)..].to_owned();
            }
            let body = node.api().try_outside("GET", "/health").map(|it| it.1).unwrap_or_default();
            let health: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
            let problems = health["problems"].as_array().into_iter().flatten();
            // Not those that any start brings for a moment, nor warnings.
            let passing = [
                "unsafe_setting",
                "node_unavailable",
                "shard_underreplicated",
                "disk_filling",
                "restore_unconfirmed",
            ];
            let lasting = problems.filter(|it| !passing.contains(&it["code"].as_str().unwrap()));
            lasting.map(|it| it["message"].as_str().unwrap().to_owned() + "; ").collect()
        };
        self.nodes.iter_mut().map(complaint).collect()
    }

    fn append(&self, topic: &str, value: &str) -> Option<u64> {
        let batch =
            encode(&[Record::new(now_ms(), value.as_bytes())], Codec::None, Producer::ANONYMOUS);
        let body = produce_body(topic, 0, -1, &batch);
        let responses = self
            .connections()
            .filter_map(|mut it| it.call(api::PRODUCE, PRODUCE_VERSION, &body).ok());
        let produced = responses.map(read_produced).find(|it| it.code == code::NONE)?;
        produced.base_offset.try_into().ok()
    }

    fn read(&self, topic: &str) -> BTreeMap<u64, String> {
        let mut records = BTreeMap::new();
        for mut connection in self.connections() {
            let mut next = 0;
            while let Ok(Some(fetched)) =
                connection.fetch(topic, &[(0, next)], FetchLimits::NOW).map(|mut it| it.pop())
                && let Some(last) = fetched.batches.last()
            {
                next = last.end_offset();
                for (offset, record) in fetched.batches.iter().flat_map(|it| it.records()) {
                    records.insert(
                        offset.cast_unsigned(),
                        String::from_utf8(record.value.unwrap()).unwrap(),
                    );
                }
            }
        }
        records
    }

    fn reclaim(&self, is_emptied: bool) {
        for node in self.nodes.iter().filter(|it| it.is_running()) {
            for topic in self.topics().into_iter().filter(|_| is_emptied) {
                let _refused = node.api().try_outside("DELETE", &format!("/api/v1/topics/{topic}"));
            }
            let _refused = node.command("gc");
        }
    }

    fn with_files(&mut self, part: Part, change: impl FnOnce(&[PathBuf])) {
        let journals = ["journal", "journal-1", "journal-2"];
        match (part, &mut self.etcd, &mut self.bookies) {
            (Part::Etcd, Some(etcd), _) => {
                etcd.stop();
                change(&[etcd.data()]);
                etcd.start_again();
            }
            (Part::Ledgers, _, Some(bookies)) => bookies.with_data(|data| change(&[data])),
            (Part::Journal, ..) => change(&[self.data(0).join("journal")]),
            (Part::EveryJournal, ..) => {
                change(&Vec::from_iter(
                    (0..3).flat_map(|node| journals.map(|it| self.data(node).join(it))),
                ));
            }
            (Part::MetadataFile, ..) => change(&[self.data(0).join("meta.redb")]),
            (Part::Raft, ..) => change(&[self.data(0).join("raft.redb")]),
            _ => change(&[self.home.path().join("bucket")]),
        }
    }

    fn twin(&mut self, part: Part) -> Nodes {
        let mut builder = self.builder.clone();
        if self.nodes.len() > 1 {
            builder = builder.listen(&[Peer]);
        }
        let (home, nodes) = (TempDir::new().unwrap(), vec![builder.build()]);
        let mut twin = Nodes { nodes, shape: self.shape, builder, home, etcd: None, bookies: None };
        snapshot(&self.data(0), &twin.data(0));
        match part {
            Part::Journal | Part::MetadataFile => self.with_files(part, |shared| {
                twin.with_files(part, |own| {
                    remove(&own[0]);
                    std::os::unix::fs::symlink(&shared[0], &own[0]).unwrap();
                });
            }),
            // Otherwise the copy would be refused as a node of the cluster, before it reaches the bucket.
            Part::Bucket if self.shape == Shape::Raft => {
                let forced = run("cluster")
                    .args(["force-new", "--force", "--data"])
                    .arg(twin.data(0))
                    .output()
                    .unwrap();
                assert!(forced.status.success(), "{forced:?}");
            }
            _ => {}
        }
        twin
    }

    fn has_caught_up(&self) -> bool {
        let mut bodies =
            self.nodes.iter().filter_map(|it| it.api().try_outside("GET", "/health").ok());
        bodies.any(|it| it.1.contains("restore_unconfirmed"))
    }

    fn is_replicated(&self, part: Part) -> bool {
        self.shape == Shape::Raft
            && matches!(part, Part::Journal | Part::EveryJournal | Part::MetadataFile | Part::Raft)
    }
}
