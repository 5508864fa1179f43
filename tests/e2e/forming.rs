//! Forming a cluster as orchestrators do it: the same seeds on all nodes, any order of starts, lost disks, and probes.

use std::fs::{self};
use std::io::Read as _;
use std::net::TcpStream;

use serde_json::Value;
use thetis_e2e::api::{Api, get};
use thetis_e2e::builder::Listener::{Admin, Peer};
use thetis_e2e::cluster::{await_replicas, list};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, free_address, run};
use thetis_e2e::slots;
use thetis_e2e::wait::{eventually, such_that};
use thetis_text::client::Client;

/// A node that does not run yet.
fn node() -> Server {
    Server::builder().listen(&[Peer, Admin]).build()
}

/// Starts it anew with other flags. It may wait long before it is ready.
fn serve(node: &mut Server, more: &[&str]) {
    let peer = node.address(Peer).to_owned();
    serve_at(node, &peer, more);
}

fn serve_at(node: &mut Server, peer: &str, more: &[&str]) {
    if !node.has_ended() {
        node.stop(Stop::Kill);
    }
    node.set_flags([format!("--cluster={peer}"), format!("--admin={}", node.admin())]);
    if !more.iter().any(|flag| flag.starts_with("--maintenance-interval")) {
        node.add_flags(["--maintenance-interval=200ms"]);
    }
    node.add_flags(["--journal-file-bytes=1MiB"]);
    node.add_flags(more);
    node.spawn_again();
}

fn terminate(node: &mut Server) {
    node.signal("TERM");
    assert_exits(node, 0, "stopped");
}

fn assert_exits(node: &mut Server, code: i32, words: &str) {
    assert_eq!(node.await_exit().code(), Some(code));
    assert!(node.latest_log().contains(words), "{words:?} is not in the log");
}

/// Waits until `/health` has these words in this field.
fn await_field(api: &Api, field: &str, words: &str) {
    eventually(&format!("/health has {words:?} in {field}"), || {
        such_that(api.try_outside("GET", "/health").unwrap_or_default(), |(status, body)| {
            *status == 200 && body.parse::<Value>().unwrap()[field].to_string().contains(words)
        })
    });
}

fn await_ready(node: &Server) {
    eventually("the node is ready", || {
        matches!(node.api().try_outside("GET", "/ready"), Ok((200, _)))
    });
}

fn number(api: &Api) -> u64 {
    eventually("the node has a number", || api.status()["node"].as_u64())
}

/// Waits until exactly these nodes run and vote.
fn await_voters(node: &Server, numbers: &[u64]) {
    eventually(&format!("the voters are {numbers:?}"), || {
        such_that(node.status(), |status| {
            let voters = list(&status["nodes"]).iter().filter(|node| node["votes"] == true);
            voters.map(|node| &node["node"]).eq(numbers)
        })
    });
}

/// Waits until every shard has three replicas, and `/health` finds no fault.
fn await_whole(apis: &[Api]) {
    await_replicas(apis);
    apis.iter().for_each(|api| await_field(api, "status", "ok"));
}

fn await_established(node: &Server) {
    await_ready(node);
    eventually("it is established", || !node.data().unwrap().join("origin").exists());
}

fn port_of(address: &str) -> &str {
    address.rsplit_once(':').unwrap().1
}

#[test]
#[ignore = "ci: slow"]
fn the_same_seeds_form_one_cluster_whatever_starts_first() {
    let mut nodes = [(); 3].map(|()| node());
    // Not the spelling that the nodes have for themselves.
    let [a, b, c] =
        nodes.each_ref().map(|node| format!("localhost:{}", port_of(node.address(Peer))));
    let seeds = ["--join", &format!("{a},{b}"), "--join", &c];

    serve(&mut nodes[2], &seeds);
    serve(&mut nodes[1], &seeds);
    await_field(&nodes[2].api(), "waits_for", &format!(":{}", port_of(&a)));
    await_field(&nodes[2].api(), "status", "starting");
    assert_eq!(["/ready", "/cluster"].map(|path| get(nodes[2].admin(), path).0), [503, 503]);
    terminate(&mut nodes[2]);
    serve(&mut nodes[2], &seeds);
    serve(&mut nodes[0], &seeds);
    nodes.iter().for_each(|node| await_voters(node, &[1, 2, 3]));
    await_whole(&nodes.each_ref().map(Server::api));

    // After a full stop the founder is first, without its disk.
    nodes.sort_by_key(|node| number(&node.api()));
    nodes.iter_mut().for_each(|node| node.stop(Stop::Kill));
    nodes[0].wipe();
    serve(&mut nodes[0], &seeds);
    await_field(&nodes[0].api(), "waits_for", "seeds that do not respond");
    serve(&mut nodes[1], &seeds);
    await_field(&nodes[1].api(), "waits_for", "quorum");
    terminate(&mut nodes[1]);
    nodes[1..].iter_mut().for_each(|node| serve(node, &seeds));
    assert_eq!(number(&nodes[0].api()), 4);
    await_established(&nodes[0]);
    await_voters(&nodes[1], &[2, 3, 4]);

    nodes[2].stop(Stop::Kill);
    await_field(&nodes[0].api(), "status", "degraded");
    assert_eq!(get(nodes[0].admin(), "/ready").0, 200);
}

#[test]
fn a_replacement_may_lose_its_disk_before_its_predecessor_is_removed() {
    let mut nodes = [(); 3].map(|()| node());
    let founder = nodes[0].address(Peer).to_owned();
    let flags = ["--join", &founder, "--maintenance-interval=1h"];
    for node in &mut nodes {
        serve(node, &flags);
        await_ready(node);
    }
    await_voters(&nodes[0], &[1, 2, 3]);
    for number in [4, 5] {
        nodes[2].stop(Stop::Kill);
        nodes[2].wipe();
        serve(&mut nodes[2], &flags);
        await_voters(&nodes[0], &[1, 2, number]);
    }
}

#[test]
fn a_new_node_does_not_raise_the_quorum_while_a_voter_is_away() {
    let mut nodes = [(); 4].map(|()| node());
    let founder = nodes[0].address(Peer).to_owned();
    for node in &mut nodes[..3] {
        serve(node, &["--join", &founder]);
        await_ready(node);
    }
    await_voters(&nodes[0], &[1, 2, 3]);
    nodes[2].stop(Stop::Kill);
    nodes[0].await_health("node 3 is unavailable");
    serve(&mut nodes[3], &["--join", &founder]);
    await_ready(&nodes[3]);
    nodes[3].stop(Stop::Kill);
    nodes[0].await_command("cluster remove 3 --force");
    nodes[3].start_again();
    await_voters(&nodes[0], &[1, 2, 4]);
}

#[test]
fn a_second_cluster_on_a_lost_disk_stops_when_the_first_one_calls() {
    let [mut founder, mut old, mut new] = [(); 3].map(|()| node());
    let secret = founder.data().unwrap().with_file_name("secret");
    fs::write(&secret, "0123456789abcdef").unwrap();
    let secret = format!("--cluster-secret-file={}", secret.display());
    let address = founder.address(Peer).to_owned();
    let join = [&secret, "--join", &address];
    serve(&mut founder, &join);
    serve(&mut old, &join);
    await_voters(&old, &[1, 2]);

    old.stop(Stop::Kill);
    founder.stop(Stop::Kill);
    founder.wipe();
    serve(&mut founder, &[&secret]);
    await_ready(&founder);
    // A restart does not make it a cluster in its own right.
    serve(&mut founder, &[&secret]);
    await_ready(&founder);
    serve(&mut old, &join);
    assert_exits(&mut founder, 1, "start with --join");
    old.stop(Stop::Kill);
    serve(&mut founder, &[&secret]);
    assert_exits(&mut founder, 1, "accepts no more records");

    // The first cluster is abandoned. Its node cannot stop the new one once that has a second member.
    founder.wipe();
    serve(&mut founder, &join);
    serve(&mut new, &join);
    await_established(&founder);
    serve(&mut old, &join);
    await_field(&founder.api(), "warnings", "another cluster");
    await_voters(&founder, &[1, 2]);
}

#[test]
fn a_node_that_waits_for_its_cluster_keeps_no_client_waiting() {
    let (mut node, text) = (node(), free_address());
    serve(&mut node, &["--join", &free_address(), "--text", &text]);
    let mut client = eventually("it listens", || TcpStream::connect(&text).ok());
    client.set_nonblocking(true).unwrap();
    eventually("it closes the connection", || client.read(&mut [0]).is_ok_and(|it| it == 0));
    assert!(!node.has_ended());
}

#[test]
fn a_directory_that_is_half_there_founds_no_cluster() {
    let mut node = node();
    fs::create_dir_all(node.data().unwrap().join("journal-1")).unwrap();
    fs::write(node.data().unwrap().join("journal-1/0000000001.journal"), "records").unwrap();
    serve(&mut node, &[]);
    assert_exits(&mut node, 1, "has files of an earlier node");
}

#[test]
#[ignore = "ci: slow"]
fn a_node_that_was_removed_while_it_was_down_says_so() {
    let mut nodes = Server::builder().cluster(3);
    nodes[2].stop(Stop::Kill);
    nodes.await_takeover(3, 0);
    nodes[0].await_command("cluster remove 3");
    nodes[2].spawn_again();
    assert_exits(&mut nodes[2], 1, "this node was removed from the cluster");
    assert!(nodes[2].latest_log().contains("empty its data directory"));
}

#[test]
#[ignore = "ci: slow"]
fn a_member_that_moves_to_the_address_of_a_stopped_one_does_not_remove_it() {
    let mut nodes = [(); 3].map(|()| node());
    let first = nodes[0].address(Peer).to_owned();
    let join = ["--join", &first];
    nodes.iter_mut().for_each(|node| serve(node, &join));
    await_whole(&nodes.each_ref().map(Server::api));
    nodes.iter().for_each(await_established);
    let [first, stopped, moved] = &mut nodes;
    terminate(moved);
    terminate(stopped);
    let vacated = moved.address(Peer).to_owned();
    serve_at(moved, stopped.address(Peer), &join);
    await_ready(moved);
    await_field(&moved.api(), "faults", "is unavailable");
    serve_at(stopped, &vacated, &join);
    await_voters(first, &[1, 2, 3]);
    await_whole(&nodes.each_ref().map(Server::api));
}

#[test]
fn the_flags_of_the_walrus_node_form_a_cluster() {
    let _weight = slots::take(3 * slots::NODE);
    let home = tempfile::tempdir().unwrap();
    let [peers, admins, clients] = [(); 3].map(|()| [(); 3].map(|()| free_address()));
    let apis = admins.each_ref().map(|admin| Api::new(admin));
    let mut nodes = Vec::new();
    // Node 3 joins before node 2.
    for at in [0, 2, 1] {
        let id = at + 1;
        let mut command = run("--node-id");
        command.args([&id.to_string(), "--data-dir", "d", "--raft-advertise-host", "localhost"]);
        command.args(["--raft-port", port_of(&peers[at]), "--client-port", port_of(&clients[at])]);
        if id > 1 {
            command.args(["--join", &peers[0]]);
        }
        command.envs([("RUST_LOG", "info"), ("WALRUS_MAX_SEGMENT_ENTRIES", "2")]);
        command.env("THETIS_ADMIN_LISTEN", &admins[at]).env("THETIS_JOURNAL_FILE_BYTES", "1MiB");
        nodes.push(Driver::spawn(command.current_dir(&home)));
        assert_eq!(number(&apis[at]), id as u64);
        assert!(home.path().join(format!("d/node_{id}/meta.redb")).exists());
    }
    await_whole(&apis);

    let connect = |it: &String| Client::connect("127.0.0.1", port_of(it).parse().unwrap(), None);
    let mut clients = clients.each_ref().map(|address| connect(address).unwrap());
    clients[0].register("logs", None).unwrap();
    for (at, client) in clients.iter_mut().enumerate() {
        client.put("logs", &at.to_string()).unwrap();
    }
    for expected in ["0", "1", "2"] {
        assert_eq!(eventually("a record", || clients[1].get("logs").unwrap()), expected);
    }
    assert_eq!(clients[2].state("logs").unwrap()["current_segment"], 2);
}

#[test]
fn the_journal_of_another_cluster_is_refused_and_left_unchanged() {
    let [mut own, mut other] = [(); 2].map(|()| node());
    for node in [&mut own, &mut other] {
        serve(node, &[]);
        await_ready(node);
        eventually("the shard is open", || node.log().contains("serving a shard").then_some(()));
    }
    terminate(&mut other);
    // Its metadata files are lost, and it is told to join.
    let (data, foreign) = (own.data().unwrap(), other.data().unwrap().join("journal"));
    let read = |name: &str| fs::read(foreign.join(name)).unwrap();
    let before = ["copy", "copy.cluster"].map(read);
    for name in ["meta.redb", "raft.redb", "member.id"] {
        fs::remove_file(foreign.with_file_name(name)).unwrap();
    }
    serve(&mut other, &["--join", own.address(Peer)]);
    assert_exits(&mut other, 1, "journal belongs to the cluster");
    assert!(!foreign.with_file_name("meta.redb").exists(), "it has joined");

    terminate(&mut own);
    fs::rename(&foreign, data.join("journal-1")).unwrap();
    serve(&mut own, &[]);
    assert_exits(&mut own, 1, "journal-1 belongs to the cluster");
    fs::rename(data.join("journal-1"), &foreign).unwrap();
    assert_eq!(["copy", "copy.cluster"].map(read), before);
    serve(&mut own, &[]);
    await_ready(&own);
}
