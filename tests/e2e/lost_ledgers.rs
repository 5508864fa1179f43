//! Ledgers that an operator or BookKeeper's repair closes, copies or deletes behind the journal's back.

use std::sync::Arc;

use bytes::Bytes;
use thetis::{SystemClock, SystemEntropy};
use thetis_bookkeeper::client::{Client, Error};
use thetis_e2e::bookies::Bookies;
use thetis_e2e::server::{Server, Stop};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::code;
use thetis_meta::MemoryStore;
use thetis_types::clock::ManualClock;
use thetis_types::{Offset, StreamId};
use thetis_wal::LogId;

use crate::bookie_faults::{assert_kept, flags, node, put, try_put};
use crate::ledgers::{append, connect, create, existing, recover_and_read, take_over};

/// One test, because bookies take seconds to start.
#[test]
#[ignore = "ci: bookkeeper"]
fn closed_repaired_and_deleted_ledgers_cost_only_their_own_records() {
    let mut bookies = Bookies::start(2);
    let url = format!("{}?ensemble=1&timeout=60s", bookies.url());
    a_deleted_open_ledger_is_copied(&url);
    a_sealed_ledger_is_lost(&url);
    the_newest_ledger_is_lost(&url);
    all_ledgers_are_lost(&url);
    a_bookie_is_repaired_and_returns_empty(&mut bookies, &url);
}

/// The client's clock stands still unless the test moves it, so it reads no metadata just because time has passed.
fn connect_with(url: &str, clock: &Arc<ManualClock>) -> Arc<Client> {
    let url = url.parse().expect("it is an address");
    Client::connect(&url, clock.clone(), Arc::new(SystemEntropy)).expect("the cluster is there")
}

fn ledgers_from(client: &Client, first: i64) -> Vec<i64> {
    existing(client).into_iter().filter(|id| *id >= first).collect()
}

fn a_deleted_open_ledger_is_copied(url: &str) {
    let clock = Arc::new(ManualClock::default());
    let client = connect_with(url, &clock);
    let meta = Arc::new(MemoryStore::new(Arc::new(SystemClock::default())));
    let first = client.new_id().expect("there are ids");
    let wal = take_over(&client, &meta);
    append(&*wal, 0, "before").expect("it is the owner");
    client.delete(first + 1).expect("metadata is there");
    // An append notices the deletion.
    clock.advance(std::time::Duration::from_secs(1));
    append(&*wal, 1, "after").expect("it goes on in another ledger");
    drop(wal);

    let wal = take_over(&client, &meta);
    let before = client.new_id().expect("there are ids");
    append(&*wal, 2, "last").expect("the end is known");
    // Only the closing notices this one.
    let is_open = |id: &i64| client.ledger(*id).is_ok_and(|it| it.entries().is_none());
    let open = ledgers_from(&client, first).into_iter().filter(is_open).rfind(|id| *id < before);
    client.delete(open.expect("the journal has a file")).expect("metadata is there");
    wal.close().expect("it is the owner");

    let wal = take_over(&client, &meta);
    let read = |at| wal.log(LogId(1), StreamId(1)).read(Offset(at), Offset(3), 1);
    let payloads = [0, 1, 2].map(|at| read(at).expect("it is there").remove(0).payload);
    assert_eq!(payloads, ["before", "after", "last"]);
    assert_eq!((wal.fault(), wal.damaged_files()), (None, Vec::new()));
}

/// A node with the topics `early`, `late` and `local`, and the id of its first ledger. That ledger is sealed, and has
/// all records of `early`.
fn filled_node(url: &str, client: &Client) -> (Server, i64) {
    let first = client.new_id().expect("there are ids") + 1;
    let node = node(url);
    node.connect().create_topic("local", 1, &[("thetis.profile", "WAL_ONLY")]);
    node.connect().create_topic("early", 1, &[]);
    node.connect().create_topic("late", 1, &[]);
    for (topic, count) in [("local", 1), ("early", 2), ("late", 15)] {
        (0..count).for_each(|number| assert_eq!(put(&node, topic, number), number as i64));
    }
    (node, first)
}

fn a_sealed_ledger_is_lost(url: &str) {
    let client = connect(url);
    let (mut node, first) = filled_node(url, &client);
    node.stop(Stop::Term);
    client.delete(first).expect("metadata is there");
    for round in 0..2 {
        node.start_again();
        node.await_health(&format!("BookKeeper lacks ledger {first}"));
        assert_ne!(node.connect().fetch_now("early", 0, 0).code, code::NONE);
        assert_eq!(node.connect().fetch_now("late", 0, 14).code, code::NONE);
        assert_eq!(put(&node, "early", 0), 2 + round);
        assert_eq!(put(&node, "late", 0), 15 + round);
        assert_kept(&node, "local", &[0]);
        let (is_sound, said) = node.command("verify");
        assert!(!is_sound && said.contains(&format!("lacks ledger {first}")), "{said}");
        node.stop(Stop::Kill);
    }
}

fn the_newest_ledger_is_lost(url: &str) {
    let client = connect(url);
    let (mut node, first) = filled_node(url, &client);
    eventually("the first file has its spare", || ledgers_from(&client, first).len() >= 4);
    node.stop(Stop::Kill);
    let is_open = |id: &i64| client.ledger(*id).is_ok_and(|it| it.entries().is_none());
    let newest = ledgers_from(&client, first).into_iter().find(is_open).expect("it was written");
    client.delete(newest).expect("metadata is there");
    let mut health = String::new();
    for round in 0..2 {
        node.start_again();
        node.await_health(&format!("BookKeeper lacks ledger {newest}, which may have had"));
        assert_eq!(try_put(&node, "late", 0), Err(code::KAFKA_STORAGE_ERROR));
        assert_eq!(put(&node, "local", 0), 1 + round);
        assert_kept(&node, "early", &[0, 1]);
        health = node.api().try_outside("GET", "/health").expect("it responds").1;
        node.stop(Stop::Term);
    }
    accept_loss(&mut node, url, &health);
    assert!(put(&node, "late", 0) < 15);
    assert_kept(&node, "early", &[0, 1]);
}

/// Starts the node with the option that `said` names.
fn accept_loss(node: &mut Server, url: &str, said: &str) {
    let option = said.split(' ').find(|word| word.starts_with("accept_loss="));
    let url = format!("{url}&{}", option.expect("the message has the remedy"));
    node.set_flags(flags(&url).into_iter().chain([format!("--admin={}", node.admin())]));
    node.start_again();
}

fn all_ledgers_are_lost(url: &str) {
    let client = connect(url);
    let (mut node, first) = filled_node(url, &client);
    node.stop(Stop::Term);
    for id in ledgers_from(&client, first) {
        client.delete(id).expect("metadata is there");
    }
    let said = node.try_start_again().expect_err("it never begins empty");
    assert!(said.contains("BookKeeper has none of this store's ledgers"), "{said}");
    accept_loss(&mut node, url, &said);
    assert_kept(&node, "local", &[0]);
}

/// The repair closes the ledger and rewrites its entries on the other bookie. The new disk knows no fence.
fn a_bookie_is_repaired_and_returns_empty(bookies: &mut Bookies, url: &str) {
    let client = connect_with(url, &Arc::default());
    for id in existing(&client) {
        client.delete(id).expect("metadata is there");
    }
    let entries = ["one", "two", "three"].map(Bytes::from);
    let mut writer = create(&client, &[]);
    writer.add(&entries, &|_| true).expect("it is not fenced");
    let name = writer.ledger().ensemble().1[0].clone();
    bookies.shell(0, &["recover", "--force", &name]);
    bookies.replace_disk(bookies.names.iter().position(|it| *it == name).expect("it is ours"));
    // Otherwise the writer would replace the bookie, and so look at the metadata.
    eventually("the client has a new connection", || {
        let mut other = create(&client, &[]);
        other.add(&entries, &|_| true).is_ok() && other.ledger().ensemble().1.contains(&name)
    });
    assert!(matches!(writer.add(&entries, &|_| true), Err(Error::Fenced(_))));
    assert_eq!(recover_and_read(&client, writer.ledger().id).expect("it was copied"), entries);
}
