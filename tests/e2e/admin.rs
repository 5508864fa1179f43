//! What operators ask over HTTP, as raw bytes.

use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};
use thetis_e2e::api::{figure, get};
use thetis_e2e::builder::Listener::Admin;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, free_address, serve};
use thetis_e2e::wait::eventually;
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::{Connection, code};

#[test]
fn health_and_metrics_follow_what_happens() {
    let mut server = Server::builder().listen(&[Admin]).start();
    assert_eq!(get(server.admin(), "/health"), (200, r#"{"status":"ok","faults":[]}"#.to_owned()));
    assert_eq!(get(server.admin(), "/nothing").0, 404);
    let jobs = thetis_e2e::server::run("jobs").args(["--admin", server.admin()]).output().unwrap();
    assert!(jobs.status.success() && String::from_utf8_lossy(&jobs.stdout).contains("retention"));
    let (status, before) = get(server.admin(), "/metrics");
    assert_eq!(status, 200);
    assert!(before.ends_with("# EOF\n"), "{before}");
    let appended = "thetis_journal_appended_bytes_total";
    let mut connection = server.connect();
    connection.create_topic("seen", 1, &[]);
    let record = Record { timestamp: batch::now_ms(), key: None, value: Some(vec![b'x'; 10_000]) };
    let bytes = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
    let produced = connection.produce("seen", 0, &bytes).expect("Produce is answered");
    assert_eq!(produced.code, code::NONE);
    let (_, after) = get(server.admin(), "/metrics");
    let grown = figure(&after, appended) - figure(&before, appended);
    assert!(grown >= 10_000.0, "{appended} grew by {grown}");
    assert!(figure(&after, "thetis_topics") > figure(&before, "thetis_topics"));
    server.stop(Stop::Term);
}

/// Produces a record to partition 0.
fn produce(connection: &mut Connection, topic: &str, bytes: usize) {
    let value = Some(vec![b'x'; bytes]);
    let record = Record { timestamp: batch::now_ms(), key: None, value };
    let batch = batch::encode(&[record], Codec::None, Producer::ANONYMOUS);
    let produced = connection.produce(topic, 0, &batch).expect("Produce is answered");
    assert_eq!(produced.code, code::NONE);
}

#[test]
fn prometheus_reads_the_metrics() {
    let server = Server::builder().listen(&[Admin]).start();
    let mut connection = server.connect();
    connection.create_topic("seen", 1, &[]);
    (0..5).for_each(|_| produce(&mut connection, "seen", 10));
    // Groups may have any name.
    let group = "a \"group\"\\ü";
    let options = ["--bootstrap", server.bootstrap(), "--topic", "seen", "--group", group];
    Driver::python(
        "records.py",
        &[&["commit"], &options[..], &["--offset", "2", "--metadata", "-"]].concat(),
    )
    .finish();

    let read = Driver::python("metrics.py", &[server.admin()]).finish_json();
    assert_eq!(read.len(), 2, "one line for each format");
    assert_eq!(read[0]["type"], "application/openmetrics-text; version=1.0.0; charset=utf-8");
    assert_eq!(read[1]["type"], "text/plain; version=0.0.4; charset=utf-8");
    for read in read {
        assert_eq!(read["undescribed"], json!([]));
        let samples = read["samples"].as_array().expect("a list");
        let sample = |name: &str, labels: Value| {
            let found = samples.iter().find(|sample| sample[0] == name && sample[1] == labels);
            let found = found.unwrap_or_else(|| panic!("{name}{labels} is not in {samples:#?}"));
            found[2].as_f64().expect("a number")
        };
        let lag = json!({"group": group, "topic": "seen", "partition": "0"});
        assert_eq!(sample("thetis_consumer_lag_records", lag), 3.0);
        assert_eq!(sample("thetis_consumer_lag_omitted", json!({})), 0.0);
        assert_eq!(sample("thetis_connections", json!({"protocol": "kafka"})), 1.0);
        assert_eq!(sample("thetis_connections_refused_total", json!({"protocol": "kafka"})), 0.0);
        let produced = json!({"api": "Produce"});
        assert_eq!(sample("thetis_kafka_request_seconds_count", produced), 5.0);
        assert_eq!(sample("thetis_build_info", json!({"version": env!("CARGO_PKG_VERSION")})), 1.0);
        for name in ["cpu_seconds_total", "resident_memory_bytes", "open_fds", "max_fds"] {
            assert!(sample(&format!("process_{name}"), json!({})) > 0.0, "{name}");
        }
        let started = sample("process_start_time_seconds", json!({}));
        let now = batch::now_ms() as f64 / 1000.0;
        assert!((now - 3600.0..now + 2.0).contains(&started), "{started} is not just before {now}");
    }
}

/// `command` where a process may open `soft` files, and at most `hard` if it asks for more.
fn with_files(soft: u32, hard: u32, command: &Command) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("ulimit -Sn {soft} && ulimit -Hn {hard} && exec \"$0\" \"$@\""));
    shell.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }
    shell
}

/// Idle clients come until no more are let in. Storage goes on opening files, and operators get answers.
#[test]
fn clients_leave_descriptors_to_storage() {
    const FILES_MAX: u32 = 160;
    const IDLE: usize = 400;

    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let (log, admin, address) = (home.path().join("log"), free_address(), free_address());
    let mut command = serve(&home.path().join("data"), &address);
    command.args(["--admin", &admin, "--journal-file-bytes", "1MiB", "--log-file"]).arg(&log);
    let mut server = Driver::spawn(&mut with_files(64, FILES_MAX, &command));
    server.await_word("ready");
    let mut producer = Connection::open(&address).expect("the server listens");
    producer.create_topic("busy", 1, &[]);

    let connect = |_| TcpStream::connect(&address).expect("the kernel accepts");
    let idle: Vec<TcpStream> = (0..IDLE).map(connect).collect();
    // A dozen new files of the journal.
    (0..24).for_each(|_| produce(&mut producer, "busy", 500_000));
    let kafka = "{protocol=\"kafka\"}";
    let max = f64::from(FILES_MAX / 2);
    let metrics = eventually("every client is let in or refused", || {
        let (status, metrics) = get(&admin, "/metrics");
        assert_eq!(status, 200);
        let all = |name: &str| figure(&metrics, &format!("thetis_connections_{name}_total{kafka}"));
        let is_full = figure(&metrics, &format!("thetis_connections{kafka}")) == max;
        (is_full && all("accepted") + all("refused") > IDLE as f64).then_some(metrics)
    });
    assert_eq!(figure(&metrics, "process_max_fds"), f64::from(FILES_MAX), "the limit is raised");
    assert_eq!(figure(&metrics, "thetis_connections_max"), max);
    assert_eq!(get(&admin, "/health").0, 200);
    // A new client is turned away only if it comes before an idle one has made room for the last.
    let words = ["client connections were refused", "too many connections"];
    let log = eventually("the log tells of it", || {
        let log = std::fs::read_to_string(&log).expect("the log can be read");
        words.iter().any(|it| log.contains(it)).then_some(log)
    });
    let lines = log.lines().filter(|line| words.iter().any(|it| line.contains(it))).count();
    assert!((1..20).contains(&lines), "{lines} lines for {IDLE} clients:\n{log}");

    drop(idle);
    eventually("new clients are let in", || {
        let mut connection = Connection::open(&address).ok()?;
        connection.api_versions(0).ok()
    });
}
