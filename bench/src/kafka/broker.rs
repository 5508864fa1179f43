//! Brokers to measure: ours, and Apache Kafka from a class path, alone or as clusters. Owns how each is started.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use serde_json::Value;
use thetis_kafka::wire::{MetadataRequest, MetadataRequestTopic, MetadataResponse};

use super::connection::Connection;
use super::load::create_topics;
use crate::figures::Watch;
use crate::process::Process;

/// What Apache Kafka's own start script gives the JVM.
const JVM: [&str; 6] = [
    "-Xms1G",
    "-Xmx1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
];
/// A version of Metadata that both brokers speak.
const METADATA_VERSION: i16 = 9;
/// The identity of a cluster that nobody else joins: 16 bytes in base64.
const CLUSTER_ID: &str = "dGhldGlzLWJlbmNoLTAwMQ";

/// How long a cluster may take until it can be used, and the pause between two looks.
const CLUSTER_WAIT: Duration = Duration::from_secs(120);
const CLUSTER_LOOK: Duration = Duration::from_millis(200);

/// A broker that takes requests.
pub(crate) struct Broker {
    pub(crate) process: Process,
    pub(crate) address: SocketAddr,
}

/// Starts our server, from beside this program, on `dir`.
pub(crate) fn ours(dir: &Path, flags: &[&str]) -> Result<Broker> {
    ours_with(dir, flags, &[])
}

/// The same with further variables in its environment.
pub(crate) fn ours_with(dir: &Path, flags: &[&str], variables: &[(&str, &str)]) -> Result<Broker> {
    build(&our_binary()?, dir, flags, variables)
}

/// The server that was built with this program.
pub(crate) fn our_binary() -> Result<PathBuf> {
    Ok(std::env::current_exe()?.with_file_name("thetis"))
}

/// The same for any build of our server.
pub(crate) fn build(
    binary: &Path,
    dir: &Path,
    flags: &[&str],
    variables: &[(&str, &str)],
) -> Result<Broker> {
    let mut command = Command::new(binary);
    command.args(["serve", "--json", "--kafka", "127.0.0.1:0", "--log-level", "warn", "--data"]);
    command.arg(dir.join("data")).args(flags).envs(variables.iter().copied());
    let (process, address) = Process::start(&mut command, &dir.join("log"), |log| {
        let is_ready = |line: &str| {
            let ready: Value = serde_json::from_str(line).ok()?;
            ready["kafka"].as_str()?.parse().ok()
        };
        log.lines().find_map(is_ready)
    })?;
    Ok(Broker { process, address })
}

/// Starts a cluster of ours, each of whose nodes serves a part of new topics and has copies of all others.
pub(crate) fn our_cluster(dir: &Path, nodes: usize, flags: &[&str]) -> Result<Vec<Broker>> {
    cluster_of(&our_binary()?, dir, nodes, &|_| flags.to_vec())
}

/// The same for any build, with flags for each node.
pub(crate) fn cluster_of<'a>(
    binary: &Path,
    dir: &Path,
    nodes: usize,
    flags: &dyn Fn(usize) -> Vec<&'a str>,
) -> Result<Vec<Broker>> {
    let founder = format!("127.0.0.1:{}", free_port()?);
    let start = |node: usize| {
        let dir = dir.join(node.to_string());
        fs::create_dir(&dir)?;
        let own = format!("127.0.0.1:{}", free_port()?);
        let place = match node {
            0 => vec!["--cluster", &founder],
            _ => vec!["--join", &founder, "--cluster", &own],
        };
        build(binary, &dir, &[flags(node), place].concat(), &[])
    };
    let brokers = (0..nodes).map(start).collect::<Result<Vec<Broker>>>()?;
    await_cluster(&brokers)?;
    Ok(brokers)
}

/// Starts one broker of Apache Kafka.
pub(crate) fn apache(dir: &Path, class_path: &Path) -> Result<Broker> {
    let mut brokers = apache_cluster(dir, class_path, 1)?;
    brokers.pop().context("one was started")
}

/// Starts a cluster of Apache Kafka, each node a broker and a controller, with its defaults: among them, that nothing is
/// flushed. With several nodes, a record is on all of them, and acknowledged once all but one have it.
pub(crate) fn apache_cluster(dir: &Path, class_path: &Path, nodes: usize) -> Result<Vec<Broker>> {
    let class_path = fs::read_to_string(class_path)
        .with_context(|| format!("could not read {}", class_path.display()))?;
    let controllers = (0..nodes).map(|_| free_port()).collect::<Result<Vec<u16>>>()?;
    let voter = |(id, port): (usize, &u16)| format!("{id}@127.0.0.1:{port}");
    let voters: Vec<String> = (1..).zip(&controllers).map(voter).collect();
    let in_sync = nodes.saturating_sub(1).max(1);
    let common = format!(
        "process.roles=broker,controller\ncontroller.quorum.voters={}\n\
         controller.listener.names=CONTROLLER\noffsets.topic.replication.factor={nodes}\n\
         default.replication.factor={nodes}\nmin.insync.replicas={in_sync}\n",
        voters.join(",")
    );
    let start = |(id, controller): (usize, &u16)| {
        let dir = dir.join(id.to_string());
        fs::create_dir(&dir)?;
        start_apache(&dir, class_path.trim(), id, *controller, &common)
    };
    let brokers = (1..).zip(&controllers).map(start).collect::<Result<Vec<Broker>>>()?;
    await_cluster(&brokers)?;
    Ok(brokers)
}

/// Starts a node without waiting for others.
fn start_apache(
    dir: &Path,
    class_path: &str,
    id: usize,
    controller: u16,
    common: &str,
) -> Result<Broker> {
    let port = free_port()?;
    let properties = dir.join("server.properties");
    let text = format!(
        "{common}node.id={id}\nlog.dirs={}\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n",
        dir.join("data").display()
    );
    fs::write(&properties, text)?;
    let java = || {
        let mut java = Command::new("java");
        java.args(JVM).args(["-cp", class_path]);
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
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let (process, ()) = Process::start(&mut command, &dir.join("log"), |_log| Some(()))?;
    Ok(Broker { process, address })
}

/// What a broker says of a topic and of the other brokers.
pub(crate) fn metadata(client: &mut Connection, topic: &str) -> Result<MetadataResponse> {
    let topic = MetadataRequestTopic { name: Some(topic.to_owned()), ..Default::default() };
    let request = MetadataRequest { topics: Some(vec![topic]), ..MetadataRequest::default() };
    client.call(METADATA_VERSION, &request)
}

/// Waits until new topics are spread over all brokers, and each has copies of all.
pub(crate) fn await_cluster(brokers: &[Broker]) -> Result<()> {
    let watch = Watch::default();
    let first = brokers.first().context("a cluster has a node")?.address;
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

fn is_spread(address: SocketAddr, topic: &str, nodes: usize) -> Result<bool> {
    let mut client = Connection::open(address)?;
    create_topics(&mut client, &[topic.to_owned()], i32::try_from(nodes)?)?;
    let told = metadata(&mut client, topic)?;
    let partitions: Vec<_> = told.topics.iter().flat_map(|topic| &topic.partitions).collect();
    let leaders: BTreeSet<i32> = partitions.iter().map(|partition| partition.leader_id).collect();
    let has_copies = partitions.iter().all(|partition| partition.isr_nodes.len() == nodes);
    Ok(has_copies && leaders.len() == nodes && !leaders.contains(&-1))
}

/// A port that was free a moment ago.
fn free_port() -> Result<u16> {
    Ok(TcpListener::bind(("127.0.0.1", 0))?.local_addr()?.port())
}
