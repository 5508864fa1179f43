//! Work that is refused or never arrives: `/health` names it, and a node that cannot do its work loses it.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;

use kafka_protocol::messages::MetadataRequest;
use rustix::fs::OFlags;
use serde_json::Value;
use thetis_e2e::api::Api;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar};
use thetis_e2e::cluster::list;
use thetis_e2e::network::Network;
use thetis_e2e::say;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::{eventually, such_that};
use thetis_e2e::wire::requests::FetchLimits;
use thetis_e2e::wire::{Connection, code};

use crate::links::{self, Sites, three};

use crate::cluster::Writer;

#[test]
fn a_log_that_nobody_reads_holds_up_no_request() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let mut options = std::fs::OpenOptions::new();
    options.read(true).write(true).custom_flags(OFlags::NONBLOCK.bits().cast_signed());
    let mut pipe = options.open(&path).unwrap();
    while pipe.write(&[b'\n'; 4096]).is_ok() {}

    let flags = [format!("--log-file={}", path.display())];
    let mut node = Server::builder().listen(&[Admin]).flags(flags).start();
    node.connect().create_topic("logged", 1, &[]);
    node.await_health("log_stalled");
    node.stop(Stop::Term);
}

#[test]
#[ignore = "ci: slow"]
fn clients_that_are_locked_out_are_a_fault() {
    let node = Server::builder().listen(&[Admin]).flags(["--kafka-connections-max=1"]).start();
    let is_served = || {
        let mut connection = Connection::open(node.bootstrap()).ok()?;
        connection.api_versions(0).ok().map(|_| connection)
    };
    let leaked = eventually("a client connects", is_served);
    eventually("the refusals are reported", || {
        assert!(is_served().is_none());
        such_that(problems(&node), |it| it.iter().any(|it| it["subject"] == "kafka connection"))
    });
    drop(leaked);
    eventually("a client connects again", is_served);
    assert!(problems(&node).iter().all(|it| it["code"] != "requests_failing"));
}

fn problems(node: &Server) -> Vec<Value> {
    let (_, body) = node.api().try_outside("GET", "/health").expect("it responds");
    let health: Value = serde_json::from_str(&body).expect("it is JSON");
    health["problems"].as_array().cloned().unwrap_or_default()
}

/// Waits until `witness` names node 3, and only that one, and it leads no shard.
fn await_verdict(witness: &Server, words: &str) {
    witness.await_health(words);
    let unfit = problems(witness).into_iter().filter(|it| it["code"] == "node_unfit");
    unfit.for_each(|it| assert_eq!(it["subject"], "node 3"));
    eventually("node 3 leads no shard", || {
        such_that(witness.status(), |it| {
            list(&it["shards"]).iter().all(|shard| shard["owner"] == 1 || shard["owner"] == 2)
        })
    });
}

#[test]
#[ignore = "ci: slow"]
fn a_node_that_advertises_the_address_of_another_is_named_and_leads_nothing() {
    let mut nodes = Server::builder().cluster(3);
    let address = nodes[0].bootstrap().to_owned();
    nodes[2].stop(Stop::Term);
    nodes[2].add_flags(["--kafka-advertised", &address]);
    nodes[2].start_again();
    await_verdict(&nodes[0], "another node responds");
}

#[test]
#[ignore = "ci: slow"]
fn a_node_that_restarts_with_other_settings_is_named_and_does_no_harm() {
    let bucket = tempfile::tempdir().unwrap();
    let objects = format!("--objects=file://{}", bucket.path().display());
    let before = [&objects, "--topic-retention=forever"];
    let mut nodes = Server::builder().flags(before).cluster(3);
    nodes.await_balance();
    nodes[0].connect().request_topic("local", 3, &[]);
    let written = Writer::start(&nodes.bootstrap(), "OBJECT_WAL_ASYNC_OBJECT").finish();
    let mut restart = |node: usize, flags: &[&str]| {
        nodes[node].stop(Stop::Term);
        before.into_iter().for_each(|it| nodes[node].remove_flag(it));
        nodes[node].add_flags(flags);
        nodes[node].start_again();
        nodes[node].api()
    };
    let await_retention = |api: &Api, expected: &str| {
        eventually("the longest retention applies", || {
            let settings = api.get("/topics/local");
            let mut settings = list(&settings["settings"]).iter();
            let retention = settings.find(|it| it["key"] == "retention.ms").expect("it is listed");
            such_that(retention.clone(), |it| it["default"] == expected)
        })
    };
    let third = restart(2, &["--topic-retention=1h"]);
    await_retention(&third, "-1");
    for node in 0..2 {
        restart(node, &[&objects, "--topic-retention=2h"]);
    }
    await_retention(&third, "7200000");
    await_verdict(&nodes[0], "it has no objects.url");
    nodes[0].await_health("topic.retention is 1h on the nodes [3], but 2h");
    written.check(&nodes[0]);
}

#[test]
#[ignore = "ci: nightly"]
fn a_node_without_the_bucket_gives_up_older_records_in_it() {
    let bucket = tempfile::tempdir().unwrap();
    let objects = format!("--objects=file://{}", bucket.path().display());
    let mut nodes = Server::builder().flags([&objects]).cluster(3);
    nodes.await_balance();
    let written = Writer::start(&nodes.bootstrap(), "OBJECT_WAL_ASYNC_OBJECT").finish();
    let alter = [
        "alter",
        &written.topic,
        "--set=thetis.profile=WAL_ONLY",
        "--server",
        nodes[0].bootstrap(),
    ];
    assert!(thetis_e2e::server::run("topic").args(alter).status().unwrap().success());
    nodes[2].stop(Stop::Term);
    nodes[2].remove_flag(&objects);
    nodes[2].start_again();
    await_verdict(&nodes[0], "it has no objects.url");
    written.check(&nodes[0]);
}

#[test]
#[ignore = "ci: slow"]
fn a_new_node_that_lacks_a_listener_gets_replicas_and_harms_no_other() {
    let nodes = Server::builder().listen(&[Pulsar]).cluster(2);
    let mut third = Server::builder().listen(&[Admin]).join(&nodes[0]).build();
    third.start_again();
    await_verdict(&nodes[0], "set pulsar.listen");
    eventually("each shard has three replicas", || {
        such_that(problems(&nodes[0]), |it| {
            it.iter().all(|it| it["severity"] == "warning" || it["subject"] == "node 3")
        })
    });
}

#[test]
#[ignore = "ci: root"]
fn a_node_that_others_cannot_use_loses_its_work() {
    Network::run_in(|network| {
        let Ok(network) = network else { return say("SKIPPED: needs root, to make a network") };
        let hosts = [0, 1, 2].map(|it| network.host(it));
        let nodes = Server::builder().cluster_with(3, |index, node| node.host(&hosts[index]));
        let sound = [&nodes[0], &nodes[1]];
        let recover = || {
            network.reconnect();
            nodes.iter().for_each(|node| node.await_health("\"ok\""));
            nodes.await_balance();
        };
        nodes.await_balance();
        let writer = Writer::start_skewed(&nodes.bootstrap(), 3, 20_000);

        hosts[..2].iter().for_each(|other| network.drop_large_packets(&hosts[2], other));
        await_verdict(&nodes[0], "check the MTU");
        writer.await_progress(&sound, 3);
        recover();

        network.close(nodes[2].bootstrap());
        await_verdict(&nodes[0], "no longer responds");
        writer.await_progress(&sound, 3);
        recover();
        writer.finish().check(&nodes[2]);

        // Clients still reach it, and it hears of no later leader.
        nodes[0].connect().request_topic("spread", 3, &[]);
        let code_at = |partition| {
            nodes[2].connect().fetch("spread", &[(partition, 0)], FetchLimits::NOW).unwrap()[0].code
        };
        let led =
            eventually("node 3 leads a partition", || (0..3).find(|it| code_at(*it) == code::NONE));
        for other in 0..2 {
            network.block(&hosts[other], nodes[2].address(Peer));
            network.block(&hosts[2], nodes[other].address(Peer));
        }
        eventually("it sends consumers away", || {
            assert!(problems(&nodes[2]).iter().all(|it| it["severity"] != "failing"));
            code_at(led) != code::NONE
        });
        let mut stubborn = nodes[2].connect();
        eventually("a client that only asks this node is disconnected", || {
            stubborn.fetch("spread", &[(led, 0)], FetchLimits::NOW).unwrap();
            stubborn.request(12, &MetadataRequest::default()).is_err()
        });
    });
}

#[test]
#[ignore = "ci: nightly"]
fn librdkafka_follows_its_coordinator_to_another_address() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    Sites::of([("west", three(links::node()))]).run("programs.moved_coordinator", directory.path());
}
