//! A node on BookKeeper as it is really run: with bookies that fill up, and with an ensemble of ZooKeeper.

use std::sync::atomic::{AtomicUsize, Ordering};

use thetis_e2e::bookies::{Bookies, Setup};
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::code;

use crate::ledgers::{connect, existing};

/// Ten records fill a ledger.
const VALUE_BYTES: usize = 100_000;
/// Any disk is too full for these lines of a bookie's configuration.
const FULL: &str = "diskUsageThreshold=0.00002\ndiskUsageWarnThreshold=0.00001\ndiskUsageLwmThreshold=0.00001\n\
                    minUsableSizeForEntryLogCreation=1\nminUsableSizeForIndexFileCreation=1";

pub(crate) fn flags(url: &str) -> [String; 4] {
    [
        &format!("--bookkeeper={url}"),
        "--topic-profile=BOOKKEEPER_WAL_ONLY",
        "--journal-file-bytes=1MiB",
        "--maintenance-interval=500ms",
    ]
    .map(str::to_owned)
}

pub(crate) fn node(url: &str) -> Server {
    Server::builder().listen(&[Admin]).flags(flags(url)).start()
}

fn value(number: usize) -> Vec<u8> {
    number.to_le_bytes().into_iter().cycle().take(VALUE_BYTES).collect()
}

/// The offset of a new record, or the error code. `None` without a response.
pub(crate) fn send(node: &Server, topic: &str, number: usize) -> Option<Result<i64, i16>> {
    let record = Record::new(batch::now_ms(), &value(number));
    let batch = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
    let produced = node.connect().produce(topic, 0, &batch).ok()?;
    Some(if produced.code == code::NONE { Ok(produced.base_offset) } else { Err(produced.code) })
}

pub(crate) fn try_put(node: &Server, topic: &str, number: usize) -> Result<i64, i16> {
    send(node, topic, number).expect("it is answered")
}

pub(crate) fn put(node: &Server, topic: &str, number: usize) -> i64 {
    eventually("a record is taken", || try_put(node, topic, number))
}

/// The records with the numbers from 0 on are at these offsets.
pub(crate) fn assert_kept(node: &Server, topic: &str, offsets: &[i64]) {
    let mut connection = node.connect();
    for (number, offset) in offsets.iter().enumerate() {
        let mut fetched = connection.fetch_now(topic, 0, *offset);
        assert_eq!(fetched.code, code::NONE);
        assert!(fetched.batches.remove(0).records()[0].1.value == Some(value(number)), "{number}");
    }
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn full_bookies_serve_reads_recovery_and_deletion() {
    let mut bookies = Bookies::start(1);
    let url = format!("{}?ensemble=1&timeout=60s", bookies.url());
    let mut node = node(&url);
    for topic in ["first", "second", "kept"] {
        node.connect().create_topic(topic, 1, &[]);
    }
    let fill = |topic| Vec::from_iter((0..35).map(|number| put(&node, topic, number)));
    fill("first");
    // The second topic begins in a ledger that stays. Its later ones can go only after a write.
    let mut kept = fill("kept");
    fill("second");
    let client = connect(&url);
    let delete = |node: &Server, topic| {
        let before = existing(&client);
        node.connect().delete_topic(topic);
        eventually("its ledgers are gone", || {
            let left = existing(&client);
            before.iter().filter(|id| !left.contains(id)).count() >= 2
        });
    };

    // Not even requests of high priority are taken.
    let no_reserve = format!("{FULL}\nminUsableSizeForHighPriorityWrites={}", i64::MAX);
    bookies.restart_with(0, &no_reserve);
    node.await_health("BookKeeper is full");
    delete(&node, "first");
    assert_eq!(try_put(&node, "kept", 0), Err(code::KAFKA_STORAGE_ERROR));
    assert_kept(&node, "kept", &kept);

    node.stop(Stop::Kill);
    bookies.restart_with(0, &format!("{FULL}\nminUsableSizeForHighPriorityWrites=1"));
    node.start_again();
    node.await_health(&format!("read-only, as full ones are: {}", bookies.names[0]));
    assert_kept(&node, "kept", &kept);
    delete(&node, "second");
    assert_eq!(try_put(&node, "kept", 0), Err(code::KAFKA_STORAGE_ERROR));

    bookies.restart_with(0, "");
    kept.push(put(&node, "kept", kept.len()));
    node.await_health("\"ok\"");
    node.restart(Stop::Kill);
    assert_kept(&node, "kept", &kept);
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn an_ensemble_behind_a_chroot_loses_its_leader_under_load() {
    let setup = Setup { more_zookeepers: 2, chroot: "/pulsar".to_owned(), ..Setup::default() };
    let mut bookies = Bookies::start_with(1, setup);
    let url = format!("{}?ensemble=1", bookies.url());
    let mut node = node(&url);
    node.connect().create_topic("load", 1, &[]);
    let (mut offsets, count) = (Vec::new(), AtomicUsize::new(0));
    let await_ledgers = || {
        let enough = count.load(Ordering::SeqCst) + 50;
        eventually("five ledgers are filled", || count.load(Ordering::SeqCst) > enough);
    };
    std::thread::scope(|scope| {
        let faults = scope.spawn(|| {
            await_ledgers();
            bookies.kill_leader_of_zookeeper();
            await_ledgers();
        });
        while !faults.is_finished() {
            offsets.push(put(&node, "load", offsets.len()));
            count.store(offsets.len(), Ordering::SeqCst);
        }
    });
    node.await_health("\"ok\"");
    node.restart(Stop::Kill);
    assert_kept(&node, "load", &offsets);
}
