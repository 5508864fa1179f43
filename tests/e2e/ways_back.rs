//! The ways back after too many nodes were lost, as docs/operations/cluster-drills.md has them. `ways_back.py` checks what
//! becomes of transactions, group offsets, compaction, subscriptions, users and ACLs.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use thetis_e2e::apache::Java;
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Peer};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, free_address, run};
use thetis_e2e::skip;
use thetis_e2e::wait::eventually;

use crate::cluster::Written;
use crate::drills::{await_whole, journal, node, step, write_to};
use crate::links::copy_directory;

/// Whether `thetis cluster force-new` succeeded, and all that it printed.
fn force_new(node: &Server, more: &[&str]) -> (bool, String) {
    let output = run("cluster").args(["force-new", "--data"]).args(node.data()).args(more).output();
    let output = output.expect("it runs");
    let said = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&said).into_owned())
}

/// Starts a cluster, and writes plain records and everything else, until all replicas have it. The clients know only the node
/// at `survivor`, where they also log in.
fn fill(node: &Builder, count: usize, survivor: usize) -> (Cluster, Written, Driver) {
    let sasl = Vec::from_iter((0..count).map(|_| free_address()));
    let nodes = node.cluster_with(count, |index, node| {
        node.flags([format!("--kafka-listeners=users=SASL_PLAINTEXT://{}", sasl[index])])
    });
    await_whole(&nodes);
    let written = write_to(&nodes).finish();
    let known = &nodes[survivor];
    let arguments = [known.bootstrap(), &sasl[survivor], known.pulsar(), &count.to_string()];
    let mut clients = Driver::python("ways_back.py", &arguments);
    step(&mut clients, "fill");
    (nodes, written, clients)
}

#[test]
#[ignore = "ci: slow"]
fn one_survivor_of_three_becomes_a_cluster_that_others_join() {
    let (mut nodes, written, mut clients) = fill(&node(), 3, 0);
    let (is_done, said) = force_new(&nodes[0], &["--force"]);
    assert!(!is_done && said.contains("nothing was changed"), "the node runs: {said}");
    nodes[2].stop(Stop::Kill);
    nodes[0].await_health("node 3 is unavailable");
    nodes[1].stop(Stop::Kill);
    nodes[0].stop(Stop::Term);

    let (is_done, said) = force_new(&nodes[0], &[]);
    assert!(
        !is_done && said.contains("without nodes [2, 3]") && said.contains("shard 2: "),
        "{said}"
    );
    for flags in [&["--force", "--dry-run"][..], &["--force"]] {
        let (is_done, said) = force_new(&nodes[0], flags);
        assert!(is_done && said.contains("without nodes [2, 3]"), "{said}");
    }
    nodes[0].start_again();
    written.check(&nodes[0]);
    for node in &mut nodes[1..] {
        node.wipe();
        node.start_again();
    }
    await_whole(&nodes);
    step(&mut clients, "restart_producers");
    step(&mut clients, "check");
    clients.finish();
    let later = write_to(&nodes).finish();
    nodes[0].stop(Stop::Kill);
    nodes[1].await_health("node 1 is unavailable");
    written.check(&nodes[1]);
    later.check(&nodes[2]);
}

#[test]
#[ignore = "ci: nightly"]
fn one_survivor_of_five_gets_the_other_shards_from_disks() {
    let (mut nodes, written, mut clients) = fill(&node(), 5, 4);
    nodes.iter_mut().for_each(|node| node.stop(Stop::Kill));
    let mut survivor = nodes.pop().expect("there are five");

    let (is_done, said) = force_new(&survivor, &["--force"]);
    assert!(is_done && said.contains("thetis cluster elect"), "{said}");
    let is_missing = |shard: &usize| said.contains(&format!("shard {shard}: no replica is left"));
    let missing: Vec<usize> = (0..5).filter(is_missing).collect();
    assert!(missing.contains(&0), "{said}");
    for &shard in &missing {
        let mut copy = Command::new("cp");
        copy.arg("-a").arg(journal(&nodes[shard], shard)).args(survivor.data());
        assert!(copy.status().expect("it runs").success());
    }
    survivor.start_again();
    survivor.await_health("no node serves shard-0");
    eventually("the plan names the directories", || {
        let (is_done, said) = survivor.command("cluster elect");
        assert!(!said.contains("no replica is left"), "{said}");
        let is_named = |shard| said.contains(&format!("shard {shard} would go on from node 5"));
        !is_done && missing.iter().all(is_named)
    });
    survivor.await_command("cluster elect --force");
    survivor.await_health("\"ok\"");
    written.check(&survivor);
    step(&mut clients, "restart_producers");
    step(&mut clients, "check");
    clients.finish();
}

/// Runs Apache Kafka's `kafka-transactions`, and returns what it printed.
fn kafka_transactions(java: &Java, node: &Server, arguments: &str) -> String {
    let mut tool = java.program("org.apache.kafka.tools.TransactionsCommand");
    tool.args(["--bootstrap-server", node.bootstrap()]).args(arguments.split(' '));
    let output = tool.output().expect("java can be started");
    assert!(output.status.success(), "{arguments}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Finds the one hanging transaction of a topic, and aborts it.
fn abort_hanging(java: &Java, node: &Server, topic: &str) {
    let find = format!("find-hanging --topic {topic} --max-transaction-timeout 0");
    let found = kafka_transactions(java, node, &find);
    let rows: Vec<&str> = found.lines().filter(|line| line.starts_with(topic)).collect();
    assert_eq!(rows.len(), 1, "{found}");
    let row: Vec<&str> = rows[0].split_whitespace().collect();
    let abort = format!("abort --topic {topic} --partition {} --start-offset {}", row[1], row[5]);
    kafka_transactions(java, node, &abort);
}

/// The same through the API.
fn abort_orphan(node: &Server, topic: &str) {
    let api = node.api().login("operator", "secret");
    let id = eventually("the transaction is orphaned", || {
        let page = api.send("GET", &format!("/transactions?topic={topic}"), None).1;
        let is_found = page["total"] == 1 && page["items"][0]["state"] == "orphaned";
        page["items"][0]["id"].as_str().filter(|_| is_found).map(str::to_owned)
    });
    // A shard may be changing its leader. An attempt with an unknown outcome may have aborted it.
    let mut may_be_aborted = false;
    eventually("it is aborted", || {
        let (status, body) = api.send("POST", &format!("/transactions/kafka/{id}/abort"), None);
        may_be_aborted |= body["outcome"] == "unknown";
        status == 200 || status == 404 && may_be_aborted
    });
}

#[test]
#[ignore = "ci: java, nightly"]
fn a_shard_that_lost_two_of_its_three_nodes_goes_on_by_force() {
    let java = match Java::find() {
        Ok(java) => java,
        Err(why) => return skip(&why),
    };
    java.log_only_errors();
    let login = tempfile::NamedTempFile::new().expect("there is room");
    fs::write(&login, "operator:secret\n").expect("there is room");
    let login = format!("--access-admin-file={}", login.path().display());
    let (mut nodes, written, mut clients) = fill(&node().flags([login]), 5, 3);

    // The first shard has its replicas on the first three nodes. The last of them misses the end of two transactions.
    nodes[2].stop(Stop::Kill);
    nodes[3].await_health("node 3 is unavailable");
    step(&mut clients, "leave_behind");
    nodes[1].stop(Stop::Kill);
    nodes[0].stop(Stop::Kill);
    nodes[2].start_again();
    let last = &nodes[2];
    last.await_health("node 1 is unavailable; start it: it has replicas that are needed");
    last.await_health("node 2 is unavailable; start it: it has replicas that are needed");
    for words in ["cluster remove 1", "cluster remove 1 --dry-run"] {
        let (is_done, said) = last.command(words);
        assert!(!is_done && said.contains("thetis cluster elect"), "{said}");
    }
    eventually("the plan names the last replica", || {
        let (is_done, said) = last.command("cluster elect");
        let plan = "shard 0 would go on from node 3, without nodes [1, 2]: the replica was behind";
        !is_done && said.contains(plan)
    });
    let (is_done, said) = last.command("cluster elect --force --dry-run");
    assert!(is_done && said.contains("shard 0 would go on"), "{said}");
    assert!(last.status()["shards"][0]["owner"].is_null());

    let (is_done, said) = last.command("cluster elect --force");
    assert!(is_done && said.contains("shard 0 goes on from node 3"), "{said}");
    // The removal below fails if the node is gone.
    nodes[2].await_command("cluster remove 1 --dry-run");
    nodes[2].await_command("cluster remove 1");
    nodes[2].await_command("cluster remove 2");
    await_whole(&nodes[2..]);
    written.check(&nodes[4]);

    // One producer comes back, and its next transaction must not commit the one before. The other one stays away.
    step(&mut clients, "restart_producers");
    abort_hanging(&java, &nodes[2], "__consumer_offsets");
    abort_orphan(&nodes[3], "orders");
    step(&mut clients, "check");
    clients.finish();
}

/// The status of the response to a POST. `login` is in base 64.
fn post(address: &str, path: &str, login: Option<&str>) -> String {
    let login = login.map(|it| format!("authorization: Basic {it}\r\n")).unwrap_or_default();
    let head = format!("host: {address}\r\n{login}content-length: 0\r\nconnection: close\r\n");
    let mut socket = TcpStream::connect(address).expect("the listener accepts");
    let request = format!("POST {path} HTTP/1.1\r\n{head}\r\n");
    socket.write_all(request.as_bytes()).expect("a request can be sent");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("the response is text, and ends");
    response.split(' ').nth(1).expect("it has a status").to_owned()
}

#[test]
fn elect_remove_and_verify_need_a_login_and_the_right() {
    const ADMIN: &str = "YWRtaW46YSBzZWNyZXQ="; // admin:a secret
    const BOB: &str = "Ym9iOmhpcyBzZWNyZXQ="; // bob:his secret
    const WRONG: &str = "Ym9iOmd1ZXNz"; // bob:guess
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let file = |name: &str, text: &str| {
        let path = home.path().join(name);
        fs::write(&path, text).expect("the directory can be written to");
        path.display().to_string()
    };
    let login = file("admin", "admin:a secret\n");
    let flags = [
        &format!("--access-admin-file={login}"),
        "--access-enforce-acls=true",
        "--admin-authenticate=true",
        "--kafka-authenticate=true",
    ];
    let server = Server::builder().listen(&[Admin, Peer]).flags(flags).start();
    let mut add = run("user");
    add.args(["add", "bob", "--server", server.bootstrap(), "--login", &login]);
    let added = add.args(["--password-file", &file("bob", "his secret\n")]).output();
    assert!(added.as_ref().is_ok_and(|it| it.status.success()), "{added:?}");
    eventually("the user is known", || post(server.admin(), "/verify", Some(BOB)) != "401");

    for (path, allowed) in [
        ("/cluster/elect", "200"),
        ("/cluster/elect?force=true", "200"),
        ("/cluster/remove?node=9", "404"),
        ("/cluster/remove?node=9&force=true", "404"),
        ("/cluster/move?topic=none&node=1", "404"),
        ("/cluster/rebalance", "200"),
        ("/cluster/decommission?node=1", "409"),
        ("/verify", "200"),
    ] {
        let statuses =
            [None, Some(WRONG), Some(BOB)].map(|login| post(server.admin(), path, login));
        assert_eq!(statuses, ["401", "401", "403"], "{path}");
        eventually(path, || post(server.admin(), path, Some(ADMIN)) == allowed);
    }
}

#[test]
fn a_cluster_forced_on_a_copy_takes_nothing_from_the_nodes_that_run() {
    let bucket = tempfile::tempdir().unwrap();
    let builder = Server::builder().listen(&[Admin, Peer]);
    let builder = builder.flags([format!("--objects=file://{}", bucket.path().display())]);
    let mut cluster = builder.cluster(3);
    // So that the other nodes hold all claims, and the copy knows those.
    cluster[2].await_command("cluster drain 3");
    cluster.await_takeover(3, 2);
    cluster[2].stop(Stop::Term);
    let mut copy = builder.build();
    copy_directory(&cluster[2].data().unwrap(), &copy.data().unwrap());
    assert!(force_new(&copy, &["--force"]).0);

    copy.spawn_again();
    await_refusal_of_all_shards(std::slice::from_ref(&copy));
    copy.stop(Stop::Kill);
    copy.add_flags(["--data-restored=may-4"]);
    copy.start_again();
    eventually("the copy serves", || copy.latest_log().matches("serving a shard").count() >= 3);
}

#[test]
#[ignore = "ci: slow"]
fn nodes_that_were_copied_in_turn_take_nothing_from_their_originals() {
    let bucket = tempfile::tempdir().unwrap();
    let builder = Server::builder().listen(&[Admin, Peer]);
    let builder = builder.flags([format!("--objects=file://{}", bucket.path().display())]);
    let mut cluster = builder.cluster(3);
    let mut copies = [builder.build(), builder.build()];
    let join = format!("--join={},{}", copies[0].address(Peer), copies[1].address(Peer));
    for (index, copy) in copies.iter_mut().enumerate() {
        cluster[index].await_command(&format!("cluster drain {}", index + 1));
        cluster.await_takeover(index + 1, index);
        cluster[index].stop(Stop::Term);
        copy_directory(&cluster[index].data().unwrap(), &copy.data().unwrap());
        copy.add_flags([&join]);
        cluster[index].start_again();
        cluster.await_balance();
    }
    // As in another network.
    cluster.iter().for_each(|it| it.signal("STOP"));
    copies.iter_mut().for_each(Server::spawn_again);
    await_refusal_of_all_shards(&copies);
}

#[test]
#[ignore = "ci: slow"]
fn old_copies_of_nodes_take_nothing_from_a_cluster_that_has_stopped() {
    let bucket = tempfile::tempdir().unwrap();
    let flag = format!("--objects=file://{}", bucket.path().display());
    old_copies_are_refused(&flag, "the bucket's claim");
}

#[test]
#[ignore = "ci: nightly, bookkeeper"]
fn old_copies_of_nodes_take_no_ledgers_from_a_cluster_that_has_stopped() {
    let bookies = Bookies::start(1);
    let flag = format!("--bookkeeper={}?ensemble=1", bookies.url());
    old_copies_are_refused(&flag, "the ledgers' claim");
}

fn old_copies_are_refused(shared_part: &str, claim: &str) {
    let builder = Server::builder().listen(&[Admin, Peer]);
    let builder = builder.flags([shared_part, "--log-level=debug"]);
    let mut cluster = builder.cluster(3);
    let mut copies = [builder.build(), builder.build()];
    let join = format!("--join={},{}", copies[0].address(Peer), copies[1].address(Peer));
    let advances = |cluster: &Cluster, node: usize| {
        cluster[node].latest_log().matches(&format!("advanced {claim} of shard-{node}")).count()
    };
    for (index, copy) in copies.iter_mut().enumerate() {
        cluster.await_balance();
        cluster[index].stop(Stop::Term);
        let [from, to] = [&cluster[index], copy].map(|it| it.data().expect("it has a directory"));
        copy_directory(&from, &to);
        copy.add_flags([&join]);
        let others = [1 - index, 2].map(|node| (node, advances(&cluster, node)));
        cluster[index].start_again();
        eventually("the other nodes have advanced their claims", || {
            others.iter().all(|(node, before)| advances(&cluster, *node) > *before)
        });
    }
    cluster.await_balance();
    for index in 0..3 {
        cluster[index].stop(Stop::Kill);
    }
    copies.iter_mut().for_each(Server::spawn_again);
    await_refusal_of_all_shards(&copies);
}

/// Both name the same replica.
#[test]
fn a_forced_cluster_refuses_the_journal_of_its_original() {
    let builder = Server::builder().listen(&[Admin, Peer]);
    let mut original = builder.cluster(1);
    original[0].stop(Stop::Term);
    let mut forced = builder.build();
    copy_directory(&original[0].data().unwrap(), &forced.data().unwrap());
    assert!(force_new(&forced, &["--force"]).0);
    forced.start_again();
    eventually("the copy serves", || forced.latest_log().contains("serving a shard"));
    forced.stop(Stop::Term);

    let (own, aside) = (journal(&forced, 0), tempfile::tempdir().unwrap());
    std::fs::rename(&own, aside.path()).unwrap();
    copy_directory(&journal(&original[0], 0), &own);
    let said = forced.try_start_again().expect_err("it has the journal of another cluster");
    assert!(said.contains("belongs to the cluster"), "{said}");
    std::fs::remove_dir_all(&own).unwrap();
    std::fs::rename(aside.path(), &own).unwrap();
    forced.start_again();
}

#[test]
fn a_node_s_directory_that_is_copied_over_another_cluster_s_is_refused() {
    let builder = Server::builder().listen(&[Admin, Peer]);
    let [mut production, mut staging] = [(); 2].map(|()| builder.cluster(1));
    production[0].stop(Stop::Term);
    staging[0].stop(Stop::Term);
    let paths = [&production[0], &staging[0]].map(|it| it.data().unwrap());
    assert!(Command::new("cp").arg("-aT").args(paths).status().unwrap().success());
    let said = staging[0].try_start_again().expect_err("it has the files of both");
    assert!(said.contains("was copied over another"), "{said}");
}

#[test]
fn a_claim_advances_when_its_bucket_is_back() {
    let home = tempfile::tempdir().unwrap();
    let (bucket, away) = (home.path().join("bucket"), home.path().join("away"));
    let builder = Server::builder().listen(&[Admin, Peer]).flags(["--log-level=debug"]);
    let cluster = builder.flags([format!("--objects=file://{}", bucket.display())]).cluster(1);
    let count = |words: &str| {
        let is_it = |line: &&str| line.contains(words) && line.contains("bucket's claim");
        cluster[0].latest_log().lines().filter(is_it).count()
    };
    cluster[0].await_log("serving a shard");
    fs::rename(&bucket, &away).unwrap();
    cluster[0].connect().request_topic("orders", 1, &[]);
    eventually("the claim fails to advance", || count("is delayed") > 0);
    let before = count("advanced ");
    fs::rename(&away, &bucket).unwrap();
    eventually("the claim advances", || count("advanced ") > before);
}

fn await_refusal_of_all_shards(copies: &[Server]) {
    for shard in ["shard-0", "shard-1", "shard-2"] {
        // If the metadata knows that the earlier copy's replica went on, two copies do not even get to the claim.
        let lacks_replica = format!("waits for more of them shard={shard} replicas=3 responded=2");
        let is_refusal = |line: &str| {
            line.contains(shard) && line.contains("data.restored") || line.contains(&lacks_replica)
        };
        eventually("the shard is refused", || {
            let log = String::from_iter(copies.iter().map(Server::latest_log));
            assert!(!log.contains("serving a shard"), "{log}");
            log.lines().any(is_refusal)
        });
    }
}
