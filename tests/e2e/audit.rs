//! The audit trail of a node with all listeners, and the mode of its file with password hashes.

mod pulsar;

use std::fs::{self, Permissions};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp, Text};
use thetis_e2e::server::{Server, Stop};

use crate::tls::thetis;

/// `admin:hush-admin`, `bob:hush-bob` and `mallory:hush-guess`, for basic authentication.
const ADMIN: &str = "YWRtaW46aHVzaC1hZG1pbg==";
const BOB: &str = "Ym9iOmh1c2gtYm9i";
const MALLORY: &str = "bWFsbG9yeTpodXNoLWd1ZXNz";

/// Event, protocol, user, operation, resource and outcome of lines that the trail has to have.
const EXPECTED: [&str; 22] = [
    "change|kafka|admin|AlterUserScramCredentials|user bob|ok",
    "change|kafka|admin|CreateTopics|topic t|ok",
    "change|kafka|admin|CreateTopics|topic t|failed",
    "change|kafka|admin|IncrementalAlterConfigs|topic t|ok",
    "change|kafka|admin|OffsetCommit|group g|ok",
    "change|kafka|admin|DeleteTopics|topic t|ok",
    "denial|kafka|bob|CreateTopics|topic u|denied",
    "login|kafka|bob|SCRAM-SHA-512|cluster|ok",
    "login|kafka|mallory|SCRAM-SHA-512|cluster|failed",
    "change|text|admin|REGISTER|topic lines|ok",
    "change|text|admin|DROP|topic lines|ok",
    "denial|text|bob|DROP|topic lines|denied",
    "login|text|bob|password|cluster|ok",
    "login|text|mallory|password|cluster|failed",
    "change|admin|admin|POST /reclaim|cluster|ok",
    "denial|admin|bob|POST /reclaim|cluster|denied",
    "login|admin|bob|basic|cluster|ok",
    "login|admin|mallory|basic|cluster|failed",
    "change|pulsar-http|admin|PUT,POST,DELETE /admin/v2/tenants/{tenant}|tenant shop|ok",
    "denial|pulsar-http|bob|PUT,POST,DELETE /admin/v2/tenants/{tenant}|cluster|denied",
    "login|pulsar-http|bob|basic|cluster|ok",
    "login|pulsar-http|mallory|basic|cluster|failed",
];

fn send(address: &str, request: &str, user: &str, body: &str) {
    let mut socket = TcpStream::connect(address).unwrap();
    let headers = format!(
        "host: {address}\r\nauthorization: Basic {user}\r\ncontent-type: application/json\r\ncontent-length: {}",
        body.len()
    );
    write!(socket, "{request} HTTP/1.1\r\n{headers}\r\nconnection: close\r\n\r\n{body}").unwrap();
    // A refused request's body is not read, which may reset the connection.
    let _ = socket.read_to_end(&mut Vec::new());
}

/// The lines of the trail, in the form of [`EXPECTED`].
fn trail(log: &str) -> Vec<String> {
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let summary = |line: Value| {
        assert_eq!(line["fields"]["address"], "127.0.0.1");
        let names = ["message", "protocol", "user", "operation", "resource", "outcome"];
        names.map(|name| line["fields"][name].as_str().unwrap_or_default().to_owned()).join("|")
    };
    lines.filter(|line| line["target"] == "audit").map(summary).collect()
}

#[track_caller]
fn assert_trail(log: &str, expected: &[&str]) {
    let trail = trail(log);
    let missing =
        Vec::from_iter(expected.iter().filter(|it| !trail.iter().any(|line| line == *it)));
    assert!(missing.is_empty(), "{missing:#?} is not in {trail:#?}");
}

#[test]
fn logins_denials_and_changes_are_recorded_without_secrets() {
    let home = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        fs::write(home.path().join(name), text).unwrap();
        home.path().join(name).display().to_string()
    };
    let admin = file("admin", "admin:hush-admin\n");
    let (bob, mallory) = (file("bob", "bob:hush-bob\n"), file("mallory", "mallory:hush-guess\n"));

    let mut flags = vec![
        format!("--access-admin-file={admin}"),
        "--access-enforce-acls=true".to_owned(),
        "--log-format=json".to_owned(),
    ];
    flags
        .extend(["kafka", "text", "admin", "pulsar"].map(|it| format!("--{it}-authenticate=true")));
    let server = Server::builder().listen(&[Text, Admin, Pulsar, PulsarHttp]).flags(flags).start();

    let kafka = |login: &str, command: &[&str]| {
        thetis(&[command, &["--server", server.bootstrap(), "--login", login]].concat(), "")
    };
    kafka(&admin, &["user", "add", "bob", "--password-file", &file("password", "hush-bob\n")]);
    kafka(&admin, &["topic", "create", "t"]);
    kafka(&admin, &["topic", "create", "t"]);
    kafka(&admin, &["topic", "alter", "t", "--set", "retention.ms=86400000"]);
    kafka(&admin, &["group", "reset", "g", "--topic", "t", "--to", "beginning"]);
    kafka(&admin, &["topic", "delete", "t"]);
    for login in [&bob, &mallory] {
        kafka(login, &["topic", "create", "u"]);
    }
    let both = "register lines\ndrop lines\n";
    for (login, input) in [(&admin, both), (&bob, "drop lines\n"), (&mallory, "")] {
        thetis(&["repl", "--addr", server.text(), "--login", login], input);
    }
    for user in [ADMIN, BOB, MALLORY] {
        send(server.admin(), "POST /reclaim", user, "");
        send(server.pulsar_http(), "PUT /admin/v2/tenants/shop", user, r#"{"secret":"hush"}"#);
    }

    let log = server.log();
    assert_trail(&log, &EXPECTED);
    assert!(log.contains("retention.ms=86400000") && !log.contains("hush"), "{log}");
}

#[test]
fn lines_that_are_left_out_are_counted_when_the_node_stops() {
    /// Lines a minute for the failed changes of one source.
    const LINES_MAX: usize = 100;
    // More than two windows take, in case one ends in between.
    const FAILURES: usize = 2 * LINES_MAX + 50;
    let mut server = Server::builder().listen(&[Text]).flags(["--log-format=json"]).start();
    let mut socket = TcpStream::connect(server.text()).unwrap();
    for _ in 0..FAILURES {
        socket.write_all(b"\x0c\0\0\0DROP missing").unwrap();
        let mut length = [0; 4];
        socket.read_exact(&mut length).unwrap();
        socket.read_exact(&mut vec![0; u32::from_le_bytes(length) as usize]).unwrap();
    }
    server.stop(Stop::Term);

    let log = server.log();
    let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let lines = lines.filter(|line| line["fields"]["operation"] == "DROP");
    let (counts, written): (Vec<_>, Vec<_>) =
        lines.map(|line| line["fields"].clone()).partition(|it| it["message"] == "left out");
    assert!((LINES_MAX..=2 * LINES_MAX).contains(&written.len()), "{log}");
    let left_out: u64 = counts.iter().map(|it| it["count"].as_u64().unwrap()).sum();
    assert_eq!(left_out, (FAILURES - written.len()) as u64, "{counts:?}");
    for line in counts {
        let found =
            ["protocol", "user", "address", "event", "failed"].map(|it| line[it].to_string());
        assert_eq!(found.join(" "), r#""text" "ANONYMOUS" "127.0.0.1" "change" true"#);
    }
}

#[test]
fn only_the_owner_reads_the_file_with_password_hashes() {
    let mut server = Server::builder().start();
    let path = server.data().unwrap().join("meta.redb");
    let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o600);
    // As earlier releases left it.
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    server.restart(Stop::Kill);
    assert_eq!(mode(), 0o600);
}
