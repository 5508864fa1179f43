//! What an operator does with a cluster of three processes, and what it says when something is wrong
//! (docs/operations/cluster-drills.md).

use std::fs::{self, File};
use std::io::{self, BufRead as _};
use std::process::Stdio;
use std::thread;

use thetis_e2e::cluster::Cluster;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::skip;
use thetis_e2e::wait::eventually;

use crate::cluster::{Writer, three};
use crate::full_disk::Mount;

/// What a command prints that must succeed.
pub(crate) fn ask(node: &Server, words: &str) -> String {
    let (is_done, said) = node.command(words);
    assert!(is_done, "{words}: {said}");
    said
}

#[test]
#[ignore = "ci: nightly"]
fn a_drain_says_that_all_nodes_are_drained() {
    let nodes = three();
    ask(&nodes[0], "cluster drain 1");
    ask(&nodes[0], "cluster drain 2");
    let mut drain = run("cluster");
    drain.args(["drain", "3", "--admin", nodes[2].admin()]).stderr(Stdio::piped());
    let mut drain = drain.spawn().unwrap();
    let mut lines = io::BufReader::new(drain.stderr.take().unwrap()).lines();
    let said = lines.find_map(|it| it.ok().filter(|it| it.starts_with("waiting"))).unwrap();
    assert!(said.contains("thetis cluster resume"), "{said}");
    ask(&nodes[0], "cluster resume 1");
    assert!(drain.wait().unwrap().success());
}

#[test]
#[ignore = "ci: nightly"]
fn a_decommissioning_names_the_voter_that_is_away() {
    let mut nodes = Server::builder().cluster(4);
    let votes = |node: usize| nodes[0].status()["nodes"][node]["votes"] == true;
    eventually("three nodes vote", || (0..4).filter(|it| votes(*it)).count() >= 3);
    let away = (1..4).find(|it| votes(*it)).unwrap();
    nodes[away].stop(Stop::Kill);
    let named = format!("node {} votes too and is away", away + 1);
    eventually(&named, || nodes[0].command("cluster decommission 1 --dry-run").1.contains(&named));
}

#[test]
#[ignore = "ci: slow"]
fn commands_move_shards_and_health_names_what_is_missing() {
    let mut nodes = three();

    let writer = Writer::start(&nodes.bootstrap(), "WAL_ONLY");
    ask(&nodes[0], "cluster drain 2");
    assert_ne!(nodes[0].status()["shards"][1]["owner"], 2);
    ask(&nodes[0], "cluster add 2");
    eventually("its shard is back", || nodes[0].status()["shards"][1]["owner"] == 2);
    ask(&nodes[0], "cluster balance");
    let written = writer.finish();
    written.check(&nodes[0]);
    // Two of these are on other nodes.
    for partition in 0..3 {
        let record = format!("{}/{partition}@0", written.topic);
        assert!(ask(&nodes[0], &format!("explain {record}")).contains("journal"));
    }

    nodes[0].await_health("\"ok\"");
    nodes[2].stop(Stop::Kill);
    nodes[0].await_health("node 3 is unavailable; start it");
    assert_eq!(nodes[0].metric("thetis_cluster_nodes_away"), 1.0);
    nodes[1].stop(Stop::Kill);
    nodes[0].await_health("shard-0 acknowledges nothing (ACK-DURABLE)");
    nodes[0].await_health("metadata has not responded");
    assert!(ask(&nodes[0], "cluster status").starts_with("OUTDATED"));
    nodes[1..].iter_mut().for_each(Server::start_again);
    nodes[0].await_health("\"ok\"");
    written.check(&nodes[2]);

    // The founder loses its disk, and is started as it always was.
    nodes[0].stop(Stop::Kill);
    nodes[1].await_health("node 1 is unavailable; start it");
    nodes[0].wipe();
    assert!(nodes[0].try_start_again().is_err(), "it founded a second cluster");
    assert!(nodes[0].log().contains("start with --join"), "{}", nodes[0].log());
}

/// All start at once, as in the README. The disk of one fills to its last byte.
#[test]
#[ignore = "ci: root, alone, nightly"]
fn a_full_disk_of_one_node_loses_nothing() {
    let mut nodes = Server::builder().members(3, |_, node| node);
    let data = nodes[2].data().expect("it has a directory");
    fs::create_dir(&data).expect("it can be made");
    let Some(_mount) = Mount::over(&data, "800m") else {
        return skip("only root can mount a file system");
    };
    thread::scope(|scope| {
        for node in nodes.iter_mut().rev() {
            scope.spawn(|| node.start_again());
        }
    });
    let nodes = Cluster::start(nodes);
    let ballast = data.join("ballast");
    let before = Writer::start(&nodes.bootstrap(), "WAL_ONLY");
    let filled = io::copy(&mut io::repeat(1), &mut File::create(&ballast).expect("there is room"));
    assert_eq!(filled.expect_err("it has an end").kind(), io::ErrorKind::StorageFull);
    // Its files have room that is allocated already: metadata fills that first.
    eventually("the node stops its part in the metadata", || {
        let name = thetis_e2e::seed::unique("many");
        let create = ["create", &name, "--partitions", "1000", "--server", nodes[0].bootstrap()];
        let _ = run("topic").args(create).output();
        nodes[2].log().contains("stops its part")
    });
    nodes[0].await_health("is unavailable");
    let written = before.finish();
    fs::remove_file(&ballast).expect("it is there");
    nodes.await_replicas();
    written.check(&nodes[2]);
}
