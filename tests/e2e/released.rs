//! Data of earlier releases opens whole with the program and the library of today. Each archive in
//! `tests/released/` was written by the release that it is named after, which was killed in the middle; the README there
//! says how.

mod protocols;

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use thetis::walrus::{ReadConsistency, WalIndex, Walrus};
use thetis::{AttemptId, Durability, Fate, Offset, OffsetRange, Options, Saves, Thetis};
use thetis_e2e::builder::Listener::Text;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{self, Server, Stop};
use thetis_e2e::wait::{eventually, such_that};
use thetis_e2e::wire::code;
use thetis_e2e::wire::requests::{LATEST, Produced};
use thetis_e2e::{repository, say};

/// The releases whose data is kept.
const RELEASES: &[&str] = &["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0"];

/// The archives grow older than the default.
const KEEP_OFFSETS: &str = "--group-offsets-retention=36500d";

/// Topics that are named as their profile.
const PROFILES: [&str; 5] = [
    "WAL_ONLY",
    "WAL_ASYNC_OBJECT",
    "WAL_SYNC_OBJECT",
    "OBJECT_WAL_SYNC_OBJECT",
    "OBJECT_WAL_ASYNC_OBJECT",
];

/// Puts the directories of an archive into `place`.
fn unpack(name: &str, place: &Path) {
    say(&format!("  data of {name}"));
    let archive = repository().join(format!("tests/released/{name}.tar.gz"));
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(place).status();
    assert!(status.expect("tar is installed").success(), "the archive cannot be unpacked");
}

fn verify(data: &Path, objects: &str) {
    let output =
        server::run("verify").arg("--data").arg(data).args(["--objects", objects]).output();
    let output = output.expect("the program can be started");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "verify: {}\n{said}", output.status);
}

/// Records of every profile and codec, settings, groups, producers, cursors and queues: all that was acknowledged is
/// there, once and in order, and goes on, after a second opening and a kill too.
#[test]
#[ignore = "ci: slow"]
fn a_node_opens_whole() {
    for release in RELEASES {
        node(release);
    }
}

fn node(release: &str) {
    let flags =
        ["--upkeep-interval=200ms", "--group-rebalance-delay=0s", "--topic-retention=forever"];
    let mut server = Server::builder().listen(&[Text]).flags(flags).flags([KEEP_OFFSETS]).build();
    let data = server.data().expect("our own server has a directory");
    let home = data.parent().expect("the data directory is in another");
    unpack(release, home);
    let objects = format!("file://{}", home.join("objects").display());
    verify(&data, &objects);
    server.add_flags(["--objects", &objects]);
    server.start_again();
    let acknowledged = data.with_file_name("acknowledged.json").display().to_string();
    let mut was_killed = false;
    for (round, stop) in [("0", Stop::Term), ("1", Stop::Kill), ("2", Stop::Term)] {
        // The kill may have left unacknowledged records, which consumers see once they are uploaded.
        eventually("the end of WAL_SYNC_OBJECT stands still", || {
            such_that(unuploaded(&server, "WAL_SYNC_OBJECT"), |is_behind| !is_behind)
        });
        for profile in PROFILES {
            repeat_last_batch(&server, profile);
        }
        let places = ["check", "--bootstrap", server.bootstrap(), "--text", server.text()];
        let mut wanted = vec!["--acknowledged", &acknowledged, "--round", round];
        wanted.extend(was_killed.then_some("--after-kill"));
        Driver::python("released.py", &[&places[..], &wanted[..]].concat()).finish();
        was_killed = matches!(stop, Stop::Kill);
        server.stop(stop);
        verify(&data, &objects);
        server.start_again();
    }
}

/// Whether the log goes on beyond the high watermark. Only a fetch beyond the log's end is refused.
fn unuploaded(server: &Server, topic: &str) -> bool {
    let mut connection = server.connect();
    (0..2).any(|partition| {
        let end = connection.list_offset(topic, partition, LATEST).offset;
        connection.fetch_now(topic, partition, end + 1).code == code::NONE
    })
}

/// A producer whose answer was lost sends its batch again: it is known, and not stored twice.
fn repeat_last_batch(server: &Server, topic: &str) {
    let mut connection = server.connect();
    let end = connection.list_offset(topic, 0, LATEST).offset;
    let fetched = connection.fetch_now(topic, 0, end - 1);
    let last = fetched.batches.last().expect("a topic has records");
    assert!(last.producer.id >= 0, "the batch has no producer");
    // A client leaves the offset and the epoch to the server.
    let bytes = [&[0; 8], &last.bytes[8..12], &[0xff; 4], &last.bytes[16..]].concat();
    let again = connection.produce(topic, 0, &bytes).expect("Produce is answered");
    assert_eq!(again, Produced { code: code::NONE, base_offset: last.base_offset }, "{topic}");
    assert_eq!(connection.list_offset(topic, 0, LATEST).offset, end, "{topic} has it twice");
}

/// The machine of the release is lost, and its bucket has all that was acknowledged in objects.
#[test]
fn a_bucket_recovers() {
    for release in RELEASES {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        unpack(release, home.path());
        let objects = format!("file://{}", home.path().join("objects").display());
        let mut recover = server::run("recover");
        recover.args(["--json", "--from", &objects, "--data"]).arg(home.path().join("again"));
        let output = recover.output().expect("the program can be started");
        let rows: Vec<Value> = String::from_utf8_lossy(&output.stdout)
            .lines()
            .map(|line| serde_json::from_str(line).expect("a line is JSON"))
            .collect();
        // The topic `changed` was in the journal alone for a time. That is a gap if objects follow.
        let has_gap = |row: &Value| row["lost"].as_array().is_some_and(|lost| !lost.is_empty());
        let code = if rows.iter().any(has_gap) { 3 } else { 0 };
        assert_eq!(output.status.code(), Some(code), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(rows.iter().all(|row| !has_gap(row) || row["topic"] == "changed"), "{rows:?}");
        let acknowledged = &acknowledged(home.path())["topics"];
        for topic in
            ["OBJECT_WAL_SYNC_OBJECT", "OBJECT_WAL_ASYNC_OBJECT", "WAL_SYNC_OBJECT", "merged"]
        {
            let partitions = acknowledged[topic].as_array().expect("it was written");
            for (partition, said) in partitions.iter().enumerate() {
                let is_it = |row: &&Value| row["topic"] == topic && row["partition"] == partition;
                let row = rows.iter().find(is_it).expect("it is made again");
                assert_eq!((&row["start"], &row["lost"]), (&said[0], &Value::Array(Vec::new())));
                assert!(row["end"].as_u64() >= said[1].as_u64(), "{row} lacks some of {said}");
            }
        }
    }
}

/// The list of what the release acknowledged.
fn acknowledged(home: &Path) -> Value {
    let list = std::fs::read(home.join("acknowledged.json")).expect("an archive has the list");
    serde_json::from_slice(&list).expect("it is JSON")
}

/// The library's own directories: streams, readers, attempts, stores by key, and `thetis::walrus`.
#[test]
fn directories_of_programs_open_whole() {
    for release in RELEASES {
        programs(release);
    }
}

fn programs(release: &str) {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    unpack(release, home.path());
    let acknowledged = acknowledged(home.path());
    let said = &acknowledged["library"];
    for round in 0..2 {
        streams(&home.path().join("library"), said, round).expect("the directory opens whole");
        for key in ["Shop/1", "shop/1"] {
            let thetis = Thetis::open_keyed(home.path().join("keyed"), key).expect("it opens");
            let orders = thetis.stream("orders").expect("it is there");
            let first =
                orders.read(Offset(0)).expect("it can be read").next().expect("it is there");
            assert_eq!(first.expect("it is whole").value, key);
        }
        walrus(&home.path().join("walrus"), round).expect("the instances open whole");
    }
    // Its directory is named by the environment alone.
    let test = std::env::current_exe().expect("a process knows its own path");
    let mut index = Command::new(test);
    index.args(["--ignored", "--exact", "released::positions"]);
    let status = index.env("WALRUS_DATA_DIR", home.path().join("walrus")).status();
    assert!(status.expect("the test can be started").success(), "the index has another position");
}

#[test]
#[ignore = "run by directories_of_programs_open_whole"]
fn positions() {
    let index = WalIndex::new("positions").expect("the index opens");
    let position = index.get("orders").expect("it has the key");
    assert_eq!((position.cur_block_idx, position.cur_block_offset), (3, 500));
}

/// Everything in the streams, and one more record; each round reads one more with the strict reader.
fn streams(directory: &Path, said: &Value, round: u64) -> Result<(), thetis::Error> {
    let number = |name: &str, at: usize| said[name][at].as_u64().expect("the writer said it");
    let (thetis, _) = Thetis::open_with(directory, Options::default())?;
    assert_eq!(thetis.names(), ["disk", "os", "relaxed", "sealed", "strict", "trimmed"]);
    for name in thetis.names() {
        let stream = thetis.stream(&name)?;
        let (start, end, wanted) = match said.get(&name) {
            Some(_) => (number(&name, 0), number(&name, 1), Some(number(&name, 2))),
            // The kill came while it was written.
            None => (0, number(&format!("{name}.end"), 0), None),
        };
        assert_eq!(stream.start(), Offset(start), "{name}");
        let mut times: u64 = 0;
        let mut next = stream.start();
        for record in stream.read(next)? {
            let record = record?;
            let value = format!("{name} {}", next.0);
            assert_eq!((record.offset, &record.value[..]), (next, value.as_bytes()), "{name}");
            if next.0 < end {
                times = times.wrapping_mul(31).wrapping_add(record.timestamp_ms.cast_unsigned());
            }
            next = next.plus(1);
        }
        assert!(next.0 >= end, "{name} ends at {next}, not at {end} or behind");
        assert!(wanted.is_none_or(|wanted| wanted == times), "{name} has other timestamps");
        assert_eq!(stream.append(format!("{name} {}", next.0)).is_ok(), name != "sealed");
    }

    let strict = thetis.stream("strict")?;
    assert!(strict.is_trimmed_when_read());
    assert_eq!(thetis.stream("sealed")?.durability(), Durability::Os);
    let attempt = AttemptId { since: Offset(number("attempt", 0)), nonce: number("attempt", 1) };
    let range = OffsetRange::at(Offset(300), 1);
    assert_eq!(strict.recover_append(attempt)?, Fate::Committed(range));
    assert_eq!(strict.reader("report")?.position().0, number("strict.report", 0));
    let billing = strict.reader("billing")?.read_next()?.expect("it has not read all");
    assert_eq!(billing.offset.0, number("strict.billing", 0) + round);
    // After the kill it begins where it was saved.
    let slow = thetis.stream("relaxed")?.reader_with("slow", Saves::Each)?;
    assert_eq!(slow.position().0, number("relaxed.slow", 1));
    assert!(slow.position().0 >= 150, "more than 100 records are read again: {}", slow.position());
    thetis.close()
}

/// Cursors go on: the strict one exactly, the relaxed one at most ten entries before.
fn walrus(directory: &Path, round: u64) -> std::io::Result<()> {
    for (key, mode, repeated) in [
        ("strict", ReadConsistency::StrictlyAtOnce, 0),
        ("relaxed", ReadConsistency::AtLeastOnce { persist_every: 10 }, 10),
    ] {
        let builder = Walrus::builder().data_dir(directory.into()).key(key);
        let walrus = builder.consistency(mode).build()?;
        assert_eq!(walrus.list_topics(), ["orders"]);
        let end = 40 + round;
        let next = end - walrus.get_topic_entry_count("orders");
        assert!((25 + round - repeated..=25 + round).contains(&next), "{key} goes on at {next}");
        // All that was not consumed is there, and perhaps some of what was.
        let kept = walrus.batch_read_for_topic("orders", 1 << 20, false, Some(0))?;
        let first = end - kept.len() as u64;
        assert!(first <= next, "{key} begins at {first}, and was read up to {next}");
        for (entry, number) in kept.iter().zip(first..) {
            assert_eq!(entry.data, format!("orders {number}").as_bytes(), "{key}");
        }
        let read = walrus.read_next("orders", true)?.expect("not all was read");
        assert_eq!(read.data, format!("orders {next}").into_bytes());
        walrus.append_for_topic("orders", format!("orders {end}").as_bytes())?;
    }
    Ok(())
}
