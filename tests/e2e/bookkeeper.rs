//! Nodes on real bookies, a real etcd and a real S3 server, with real Kafka clients.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::driver::Driver;
use thetis_e2e::etcd::Etcd;
use thetis_e2e::s3::S3Server;
use thetis_e2e::say;
use thetis_e2e::seed::{Dice, process_seed};
use thetis_e2e::server::{Server, Stop, serve};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};

use crate::cluster::Writer;
use crate::ledgers::{connect, existing};
use crate::writers;

/// Each profile, and whether its acknowledgement waits for the bookies, and for the object store.
const PROFILES: [(&str, bool, bool); 5] = [
    ("BOOKKEEPER_WAL_ONLY", true, false),
    ("BOOKKEEPER_WAL_ASYNC_OBJECT", true, false),
    ("BOOKKEEPER_WAL_SYNC_OBJECT", true, true),
    ("OBJECT_WAL_SYNC_OBJECT", false, true),
    ("OBJECT_WAL_ASYNC_OBJECT", false, true),
];
/// How long an answer that must not come is waited for, after those that must.
const SILENCE: Duration = Duration::from_millis(300);

fn node(objects: &S3Server, bookies: &Bookies) -> Builder {
    Server::builder()
        .listen(&[Admin])
        .objects(objects)
        .flags(["--bookkeeper", &bookies.url(), "--topic-profile", PROFILES[0].0])
        .flags(["--journal-file-bytes=1MiB", "--upkeep-interval=500ms"])
}

fn set_running(process: u32, runs: bool) {
    let process = Pid::from_raw(process.cast_signed()).expect("it is a process");
    kill_process(process, if runs { Signal::CONT } else { Signal::STOP }).expect("it is ours");
}

/// Waits until the first two partitions of each topic have taken more records at one of `nodes`.
fn await_progress(nodes: &[&Server], writers: &[Writer]) {
    writers.iter().for_each(|writer| writer.await_progress(nodes, 2));
}

#[test]
#[ignore = "ci: bookkeeper, etcd, s3, nightly"]
fn five_profiles_outlast_a_bookie_a_node_and_etcd() {
    let (objects, mut etcd, mut bookies) = (S3Server::start(), Etcd::start(), Bookies::start(3));
    let builder = node(&objects, &bookies).flags(["--metadata", &etcd.url()]);
    let mut first = builder.start();
    first.await_log("serving a shard");
    answers_wait_for_their_steps(&first, &objects, &bookies);
    let second = builder.start();
    eventually("both nodes have a copy of both shards", || {
        let shards = &first.status()["shards"];
        shards[0]["copies"][1].is_object() && shards[1]["copies"][1].is_object()
    });
    let both = format!("{},{}", first.bootstrap(), second.bootstrap());
    let writers = PROFILES.map(|(profile, ..)| Writer::start(&both, profile));
    await_progress(&[&first, &second], &writers);
    say("  a bookie is killed");
    bookies.kill(0);
    first.await_health(&format!("bookie {} is unavailable", bookies.names[0]));
    await_progress(&[&first, &second], &writers);
    say("  a node is killed");
    first.stop(Stop::Kill);
    await_progress(&[&second], &writers);
    say("  etcd is restarted");
    etcd.restart();
    await_progress(&[&second], &writers);
    say("  the other node is taken over while it is stopped, and comes back");
    first.start_again();
    second.signal("STOP");
    eventually("the first node serves all", || {
        first.status()["shards"].as_array()?.iter().all(|it| it["owner"] == 1).then_some(())
    });
    await_progress(&[&first], &writers);
    second.signal("CONT");
    // With both nodes, topics on their own disks can be written again.
    let local = [Writer::start(&both, "WAL_ONLY")];
    await_progress(&[&first, &second], &local);
    writers.into_iter().chain(local).for_each(|writer| writer.finish().check(&second));
}

/// Stops the quorum of bookies, then the object store. Exactly the producers that need that step wait for it, although their
/// topics and requests ask for as little as they can.
fn answers_wait_for_their_steps(node: &Server, objects: &S3Server, bookies: &Bookies) {
    let record =
        batch::encode(&[Record::new(batch::now_ms(), b"one")], Codec::None, Producer::ANONYMOUS);
    for (profile, in_bookies, _) in PROFILES {
        let durability = if in_bookies { "memory" } else { "disk" };
        node.connect().create_topic(
            profile,
            1,
            &[("thetis.profile", profile), ("thetis.durability", durability)],
        );
    }
    for (offset, stops_bookies) in [(0, true), (1, false)] {
        let set_there = |is_there: bool| match stops_bookies {
            true => (0..2).for_each(|bookie| set_running(bookies.process(bookie), is_there)),
            false => objects.way().set_away(!is_there),
        };
        let assert_answered = |(profile, _, mut connection): (&str, bool, Connection)| {
            let produced = read_produced(connection.receive().expect("it is answered").1);
            assert_eq!((produced.code, produced.base_offset), (code::NONE, offset), "{profile}");
        };
        set_there(false);
        let sent = PROFILES.map(|(profile, in_bookies, in_objects)| {
            let mut connection = node.connect();
            connection
                .send(api::PRODUCE, 7, &produce_body(profile, 0, 1, &record))
                .expect("it is sent");
            (profile, if stops_bookies { in_bookies } else { in_objects }, connection)
        });
        let (mut waiting, others): (Vec<_>, Vec<_>) =
            sent.into_iter().partition(|(_, waits, _)| *waits);
        others.into_iter().for_each(assert_answered);
        for (profile, _, connection) in &mut waiting {
            let timeout = connection.socket().read_timeout().expect("it is a socket");
            connection.socket().set_read_timeout(Some(SILENCE)).expect("it is a socket");
            assert!(connection.await_answer().is_err(), "{profile} was answered too early");
            connection.socket().set_read_timeout(timeout).expect("it is a socket");
        }
        set_there(true);
        waiting.into_iter().for_each(assert_answered);
    }
}

#[test]
#[ignore = "ci: bookkeeper, s3, nightly"]
fn one_node_is_killed_changes_profiles_and_gives_ledgers_back() {
    let objects = S3Server::start();
    let mut bookies = Bookies::start(3);
    let mut node = node(&objects, &bookies).start();
    let moving = [Writer::start(node.bootstrap(), "WAL_ONLY")];
    for profile in
        [PROFILES[0].0, PROFILES[3].0, PROFILES[2].0, "WAL_ASYNC_OBJECT", PROFILES[1].0, "WAL_ONLY"]
    {
        let setting = format!("thetis.profile={profile}");
        Driver::python(
            "configure.py",
            &["--bootstrap", node.bootstrap(), "--topic", &moving[0].topic, &setting],
        )
        .finish();
        await_progress(&[&node], &moving);
    }
    let [moved] = moving.map(Writer::finish);

    let mut dice = Dice::new(process_seed());
    let bulk = writers::Writer::for_each(&node, "bulk", 2, &mut dice);
    let mut bulk: Vec<_> = bulk.into_iter().map(writers::Writer::in_bulk).collect();
    let ledgers = |node: &Server| node.metric("thetis_bookkeeper_ledgers");
    let kills = std::env::var("THETIS_E2E_BOOKKEEPER_KILLS").map_or(3, |it| it.parse().unwrap());
    for _ in 0..kills {
        let enough = ledgers(&node) + dice.between(4, 8) as f64;
        writers::Writer::load_all(&mut bulk, &mut node, |node| {
            eventually("several ledgers are filled", || ledgers(node) >= enough);
            node.stop(Stop::Kill);
        });
        node.start_again();
        bulk.iter_mut().for_each(|writer| writer.resolve_and_check(&node));
    }
    node.restart(Stop::Term);
    bulk.iter().for_each(|writer| writer.check_all(&node));
    // The oldest ledger still has records of the other topic.
    node.connect().delete_topic("bulk");
    let client = connect(&bookies.url());
    eventually("the ledgers of the deleted topic are gone", || existing(&client).len() <= 10);
    moved.check(&node);

    bookies.kill_zookeeper();
    node.await_health("ZooKeeper is unavailable");
    let elsewhere = tempfile::tempdir().unwrap();
    let refused = serve(elsewhere.path(), "127.0.0.1:0")
        .args(["--bookkeeper", &bookies.url()])
        .output()
        .unwrap();
    assert!(
        String::from_utf8_lossy(&refused.stderr)
            .contains("bookkeeper.url: BookKeeper's ZooKeeper is unavailable")
    );
    bookies.start_zookeeper();
    node.await_health("\"ok\"");
}
