//! What users' scripts, dashboards and clients rely on, as the releases had it: commands,
//! settings, HTTP pages, metrics, Kafka's API versions, commands of the text protocol. Each kind is a list in
//! `tests/released/`, made by running the releases; a program that lacks something of a list fails here, and
//! one that has more does not. The promise itself is docs/compatibility.md.
//!
//! A line of a list is `subject: item, item`. With `THETIS_E2E_RECORD` set, what the program under test has
//! is added to the lists; that is for new releases.

mod api;
mod cluster;
mod pulsar;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;
use thetis_e2e::builder::Listener::{Admin, Text};
use thetis_e2e::repository;
use thetis_e2e::server::{self, Server, Stop, free_address};
use thetis_e2e::wait::eventually;
use thetis_text::wire::frame;

use crate::text::Client;

type Items = BTreeMap<String, BTreeSet<String>>;

fn is_recording() -> bool {
    std::env::var_os("THETIS_E2E_RECORD").is_some()
}

fn path_of(list: &str) -> PathBuf {
    repository().join("tests/released").join(list)
}

/// What the releases had, by subject.
fn recorded(list: &str) -> Items {
    let text = match fs::read_to_string(path_of(list)) {
        Err(_) if is_recording() => String::new(),
        read => read.expect("the list can be read"),
    };
    assert!(is_recording() || !text.is_empty(), "{list} is empty");
    let parse = |line: &str| {
        let (subject, items) = line.split_once(": ").expect("a line is `subject: items`");
        (subject.to_owned(), items.split(", ").map(str::to_owned).collect())
    };
    text.lines().map(parse).collect()
}

/// What a program has, by subject.
#[derive(Default)]
struct Found(Items);

impl Found {
    fn add(&mut self, subject: &str, items: impl IntoIterator<Item = String>) {
        self.0.entry(subject.to_owned()).or_default().extend(items);
    }

    /// Adds weaker promises that follow from the items. They are not recorded.
    fn imply(&mut self, subject: &str, items: impl IntoIterator<Item = String>) {
        if !is_recording() {
            self.add(subject, items);
        }
    }

    fn retain(&mut self, keeps: impl Fn(&str) -> bool) {
        self.0.retain(|subject, _| keeps(subject));
    }

    /// Fails when something of the list is not there.
    fn keeps(&self, list: &str) {
        let mut missing = Vec::new();
        for (subject, items) in recorded(list) {
            let found = self.0.get(&subject).cloned().unwrap_or_default();
            let gone = Vec::from_iter(items.difference(&found).map(String::as_str));
            if !gone.is_empty() {
                missing.push(format!("{subject}: {}\n    found: {found:?}", gone.join(", ")));
            }
        }
        assert!(
            missing.is_empty(),
            "released and gone or changed ({list}; docs/compatibility.md says what is promised):\n  {}",
            missing.join("\n  ")
        );
        if is_recording() {
            let line = |(subject, items): (&String, &BTreeSet<String>)| {
                let items: Vec<&str> = items.iter().map(String::as_str).collect();
                format!("{subject}: {}\n", items.join(", "))
            };
            let lines: String = self.0.iter().map(line).collect();
            fs::write(path_of(list), lines).expect("the list can be written");
        }
    }
}

/// The fields of a JSON value with the types of their values: `topics[].name string`.
fn fields(value: &Value, path: &str, into: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| fields(item, &format!("{path}[]"), into));
            "array"
        }
        Value::Object(members) => {
            let dot = if path.is_empty() { "" } else { "." };
            let each = |(name, value)| fields(value, &format!("{path}{dot}{name}"), into);
            return members.iter().for_each(each);
        }
    };
    into.insert(format!("{path} {kind}"));
}

fn fields_of(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in text.lines() {
        let value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{line:?}: {error}"));
        fields(&value, "", &mut found);
    }
    found
}

/// Runs a command line with `input`: its exit code and what it wrote to standard output.
fn run(line: &str, input: &str) -> (i32, String) {
    let mut words = line.split_whitespace();
    let mut command = server::run(words.next().expect("a command has a name"));
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    command.args(words).current_dir(&directory).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().expect("the program can be started");
    // A command that wants no input may have ended.
    let _ignored = child.stdin.take().expect("it is piped").write_all(input.as_bytes());
    let output = child.wait_with_output().expect("a child can be waited for");
    let said = String::from_utf8(output.stdout).expect("it writes text");
    (output.status.code().expect("it ends by itself"), said)
}

/// The commands, flags and arguments that `--help` names, from `command` downwards.
fn helped(command: &str, found: &mut Found) {
    let (code, help) = run(format!("{command} --help").trim_start(), "");
    assert_eq!(code, 0, "{command} --help");
    let mut heading = "";
    let mut arguments = 0;
    let mut items: Vec<String> = Vec::new();
    for line in help.lines() {
        let text = line.trim_start();
        let indent = line.len() - text.len();
        if indent == 0 && line.ends_with(':') {
            heading = line;
        } else if heading == "Commands:" && indent == 2 && !text.starts_with("help ") {
            let name = text.split(' ').next().unwrap_or_default();
            items.push(format!("command {name}"));
            helped(format!("{command} {name}").trim_start(), found);
        } else if heading == "Arguments:" && indent == 2 {
            arguments += 1;
            items.push(format!("argument {arguments}"));
        } else if text.starts_with('-') && (indent == 2 || indent == 6) {
            // `-s, --server <HOST:PORT>`: what the value is called may change.
            let names = text.split("  ").next().unwrap_or_default();
            let value = if names.contains('<') { " VALUE" } else { "" };
            let names = names.split([' ', ',']).filter(|word| word.starts_with('-'));
            items.extend(names.map(|name| format!("{name}{value}")));
        }
    }
    found.add(format!("thetis {command}").trim_end(), items);
}

/// A node, and the directory of its objects. The records of its topic `orders` are there already.
fn node() -> (Server, TempDir) {
    let objects = tempfile::tempdir().expect("a temporary directory can be made");
    let flags = ["--objects", &url_of(&objects), "--objects-linger", "0s"];
    let node = Server::builder().listen(&[Admin, Text]).flags(flags).start();
    let at = node.bootstrap();
    let set = "--set thetis.profile=OBJECT_WAL_SYNC_OBJECT";
    assert_eq!(run(&format!("topic create orders --partitions 1 {set} --server {at}"), "").0, 0);
    assert_eq!(run(&format!("produce orders --key k --server {at}"), "a coffee\na tea\n").0, 0);
    (node, objects)
}

fn url_of(objects: &TempDir) -> String {
    format!("file://{}", objects.path().display())
}

/// The journal file of a stopped server that holds `record`: its sequence number, its path, and where the record is.
/// Which file that is depends on timing, because files are left early and reclaimed in the background.
fn file_with(server: &Server, record: &[u8]) -> (u64, PathBuf, usize) {
    let journal = server.data().expect("our own server has a directory").join("journal");
    let paths = fs::read_dir(journal).expect("it can be listed").flatten().map(|it| it.path());
    let holding = paths.filter_map(|path| {
        let name = path.file_name()?.to_str()?.strip_suffix(".journal")?;
        let sequence = u64::from_str_radix(name, 16).ok()?;
        let bytes = fs::read(&path).expect("a journal file can be read");
        let at = bytes.windows(record.len()).position(|part| part == record)?;
        Some((sequence, path, at))
    });
    holding.max().expect("the record is stored")
}

#[test]
fn commands() {
    let (mut node, objects) = node();
    let mut found = Found::default();
    helped("", &mut found);
    let at = node.bootstrap();
    let admin = node.admin();
    let text = node.text();
    let data = node.data().expect("our own server has a directory").display().to_string();
    let url = url_of(&objects);
    let mut json = |line: &str, rest: &str, input: &str| {
        let (code, said) = run(&format!("{line} {rest}"), input);
        assert_eq!(code, 0, "{line}: {said}");
        found.add(&format!("thetis {line}"), fields_of(&said));
    };
    json("version --json", "", "");
    json("config explain --json", "", "");
    json("config check --json", "", "");
    json("topic create --json", &format!("new --partitions 1 --server {at}"), "");
    json("topic list --json", &format!("--internal --server {at}"), "");
    json("topic describe --json", &format!("orders --server {at}"), "");
    json("topic alter --json", &format!("new --set retention.ms=86400000 --server {at}"), "");
    json("topic delete --json", &format!("new --server {at}"), "");
    json("produce --json", &format!("orders --server {at}"), "a cake\n");
    json("consume --json", &format!("orders --server {at}"), "");
    json("group reset --json", &format!("billing --to 1 --topic orders --server {at}"), "");
    json("group list --json", &format!("--server {at}"), "");
    json("group describe --json", &format!("billing --server {at}"), "");
    json("group delete --json", &format!("billing --server {at}"), "");
    let password = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    let password = password.path();
    fs::write(password, "a password of the tests").expect("a file can be written");
    let add = format!("alice --password-file {} --server {at}", password.display());
    json("user add --json", &add, "");
    json("user list --json", &format!("--server {at}"), "");
    json("user remove --json", &format!("alice --server {at}"), "");
    json("repl --json", &format!("--addr {text}"), "REGISTER t\nPUT t one\nGET t\nGET t\nTOPICS\n");
    json("explain --json", &format!("orders@0 --admin {admin}"), "");
    json("cost --json", &format!("orders --admin {admin}"), "");
    json("gc --dry-run --json", &format!("--admin {admin}"), "");
    json("gc --json", &format!("--admin {admin}"), "");
    assert_eq!(run(&format!("produce kept --server {at}"), "a coffee\n").0, 0);
    node.stop(Stop::Term);
    json("inspect --json", &format!("--data {data}"), "");
    let (sequence, ..) = file_with(&node, b"a coffee");
    json("inspect --json --file", &format!("{sequence} --data {data}"), "");
    json("verify --json", &format!("--data {data} --objects {url}"), "");
    json("recover --json", &format!("--data {data}/new --from {url}"), "");
    found.keeps("commands.txt");
}

/// A listener of the text protocol that does not know whether a PUT happened.
fn uncertain() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("a client comes");
        let mut length = [0; 4];
        for answer in ["OK thetis 2", "ERR uncertain the disk did not answer"] {
            socket.read_exact(&mut length).expect("a request comes");
            let mut body = vec![0; u32::from_le_bytes(length) as usize];
            socket.read_exact(&mut body).expect("a request comes whole");
            socket.write_all(&frame(answer.as_bytes())).expect("the client waits");
        }
    });
    address
}

#[test]
fn exit_codes() {
    let (mut node, objects) = node();
    let at = node.bootstrap();
    assert_eq!(run("version", "").0, 0);
    assert_eq!(run(&format!("topic describe unknown --server {at}"), "").0, 1);
    assert_eq!(run("topic create", "").0, 2);
    assert_eq!(run(&format!("topic list --server {}", free_address()), "").0, 4);
    assert_eq!(run(&format!("repl --addr {} PUT t one", uncertain()), "").0, 5);
    assert_eq!(run(&format!("produce kept --server {at}"), "a coffee\n").0, 0);
    let data = node.data().expect("our own server has a directory");
    node.stop(Stop::Term);
    let (_, journal, coffee) = file_with(&node, b"a coffee");
    let mut bytes = fs::read(&journal).expect("a journal file can be read");
    bytes[coffee] ^= 1;
    fs::write(&journal, bytes).expect("a journal file can be written");
    let url = url_of(&objects);
    assert_eq!(run(&format!("verify --data {} --objects {url}", data.display()), "").0, 3);
}

/// Each setting by each way to set it: flag, variable and file, at its default.
#[test]
#[ignore = "ci: slow"]
fn settings() {
    let mut found = Found::default();
    let explain = |command: &mut Command| -> Vec<Value> {
        let output = command.output().expect("the program can be started");
        let said = String::from_utf8(output.stdout).expect("it writes text");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        said.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
    };
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let command = || {
        let mut command = server::run("config");
        command.args(["explain", "--json"]).current_dir(&directory);
        command
    };
    let rows = explain(&mut command());
    let text = |row: &Value, name: &str| row[name].as_str().expect("it is text").to_owned();
    for row in &rows {
        let (key, default) = (text(row, "key"), text(row, "default"));
        let (mut flag, mut variable, mut file) = (command(), command(), command());
        // An empty text is the default of what is off; some settings come in pairs.
        let value = if default.is_empty() { text(row, "value") } else { default.clone() };
        flag.arg(format!("{}={value}", text(row, "flag")));
        variable.env(text(row, "env"), &value);
        let path = directory.path().join("file.toml");
        fs::write(&path, format!("{key} = {}", json!(value))).expect("a file can be written");
        file.arg("--config").arg(&path);
        for (layer, command) in [("flag", flag), ("env", variable), ("file", file)] {
            let mut command = command;
            let rows = explain(&mut command);
            let set = rows.iter().find(|row| row["key"] == *key).expect("it is still there");
            assert_eq!((&set["layer"], &set["value"]), (&json!(layer), &json!(value)), "{key}");
        }
        let unit = text(row, "unit");
        let names = [text(row, "flag"), text(row, "env")];
        // A list of addresses may have just one.
        found.add(&key, [unit.replace("host:port,...", "host:port")]);
        found.add(&key, names.into_iter().chain([format!("default {default:?}"), unit]));
    }
    found.keeps("settings.txt");
}

/// What Prometheus asks for, and `curl`.
const ACCEPTED: [&str; 2] = ["application/openmetrics-text;version=1.0.0,text/plain;q=0.5", "*/*"];

/// The status and the body of a response.
fn ask(address: &str, request: &str, accepted: &str, body: &str) -> (String, String) {
    let mut socket = TcpStream::connect(address).expect("the listener accepts");
    let request = format!(
        "{request} HTTP/1.1\r\nhost: {address}\r\naccept: {accepted}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    socket.write_all(request.as_bytes()).expect("a request can be sent");
    let mut response = Vec::new();
    socket.read_to_end(&mut response).expect("the response ends");
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").expect("the head ends");
    (head.split(' ').nth(1).expect("it has a status").to_owned(), body.to_owned())
}

/// Adds the status and the fields of a page of the admin listener.
fn add_page(pages: &mut Found, admin: &str, request: &str, query: &str) {
    let (status, body) = ask(admin, &format!("{request}{query}"), ACCEPTED[1], "");
    let body = if request == "GET /metrics" { "" } else { &body };
    pages.add(&format!("{request} {status}"), fields_of(body).into_iter().chain([status]));
}

/// The lines of a file of requests: a method, a path and perhaps a body.
fn requests(file: &str) -> Vec<String> {
    let text = fs::read_to_string(path_of(file)).expect("the requests can be read");
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

/// Sends each request as `fill` completes it, and adds the status and the fields of its response.
fn add_responses(
    found: &mut Found,
    address: &str,
    requests: &[String],
    fill: impl Fn(&str) -> String,
) {
    for line in requests {
        let filled = fill(line);
        let (method, rest) = filled.split_once(' ').expect("a request has a method and a path");
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let (status, response) = ask(address, &format!("{method} {path}"), ACCEPTED[1], body);
        // Messages and some single values are not JSON.
        let json = serde_json::from_str::<Value>(&response).map(|json| json.to_string());
        let fields = fields_of(&json.unwrap_or_default());
        // A field that is null is not filled in yet.
        let fields = fields.iter().filter(|field| !field.ends_with(" null"));
        let fields = fields.map(|field| field.trim_start().to_owned());
        let request = line.split(' ').take(2).collect::<Vec<_>>().join(" ");
        found.add(&format!("{request} {status}"), fields.chain([status]));
    }
}

/// Adds the metrics of a node with their types and labels.
fn add_metrics(metrics: &mut Found, admin: &str) {
    let [text, plain] = ACCEPTED.map(|accepted| ask(admin, "GET /metrics", accepted, "").1);
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|l| l.split_once(' ')) {
            metrics.add(name, [kind.to_owned()]);
        } else if !line.starts_with('#') {
            let series = line.rsplit_once(' ').expect("a sample has a value").0;
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            assert!(plain.contains(&format!("\n{name}")), "{name} is in one format only");
            let labels = labels.trim_end_matches('}').split(',').filter(|label| !label.is_empty());
            let labels = labels.filter(|label| !label.starts_with("le="));
            // Which other APIs the commands call is not promised.
            let labels = labels.filter(|it| !it.starts_with("api=") || *it == r#"api="Produce""#);
            let labels = labels.filter(|it| !it.starts_with(r#"topic="__"#));
            // The version changes with each release, and which clients come is not promised.
            let has_any_value = name == "thetis_build_info" || name.starts_with("thetis_client_");
            let labels = labels.map(|it| match it.split_once('=') {
                Some((label, _)) if has_any_value => label,
                _ => it,
            });
            metrics.add(name, labels.map(str::to_owned).chain(["series".to_owned()]));
        }
    }
}

#[test]
fn pages_and_metrics() {
    let (node, _objects) = node();
    let mut pages = Found::default();
    for (request, query) in [
        ("GET /health", ""),
        ("GET /explain", "?topic=orders&partition=0&offset=0"),
        ("GET /explain", "?topic=orders&offset=9"),
        ("GET /explain", ""),
        ("GET /space", ""),
        ("POST /reclaim", ""),
        ("GET /cost", "?topic=orders"),
        ("GET /cluster", ""),
        ("GET /metrics", ""),
        ("GET /other", ""),
    ] {
        add_page(&mut pages, node.admin(), request, query);
    }
    pages.keeps("http.txt");

    let at = node.bootstrap();
    assert_eq!(run(&format!("group reset billing --to 1 --topic orders --server {at}"), "").0, 0);
    eventually("the traffic has been sampled", || {
        let text = ask(node.admin(), "GET /metrics", ACCEPTED[1], "").1;
        text.contains(r#"thetis_topic_in_bytes_total{topic="orders"}"#)
            && text.contains("thetis_client_requests_total{")
    });
    let mut metrics = Found::default();
    add_metrics(&mut metrics, node.admin());
    metrics.keeps("metrics.txt");
}

/// Kafka's APIs in every version served, as ApiVersions tells them.
#[test]
fn kafka_versions() {
    let (node, _objects) = node();
    let mut connection = node.connect();
    let mut answer = connection.api_versions(0).expect("ApiVersions is answered");
    assert_eq!(answer.i16(), 0, "it has no error");
    let mut found = Found::default();
    for _ in 0..answer.count() {
        let (key, min, max) = (answer.i16(), answer.i16(), answer.i16());
        found.add(&format!("API {key}"), (min..=max).map(|version| format!("v{version}")));
    }
    found.keeps("kafka.txt");
}

/// Each command of the text protocol, and its answer.
#[test]
fn text_commands() {
    let (node, _objects) = node();
    let mut client = Client::connect(&node);
    let mut found = Found::default();
    let (mut attempt, mut session) = (String::new(), String::new());
    for request in REQUESTS {
        let asked = request.replace("$ATTEMPT", &attempt).replace("$SESSION", &session);
        let mut answer = client.ask(&asked);
        if let "ATTEMPT t" | "ACQUIRE t 60000" = *request {
            let token = answer.split_off("OK ".len());
            *(if *request == "ATTEMPT t" { &mut attempt } else { &mut session }) = token;
        }
        found.add(&request.escape_debug().to_string(), parts(&answer));
    }
    found.keeps("text.txt");
}

/// In this order: each finds what those before it left.
const REQUESTS: &[&str] = &[
    "REGISTER t durability=os",
    "REGISTER t durability=disk",
    "PUT t one order",
    "PUT u x",
    "PUT t",
    "GET t",
    "GET  t",
    "STATE t",
    "METRICS",
    "FETCH t 1 0",
    "FETCH t 1 1",
    "HELLO",
    "AUTH token",
    "APPEND t 3 4\nonetwo.",
    "APPEND t expect=9 1\nx",
    "READ t start",
    "READ t end",
    "READ t 0 records=1 bytes=10 wait=0",
    "CURSOR t c",
    "CURSOR t d end",
    "ACK t c 2",
    "ACK t c 2 relaxed",
    "READ t @c",
    "CURSORS t",
    "SEEK t c start",
    "FORGET t c",
    "SEEK t c start",
    "ATTEMPT t",
    "APPEND t attempt=$ATTEMPT 1\nx",
    "RESOLVE t $ATTEMPT",
    "ACQUIRE t 60000",
    "APPEND t 1\nx",
    "APPEND t session=$SESSION 1\nx",
    "RENEW t $SESSION 60000",
    "RELEASE t $SESSION",
    "TRIM t 1",
    "READ t 0",
    "TOPICS",
    "LIMITS",
    "STOP",
    "DROP t",
    "REGISTER s segment=2",
    "APPEND s 1 1\nxy",
    "PUT s z",
    "STATE s",
    "ACQUIRE s 60000",
    "AUTH alice password",
    "REGISTER f",
    "REGISTER",
    "NONSENSE",
    "FOLLOW f end",
];

/// What of an answer is promised: its words with every number as 0, of an error that has a word for programs only
/// that, of JSON the fields, of several lines each.
fn parts(answer: &str) -> BTreeSet<String> {
    if answer.starts_with('{') {
        let state: Value = serde_json::from_str(answer).expect("it is JSON");
        return fields_of(&state.to_string());
    }
    let error = answer.strip_prefix("ERR ").unwrap_or_default();
    if error.starts_with(|letter: char| letter.is_lowercase()) && !error.starts_with("unknown ") {
        return BTreeSet::from([format!("ERR {}", error.split(' ').next().unwrap_or_default())]);
    }
    let mut shape = String::new();
    for letter in answer.chars() {
        match letter {
            '0'..='9' if shape.ends_with('0') => {}
            '0'..='9' => shape.push('0'),
            other => shape.push(other),
        }
    }
    shape.lines().map(str::to_owned).collect()
}
