//! Apache Kafka's own programs: Streams and Connect with exactly-once on Thetis, and what ordinary clients carry from one
//! to the other.

use std::fmt::Write as _;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use thetis_e2e::apache::{Apache, Java};
use thetis_e2e::driver::Driver;
use thetis_e2e::seed::{Dice, process_seed};
use thetis_e2e::server::{Server, Stop, free_address};
use thetis_e2e::wait::eventually;
use thetis_e2e::{say, skip};

const KILLS: usize = 2;
/// When a kill comes, milliseconds after there was something to do.
const KILL_MS: std::ops::Range<u64> = 50..700;
const READ_COMMITTED: &str = r#"{"isolation.level": "read_committed"}"#;

/// Our programs in Java, or a word why they are left out.
fn programs() -> Option<Java> {
    Java::find().inspect(Java::compile).inspect_err(|why| skip(why)).ok()
}

fn records(server: &Server, act: &str, topic: &str, more: &[&str]) -> Driver {
    let arguments = [act, "--bootstrap", server.bootstrap(), "--topic", topic];
    Driver::python("records.py", &[&arguments, more].concat())
}

/// The moment is the experiment: there is nothing to wait for.
fn kill_after_a_while(server: &mut Server, dice: &mut Dice) {
    std::thread::sleep(Duration::from_millis(dice.between(KILL_MS.start, KILL_MS.end)));
    server.restart(Stop::Kill);
}

#[test]
#[ignore = "ci: java"]
fn streams_count_each_word_once() {
    const LINES: usize = 100;
    const WORDS: [&str; 4] = ["stream", "table", "topic", "log"];
    let Some(java) = programs() else { return };
    let mut server = Server::builder().start();
    let mut connection = server.connect();
    connection.create_topic("lines", 2, &[]);
    connection.create_topic("counts", 1, &[]);
    let mut program = java.program("WordCount");
    let program = Driver::spawn(program.arg(server.bootstrap()).arg(java.home().join("state")));
    let mut dice = Dice::new(process_seed());
    for round in 0..=KILLS {
        let mut writer =
            records(&server, "produce", "lines", &["--partition", &(round % 2).to_string()]);
        let line = hexadecimal(WORDS.join(" ").as_bytes());
        (0..LINES).for_each(|_| writer.send(&json!({ "value": line }).to_string()));
        writer.finish();
        if round < KILLS {
            kill_after_a_while(&mut server, &mut dice);
        }
    }
    let lines = (KILLS + 1) * LINES;
    let all = (lines * WORDS.len()).to_string();
    let settings = r#"{"isolation_level": "read_committed"}"#;
    records(&server, "follow", "counts", &["--count", &all, "--settings", settings]).finish();
    program.finish();
    let counts =
        records(&server, "consume", "counts", &["--settings", READ_COMMITTED]).finish_json();
    for word in WORDS {
        let key = json!(hexadecimal(word.as_bytes()));
        let of_word = counts.iter().filter(|record| record["key"] == key);
        let found: Vec<&Value> = of_word.map(|record| &record["value"]).collect();
        let expected: Vec<Value> =
            (1..=lines).map(|count| json!(format!("{count:016x}"))).collect();
        assert!(found.iter().copied().eq(&expected), "{word} was not counted once each: {found:?}");
    }
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("a string can be written to");
        text
    })
}

/// The settings of a Connect worker.
fn worker(server: &Server, rest: &str) -> String {
    let mut settings =
        format!("bootstrap.servers={}\nlisteners=http://{rest}\n", server.bootstrap());
    for (topic, partitions) in [("config", ""), ("offset", "1"), ("status", "1")] {
        let name = format!("{topic}.storage");
        write!(settings, "{name}.topic=connect-{topic}\n{name}.replication.factor=1\n")
            .expect("a string");
        if !partitions.is_empty() {
            writeln!(settings, "{name}.partitions={partitions}").expect("a string");
        }
    }
    settings
        + "group.id=connect
exactly.once.source.support=enabled
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
plugin.discovery=service_load
metadata.recovery.strategy=none
"
}

/// Asks a worker about its connectors; `None` unless it succeeds, which it does not during a rebalance.
fn call(rest: &str, method: &str, path: &str, body: &Value) -> Option<String> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let request = format!(
        "{method} /connectors{path} HTTP/1.1\r\nhost: {rest}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut answer = String::new();
    let mut socket = TcpStream::connect(rest).expect("the worker listens");
    socket.write_all(request.as_bytes()).expect("a request can be sent");
    socket.read_to_string(&mut answer).expect("the answer is text, and ends");
    if !answer.starts_with("HTTP/1.1 20") {
        say(&format!("  {method} {path}: {}", answer.lines().last().unwrap_or_default()));
        return None;
    }
    Some(answer)
}

fn insist(rest: &str, method: &str, path: &str, body: &Value) -> String {
    eventually(&format!("{method} {path} succeeds"), || call(rest, method, path, body))
}

/// Makes or changes a connector.
fn connector(rest: &str, name: &str, settings: &Value) {
    insist(rest, "PUT", &format!("/{name}/config"), settings);
}

/// Waits until the sink has written a line. A failed task fails the test, but for a race in Apache Kafka's producer:
///
/// 1. its sender thread finds that no batch is waiting, and loses the processor;
/// 2. the source task sends its records and commits;
/// 3. the sender thread sends the commit first, which every server must refuse.
fn await_copy(rest: &str, to: &Path, line: &str) {
    eventually(&format!("{line:?} is copied"), || {
        let status = call(rest, "GET", "?expand=status", &Value::Null)?;
        if status.contains("FAILED") {
            assert!(status.contains("InvalidTxnStateException"), "{status}");
            say("  the source task has committed too early, and is restarted");
            call(rest, "POST", "/from/restart?includeTasks=true&onlyFailed=true", &Value::Null);
        }
        fs::read_to_string(to).ok()?.lines().any(|copied| copied == line).then_some(())
    });
}

/// Sets an offset of the source, sets and deletes that of the sink, which then begins again.
fn change_offsets(rest: &str, from: &Path, to: &Path) {
    let of_sink = json!({"kafka_topic": "lines", "kafka_partition": 0});
    for (name, partition, offset, shown) in [
        ("from", &json!({"file": from}), json!({"next": 7}), r#"{"next":7}"#),
        ("to", &of_sink, json!({"kafka_offset": 5}), r#"{"kafka_offset":5}"#),
        ("to", &of_sink, Value::Null, r#"{"offsets":[]}"#),
    ] {
        insist(rest, "PUT", &format!("/{name}/stop"), &Value::Null);
        let path = format!("/{name}/offsets");
        insist(
            rest,
            "PATCH",
            &path,
            &json!({"offsets": [{"partition": partition, "offset": offset}]}),
        );
        let offsets = insist(rest, "GET", &path, &Value::Null);
        assert!(offsets.contains(shown), "{offsets}");
    }
    fs::remove_file(to).expect("the sink has written it");
    insist(rest, "PUT", "/to/resume", &Value::Null);
    await_copy(rest, to, "0 0");
}

#[test]
#[ignore = "ci: java"]
fn connect_copies_each_line_once() {
    const LINES: usize = 200;
    let Some(java) = programs() else { return };
    let mut server = Server::builder().start();
    let mut connection = server.connect();
    connection.create_topic("lines", 1, &[]);
    let rest = free_address();
    let [settings, from, to] = ["worker.properties", "from", "to"].map(|it| java.home().join(it));
    fs::write(&settings, worker(&server, &rest)).expect("the directory can be written to");
    fs::write(&from, "").expect("the directory can be written to");
    let mut program = java.program("org.apache.kafka.connect.cli.ConnectDistributed");
    let mut program = Driver::spawn(program.arg(&settings));
    program.await_word("INFO Kafka Connect started");
    connector(
        &rest,
        "from",
        &json!({"connector.class": "Lines$Source", "file": from, "topic": "lines"}),
    );
    connector(
        &rest,
        "to",
        &json!({"connector.class": "Lines$Sink", "file": to, "topics": "lines",
            "consumer.override.isolation.level": "read_committed"}),
    );

    let mut dice = Dice::new(process_seed());
    let mut expected = Vec::new();
    for round in 0..=KILLS {
        expected.extend((0..LINES).map(|line| format!("{round} {line}")));
        // Whole lines only, in one step.
        let next = from.with_extension("next");
        fs::write(&next, expected.join("\n") + "\n").expect("the directory can be written to");
        fs::rename(&next, &from).expect("a file can be renamed");
        if round < KILLS {
            kill_after_a_while(&mut server, &mut dice);
        }
    }
    await_copy(&rest, &to, expected.last().expect("there are lines"));
    change_offsets(&rest, &from, &to);
    drop(program);
    let read = records(&server, "consume", "lines", &["--settings", READ_COMMITTED]).finish_json();
    let found: Vec<&Value> = read.iter().map(|record| &record["value"]).collect();
    let expected: Vec<Value> =
        expected.iter().map(|it| json!(hexadecimal(it.as_bytes()))).collect();
    assert!(found.iter().copied().eq(&expected), "not each line once and in order: {found:?}");
}

/// Topics with settings and records, users, and offsets of groups: from Thetis to Apache Kafka and from there to another
/// Thetis.
#[test]
#[ignore = "ci: java"]
fn all_is_carried_both_ways() {
    let apache = match Apache::start() {
        Ok(apache) => apache,
        Err(why) => return skip(&why),
    };
    let [from, to] = [(); 2].map(|()| Server::builder().start());
    let path = [from.bootstrap(), &apache.address, to.bootstrap()];
    let found = Driver::python("carry.py", &path).finish_json();
    assert_eq!(found.len(), path.len(), "a line for each server");
    let expected = json!({
        "records": found[0]["records"],
        "topics": {
            "orders": {"cleanup.policy": "compact", "max.message.bytes": "2000000", "partitions": 3},
            "visits": {"partitions": 1, "retention.ms": "-1"},
        },
        "offsets": {"billing": {"orders 0": 4, "orders 1": 10}, "reports": {"visits 0": 7}},
        "users": {"alice": {"SCRAM_SHA_256": 4096, "SCRAM_SHA_512": 8192}},
    });
    assert_eq!(found, [(); 3].map(|()| expected.clone()));
}
