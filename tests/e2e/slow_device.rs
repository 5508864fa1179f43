//! A device that takes its time: only those wait for it whose records it must keep.

use thetis_e2e::api::get;
use thetis_e2e::builder::Listener::{Admin, Text};
use thetis_e2e::disk::Kind;
use thetis_e2e::seed::unique;
use thetis_e2e::server::Server;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};
use thetis_text::client::Client;

/// Each sends one batch, together more than the journal has files for.
const WRITERS: i32 = 12;
const BATCH_BYTES: usize = 900_000;
/// Times that others ask while no flush ends.
const ASKED: i64 = 50;

/// Two producers that waited for room in the journal held the threads of a machine with two processors, and
/// nobody was answered.
#[test]
#[ignore = "ci: root, alone"]
fn a_device_that_stalls_stops_only_those_who_wait_for_it() {
    let node = Server::builder().listen(&[Admin, Text]).flags(["--journal-file-bytes", "4MiB"]);
    let Some(server) = node.start_on_disk(Kind::Volatile) else { return };
    let mut connection = server.connect();
    let (kept, fleeting) = (unique("kept"), unique("fleeting"));
    connection.create_topic(&kept, WRITERS, &[]);
    connection.create_topic(&fleeting, 1, &[("thetis.durability", "memory")]);
    for topic in [&kept, &fleeting] {
        let produced = connection.produce(topic, 0, &batch_of(100)).expect("Produce is answered");
        assert_eq!(produced.code, code::NONE);
    }

    text_client(server.text()).register("lines", None).expect("the topic is made");

    let device = server.disk().device().expect("a volatile disk has one").clone();
    let stall = device.stall();
    // While there is room in the journal, those are served whose records need no device.
    let mut waiting = server.connect();
    waiting.send(api::PRODUCE, 7, &produce_body(&kept, 0, -1, &batch_of(100))).expect("is sent");
    for _ in 0..ASKED {
        let produced = connection.produce(&fleeting, 0, &batch_of(100));
        assert_eq!(produced.expect("Produce is answered").code, code::NONE);
    }

    let mut writers = vec![waiting];
    std::thread::scope(|scope| {
        // Moved here, so that a failure ends it before the threads are waited for.
        let stall = stall;
        for partition in 0..WRITERS {
            let mut writer = server.connect();
            let body = produce_body(&kept, partition, -1, &batch_of(BATCH_BYTES));
            writer.send(api::PRODUCE, 7, &body).expect("a request can be sent");
            writers.push(writer);
            let server = &server;
            let kept = &kept;
            scope.spawn(move || change(server, kept, partition));
            scope.spawn(move || {
                text_client(server.text()).put("lines", "a line").expect("it is stored")
            });
            // Also while there is still room for some of them.
            ask(&mut connection, server.admin(), &fleeting);
        }
        for _ in 0..ASKED {
            ask(&mut connection, server.admin(), &fleeting);
        }
        drop(stall);
    });
    for mut writer in writers {
        let (_, answer) = writer.receive().expect("Produce is answered");
        assert_eq!(read_produced(answer).code, code::NONE);
    }
}

fn text_client(address: &str) -> Client {
    let (host, port) = address.rsplit_once(':').expect("an address has a port");
    let client = Client::connect(host, port.parse().expect("a port is a number"), None);
    client.expect("the server listens")
}

/// What else waits for the device: a change of metadata.
fn change(server: &Server, kept: &str, number: i32) {
    let mut connection = server.connect();
    match number % 3 {
        0 => connection.create_topic(&unique("created"), 1, &[]),
        1 => connection.find_coordinator("group"),
        _ => assert_eq!(connection.delete_records(kept, 0, 1).1, code::NONE),
    }
}

fn ask(connection: &mut Connection, admin: &str, topic: &str) {
    assert_eq!(get(admin, "/health").0, 200);
    assert_eq!(connection.fetch_now(topic, 0, 0).code, code::NONE);
    assert!(connection.topic_id(topic).is_some());
}

fn batch_of(bytes: usize) -> Vec<u8> {
    let record = Record::new(batch::now_ms(), &vec![7; bytes]);
    batch::encode(&[record], Codec::None, Producer::ANONYMOUS)
}
