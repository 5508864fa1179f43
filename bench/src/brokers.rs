//! Brokers to measure: ours and Apache Kafka, alone or as clusters. Owns how each is started.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{CreateTopicsRequest, MetadataRequest, TopicName};
use serde_json::Value;
use thetis_e2e::repository;
use thetis_e2e::server::free_address;
use thetis_e2e::wire::{Connection, code};

use crate::figures::Watch;
use crate::process::Process;
use crate::tls::Tls;

/// Apache Kafka with its clients, in the repository.
pub(crate) const KAFKA_JARS: &str = ".tools/kafka/*";
/// What Apache Kafka's own start script gives the JVM.
const JVM: [&str; 6] = [
    "-Xms1G",
    "-Xmx1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
];
/// Versions that both brokers speak.
const CREATE_TOPICS_VERSION: i16 = 5;
const METADATA_VERSION: i16 = 9;
/// The identity of a cluster that nobody else joins: 16 bytes in base64.
const CLUSTER_ID: &str = "dGhldGlzLWJlbmNoLTAwMQ";

/// How long a cluster may take until it can be used, and the pause between two looks.
const CLUSTER_WAIT: Duration = Duration::from_secs(120);
const CLUSTER_LOOK: Duration = Duration::from_millis(200);

/// A broker that takes requests.
pub(crate) struct Broker {
    pub(crate) process: Process,
    pub(crate) address: String,
}

/// The server that was built with this program.
pub(crate) fn our_binary() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("thetis"))
}

/// Starts a build of our server, alone or as a cluster, with flags for each node.
pub(crate) fn ours<'a>(
    binary: &Path,
    dir: &Path,
    nodes: usize,
    flags: &dyn Fn(usize) -> Vec<&'a str>,
) -> Result<Vec<Broker>> {
    if nodes == 1 {
        return Ok(vec![start_ours(binary, dir, &flags(0))?]);
    }
    let founder = free_address();
    let start = |node: usize| {
        let dir = dir.join(node.to_string());
        fs::create_dir(&dir)?;
        let own = free_address();
        let place = match node {
            0 => vec!["--cluster", &founder],
            _ => vec!["--join", &founder, "--cluster", &own],
        };
        start_ours(binary, &dir, &[flags(node), place].concat())
    };
    let brokers = (0..nodes).map(start).collect::<Result<Vec<Broker>>>()?;
    await_cluster(&brokers)?;
    Ok(brokers)
}

/// Starts one node of ours.
pub(crate) fn start_ours(binary: &Path, dir: &Path, flags: &[&str]) -> Result<Broker> {
    let address = free_address();
    let mut command = Command::new(binary);
    command.args(["serve", "--json", "--kafka", &address, "--log-level", "warn", "--data"]);
    command.arg(dir.join("data")).args(flags);
    let says_ready =
        |line: &str| serde_json::from_str::<Value>(line).is_ok_and(|it| it["kafka"].is_string());
    let process =
        Process::start(&mut command, &dir.join("log"), |log| log.lines().any(says_ready))?;
    Ok(Broker { process, address })
}

/// Starts a cluster of Apache Kafka, each node a broker and a controller, with its defaults: among them, that nothing is
/// flushed. With several nodes, a record is on all of them, and acknowledged once all but one have it.
pub(crate) fn apache(dir: &Path, nodes: usize, tls: Option<&Tls>) -> Result<Vec<Broker>> {
    let controllers: Vec<String> = (0..nodes).map(|_| free_address()).collect();
    let voter = |(id, address): (usize, &String)| format!("{id}@{address}");
    let voters: Vec<String> = (1..).zip(&controllers).map(voter).collect();
    let in_sync = nodes.saturating_sub(1).max(1);
    let common = format!(
        "process.roles=broker,controller\ncontroller.quorum.voters={}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL\n\
         controller.listener.names=CONTROLLER\noffsets.topic.replication.factor={nodes}\n\
         default.replication.factor={nodes}\nmin.insync.replicas={in_sync}\n",
        voters.join(",")
    );
    let start = |(id, controller): (usize, &String)| {
        let dir = dir.join(id.to_string());
        fs::create_dir(&dir)?;
        start_apache(&dir, id, controller, &common, tls)
    };
    let brokers = (1..).zip(&controllers).map(start).collect::<Result<Vec<Broker>>>()?;
    await_cluster(&brokers)?;
    Ok(brokers)
}

/// Starts a node without waiting for others.
fn start_apache(
    dir: &Path,
    id: usize,
    controller: &str,
    common: &str,
    tls: Option<&Tls>,
) -> Result<Broker> {
    let address = free_address();
    let properties = dir.join("server.properties");
    let encrypted = tls.map_or_else(String::new, |tls| {
        let (address, file) = (&tls.addresses[id - 1], &tls.key_store);
        format!(",SSL://{address}\nssl.keystore.type=PEM\nssl.keystore.location={file}")
    });
    let text = format!(
        "{common}node.id={id}\nlog.dirs={}\n\
         listeners=PLAINTEXT://{address},CONTROLLER://{controller}{encrypted}\n",
        dir.join("data").display()
    );
    fs::write(&properties, text)?;
    let java = || {
        let mut java = Command::new("java");
        java.args(JVM).arg("-cp").arg(repository().join(KAFKA_JARS));
        java
    };
    let mut format = java();
    format.args(["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c"]).arg(&properties);
    let formatted = format.output().context("could not start java")?;
    if !formatted.status.success() {
        bail!("could not format: {}", String::from_utf8_lossy(&formatted.stderr));
    }
    let mut command = java();
    command.arg("kafka.Kafka").arg(&properties);
    let process = Process::start(&mut command, &dir.join("log"), |_log| true)?;
    Ok(Broker { process, address })
}

/// Waits until new topics are spread over all brokers, and each has replicas of all.
fn await_cluster(brokers: &[Broker]) -> Result<()> {
    let watch = Watch::default();
    let first = &brokers.first().context("a cluster has a node")?.address;
    for attempt in 0.. {
        let is_ready = is_spread(first, &format!("ready-{attempt}"), brokers.len());
        match is_ready {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) if watch.elapsed() > CLUSTER_WAIT => return Err(error),
            Err(_) => {}
        }
        if watch.elapsed() > CLUSTER_WAIT {
            bail!("the cluster does not spread topics over {} nodes", brokers.len());
        }
        thread::sleep(CLUSTER_LOOK);
    }
    Ok(())
}

/// Creates a topic with a partition for each node. True if each node leads one, and has replicas of all.
fn is_spread(address: &str, topic: &str, nodes: usize) -> Result<bool> {
    let mut connection = Connection::open(address)?;
    let name = TopicName(topic.to_owned().into());
    let new = CreatableTopic::default()
        .with_name(name.clone())
        .with_num_partitions(i32::try_from(nodes)?)
        .with_replication_factor(-1);
    let request = CreateTopicsRequest::default().with_topics(vec![new]);
    let created = connection.request(CREATE_TOPICS_VERSION, &request)?;
    ensure!(created.topics.iter().all(|it| it.error_code == code::NONE), "{created:?}");

    let wanted = MetadataRequestTopic::default().with_name(Some(name));
    let request = MetadataRequest::default().with_topics(Some(vec![wanted]));
    let metadata = connection.request(METADATA_VERSION, &request)?;
    let partitions: Vec<_> = metadata.topics.iter().flat_map(|topic| &topic.partitions).collect();
    let leaders: BTreeSet<i32> = partitions.iter().map(|partition| partition.leader_id.0).collect();
    let has_replicas = partitions.iter().all(|partition| partition.isr_nodes.len() == nodes);
    Ok(has_replicas && leaders.len() == nodes && !leaders.contains(&-1))
}
