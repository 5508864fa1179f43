//! One topic through Kafka, Pulsar, the text protocol and the library, and one filter of transactions for all of them.

use std::time::Duration;

use thetis::{Offset, Thetis};
use thetis_e2e::builder::Listener::{Pulsar, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop};
use thetis_text::client::Client;
use thetis_text::command::From;
use thetis_text::reply::{Records, records};

/// A server, and a case of `one_topic.py` that runs once the server is prepared.
fn start(case: &str, prepare: impl FnOnce(&Server)) -> (Server, Driver) {
    let server = Server::builder().listen(&[Text, Pulsar]).start();
    prepare(&server);
    let driver = Driver::python("one_topic.py", &[case, server.pulsar(), server.bootstrap()]);
    (server, driver)
}

fn text(server: &Server) -> Client {
    let (host, port) = server.text().split_once(':').unwrap();
    Client::connect(host, port.parse().unwrap(), None).unwrap()
}

/// Each record says at which offset it belongs.
fn value(offset: u64) -> String {
    format!("{offset:020}")
}

fn checked(offset: u64, found: &[u8]) -> u64 {
    assert_eq!(String::from_utf8_lossy(found), value(offset));
    offset
}

fn offsets(records: Records) -> Vec<u64> {
    (records.first.0..).zip(records.values).map(|(at, value)| checked(at, &value)).collect()
}

fn through_text(text: &mut Client, topic: &str) -> Vec<u64> {
    let (mut all, mut from) = (Vec::new(), From::Start);
    while let Some(records) = text.read(topic, &from, Duration::ZERO).unwrap() {
        all.extend(offsets(records));
        from = From::At(Offset(all.last().unwrap() + 1));
    }
    all
}

fn through_library(thetis: &Thetis, topic: &str) -> Vec<u64> {
    let records = thetis.stream(topic).unwrap().read(Offset(0)).unwrap().map(Result::unwrap);
    records.map(|record| checked(record.offset.0, &record.value)).collect()
}

#[test]
fn all_read_what_all_write() {
    const TOPICS: [&str; 3] = ["plain", "kafka", "pulsar"];
    let create = |server: &Server| {
        text(server).register("plain", None).unwrap();
        let mut kafka = server.connect();
        kafka.create_topic("kafka", 1, &[]);
        kafka.create_topic("keys", 1, &[("cleanup.policy", "compact")]);
    };
    let (mut server, mut clients) = start("codecs", create);
    clients.await_word("turn");
    let mut client = text(&server);
    for refused in ["APPEND keys 1\nx", "DROP kafka", "TRIM pulsar 1", "ACQUIRE kafka 1000"] {
        assert!(
            client.ask(refused.as_bytes()).unwrap().starts_with(b"ERR invalid topic"),
            "{refused}"
        );
    }
    for topic in TOPICS {
        client.put(topic, &value(1_000)).unwrap();
        client.append(topic, &[1_001, 1_002].map(value)).unwrap();
    }
    server.stop(Stop::Kill);
    let (thetis, all) = (Thetis::open(server.data().unwrap()).unwrap(), Vec::from_iter(0..1_006));
    for topic in TOPICS {
        let stream = thetis.stream(topic).unwrap();
        stream.append(value(1_003)).unwrap();
        stream.append_batch([1_004, 1_005].map(value)).unwrap();
        assert_eq!(through_library(&thetis, topic), all);
    }
    thetis.close().unwrap();
    server.start_again();
    for topic in TOPICS {
        assert_eq!(through_text(&mut text(&server), topic), all);
    }
    clients.send("done");
    clients.finish();
}

#[test]
fn list_offsets_ends_at_transactions_of_pulsar() {
    let (mut server, mut clients) = start("ends", |_| ());
    clients.await_word("turn");
    server.restart(Stop::Kill);
    clients.send("done");
    clients.finish();
}

#[test]
fn share_groups_respect_transactions_of_pulsar() {
    let (_server, clients) = start("shares", |_| ());
    clients.finish();
}

/// | offsets | transaction |
/// |---|---|
/// | 0, 2, 8 | Kafka's: aborted, committed, left open; 1 and 3 are markers |
/// | 5, 6 | Pulsar's: aborted, committed late |
/// | 4, 7, 9 | none |
#[test]
fn plain_readers_see_only_what_is_committed() {
    let (mut server, mut clients) = start("transactions", |_| ());
    let (mut client, mut follower) = (text(&server), text(&server));
    let queued =
        |client: &mut Client| Vec::from_iter(std::iter::from_fn(|| client.get("mixed").unwrap()));
    clients.await_word("turn");
    assert_eq!(through_text(&mut client, "mixed"), [2, 4]);
    assert_eq!(queued(&mut client), [2, 4].map(value));
    assert_eq!(client.ask(b"READ mixed 5 wait=100").unwrap(), "EMPTY 6");
    assert_eq!(client.ask(b"FETCH mixed 1 0").unwrap(), format!("OK 3 {}", value(2)));
    assert_eq!(follower.ask(b"FOLLOW mixed start").unwrap(), "OK 0");
    let mut followed = || offsets(records(&follower.receive().unwrap()).unwrap());
    assert_eq!([followed(), followed()], [[2], [4]]);
    // A commit of Pulsar appends nothing.
    clients.send("commit");
    assert_eq!(followed(), [6, 7]);
    clients.send("go on");
    clients.finish();
    assert_eq!(queued(&mut client), [6, 7].map(value));
    // After the kill the library replays the log; after the orderly stop it finds saved state.
    for stop in [Stop::Kill, Stop::Term] {
        server.stop(stop);
        let thetis = Thetis::open(server.data().unwrap()).unwrap();
        let seen = through_library(&thetis, "mixed");
        assert_eq!(seen, [2, 4, 6, 7]);
        thetis.close().unwrap();
        server.start_again();
        assert_eq!(through_text(&mut text(&server), "mixed"), seen);
    }
}

#[test]
#[ignore = "ci: slow"]
fn a_full_subscription_gets_only_its_gaps() {
    let fill = |server: &Server| {
        let mut text = text(server);
        text.register("gaps", None).unwrap();
        for _ in 0..245 {
            text.append("gaps", &[""; 4_096]).unwrap();
        }
        text.put("gaps", "new").unwrap();
    };
    let (_server, clients) = start("ranges", fill);
    clients.finish();
}
