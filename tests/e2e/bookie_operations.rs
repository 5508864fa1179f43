//! Routine work on bookies beside a journal that is in use: they stop, hang, return, get new disks and are replaced.

use std::sync::Arc;

use rustix::process::Signal;
use thetis::SystemClock;
use thetis_bookkeeper::client::Client;
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::server::{Server, Stop, run};
use thetis_e2e::wait::{eventually, such_that};
use thetis_meta::{Key, MemoryStore, MetaStore, ScopedStore};
use thetis_types::{Offset, StreamId};
use thetis_wal::{LogId, Wal};

use crate::bookie_faults::{assert_kept, flags, node, put};
use crate::ledgers::{append, connect, create, existing, recover_and_read, take_over};

/// A journal with one log, of which each record says the same.
struct Journal {
    client: Arc<Client>,
    meta: Arc<MemoryStore>,
    wal: Arc<dyn Wal>,
    end: u64,
}

impl Journal {
    fn open(url: &str) -> Journal {
        let (client, meta) =
            (connect(url), Arc::new(MemoryStore::new(Arc::new(SystemClock::default()))));
        let mut journal = Journal { wal: take_over(&client, &meta), client, meta, end: 0 };
        journal.append();
        journal
    }

    /// So many flushes that each bookie of an ensemble is needed.
    fn append(&mut self) {
        for _ in 0..6 {
            append(&*self.wal, self.end, "record").expect("it is the owner");
            self.end += 1;
        }
    }

    /// As after a crash.
    fn reopen(&mut self) {
        let former = std::mem::replace(&mut self.wal, take_over(&self.client, &self.meta));
        assert!(!former.confirm());
        let log = self.wal.log(LogId(1), StreamId(1));
        let read = |at| log.read(Offset(at), Offset(self.end), 1).expect("it is there").remove(0);
        assert!((0..self.end).all(|at| read(at).payload == "record"));
    }

    fn await_fault(&self, text: &str) {
        eventually("the fault is reported", || {
            self.wal.restore_replicas().expect("metadata is there");
            such_that(self.wal.fault(), |it| it.as_ref().is_some_and(|it| it.what.contains(text)))
        });
    }

    /// Asks the bookies through another way than the repair does, and tells it nothing.
    fn await_whole(&self) {
        let meta: Arc<dyn MetaStore> =
            Arc::new(ScopedStore::new(self.meta.clone(), Key::of("shard"), None));
        eventually("all replicas are there", || -> Result<(), String> {
            self.wal.restore_replicas().map_err(|error| error.to_string())?;
            self.wal.fault().map_or(Ok(()), |fault| Err(fault.what))?;
            let report = thetis_bookkeeper::inspect(&self.client, &meta, |_| ());
            let findings = report.map_err(|error| error.to_string())?.findings;
            findings.into_iter().next().map_or(Ok(()), |finding| Err(finding.why))
        });
    }
}

/// One test, because bookies take seconds to start. No timeout ends a wait in it.
#[test]
#[ignore = "ci: bookkeeper"]
fn ledgers_follow_bookies_that_stop_hang_and_return() {
    let mut bookies = Bookies::start(3);
    let url = format!("{}?timeout=600s", bookies.url());
    let mut of_two = Journal::open(&format!("{url}&write_quorum=2"));
    let mut idle = Journal::open(&format!("{url}&write_quorum=2"));
    let mut of_three = Journal::open(&url);

    // A node that waits for the end of an outage sends the bookies nothing but probes.
    let (client, entries) = (connect(&url), vec!["entry".into(); 6]);
    eventually("an idle client finds the bookies steady", || client.is_back());

    // A bookie hangs. Reads ask another, and writes do without it.
    let mut writer = create(&client, &[]);
    writer.add(&entries, &|_| true).expect("it is not fenced");
    for bookie in 0..3 {
        bookies.signal(bookie, Signal::STOP);
        assert_eq!(recover_and_read(&client, writer.ledger().id).expect("two are enough"), entries);
        if bookie == 2 {
            of_two.append();
        }
        bookies.signal(bookie, Signal::CONT);
    }

    // It is stopped. Ledgers are begun and recovered without it, and the others miss entries.
    bookies.stop(0);
    let mut short = Journal::open(&url);
    of_two.append();
    of_three.append();
    idle.reopen();
    short.await_fault("fewer bookies than write_quorum");
    of_three.await_fault(&format!("bookie {} is unavailable", bookies.names[0]));

    // The next one is stopped as soon as it is back.
    bookies.start_again();
    bookies.stop(1);
    let mut all = [&mut of_two, &mut idle, &mut of_three, &mut short];
    all.iter_mut().for_each(|journal| journal.append());
    bookies.start_again();
    for journal in all {
        journal.await_whole();
        eventually("its bookies confirm it", || journal.wal.confirm());
        journal.reopen();
    }
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn ledgers_are_made_whole_after_bookies_are_emptied_and_lost() {
    let mut bookies = Bookies::start(3);
    let mut journal = Journal::open(&format!("{}?timeout=60s&replace_after=1s", bookies.url()));
    journal.reopen();
    journal.append();
    journal.await_whole();
    bookies.replace_disk(0);
    journal.await_fault(&format!("bookie {} lacks entries", bookies.names[0]));
    journal.await_whole();

    // It misses entries, and takes no copies when it returns.
    bookies.restart_with(1, "forceReadOnlyBookie=true");
    journal.append();
    journal.await_fault("too few replicas");
    bookies.add();
    journal.await_whole();

    for bookie in [0, 1, 2] {
        bookies.add();
        bookies.retire(bookie);
        journal.await_whole();
    }
    journal.reopen();
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn a_bookie_that_has_lost_its_registration_is_used_and_reported() {
    let bookies = Bookies::start(1);
    let mut journal = Journal::open(&format!("{}?ensemble=1&timeout=60s", bookies.url()));
    let node = format!("/ledgers/available/{}", bookies.names[0]);
    let mut shell = bookies.java();
    shell.args([
        "org.apache.zookeeper.ZooKeeperMain",
        "-server",
        bookies.zookeeper(),
        "delete",
        &node,
    ]);
    assert!(shell.output().unwrap().status.success());
    journal.await_fault("no longer registered; restart it");
    journal.reopen();
    journal.append();
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn replicas_are_on_different_racks() {
    let (bookies, file) = (Bookies::start(3), tempfile::NamedTempFile::new().unwrap());
    let url = format!("{}?ensemble=2&racks_file={}", bookies.url(), file.path().display());
    let client = connect(&url);
    for alone in &bookies.names[..2] {
        std::fs::write(&file, format!("127.0.0.1 crowded\n{alone} other\n")).unwrap();
        eventually("every ledger has the bookie of the other rack", || {
            (0..20).all(|_| create(&client, &[]).ledger().bookies().contains(alone))
        });
    }
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn verify_and_recover_read_ledgers() {
    let (bookies, bucket) = (Bookies::start(1), tempfile::tempdir().unwrap());
    let url = format!("{}?ensemble=1", bookies.url());
    let objects = format!("file://{}", bucket.path().display());
    let builder =
        Server::builder().listen(&[Admin]).flags(flags(&url)).flags(["--objects", &objects]);
    let mut lost = builder.start();
    lost.connect().create_topic("orders", 1, &[]);
    let offsets = Vec::from_iter((0..15).map(|number| put(&lost, "orders", number)));
    lost.stop(Stop::Kill);
    let command = |name: &str, node: &Server| {
        let mut command = run(name);
        command.arg("--data").arg(node.data().unwrap()).args(["--bookkeeper", &url]);
        let output = command
            .args([if name == "verify" { "--objects" } else { "--from" }, &objects])
            .output()
            .unwrap();
        (
            output.status.code(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    };
    let client = connect(&url);
    let open = || {
        Vec::from_iter(
            existing(&client)
                .into_iter()
                .filter(|id| client.ledger(*id).unwrap().entries().is_none()),
        )
    };
    let before = open();
    let (code, said) = command("verify", &lost);
    assert!(code == Some(0) && said.contains("ledgers: "), "{said}");

    let mut new = builder.flags(["--data-restored=now"]).build();
    let (code, said) = command("recover", &new);
    assert!(
        code == Some(0) && said.split_whitespace().collect::<String>().contains("orders0015"),
        "{said}"
    );
    assert!(!before.is_empty() && open() == before, "neither command closes a ledger");
    new.start_again();
    assert_kept(&new, "orders", &offsets);
    new.stop(Stop::Term);

    let first = existing(&client)[0];
    client.delete(first).unwrap();
    let (code, said) = command("verify", &new);
    assert!(code == Some(3) && said.contains(&format!("lacks ledger {first}")), "{said}");
}

#[test]
#[ignore = "ci: bookkeeper, nightly"]
fn a_node_reports_and_repairs_a_ledger_that_it_began_during_an_outage() {
    let mut bookies = Bookies::start(3);
    bookies.stop(0);
    let node = node(&bookies.url());
    node.connect().create_topic("orders", 1, &[]);
    let offsets = Vec::from_iter((0..15).map(|number| put(&node, "orders", number)));
    node.await_health("too few replicas of ledgers");
    assert!(node.metric("thetis_bookkeeper_underreplicated_ledgers") > 0.0);
    assert!(node.command("verify").1.contains("below write_quorum"));
    bookies.start_again();
    node.await_health("\"ok\"");
    assert!(node.command("verify").0);
    assert_kept(&node, "orders", &offsets);
}
