//! A cluster that keeps records in objects: founded by a node that ran alone with them, going on when an owner is lost,
//! and restored as docs/operations/backup.md says.

use std::path::Path;
use std::process::{Command, Output};

use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp, Text};
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::proxy::Proxy;
use thetis_e2e::repository;
use thetis_e2e::s3::{CREDENTIALS, S3Server};
use thetis_e2e::server::{Server, Stop, free_address, run};

use crate::cluster::{Writer, three};
use crate::profiles::PROFILES;

#[test]
#[ignore = "ci: s3"]
fn no_acknowledged_record_is_lost_with_an_owner() {
    let objects = S3Server::start();
    // What takes minutes in production takes seconds here.
    let flags = ["--journal-file-bytes=1MiB", "--upkeep-interval=500ms", "--objects-linger=20ms"];
    let node = Server::builder().listen(&[Admin]).objects(&objects).flags(flags);
    let mut first = node.start();
    let mut written = ["WAL_ASYNC_OBJECT", "OBJECT_WAL_SYNC_OBJECT"]
        .map(|profile| Writer::start(first.bootstrap(), profile).finish())
        .into_iter()
        .collect::<Vec<_>>();
    first.stop(Stop::Term);
    first.add_flags(["--cluster", &free_address()]);
    let joining = node.join(&first);
    let mut nodes = Cluster::start(vec![first, joining.build(), joining.build()]);
    let writers = PROFILES.map(|profile| Writer::start(&nodes.bootstrap(), profile));
    // Several rounds of maintenance under load.
    let pause = || std::thread::sleep(std::time::Duration::from_secs(3));
    pause();
    nodes[1].stop(Stop::Kill);
    nodes.await_takeover(2, 0);
    pause();
    nodes[1].start_again();
    nodes.await_replicas();
    written.extend(writers.map(Writer::finish));
    for topic in &written {
        topic.check(&nodes[2]);
    }
    // What the journals gave back and what the next owners serve comes from objects.
    nodes[0].stop(Stop::Term);
    for topic in &written {
        topic.check(&nodes[1]);
    }
}

/// Every topic, group offsets and subscriptions are acknowledged from the bucket.
const PROFILE: &str = "OBJECT_WAL_SYNC_OBJECT";

/// The commands under "Check before you restore", without the program's name.
fn documented_steps() -> [String; 4] {
    let page = std::fs::read_to_string(repository().join("docs/operations/backup.md"))
        .expect("the page is as this test knows it");
    let (_, restore) =
        page.split_once("### Check before").expect("the page is as this test knows it");
    let commands = restore.lines().filter_map(|line| line.trim().strip_prefix("thetis "));
    Vec::from_iter(commands.map(str::to_owned))
        .try_into()
        .expect("the page is as this test knows it")
}

/// Runs a documented `recover` command.
fn recover(step: &str, url: &str, data: &Path) -> Output {
    let words = step.split(' ').skip(1).map(|word| match word {
        "URL" => url,
        "DIR" => data.to_str().expect("it is text"),
        word => word,
    });
    run("recover").args(words).env("THETIS_TOPIC_PROFILE", PROFILE).output().expect("it runs")
}

fn assert_done(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

/// Starts three nodes with the documented commands, the first on what `prepare` leaves in its directory. Then runs the clients'
/// part of a round.
fn run_round(round: u32, url: &str, prepare: impl Fn(&Path)) -> Cluster {
    let [.., found, join] = documented_steps();
    let first = free_address();
    let node = Server::builder()
        .listen(&[Admin, Pulsar, PulsarHttp, Text])
        .flags(["--topic-profile", PROFILE, "--objects-linger=10ms", "--upkeep-interval=1s"])
        .flags(["--access-enforce-acls=true", "--access-super-users=User:ANONYMOUS"]);
    let mut nodes = Vec::new();
    for step in [&found, &join, &join] {
        let step = step.replace("FIRST:9300", &first).replace("OTHER:9300", &free_address());
        let step = step
            .strip_prefix("serve --data DIR ")
            .expect("the page is as this test knows it")
            .replace("URL", url);
        nodes.push(node.clone().flags(step.split(' ')).build());
    }
    prepare(&nodes[0].data().expect("it has a directory"));
    let nodes = Cluster::start(nodes);
    // Now, so that no shard moves under the clients.
    let (is_done, said) = nodes[0].command("cluster balance");
    assert!(is_done, "{said}");
    let arguments =
        [&round.to_string(), nodes[2].bootstrap(), nodes[1].pulsar(), nodes[1].pulsar_http()];
    Driver::python("backup.py", &arguments).finish();
    nodes
}

#[test]
#[ignore = "ci: nightly"]
fn a_cluster_is_restored_from_its_bucket_twice() {
    let home = tempfile::tempdir().unwrap();
    let url = format!("file://{}/objects", home.path().display());
    let [look, make, ..] = documented_steps();
    // Dropping a server kills it and deletes its directory.
    drop(run_round(0, &url, |_| {}));

    let nodes = run_round(1, &url, |data| {
        let looked = recover(&look, &url, data);
        assert_done(&looked);
        let said = String::from_utf8_lossy(&looked.stdout);
        assert!(said.contains("1 acls, 1 credentials") && said.contains("new-0"), "{said}");
        assert_done(&recover(&make, &url, data));
    });
    let data = home.path().join("data");
    let refused = recover(&make, &url, &data);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains("still writes"), "{refused:?}");
    assert!(!data.exists());
    drop(nodes);

    let force = format!("{make} --force");
    drop(run_round(2, &url, |data| assert_done(&recover(&force, &url, data))));

    // As a cluster of 0.2.0 leaves its bucket.
    std::fs::remove_dir_all(home.path().join("objects/metadata")).unwrap();
    let refused = recover(&make, &url, &data);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains("0.2.0"), "{refused:?}");
}

#[test]
#[ignore = "ci: nightly"]
fn a_cluster_is_restored_from_copies_of_its_directories() {
    let mut nodes = three();
    let restart = |nodes: &mut Cluster, meanwhile: &dyn Fn(&Path, &Path)| {
        nodes.iter_mut().for_each(|node| node.stop(Stop::Kill));
        for data in nodes.iter().filter_map(Server::data) {
            meanwhile(&data, &data.with_extension("backup"));
        }
        // A node is ready only when a quorum runs.
        std::thread::scope(|scope| {
            for node in nodes.iter_mut() {
                scope.spawn(|| node.start_again());
            }
        });
        nodes.await_replicas();
    };
    let written = Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish();
    restart(&mut nodes, &|data, backup| {
        assert_done(&Command::new("cp").arg("-a").args([data, backup]).output().unwrap());
    });
    Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish();
    restart(&mut nodes, &|data, backup| {
        std::fs::remove_dir_all(data).unwrap();
        std::fs::rename(backup, data).unwrap();
    });
    written.check(&nodes[1]);
    Writer::start(&nodes.bootstrap(), "WAL_ONLY").finish().check(&nodes[2]);
}

#[test]
#[ignore = "ci: slow"]
fn a_node_with_another_bucket_uploads_nothing_and_leads_no_shard() {
    let dir = tempfile::tempdir().unwrap();
    let [right, wrong, link] = ["right", "wrong", "link"].map(|it| dir.path().join(it));
    [&right, &wrong].into_iter().for_each(|it| std::fs::create_dir(it).unwrap());
    std::os::unix::fs::symlink(&wrong, &link).unwrap();
    let node = |it: &Path| Server::builder().flags([format!("--objects=file://{}", it.display())]);
    let nodes = node(&right).cluster(3);
    nodes.await_balance();
    let mut fourth = node(&link).join(&nodes[0]).build();
    fourth.start_again();
    nodes[0].await_health("names another bucket");
    let written = Writer::start(&nodes.bootstrap(), PROFILE).finish();
    assert_eq!(files_under(&wrong), 0);

    std::fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&right, &link).unwrap();
    nodes[0].await_health("\"ok\"");
    written.check(&fourth);
}

#[test]
#[ignore = "ci: s3, nightly"]
fn a_node_that_alone_lacks_the_bucket_hands_its_shards_over() {
    let objects = S3Server::start();
    let way = Proxy::start(objects.address());
    let node = Server::builder().variables(&CREDENTIALS).flags(["--objects-linger=20ms"]);
    let nodes = node.cluster_with(3, |index, node| {
        let address = if index == 2 { way.address() } else { objects.address() };
        node.flags(["--objects", &objects.url("e2e").replace(objects.address(), address)])
    });
    nodes.await_balance();
    let writer = Writer::start(&nodes.bootstrap(), PROFILE);
    way.set_away(true);
    nodes[0].await_health("cannot use the object store, although other nodes can");
    let written = writer.finish();

    way.set_away(false);
    nodes.await_balance();
    written.check(&nodes[2]);
}

fn files_under(path: &Path) -> usize {
    let entries = std::fs::read_dir(path);
    entries.map_or(1, |it| it.flatten().map(|entry| files_under(&entry.path())).sum())
}

#[test]
#[ignore = "ci: s3"]
fn aliases_need_spare_connections() {
    for (connections_max, expected) in [(20, "none"), (1_000, "some")] {
        let objects = S3Server::start();
        let flags = [
            "--objects-linger=20ms".to_owned(),
            format!("--kafka-connections-max={connections_max}"),
        ];
        let node = Server::builder().objects(&objects).flags(flags).start();
        node.connect().create_topic("wide", 100, &[("thetis.profile", PROFILE)]);
        Driver::python("aliases_alone.py", &[node.bootstrap(), expected]).finish();
    }
}

#[test]
#[ignore = "ci: s3"]
fn idempotent_producers_of_librdkafka_get_aliases_and_keep_their_order() {
    let objects = S3Server::start();
    let mut nodes = Server::builder().objects(&objects).flags(["--objects-linger=20ms"]).cluster(3);
    nodes.await_balance();
    nodes[0].connect().request_topic("wide", 60, &[("thetis.profile", PROFILE)]);
    let mut client = Driver::python("aliases.py", &[&nodes.bootstrap()]);
    client.await_word("ready");
    nodes[1].stop(Stop::Kill);
    client.send("killed");
    client.finish();
}
