//! Copies of a store, and its metadata from a backup, on one BookKeeper: only the current owner uses the ledgers.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use serde_json::json;
use thetis::SystemClock;
use thetis_bookkeeper::client::{Client, Purpose};
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_meta::{Key, KeyRange, MemoryStore, MetaStore, Write, pages};
use thetis_types::Offset;

use crate::bookie_faults::{assert_kept, flags, node, put, send};
use crate::ledgers::{append, connect, create, existing, next_term, record_ledger, take_over};

/// One test, because bookies take seconds to start.
#[test]
#[ignore = "ci: bookkeeper"]
fn only_the_current_store_uses_its_ledgers() {
    let bookies = Bookies::start(1);
    let url = format!("{}?ensemble=1&timeout=60s", bookies.url());
    let client = connect(&url);
    a_copy_of_a_store_without_a_claim_is_refused(&client);
    only_the_owner_erases(&bookies, &client);
    ids_that_bookkeeper_has_forgotten_are_skipped(&client);
    entries_under_a_forgotten_id_stay_apart(&connect(&url));
    copies_are_refused_unless_they_replace_the_original(&url, &client);
    let (mut node, offsets) = older_metadata_catches_up(&url, &client);
    assert_kept(&node, "kept", &offsets);

    node.stop(Stop::Term);
    drop(bookies);
    let other = Bookies::start(1);
    let nodes = other.nodes();
    node.set_flags(flags(&format!("{}?ensemble=1", other.url())));
    let said = node.try_start_again().expect_err("it never begins empty");
    assert!(said.contains("BookKeeper has none of this store's ledgers"), "{said}");
    assert_eq!(other.nodes(), nodes);
}

fn new_meta() -> Arc<MemoryStore> {
    Arc::new(MemoryStore::new(Arc::new(SystemClock::default())))
}

fn copy_of(meta: &MemoryStore) -> Arc<MemoryStore> {
    let copy = new_meta();
    for item in pages(meta, KeyRange::under(Key::of("shard"))).flat_map(Result::unwrap) {
        assert!(copy.write(Write::put(item.key, item.stored.value)).is_ok());
    }
    copy
}

/// Both have the records that 0.5.0 wrote, and choose different ids.
fn a_copy_of_a_store_without_a_claim_is_refused(client: &Arc<Client>) {
    let original = new_meta();
    let id = create(client, &[("thetis-mark", "1")]).ledger().id;
    record_ledger(&original, id, &json!({"file": "0000000000000001.journal"}));
    let (copy, identity) = next_term(&copy_of(&original));
    let wal = take_over(client, &original);
    let refused = thetis_bookkeeper::open(client, copy, &identity, Default::default()).err();
    let said = refused.expect("it is a copy").to_string();
    assert!(said.contains("BookKeeper at") && said.contains("data.restored"), "{said}");
    append(&*wal, 0, "first").expect("it is the owner");
}

fn only_the_owner_erases(bookies: &Bookies, client: &Arc<Client>) {
    let before = bookies.nodes();
    let meta = new_meta();
    append(&*take_over(client, &meta), 0, "first").expect("it is the owner");
    let (copy, identity) = next_term(&copy_of(&meta));
    take_over(client, &meta).close().expect("it is the owner");
    thetis_bookkeeper::erase(client, &copy, &identity).expect_err("it is a copy");
    let wal = take_over(client, &meta);
    assert_eq!(wal.recovered()[0].head.end, Offset(1));
    wal.close().expect("it is the owner");
    let (meta, identity) = next_term(&meta);
    for _ in 0..2 {
        thetis_bookkeeper::erase(client, &meta, &identity).expect("it is the owner");
        assert_eq!(bookies.nodes(), before);
    }
}

/// As after a restore of ZooKeeper.
fn ids_that_bookkeeper_has_forgotten_are_skipped(client: &Arc<Client>) {
    let meta = new_meta();
    let last = client.new_id().expect("there are ids");
    (1..=5).for_each(|ahead| record_ledger(&meta, last + ahead, &json!({"planned": i64::MAX / 2})));
    append(&*take_over(client, &meta), 0, "first").expect("it has a ledger");
}

/// As after a restore of ZooKeeper, or on a bookie of another cluster.
fn entries_under_a_forgotten_id_stay_apart(client: &Arc<Client>) {
    let id = client.new_id().expect("there are ids") + 1;
    let write = || {
        let mut writer = client.create(id, Purpose::Begin, &[]).expect("there is a bookie");
        let written = writer.add(&["entry".into()], &|_| false);
        client.delete(id).expect("metadata is there");
        written
    };
    write().expect("the id is unused");
    assert_eq!(client.new_id().expect("there are ids"), id + 1);
    write().expect_err("the bookie has another ledger with that id");
}

fn copy_files(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-aT").args([from, to]).status();
    assert!(status.expect("cp runs").success());
}

/// A stopped server with a copy of the directory of `original`.
fn copy_of_node(original: &Server, url: &str) -> Server {
    let copy = Server::builder().listen(&[Admin]).flags(flags(url)).build();
    copy_files(&original.data().expect("it is ours"), &copy.data().expect("it is ours"));
    copy
}

fn copies_are_refused_unless_they_replace_the_original(url: &str, client: &Client) {
    let mut original = node(url);
    original.connect().create_topic("kept", 1, &[]);
    let mut offsets = vec![put(&original, "kept", 0)];
    original.stop(Stop::Term);
    let mut stopped = copy_of_node(&original, url);
    original.start_again();
    offsets.push(put(&original, "kept", 1));
    original.signal("STOP");
    let mut twin = copy_of_node(&original, url);
    let closed = || {
        let is_closed = |id| client.ledger(id).is_ok_and(|it| it.entries().is_some());
        Vec::from_iter(existing(client).into_iter().map(|id| (id, is_closed(id))))
    };
    let before = closed();
    for copy in [&mut stopped, &mut twin] {
        let said = copy.try_start_again().expect_err("it is a copy");
        assert!(said.contains("BookKeeper at") && said.contains("data.restored"), "{said}");
    }
    assert_eq!(closed(), before);
    original.signal("CONT");
    offsets.extend((2..15).map(|number| put(&original, "kept", number)));

    // The copy gets the records that it has never seen, and the original stops.
    stopped.add_flags(["--data-restored=drill"]);
    stopped.start_again();
    assert_kept(&stopped, "kept", &offsets);
    let late = send(&original, "kept", 99);
    assert!(late.is_none_or(|outcome| outcome.is_err()), "{late:?}");
    original.await_log("set data.restored");
    assert_eq!(put(&stopped, "kept", 15), 15);
}

/// Returns the node, and the offsets of its topic `kept`.
fn older_metadata_catches_up(url: &str, client: &Client) -> (Server, Vec<i64>) {
    let first = client.new_id().expect("there are ids") + 1;
    let mut node = node(url);
    for topic in ["gone", "kept"] {
        node.connect().create_topic(topic, 1, &[]);
    }
    for number in 0..15 {
        put(&node, "gone", number);
    }
    node.stop(Stop::Kill);
    let file = node.data().expect("it is ours").join("meta.redb");
    let backup = std::fs::read(&file).expect("it can be read");

    node.start_again();
    node.connect().delete_topic("gone");
    let mut offsets = Vec::from_iter((0..25).map(|number| put(&node, "kept", number)));
    eventually("the first ledger is deleted", || client.ledger(first).is_err());
    node.stop(Stop::Kill);
    std::fs::write(&file, backup).expect("it can be written");

    node.start_again();
    assert_kept(&node, "kept", &offsets);
    offsets.push(put(&node, "kept", 25));
    assert_eq!(offsets[25], 25);
    let (_, said) = node.command("verify");
    assert!(!said.contains("lacks ledger"), "{said}");
    node.restart(Stop::Term);
    (node, offsets)
}
