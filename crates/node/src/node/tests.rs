//! Nodes in this process, on ports that the kernel chooses.

use std::path::Path;
use std::time::Duration;

use thetis_text::client::{self, Client};
use thetis_text::command::From;
use thetis_types::Offset;
use thetis_types::jobs::Job;
use thetis_types::testing::{WAIT_MAX, eventually};

use super::*;
use crate::ErrorKind;

mod jobs;
mod kafka;
mod rules;

const ANY_PORT: &str = "127.0.0.1:0";

fn settings(data: &Path, more: &[(&str, &str)]) -> Settings {
    let mut values = vec![("data.dir", data.display().to_string())];
    for key in ["kafka.listen", "text.listen", "pulsar.listen", "admin.listen"] {
        values.push((key, ANY_PORT.to_owned()));
    }
    values.push(("journal.file_bytes", "1MiB".to_owned()));
    values.extend(more.iter().map(|(key, text)| (*key, text.to_string())));
    Settings::with(&values).unwrap()
}

/// Repeats a request, each time on a new connection, until it succeeds: a cluster refuses while shards move.
fn request<T>(node: &Node, send: impl Fn(&mut Client) -> Result<T, client::Error>) -> T {
    let port = node.address(Protocol::Text).unwrap().port();
    let attempt = || send(&mut Client::connect_within("127.0.0.1", port, None, WAIT_MAX)?);
    block_in_place(|| eventually("the request succeeds", attempt))
}

fn write(node: &Node, topic: &str, value: &str) -> Offset {
    request(node, |client| client.register(topic, None));
    request(node, |client| client.append(topic, &[value])).start
}

fn read(node: &Node, topic: &str, offset: Offset) -> String {
    let wait = Duration::from_secs(30);
    let records = request(node, |client| client.read(topic, &From::At(offset), wait));
    String::from_utf8(records.unwrap().values[0].to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_keeps_its_records_over_a_stop() {
    let data = tempfile::tempdir().unwrap();
    let settings = settings(data.path(), &[]);
    let node = Node::start(&settings).await.unwrap();
    let protocols = Vec::from_iter(node.listeners().iter().map(|it| it.protocol));
    assert_eq!(protocols, [Protocol::Kafka, Protocol::Text, Protocol::Pulsar, Protocol::Admin]);
    assert_eq!(node.join_address(), None);
    let offset = write(&node, "orders", "first");
    assert_eq!(read(&node, "orders", offset), "first");

    let refused = Node::start(&settings).await.err().unwrap();
    assert_eq!(refused.kind(), ErrorKind::Failed);
    assert!(refused.to_string().contains("could not open"), "{refused}");

    node.stop().await.unwrap();
    let node = Node::start(&settings).await.unwrap();
    assert_eq!(read(&node, "orders", offset), "first");
    node.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_of_three_goes_on_without_its_founder() {
    let data = tempfile::tempdir().unwrap();
    let listen = ("cluster.listen", ANY_PORT);
    let founder = Node::start(&settings(&data.path().join("1"), &[listen])).await.unwrap();
    let address = founder.join_address().unwrap();
    let join = [listen, ("cluster.join", &address)];
    let second = Node::start(&settings(&data.path().join("2"), &join)).await.unwrap();
    let third = Node::start(&settings(&data.path().join("3"), &join)).await.unwrap();

    let Storage::Clustered(clustered) = &founder.storage else { panic!("it runs alone") };
    let has_replicas = || {
        let view = clustered.cluster().catalog().view();
        let replicas = Vec::from_iter(view.shards.values().map(|shard| shard.replicas.len()));
        if replicas == [3, 3, 3] { Ok(()) } else { Err(replicas) }
    };
    block_in_place(|| eventually("each shard has three replicas", has_replicas));
    let topics = ["a", "b", "c"];
    let offsets = topics.map(|topic| write(&founder, topic, topic));
    founder.stop().await.unwrap();

    for (topic, offset) in topics.into_iter().zip(offsets) {
        assert_eq!(read(&second, topic, offset), topic);
        let later = write(&third, topic, "later");
        assert!(later > offset);
        assert_eq!(read(&second, topic, later), "later");
    }
    // Keeps both votes on metadata until both nodes have left: a node that stops without a quorum waits for one.
    let voters = [second.storage.clone(), third.storage.clone()];
    second.stop().await.unwrap();
    third.stop().await.unwrap();
    block_in_place(|| drop(voters));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_waits_for_the_metadata_until_the_start_is_cancelled() {
    let data = tempfile::tempdir().unwrap();
    let settings = settings(data.path(), &[("cluster.listen", ANY_PORT)]);
    let mut node = Node::start(&settings).await.unwrap();
    // The end of a watchdog makes the metadata unavailable.
    drop(node.storage.clustered().map(Watchdog::start));
    let (startup, canceller) = Startup::begin();
    drop(canceller);
    let opened = access::open(&node.storage, &settings, &node.reloads, &startup, &mut node.tasks);
    assert_eq!(opened.err().unwrap().to_string(), "the start was cancelled");
    node.stop().await.unwrap();
}

#[derive(Clone, Copy)]
enum Faulty {
    Ends,
    Panics,
    PanicsInMaintenance,
}

impl Service for Faulty {
    fn run(&mut self, tasks: &mut Tasks) {
        match self {
            Faulty::Ends => tasks.spawn("a short task", async {}),
            Faulty::Panics => tasks.spawn("a faulty task", async { panic!("planted") }),
            Faulty::PanicsInMaintenance => {
                tasks.job::<()>(Job::every("faulty maintenance", Duration::ZERO), || {
                    panic!("planted")
                });
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_ends_or_panics_fails_the_node_with_its_name() {
    for (service, words) in [
        (Faulty::Ends, ["a short task ended", ""]),
        (Faulty::Panics, ["a faulty task ended", "planted"]),
        (Faulty::PanicsInMaintenance, ["faulty maintenance ended", "planted"]),
    ] {
        let data = tempfile::tempdir().unwrap();
        let settings = settings(data.path(), &[("maintenance.interval", "100ms")]);
        let mut node = Node::start(&settings).await.unwrap();
        node.run(service);
        let error = tokio::time::timeout(WAIT_MAX, node.failed()).await.unwrap();
        assert_eq!(error.kind(), ErrorKind::Failed);
        assert!(words.iter().all(|word| error.to_string().contains(word)), "{error}");
        node.stop().await.unwrap();
    }
}
