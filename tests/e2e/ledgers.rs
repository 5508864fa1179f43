//! Our client of BookKeeper, and the journal over it, against real bookies and beside the Java client.

use std::net::TcpListener;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use thetis::{SystemClock, SystemEntropy};
use thetis_bookkeeper::client::{Client, Error, Purpose, Writer};
use thetis_e2e::bookies::{Bookies, Setup};
use thetis_e2e::driver::Driver;
use thetis_e2e::etcd::Etcd;
use thetis_e2e::lossy::{Framing, relay};
use thetis_e2e::repository;
use thetis_e2e::server::free_address;
use thetis_e2e::wait::eventually;
use thetis_meta::record::RecordKind;
use thetis_meta::{Guard, Key, MemoryStore, MetaStore, ScopedStore, Write};
use thetis_types::{
    AttemptId, Durability, Entry, EntryFormat, Epoch, HeadVersion, Offset, StreamId,
};
use thetis_wal::ownership::{Claimant, Identity};
use thetis_wal::{Append, FlushError, LogId, Wal};

use crate::tls::Files;

fn try_connect(url: &str) -> Result<Arc<Client>, Error> {
    let url = url.parse().expect("it is an address");
    Client::connect(&url, Arc::new(SystemClock::default()), Arc::new(SystemEntropy))
}

pub(crate) fn connect(url: &str) -> Arc<Client> {
    try_connect(url).expect("the cluster is there")
}

pub(crate) fn create(client: &Arc<Client>, labels: &[(&str, &str)]) -> Writer {
    client
        .create(client.new_id().expect("there are ids"), Purpose::Begin, labels)
        .expect("there are bookies")
}

fn entries() -> Vec<Bytes> {
    (0..150_u8).map(|number| vec![number; usize::from(number).pow(2)].into()).collect()
}

pub(crate) fn recover_and_read(client: &Arc<Client>, id: i64) -> Result<Vec<Bytes>, Error> {
    let mut ledger = client.recover(client.ledger(id)?)?;
    let ids: Vec<i64> = (0..ledger.entries().expect("it is closed")).collect();
    Ok(client.read(&mut ledger, &ids)?.into_iter().map(|entry| entry.data).collect())
}

/// The ids of all ledgers of the cluster.
pub(crate) fn existing(client: &Client) -> Vec<i64> {
    let exists = |id: &i64| !matches!(client.ledger(*id), Err(Error::NoLedger(_)));
    (0..client.new_id().expect("there are ids")).filter(exists).collect()
}

/// One test, because bookies take seconds to start.
#[test]
#[ignore = "ci: nightly, bookkeeper, etcd"]
fn ledgers_outlast_bookies_and_writers() {
    let mut bookies = Bookies::start(4);
    let client = connect(&bookies.url());
    a_former_owner_is_refused(&client);
    only_our_own_leftovers_are_deleted(&client);
    lost_answers_of_zookeeper_change_nothing(&bookies);
    a_silent_address_is_passed_over(&bookies);
    metadata_may_be_in_etcd(&bookies);
    let copy = a_lost_bookie_is_replaced_and_java_agrees(&mut bookies);
    client.delete(copy).unwrap();
    assert!(!existing(&client).contains(&copy));
    silence_does_not_end_a_ledger(&mut bookies, &client);
}

/// Returns a ledger that the Java client wrote.
fn a_lost_bookie_is_replaced_and_java_agrees(bookies: &mut Bookies) -> i64 {
    let (client, entries) = (connect(&format!("{}?write_quorum=2", bookies.url())), entries());
    let lost = bookies.names[3].clone();
    let mut writers = std::iter::repeat_with(|| create(&client, &[]))
        .filter(|it| it.ledger().ensemble().1.contains(&lost));
    let [mut writer, mut idle] = [(); 2].map(|()| writers.next().expect("there is no end"));
    for writer in [&mut writer, &mut idle] {
        writer.add(&entries[..70], &|_| true).expect("it is not fenced");
    }
    bookies.kill(3);
    assert_eq!(writer.add(&entries[70..], &|_| true).expect("it is not fenced"), 70);
    assert!(!writer.ledger().ensemble().1.contains(&lost));
    // Its recovery needs another bookie, too.
    assert!(
        recover_and_read(&client, idle.ledger().id).expect("two bookies are enough")
            == entries[..70]
    );
    assert!(matches!(idle.add(&entries, &|_| true), Err(Error::Fenced(_))));

    bookies.await_registry();
    let mut java = bookies.java();
    java.arg(repository().join("tests/clients/bookkeeper/Ledgers.java"));
    let mut java = Driver::spawn(java.args([bookies.url(), writer.ledger().id.to_string()]));
    assert_eq!(java.await_word("length"), entries.concat().len().to_string());
    let copy = java.await_word("copy").parse().expect("it is an id");
    java.finish();
    assert!(matches!(writer.add(&entries, &|_| true), Err(Error::Fenced(_))));
    assert!(recover_and_read(&client, copy).expect("it can be read") == entries);
    copy
}

/// The one bookie that answers has nothing of what the two others acknowledged.
fn silence_does_not_end_a_ledger(bookies: &mut Bookies, client: &Arc<Client>) {
    let mut writer = create(client, &[]);
    bookies.kill(0);
    writer.add(&entries(), &|_| true).expect("two are a quorum");
    bookies.start_again();
    [1, 2].into_iter().for_each(|bookie| bookies.kill(bookie));
    let error = recover_and_read(client, writer.ledger().id)
        .expect_err("one bookie cannot tell")
        .to_string();
    assert!(error.contains(&bookies.names[1]), "{error}");
    bookies.start_again();
    assert!(recover_and_read(client, writer.ledger().id).expect("all are back") == entries());
}

/// The first try of every request is made, and not answered.
fn lost_answers_of_zookeeper_change_nothing(bookies: &Bookies) {
    let relay = relay(bookies.zookeeper(), Framing::ZooKeeper, |number| number % 2 == 0);
    a_journal_outlasts_a_fence(&connect(&format!("zk://{relay}/ledgers")));
}

/// The timeout is longer than a test may take.
fn a_silent_address_is_passed_over(bookies: &Bookies) {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let first = silent.local_addr().expect("it is bound");
    let url = format!("zk://{first};{}/ledgers?timeout=600s", bookies.zookeeper());
    let connecting = std::thread::spawn(move || connect(&url));
    eventually("the second address answers", || connecting.is_finished());
    create(&connecting.join().expect("it has connected"), &[]);
}

/// Bookies that are registered by hand. Their ids are long ones, so that they differ from those that ZooKeeper gives.
fn metadata_may_be_in_etcd(bookies: &Bookies) {
    let etcd = Etcd::start();
    let registered = bookies.names.iter().map(|name| format!("available/{name}"));
    for key in registered.chain(["INSTANCEID", "idgen-long/HOB-0000000001"].map(String::from)) {
        etcd.control(&["put", &format!("/ledgers/{key}"), "-"]);
    }
    let client = connect(&format!("etcd://{}/ledgers", etcd.address()));
    let mut writer = create(&client, &[]);
    writer.add(&entries(), &|_| true).expect("it is not fenced");
    assert!(recover_and_read(&client, writer.ledger().id).expect("it can be read") == entries());
    let keys = etcd.control(&["get", "--prefix", "--keys-only", "/ledgers/000/0000/0042/"]);
    assert!(
        keys.split_whitespace()
            .eq(["/ledgers/000/0000/0042/9496", "/ledgers/000/0000/0042/9496/L7297"]),
        "{keys}"
    );
    let relay = relay(etcd.address(), Framing::Grpc, |number| number % 4 == 3);
    a_journal_outlasts_a_fence(&connect(&format!("etcd://{relay}/ledgers")));
}

fn a_journal_outlasts_a_fence(client: &Arc<Client>) {
    let meta = Arc::new(MemoryStore::new(Arc::new(SystemClock::default())));
    let before = client.new_id().expect("there are ids");
    let wal = take_over(client, &meta);
    append(&*wal, 0, "first").expect("it is the owner");
    for id in before..client.new_id().expect("there are ids") {
        assert!(matches!(recover_and_read(client, id), Ok(_) | Err(Error::NoLedger(_))));
    }
    append(&*wal, 1, "second").expect("it is still the owner");
    assert_eq!(take_over(client, &meta).recovered()[0].head.end, Offset(2));
}

/// The metadata and the identity of the next leader of a shard.
pub(crate) fn next_term(meta: &Arc<MemoryStore>) -> (Arc<dyn MetaStore>, Arc<Identity>) {
    let version = meta.write(Write::put(Key::of("term"), "")).expect("it is in memory").done();
    let guard = version.map(|version| Guard { key: Key::of("term"), version });
    let meta: Arc<dyn MetaStore> =
        Arc::new(ScopedStore::new(meta.clone(), Key::of("shard"), guard));
    let clock = Arc::new(SystemClock::default());
    let identity = Identity::new(&meta, clock, Arc::new(SystemEntropy), Claimant::default());
    (meta, identity)
}

/// Opens the journal as the next owner of a shard does.
pub(crate) fn take_over(client: &Arc<Client>, meta: &Arc<MemoryStore>) -> Arc<dyn Wal> {
    let (meta, identity) = next_term(meta);
    thetis_bookkeeper::open(client, meta, &identity, Default::default()).expect("it opens")
}

/// Gives the shard a record of a ledger with the mark 1.
pub(crate) fn record_ledger(meta: &MemoryStore, id: i64, role: &Value) {
    let record = RecordKind { kind: 0x0b01, schema: 1 }
        .seal(json!({"mark": 1, "role": role}).to_string().as_bytes());
    let key = Key::of("shard").word("ledger").number(id.cast_unsigned());
    assert!(meta.write(Write::put(key, record)).is_ok());
}

/// At the weakest level, which must make no difference.
pub(crate) fn append(wal: &dyn Wal, offset: u64, text: &'static str) -> Result<(), FlushError> {
    let entry = &Entry {
        record_count: 1,
        max_timestamp: 0,
        format: EntryFormat::Record,
        payload: text.into(),
    };
    let (version, base_offset) = (HeadVersion(offset + 1), Offset(offset));
    let log = wal.log(LogId(1), StreamId(1));
    let at = log.append(&[Append {
        epoch: Epoch(1),
        version,
        base_offset,
        attempt: AttemptId::NONE,
        entry,
    }]);
    log.wait(at.expect("there is a file"), Durability::Memory)
}

fn a_former_owner_is_refused(client: &Arc<Client>) {
    let meta = Arc::new(MemoryStore::new(Arc::new(SystemClock::default())));
    let first = take_over(client, &meta);
    append(&*first, 0, "first").expect("it is the owner");
    // As BookKeeper's repair does.
    for id in existing(client) {
        recover_and_read(client, id).expect("it can be fenced");
    }
    append(&*first, 1, "first again").expect("it is still the owner");
    let second = take_over(client, &meta);
    append(&*first, 2, "too late").expect_err("the bookies refuse it");
    assert!(first.fault().is_some_and(|fault| fault.is_stopped()));
    append(&*second, 2, "second").expect("it is the owner");
    let _refused = (first.reclaim(), first.close());
    let third = take_over(client, &meta);
    assert_eq!(third.recovered()[0].head.end, Offset(3));
    let read =
        |at| third.log(LogId(1), StreamId(1)).read(Offset(at), Offset(3), 1).expect("it is there");
    assert_eq!([0, 1, 2].map(|at| read(at).remove(0).payload), ["first", "first again", "second"]);
}

/// The rows of the crash table in docs/formats/ledgers.md.
fn only_our_own_leftovers_are_deleted(client: &Arc<Client>) {
    let meta = Arc::new(MemoryStore::new(Arc::new(SystemClock::default())));
    let leave = |mark, role| {
        let id = create(client, &[("thetis-mark", mark)]).ledger().id;
        record_ledger(&meta, id, &role);
        id
    };
    // Another store has the first ones, and the same id in another cluster is what the record of the last one means.
    let others = [existing(client), vec![leave("2", json!("removed"))]].concat();
    let removed = leave("1", json!("removed"));
    let ours =
        [removed, leave("1", json!({"continues": removed})), leave("1", json!({"planned": 0}))];
    take_over(client, &meta).reclaim().expect("BookKeeper is there");
    let left = existing(client);
    assert!(
        others.iter().all(|id| left.contains(id)) && !ours.iter().any(|id| left.contains(id)),
        "{left:?}"
    );
}

/// A cluster that asks for certificates and passwords, and whose bookie is not named by its address.
fn guarded(files: &Files, secure: &str) -> Bookies {
    let write =
        |name: &str, text: &str| std::fs::write(files.path(name), text).expect("it can be written");
    let read = |name: &str| std::fs::read_to_string(files.path(name)).expect("it can be read");
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule required";
    let user = format!("{{ {module} user_bookkeeper=\"secret\"; }};");
    write(
        "jaas",
        &format!(
            "Bookie {user} Server {user} Client {{ {module} username=bookkeeper password=secret; }};"
        ),
    );
    write("right", "\u{feff}bookkeeper:secret\r\n");
    write("wrong", "bookkeeper:guess");
    write("both.pem", &(read("key.pem") + &read("certificate.pem")));
    let [certificate, key, both, jaas] =
        ["certificate.pem", "key.pem", "both.pem", "jaas"].map(|it| files.path(it));
    let port = secure.replace("127.0.0.1:", "");
    let setup = Setup {
        java: vec![
            format!("-Djava.security.auth.login.config={jaas}"),
            "-Dzookeeper.fips-mode=false".into(),
        ],
        zookeeper: format!(
            "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n\
             serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
             secureClientPort={port}\nsecureClientPortAddress=127.0.0.1\n\
             ssl.keyStore.location={both}\nssl.trustStore.location={certificate}"
        ),
        bookie: format!(
            "bookieId=the-only-one\nzkEnableSecurity=true\n\
             bookieAuthProviderFactoryClass=org.apache.bookkeeper.sasl.SASLBookieAuthProviderFactory\n\
             tlsProviderFactoryClass=org.apache.bookkeeper.tls.TLSContextFactory\ntlsProvider=JDK\ntlsClientAuthentication=true\n\
             tlsKeyStoreType=PEM\ntlsKeyStore={key}\ntlsCertificatePath={certificate}\n\
             tlsTrustStoreType=PEM\ntlsTrustStore={certificate}"
        ),
        ..Setup::default()
    };
    Bookies::start_with(1, setup)
}

#[test]
#[ignore = "ci: bookkeeper"]
fn certificates_and_passwords_are_shown_and_checked() {
    let (files, stranger, secure) =
        (Files::naming(&["127.0.0.1"]), Files::naming(&["127.0.0.1"]), free_address());
    let mut bookies = guarded(&files, &secure);
    let [certificate, key, right, wrong] =
        ["certificate.pem", "key.pem", "right", "wrong"].map(|it| files.path(it));
    let logins = format!("ensemble=1&timeout=60s&login_file={right}&zookeeper_login_file={right}");
    let url = format!(
        "zk://{secure}/ledgers?{logins}&tls=all&ca={certificate}&certificate={certificate}&key={key}"
    );
    // On a busy machine, a JVM's first TLS handshake can take longer than the client waits for it.
    let client = try_connect(&url).unwrap_or_else(|_| connect(&url));
    let mut writer = create(&client, &[]);
    writer.add(&entries(), &|_| false).unwrap();
    assert!(recover_and_read(&client, writer.ledger().id).unwrap() == entries());
    for (options, said) in [
        (format!("{logins}&login_file={wrong}&timeout=4s"), "of login_file"),
        (format!("{logins}&zookeeper_login_file={wrong}"), "of zookeeper_login_file"),
        (format!("ensemble=1&zookeeper_login_file={right}"), "check login_file"),
        ("ensemble=1".to_owned(), "check zookeeper_login_file"),
        (format!("{logins}&tls=bookies&ca={certificate}"), "bookie the-only-one"),
        (
            format!("{logins}&tls=bookies&ca={}", stranger.path("certificate.pem")),
            "peer certificate",
        ),
    ] {
        let error = try_connect(&format!("{}?{options}", bookies.url()))
            .err()
            .expect("it is refused")
            .to_string();
        assert!(error.contains(said) && !error.contains("secret"), "{options}: {error}");
    }

    // The bookie gets a certificate that the client trusts only since it has connected.
    let trusted = files.path("trusted.pem");
    std::fs::copy(&certificate, &trusted).unwrap();
    let options = format!("{logins}&tls=bookies&ca={trusted}&certificate={certificate}&key={key}");
    let client = connect(&format!("{}?{options}", bookies.url()));
    let [renewed, its_key] = ["certificate.pem", "key.pem"].map(|it| stranger.path(it));
    std::fs::copy(&renewed, &trusted).unwrap();
    bookies.restart_with(0, &format!("tlsKeyStore={its_key}\ntlsCertificatePath={renewed}"));
    eventually("the new CA is used", || recover_and_read(&client, writer.ledger().id));
}
