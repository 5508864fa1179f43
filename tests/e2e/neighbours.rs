//! A busy topic that keeps little, and beside it ten others of different kinds, for as long as one likes: the journal
//! takes no more than three times what is kept and ten of its files, and no request is refused. A measurement and no
//! test, so the suite leaves it out; `cargo xtask experiment soak` runs it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use thetis_e2e::builder::Listener::Text;
use thetis_e2e::say;
use thetis_e2e::seed::unique;
use thetis_e2e::server::Server;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::codec::Writer;
use thetis_e2e::wire::requests::{EARLIEST, FetchLimits, fetch_body, read_fetched};
use thetis_e2e::wire::{Connection, api, code};

use crate::experiment::option;
use crate::text::Client;

/// Without `--times`.
const MINUTES: u64 = 60;
/// The size of journal files by default.
const FILE_BYTES: u64 = 64 << 20;
/// Of them, how many the journal may take besides three times what is kept.
const FILES_MAX: u64 = 10;

/// The busy topic: batches of so many bytes at this pace make 20 MB/s.
const BUSY_BATCH_BYTES: usize = 400_000;
const BUSY_PACE: Duration = Duration::from_millis(20);
const BUSY_KEEPS: u64 = 20_000_000;

/// What all of them share.
struct Load {
    server: Server,
    is_over: AtomicBool,
    /// Bytes that topics keep, by what they were told to keep and what was written.
    kept_bytes: AtomicU64,
}

impl Load {
    fn connect(&self) -> Connection {
        self.server.connect()
    }

    /// Makes a topic that keeps everything, unless `configs` say otherwise.
    fn topic(&self, kind: &str, configs: &[(&str, &str)]) -> (Connection, String) {
        let (mut connection, topic) = (self.connect(), unique(kind));
        connection.create_topic(&topic, 1, configs);
        (connection, topic)
    }

    /// Does `act` at this pace until the end.
    #[expect(clippy::disallowed_methods, reason = "a load has a pace")]
    fn repeat(&self, pace: Duration, mut act: impl FnMut(u64)) {
        let begun = Instant::now();
        let mut count = 0;
        while !self.is_over.load(Ordering::Relaxed) {
            act(count);
            count += 1;
            let due = pace * u32::try_from(count).expect("a few million times");
            thread::sleep(due.saturating_sub(begun.elapsed()).min(pace));
        }
    }

    /// Notes that `bytes` more are kept.
    fn keeps(&self, bytes: usize) {
        self.kept_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Produces one record of `bytes` bytes; returns the bytes of its batch.
fn produce(connection: &mut Connection, topic: &str, key: Option<&str>, bytes: usize) -> usize {
    produce_as(connection, topic, key, bytes, Producer::ANONYMOUS)
}

fn produce_as(
    connection: &mut Connection,
    topic: &str,
    key: Option<&str>,
    bytes: usize,
    producer: Producer,
) -> usize {
    let key = key.map(|key| key.as_bytes().to_vec());
    let record = Record { timestamp: batch::now_ms(), key, value: Some(vec![b'x'; bytes]) };
    let batch = batch::encode(&[record], Codec::None, producer);
    let produced = connection.produce(topic, 0, &batch).expect("Produce is answered");
    assert_eq!(produced.code, code::NONE, "a record for {topic} was refused");
    batch.len()
}

fn busy(load: &Load) {
    let keeps = BUSY_KEEPS.to_string();
    let (mut connection, topic) = load.topic("busy", &[("retention.bytes", &keeps)]);
    load.kept_bytes.fetch_add(BUSY_KEEPS, Ordering::Relaxed);
    thread::scope(|scope| {
        scope.spawn(|| slow_reader(load, &topic));
        load.repeat(BUSY_PACE, |_| {
            produce(&mut connection, &topic, None, BUSY_BATCH_BYTES);
        });
    });
}

/// Reads the busy topic from its beginning and takes each answer long after it was made, when the records are gone.
fn slow_reader(load: &Load, topic: &str) {
    let mut connection = load.connect();
    let limits = FetchLimits { bytes_max: 10 << 20, ..FetchLimits::NOW };
    load.repeat(Duration::from_secs(15), |_| {
        let start = connection.list_offset(topic, 0, EARLIEST).offset;
        let body = fetch_body(topic, &[(0, start)], limits);
        connection.send(api::FETCH, 11, &body).expect("a request can be sent");
        thread::sleep(Duration::from_secs(10));
        let (_, mut answer) = connection.receive().expect("Fetch is answered");
        let fetched = read_fetched(&mut answer).remove(0).code;
        assert!([code::NONE, code::OFFSET_OUT_OF_RANGE].contains(&fetched), "Fetch got {fetched}");
    });
}

/// One record a second, kept for ever.
fn kept(load: &Load) {
    let (mut connection, topic) = load.topic("kept", &[]);
    load.repeat(Duration::from_secs(1), |_| {
        load.keeps(produce(&mut connection, &topic, None, 1_000));
    });
}

/// A group that commits its offset once a second.
fn group(load: &Load) {
    let (mut connection, topic) = load.topic("read", &[]);
    let group = unique("group");
    connection.find_coordinator(&group);
    load.repeat(Duration::from_secs(1), |count| {
        let offset = i64::try_from(count).expect("a few thousand");
        let mut body = Writer::new();
        body.string(Some(&group)).i32(-1).string(Some("")).i64(-1).count(1).string(Some(&topic));
        body.count(1).i32(0).i64(offset).string(Some(""));
        let mut answer = connection.call(8, 2, &body).expect("OffsetCommit is answered");
        answer.count();
        answer.string();
        answer.count();
        answer.i32();
        assert_eq!(answer.i16(), code::NONE, "a commit of {group} was refused");
        load.keeps(200);
    });
}

/// A text client that writes, reads and acknowledges.
fn text_cursor(load: &Load) {
    let mut client = Client::connect(&load.server);
    let topic = unique("text");
    assert_eq!(client.ask(&format!("REGISTER {topic}")), "OK");
    assert_eq!(client.ask(&format!("CURSOR {topic} reader")), "OK 0");
    load.repeat(Duration::from_millis(500), |count| {
        assert_eq!(client.ask(&format!("PUT {topic} {}", "x".repeat(500))), "OK");
        let end = count + 1;
        assert_eq!(client.ask(&format!("ACK {topic} reader {end}")), format!("OK {end}"));
        load.keeps(1_000);
    });
}

/// A changelog: a hundred keys, written again and again.
fn compacted(load: &Load) {
    let (mut connection, topic) = load.topic("compacted", &[("cleanup.policy", "compact")]);
    load.repeat(Duration::from_millis(100), |count| {
        let key = format!("key {}", count % 100);
        load.keeps(produce(&mut connection, &topic, Some(&key), 1_000));
    });
}

/// Keeps its records for a minute.
fn kept_for_a_minute(load: &Load) {
    let (mut connection, topic) = load.topic("minute", &[("retention.ms", "60000")]);
    load.repeat(Duration::from_millis(100), |count| {
        let bytes = produce(&mut connection, &topic, None, 20_000);
        if count < 600 {
            load.keeps(bytes);
        }
    });
}

fn idempotent(load: &Load) {
    let (mut connection, topic) = load.topic("idempotent", &[("retention.bytes", "1000000")]);
    let (id, epoch) = connection.init_producer().expect("InitProducerId is answered");
    load.keeps(1_000_000);
    load.repeat(Duration::from_millis(50), |count| {
        let sequence = i32::try_from(count).expect("a few hundred thousand");
        produce_as(&mut connection, &topic, None, 2_000, Producer { id, epoch, sequence });
    });
}

/// Copied to objects; the journal need not keep it.
fn with_objects(load: &Load) {
    let configs = [("thetis.profile", "WAL_ASYNC_OBJECT"), ("retention.bytes", "50000000")];
    let (mut connection, topic) = load.topic("objects", &configs);
    load.keeps(50_000_000);
    load.repeat(Duration::from_millis(200), |_| {
        produce(&mut connection, &topic, None, 100_000);
    });
}

/// Large records now and then.
fn large(load: &Load) {
    let configs = [("max.message.bytes", "20000000"), ("retention.bytes", "60000000")];
    let (mut connection, topic) = load.topic("large", &configs);
    load.keeps(60_000_000);
    load.repeat(Duration::from_secs(10), |_| {
        produce(&mut connection, &topic, None, 12_000_000);
    });
}

/// Topics that live for a few seconds.
fn short_lived(load: &Load) {
    load.repeat(Duration::from_secs(3), |_| {
        let (mut connection, topic) = load.topic("short", &[]);
        for _ in 0..20 {
            produce(&mut connection, &topic, None, 5_000);
        }
        connection.delete_topic(&topic);
    });
}

#[test]
#[ignore = "a measurement: cargo xtask experiment soak"]
fn a_busy_topic_takes_what_it_keeps_beside_all_kinds_of_others() {
    let minutes = option("times").unwrap_or(MINUTES);
    let objects = tempfile::tempdir().expect("a temporary directory can be made");
    let flags = [format!("--objects=file://{}", objects.path().display())];
    let server = Server::builder().listen(&[Text]).flags(flags).start();
    let journal = server.data().expect("our own server has a directory").join("journal");
    let load = Load { server, is_over: AtomicBool::new(false), kept_bytes: AtomicU64::new(0) };
    let neighbours = [
        busy,
        kept,
        group,
        text_cursor,
        compacted,
        kept_for_a_minute,
        idempotent,
        with_objects,
        large,
        short_lived,
    ];
    thread::scope(|scope| {
        let threads = neighbours.map(|run| start(scope, &load, run));
        let watched = (0..minutes * 60).all(|second| {
            thread::sleep(Duration::from_secs(1));
            !threads.iter().any(thread::ScopedJoinHandle::is_finished)
                && is_within_bounds(&load, &journal, second)
        });
        load.is_over.store(true, Ordering::Relaxed);
        assert!(watched, "see above: a request was refused, or the journal takes too much");
    });
    say("  within bounds, and nothing was refused");
}

fn start<'scope>(
    scope: &'scope Scope<'scope, '_>,
    load: &'scope Load,
    run: fn(&Load),
) -> thread::ScopedJoinHandle<'scope, ()> {
    scope.spawn(move || run(load))
}

/// Compares what the journal takes with what is kept, and says so once a minute and when it is too much.
fn is_within_bounds(load: &Load, journal: &Path, second: u64) -> bool {
    let (bytes, removed_bytes) = taken(journal, load.server.process());
    let kept_bytes = load.kept_bytes.load(Ordering::Relaxed);
    let bytes_max = 3 * kept_bytes + FILES_MAX * FILE_BYTES;
    let is_within = bytes + removed_bytes <= bytes_max;
    if !is_within || second % 60 == 59 {
        let megabytes = |bytes: u64| bytes / 1_000_000;
        say(&format!(
            "  second {}: {} MB in journal files, {} MB in removed ones that are open, {} MB are kept, {} MB allowed",
            second + 1,
            megabytes(bytes),
            megabytes(removed_bytes),
            megabytes(kept_bytes),
            megabytes(bytes_max),
        ));
    }
    is_within
}

/// Bytes on the disk of the files in `journal`, and of those that were removed from it and that `process` still holds
/// open or mapped.
fn taken(journal: &Path, process: u32) -> (u64, u64) {
    let entries = fs::read_dir(journal).expect("the journal's directory can be listed");
    // A file may go between the listing and the look at it.
    let bytes = entries.flatten().filter_map(|entry| entry.metadata().ok());
    let bytes = bytes.map(|metadata| metadata.blocks() * 512).sum();
    let process = PathBuf::from(format!("/proc/{process}"));
    let mut removed = BTreeMap::new();
    for links in ["fd", "map_files"] {
        for link in fs::read_dir(process.join(links)).into_iter().flatten().flatten() {
            let target = fs::read_link(link.path()).unwrap_or_default();
            let is_removed = target.to_string_lossy().ends_with("(deleted)");
            if is_removed
                && target.starts_with(journal)
                && let Ok(metadata) = fs::metadata(link.path())
            {
                removed.insert(metadata.ino(), metadata.blocks() * 512);
            }
        }
    }
    (bytes, removed.values().sum())
}
