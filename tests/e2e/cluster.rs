//! Three nodes as processes, with real Kafka clients: one is killed under load and comes back, another one leaves and loses
//! its disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::Value;
use thetis_e2e::builder::Listener::Text;
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::seed::unique;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::code;
use thetis_e2e::wire::requests::FetchLimits;

use crate::text_writer::TextWriter;

/// Writes to a topic of its own until it is told to stop.
pub(crate) struct Writer {
    pub(crate) topic: String,
    producer: Driver,
}

/// What a writer's producer was told is there.
pub(crate) struct Written {
    pub(crate) topic: String,
    acknowledged: Value,
}

impl Writer {
    /// Returns when it writes to a new topic of `profile` through the nodes at `bootstrap`.
    pub(crate) fn start(bootstrap: &str, profile: &str) -> Writer {
        Writer::start_with(bootstrap, &profile.to_lowercase(), &["--profile", profile])
    }

    /// Writes ten records a second to each partition: those of the first have `bytes`, later ones ever fewer.
    pub(crate) fn start_skewed(bootstrap: &str, partitions: u32, bytes: u64) -> Writer {
        let (partitions, bytes) = (partitions.to_string(), bytes.to_string());
        Writer::start_with(bootstrap, "skewed", &["--partitions", &partitions, "--bytes", &bytes])
    }

    fn start_with(bootstrap: &str, name: &str, more: &[&str]) -> Writer {
        let topic = unique(name);
        let mut arguments = vec!["produce", "--bootstrap", bootstrap, "--topic", &topic];
        arguments.extend(more);
        let mut producer = Driver::python("cluster.py", &arguments);
        producer.await_word("writing");
        Writer { topic, producer }
    }

    /// Waits until each of the first partitions has taken more records at one of `nodes`.
    pub(crate) fn await_progress(&self, nodes: &[&Server], partitions: i32) {
        let limits = FetchLimits { bytes_max: 1, ..FetchLimits::NOW };
        for partition in 0..partitions {
            let fetch = |node: &&Server| {
                node.connect().fetch(&self.topic, &[(partition, 0)], limits).ok()?.pop()
            };
            let mut first = None;
            eventually(&format!("partition {partition} of {} is written", self.topic), || {
                let end =
                    nodes.iter().filter_map(fetch).find(|it| it.code == code::NONE)?.high_watermark;
                (end > *first.get_or_insert(end)).then_some(())
            });
        }
    }

    /// Everything must be acknowledged, however late.
    pub(crate) fn finish(mut self) -> Written {
        self.producer.send("enough");
        let wrote = self.producer.await_word("wrote");
        let wrote: Value = serde_json::from_str(&wrote).expect("it is JSON");
        self.producer.finish();
        let is_done = wrote["failures"] == serde_json::json!([]) && wrote["left"] == 0;
        assert!(is_done, "{}: {wrote}", self.topic);
        Written { topic: self.topic, acknowledged: wrote["acknowledged"].clone() }
    }
}

impl Written {
    /// Reads the topic through a node: every record is there once, in its order.
    pub(crate) fn check(&self, node: &Server) {
        let partitions = self.acknowledged.as_array().expect("a list").len().to_string();
        let mut arguments =
            vec!["consume", "--bootstrap", node.bootstrap(), "--topic", &self.topic];
        arguments.extend(["--partitions", &partitions]);
        let mut consumer = Driver::python("cluster.py", &arguments);
        let read: Value = serde_json::from_str(&consumer.await_word("read")).expect("it is JSON");
        consumer.finish();
        assert_eq!(read["counts"], self.acknowledged, "{}: every record once", self.topic);
        let in_order = read["in_order"].as_array().expect("a list");
        assert!(in_order.iter().all(|it| it == true), "{}: {read}", self.topic);
    }
}

/// Three nodes with text listeners, whose maintenance does not take long.
pub(crate) fn three() -> Cluster {
    Server::builder().listen(&[Text]).flags(["--upkeep-interval=1s"]).cluster(3)
}

#[test]
fn no_acknowledged_record_is_lost_with_a_node() {
    let mut nodes = three();
    let writer = Writer::start(&nodes.bootstrap(), "WAL_ONLY");
    let texts = nodes.addresses(Text);
    let is_over = Arc::new(AtomicBool::new(false));
    let is_text_over = is_over.clone();
    let text = thread::spawn(move || TextWriter::run(&texts, "segment=50", &is_text_over));
    writer.await_progress(&Vec::from_iter(nodes.iter()), 3);
    nodes[1].stop(Stop::Kill);
    nodes.await_takeover(2, 0);
    writer.await_progress(&[&nodes[0], &nodes[2]], 3);
    nodes[1].start_again();
    nodes.await_replicas();
    nodes[2].stop(Stop::Term);
    writer.await_progress(&[&nodes[0], &nodes[1]], 3);
    let lacking = |nodes: &[Server]| {
        nodes[..2].iter().map(|it| it.metric("thetis_cluster_underreplicated_files")).sum::<f64>()
    };
    eventually("one copy of each file is away", || lacking(&nodes) > 0.0);
    // Its disk is lost, and it starts again with an empty one.
    nodes[2].wipe();
    nodes[2].start_again();
    eventually("the shard of the lost node is retired", || {
        nodes[0].status()["shards"][2]["shard"] == 3
    });
    nodes.await_replicas();
    eventually("all copies are there again", || lacking(&nodes) == 0.0);
    let written = writer.finish();
    is_over.store(true, Ordering::Relaxed);
    let text = text.join().expect("it writes to the end");
    for node in nodes.iter() {
        written.check(node);
    }
    text.check(nodes[0].text());
}

/// What an upgrade does, with one version. `upgrade.rs` begins with the last release.
#[test]
#[ignore = "ci: slow"]
fn nodes_are_restarted_one_after_the_other_under_load() {
    let mut nodes = three();
    let writer = Writer::start(&nodes.bootstrap(), "WAL_ONLY");
    for index in 0..3 {
        nodes[index].restart(Stop::Term);
        nodes.await_replicas();
    }
    let written = writer.finish();
    nodes.iter().for_each(|node| written.check(node));
}
