//! A device that takes its time: only those wait for it whose records it must keep.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use thetis_e2e::disk::Kind;
use thetis_e2e::reproduce;
use thetis_e2e::say;
use thetis_e2e::seed::unique;
use thetis_e2e::server::{Server, free_address};
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::requests::{produce_body, read_produced};
use thetis_e2e::wire::{Connection, api, code};
use thetis_text::client::Client;

use crate::device_errors::health;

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
    const TEST: &str = "slow_device::a_device_that_stalls_stops_only_those_who_wait_for_it";
    reproduce(TEST);
    let admin = free_address();
    let text = free_address();
    let flags = ["--admin", &admin, "--text", &text, "--journal-file-bytes", "4MiB"];
    let flags = flags.map(str::to_owned);
    let Some(server) = Server::start_on_disk(TEST, Kind::Volatile, &flags) else { return };
    let mut connection = Connection::open(server.bootstrap()).expect("the server listens");
    let (kept, fleeting) = (unique("kept"), unique("fleeting"));
    connection.create_topic(&kept, WRITERS, &[]);
    connection.create_topic(&fleeting, 1, &[("thetis.durability", "memory")]);
    for topic in [&kept, &fleeting] {
        let produced = connection.produce(topic, 0, &batch_of(100)).expect("Produce is answered");
        assert_eq!(produced.code, code::NONE);
    }

    text_client(&text).register("lines", None).expect("the topic is made");

    let device = server.disk().device().expect("a volatile disk has one").clone();
    let stall = device.stall();
    // While there is room in the journal, those are served whose records need no device.
    let mut waiting = Connection::open(server.bootstrap()).expect("the server listens");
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
            let mut writer = Connection::open(server.bootstrap()).expect("the server listens");
            let body = produce_body(&kept, partition, -1, &batch_of(BATCH_BYTES));
            writer.send(api::PRODUCE, 7, &body).expect("a request can be sent");
            writers.push(writer);
            let (server, kept, text) = (&server, &kept, &text);
            scope.spawn(move || change(server, kept, partition));
            scope.spawn(move || text_client(text).put("lines", "a line").expect("it is stored"));
            // Also while there is still room for some of them.
            ask(&mut connection, &admin, &fleeting);
        }
        for _ in 0..ASKED {
            ask(&mut connection, &admin, &fleeting);
        }
        drop(stall);
    });
    for mut writer in writers {
        let (_, answer) = writer.receive().expect("Produce is answered");
        assert_eq!(read_produced(answer).code, code::NONE);
    }
}

/// How long each flush takes in the measurement, and how long others may wait for an answer meanwhile.
const FLUSH: Duration = Duration::from_secs(2);
const ANSWER_MAX: Duration = Duration::from_millis(50);
/// Rounds of questions; `THETIS_E2E_SLOW_DEVICE_ROUNDS` overrides it.
const ROUNDS: usize = 1_000;

#[test]
#[ignore = "a measurement: cargo xtask experiment slow-device"]
#[expect(clippy::disallowed_methods, reason = "what is measured is time")]
fn a_slow_flush_delays_nobody_else() {
    const TEST: &str = "slow_device::a_slow_flush_delays_nobody_else";
    reproduce(TEST);
    let rounds = std::env::var("THETIS_E2E_SLOW_DEVICE_ROUNDS")
        .map_or(ROUNDS, |text| text.parse().expect("THETIS_E2E_SLOW_DEVICE_ROUNDS is a number"));
    let admin = free_address();
    let flags = ["--admin", &admin].map(str::to_owned);
    let Some(server) = Server::start_on_disk(TEST, Kind::Volatile, &flags) else { return };
    let mut connection = Connection::open(server.bootstrap()).expect("the server listens");
    let (kept, fleeting) = (unique("kept"), unique("fleeting"));
    connection.create_topic(&kept, WRITERS, &[]);
    connection.create_topic(&fleeting, 1, &[("thetis.durability", "memory")]);
    let device = server.disk().device().expect("a volatile disk has one").clone();
    device.slow_down(FLUSH);
    let (is_over, flushed) = (AtomicBool::new(false), AtomicU64::new(0));
    let mut waits: [Vec<Duration>; 3] = Default::default();
    std::thread::scope(|scope| {
        for partition in 0..WRITERS {
            let (server, kept, is_over, flushed) = (&server, &kept, &is_over, &flushed);
            scope.spawn(move || {
                let mut writer = Connection::open(server.bootstrap()).expect("the server listens");
                while !is_over.load(Ordering::Relaxed) {
                    let produced = writer.produce(kept, partition, &batch_of(100_000));
                    assert_eq!(produced.expect("Produce is answered").code, code::NONE);
                    flushed.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..rounds {
            let begun = Instant::now();
            assert!(health(&admin).starts_with("HTTP/1.1 200"));
            let healthy = Instant::now();
            let produced = connection.produce(&fleeting, 0, &batch_of(100));
            assert_eq!(produced.expect("Produce is answered").code, code::NONE);
            let written = Instant::now();
            assert_eq!(connection.fetch_now(&fleeting, 0, 0).code, code::NONE);
            let steps = [healthy - begun, written - healthy, written.elapsed()];
            waits.iter_mut().zip(steps).for_each(|(waits, step)| waits.push(step));
            std::thread::sleep(Duration::from_millis(10));
        }
        is_over.store(true, Ordering::Relaxed);
        device.slow_down(Duration::ZERO);
    });
    say(&format!("  {} batches were flushed meanwhile", flushed.into_inner()));
    let mut longest = Duration::ZERO;
    for (what, mut waits) in ["/health", "produce", "fetch"].into_iter().zip(waits) {
        waits.sort_unstable();
        let (median, most) = (waits[waits.len() / 2], waits[waits.len() - 1]);
        say(&format!("  {what}: {median:.1?} at the median, {most:.1?} at most"));
        longest = longest.max(most);
    }
    assert!(longest <= ANSWER_MAX, "see above: one had to wait for {longest:?}");
}

fn text_client(address: &str) -> Client {
    let (host, port) = address.rsplit_once(':').expect("an address has a port");
    let client = Client::connect(host, port.parse().expect("a port is a number"), None);
    client.expect("the server listens")
}

/// What else waits for the device: a change of metadata.
fn change(server: &Server, kept: &str, number: i32) {
    let mut connection = Connection::open(server.bootstrap()).expect("the server listens");
    match number % 3 {
        0 => connection.create_topic(&unique("created"), 1, &[]),
        1 => connection.find_coordinator("group"),
        _ => assert_eq!(connection.delete_records(kept, 0, 1).1, code::NONE),
    }
}

fn ask(connection: &mut Connection, admin: &str, topic: &str) {
    assert!(health(admin).starts_with("HTTP/1.1 200"));
    assert_eq!(connection.fetch_now(topic, 0, 0).code, code::NONE);
    assert!(connection.topic_id(topic).is_some());
}

fn batch_of(bytes: usize) -> Vec<u8> {
    let record = Record::new(batch::now_ms(), &vec![7; bytes]);
    batch::encode(&[record], Codec::None, Producer::ANONYMOUS)
}
