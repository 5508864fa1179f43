//! The binary as its users meet it: help, messages, exit codes, configuration, and a node that
//! starts and stops. Every test runs the built binary in a directory of its own.

mod offline;
mod typed;

use std::io::{BufRead, BufReader, Read};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};

const DONE: i32 = 0;
const FAILED: i32 = 1;
const USAGE: i32 = 2;
const UNREACHABLE: i32 = 4;

/// The binary, in `directory`, with none of our variables from outside.
fn thetis(directory: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_thetis"));
    let ours = std::env::vars_os().map(|(name, _)| name);
    for name in ours.filter(|name| name.to_string_lossy().starts_with("THETIS_")) {
        command.env_remove(name);
    }
    command.env("XDG_CONFIG_HOME", directory);
    command.current_dir(directory).args(args).stdin(Stdio::null());
    command
}

struct Ran {
    code: i32,
    stdout: String,
    stderr: String,
}

fn ran(output: Output) -> Ran {
    Ran {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8(output.stdout).expect("stdout is text"),
        stderr: String::from_utf8(output.stderr).expect("stderr is text"),
    }
}

fn run(args: &[&str]) -> Ran {
    let directory = tempfile::tempdir().expect("a temporary directory");
    ran(thetis(directory.path(), args).output().expect("the binary runs"))
}

/// An address at which nothing listens, and both ends of a connection that keeps the kernel from giving its port away.
fn silent_address() -> (String, [TcpStream; 2]) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound port");
    let client = TcpStream::connect(address).expect("it listens");
    (address.to_string(), [client, listener.accept().expect("a client").0])
}

#[test]
fn help_lists_every_command_and_every_exit_code() {
    let ran = run(&["--help"]);
    assert_eq!(ran.code, DONE);
    for command in ["serve", "topic", "produce", "consume", "inspect", "verify", "config"] {
        assert!(ran.stdout.contains(&format!("  {command} ")), "{command}: {}", ran.stdout);
    }
    assert!(ran.stdout.contains("5  uncertain"), "{}", ran.stdout);
    assert_eq!(ran.stderr, "");
}

#[test]
fn every_setting_is_a_flag_of_serve() {
    let ran = run(&["serve", "--help"]);
    for flag in ["--data <path>", "--kafka <host:port>", "--durability <disk|os|memory>"] {
        assert!(ran.stdout.contains(flag), "{flag}: {}", ran.stdout);
    }
    assert!(ran.stdout.contains("THETIS_DATA_DIR"), "{}", ran.stdout);
}

#[test]
fn version_is_text_or_json() {
    assert!(run(&["version"]).stdout.starts_with("thetis 0."));
    let json: serde_json::Value =
        serde_json::from_str(&run(&["version", "--json"]).stdout).unwrap();
    assert_eq!(json["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(json["build"] == "dev", thetis_types::IS_DEV_BUILD, "{json}");
}

#[test]
fn a_misspelt_flag_or_command_names_the_right_one() {
    let ran = run(&["serve", "--kafak", "127.0.0.1:1"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (USAGE, ""));
    assert!(ran.stderr.contains("'--kafka'"), "{}", ran.stderr);
    let ran = run(&["topci", "list"]);
    assert_eq!(ran.code, USAGE);
    assert!(ran.stderr.contains("'topic'"), "{}", ran.stderr);
}

#[test]
fn a_wrong_configuration_is_refused_with_every_problem_and_its_place() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("thetis.toml"), "[kafka]\nlisen = \"x\"\n").unwrap();
    let mut command = thetis(directory.path(), &["serve", "--journal-file-bytes", "64Mb2"]);
    let ran = ran(command.env("THETIS_DURABILITY", "paper").output().unwrap());
    assert_eq!((ran.code, ran.stdout.as_str()), (USAGE, ""));
    assert_eq!(
        ran.stderr,
        "thetis: thetis.toml:2: unknown setting kafka.lisen; did you mean kafka.listen?\n\
         thetis: env THETIS_DURABILITY: durability: \"paper\" is not one of disk|os|memory\n\
         thetis: flag --journal-file-bytes: journal.file_bytes: \"64Mb2\" is not a size; write \
         bytes or a unit: 64MiB, 4KiB, 1048576\n"
    );
}

/// An image may set THETIS_VERSION for purposes of its own; a slip must be noticed all the same.
#[test]
fn a_variable_that_is_no_setting_is_told_and_passed_over() {
    let directory = tempfile::tempdir().unwrap();
    let set = |command: &mut Command| {
        let output = command.env("THETIS_VERSION", "1").env("THETIS_SERVR", "127.0.0.1:1").output();
        ran(output.unwrap()).stderr
    };
    let slip =
        "thetis: env THETIS_SERVR is ignored: it is no setting; did you mean THETIS_SERVER?\n";
    let (server, _held) = silent_address();
    let list = set(&mut thetis(directory.path(), &["topic", "list", "--server", &server]));
    assert!(list.starts_with(slip) && !list.contains("THETIS_VERSION"), "{list}");
    let explain = set(&mut thetis(directory.path(), &["config", "explain"]));
    assert!(
        explain.contains(slip) && explain.contains("env THETIS_VERSION is ignored"),
        "{explain}"
    );

    let mut command = thetis(directory.path(), &["serve", "--kafka", "127.0.0.1:0"]);
    let mut node = Node::spawn(command.env("THETIS_VERSION", "1"));
    assert_eq!(node.line(), "ready\n");
    let (_, _, stderr) = node.stop("TERM");
    assert!(
        stderr.contains("WARN") && stderr.contains("env THETIS_VERSION is ignored"),
        "{stderr}"
    );
}

/// What Windows saves as "Unicode" and "ANSI".
#[test]
fn a_configuration_that_is_not_utf_8_is_read_or_says_what_to_do() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("thetis.toml");
    let text = "durability = \"os\"\n# gr\u{fc}\u{df}e\n";
    let utf16: Vec<u8> =
        std::iter::once(0xFEFF).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let latin1: Vec<u8> = text.chars().map(|c| u8::try_from(c).unwrap()).collect();
    let explain = |bytes: &[u8]| {
        std::fs::write(&file, bytes).unwrap();
        ran(thetis(directory.path(), &["config", "explain"]).output().unwrap())
    };
    let ran = explain(&latin1);
    assert_eq!(ran.code, USAGE, "{}", ran.stderr);
    assert!(ran.stderr.contains("thetis.toml: line 2 is not UTF-8"), "{}", ran.stderr);
    for bytes in [&utf16, ["\u{feff}", text].concat().as_bytes()] {
        let ran = explain(bytes);
        assert!(ran.code == DONE && ran.stdout.contains("# thetis.toml:1\n"), "{}", ran.stderr);
    }
}

#[test]
fn explain_shows_origins_and_its_text_is_a_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("other.toml");
    std::fs::write(&file, "durability = \"os\"\n").unwrap();
    let args = ["--config", "other.toml", "config", "explain", "--topic-partitions", "7"];
    let text = ran(thetis(directory.path(), &args).output().unwrap()).stdout;
    assert!(text.contains("# other.toml:1\n"), "{text}");
    std::fs::write(&file, &text).unwrap();
    let args = ["--config", "other.toml", "config", "explain", "--json"];
    let json = ran(thetis(directory.path(), &args).output().unwrap()).stdout;
    let rows: Vec<serde_json::Value> =
        json.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let row = |key: &str| rows.iter().find(|row| row["key"] == key).unwrap();
    assert_eq!(row("topic.partitions")["value"], "7");
    assert_eq!(row("durability")["layer"], "file");
    assert_eq!(row("durability")["env"], "THETIS_DURABILITY");
}

#[test]
fn a_file_that_is_named_must_be_there() {
    let ran = run(&["--config", "missing.toml", "config", "explain"]);
    assert_eq!(ran.code, USAGE);
    assert!(ran.stderr.contains("missing.toml") && ran.stderr.contains("--config"));
}

#[test]
fn a_server_that_is_not_there_is_named_with_how_to_start_one() {
    let (address, _held) = silent_address();
    for args in [&["topic", "list"][..], &["consume", "t"], &["produce", "t"]] {
        let ran = run(&[args, &["--server", &address]].concat());
        assert_eq!((ran.code, ran.stdout.as_str()), (UNREACHABLE, ""), "{}", ran.stderr);
        let line = format!("thetis: cannot connect to {address}: ");
        assert!(ran.stderr.starts_with(&line), "{}", ran.stderr);
        let hint = format!("hint: start a node with `thetis serve --kafka {address}`");
        assert!(ran.stderr.contains(&hint), "{}", ran.stderr);
    }
}

#[test]
fn something_else_that_listens_is_told_apart() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let other = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        std::io::Write::write_all(&mut stream, b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap();
        // Until the client hangs up.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let ran = run(&["topic", "list", "--server", &address]);
    assert_eq!(ran.code, FAILED);
    assert!(ran.stderr.contains("does not speak the Kafka protocol"), "{}", ran.stderr);
    other.join().unwrap();
}

/// Commands at each other's listeners: they end at once and say what answers there.
#[test]
fn the_wrong_listener_is_named_with_its_protocol() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::start(
        directory.path(),
        &["--text", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--durability", "memory", "--json"],
    );
    let ready: serde_json::Value = serde_json::from_str(&node.line()).unwrap();
    let at = |listener: &str| ready[listener].as_str().unwrap().to_owned();
    let commands: [(&[&str], &str, &str); 3] = [
        (&["topic", "list", "--server"], "kafka", "the Kafka protocol"),
        (&["repl", "--addr"], "text", "the text protocol"),
        (&["cost", "t", "--admin"], "admin", "HTTP"),
    ];
    for (command, own, speaks) in commands {
        for (_, listener, spoken) in commands.iter().filter(|(_, listener, _)| *listener != own) {
            let ran = run(&[command, &[&at(listener)]].concat());
            assert_eq!((ran.code, ran.stdout.as_str()), (FAILED, ""), "{}", ran.stderr);
            let said = format!("{} does not speak {speaks}, but {spoken}\n", at(listener));
            assert!(ran.stderr.contains(&said), "{command:?} {listener}: {}", ran.stderr);
            assert!(ran.stderr.contains(command.last().unwrap()), "{}", ran.stderr);
        }
    }
    let (_, _, stderr) = node.stop("TERM");
    for spoken in ["the Kafka protocol", "the text protocol", "HTTP", "TLS"] {
        assert!(stderr.contains(&format!("the client speaks {spoken}")), "{stderr}");
    }
}

/// A server that accepts and says nothing, as one does that was stopped in a debugger.
#[test]
fn a_server_that_does_not_answer_is_not_waited_for_without_end() {
    let mute = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = mute.local_addr().unwrap().to_string();
    for command in [
        &["topic", "list", "--server"][..],
        &["consume", "t", "--server"],
        &["produce", "t", "--server"],
        &["repl", "--addr"],
        &["cost", "t", "--admin"],
        &["explain", "t@0", "--admin"],
        &["gc", "--admin"],
    ] {
        let ran = run(&[command, &[&address, "--timeout", "50ms"]].concat());
        assert_ne!(ran.code, DONE, "{command:?}");
        assert!(ran.stderr.contains(&address), "{command:?}: {}", ran.stderr);
    }
}

#[test]
fn bad_topic_names_and_places_are_refused_before_anything_is_asked() {
    let ran = run(&["topic", "create", "a b"]);
    assert_eq!(ran.code, USAGE);
    assert!(ran.stderr.contains("' ' is not allowed; use letters"), "{}", ran.stderr);
    let ran = run(&["consume", "t", "--from", "start"]);
    assert_eq!(ran.code, USAGE);
    assert!(ran.stderr.contains("write beginning, end"), "{}", ran.stderr);
}

/// A node that runs, killed when the test ends.
struct Node {
    child: Child,
    stdout: BufReader<std::process::ChildStdout>,
}

impl Node {
    fn start(directory: &Path, args: &[&str]) -> Node {
        Node::spawn(&mut thetis(directory, &[&["serve", "--kafka", "127.0.0.1:0"], args].concat()))
    }

    fn spawn(command: &mut Command) -> Node {
        let command = command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary runs");
        let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
        Node { child, stdout }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.stdout.read_line(&mut line).expect("stdout is text");
        line
    }

    /// Sends a signal by its name and gives exit code, the rest of stdout and all of stderr.
    fn stop(mut self, signal: &str) -> (Option<i32>, String, String) {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").args(["-s", signal, &pid]).status();
        assert!(sent.expect("kill runs").success());
        let (mut rest, mut stderr) = (String::new(), String::new());
        self.stdout.read_to_string(&mut rest).expect("stdout is text");
        let errors = self.child.stderr.as_mut().expect("stderr is piped");
        errors.read_to_string(&mut stderr).expect("stderr is text");
        (self.child.wait().expect("the node ends").code(), rest, stderr)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_node_says_ready_and_stops_in_order_at_either_signal() {
    for signal in ["TERM", "INT"] {
        let directory = tempfile::tempdir().unwrap();
        let mut node = Node::start(directory.path(), &["--durability", "os"]);
        assert_eq!(node.line(), "ready\n");
        let (code, rest, stderr) = node.stop(signal);
        assert_eq!((code, rest.as_str()), (Some(DONE), ""), "{stderr}");
        assert!(stderr.contains("durability  os: "), "{stderr}");
        assert!(stderr.contains("kcat -P -b 127.0.0.1:"), "{stderr}");
        assert!(stderr.contains("stopped"), "{stderr}");
    }
}

#[test]
fn the_json_ready_line_names_the_address_that_was_bound() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::start(directory.path(), &["--json"]);
    let ready: serde_json::Value = serde_json::from_str(&node.line()).unwrap();
    assert_eq!(ready["ready"], true);
    let address = ready["kafka"].as_str().unwrap();
    assert!(!address.ends_with(":0"), "{address}");
    TcpStream::connect(address).unwrap();
}

/// A file that lies in the directory by chance must not steer a node unseen.
#[test]
fn the_banner_names_the_configuration_file_that_was_found() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::start(directory.path(), &["--durability", "memory"]);
    assert_eq!(node.line(), "ready\n");
    let (_, _, stderr) = node.stop("TERM");
    assert!(!stderr.contains("  config "), "{stderr}");
    std::fs::write(directory.path().join("thetis.toml"), "topic.auto_create = false\n").unwrap();
    let mut node = Node::start(directory.path(), &["--durability", "memory"]);
    assert_eq!(node.line(), "ready\n");
    let (_, _, stderr) = node.stop("TERM");
    let named = directory.path().canonicalize().unwrap().join("thetis.toml");
    assert!(stderr.contains(&format!("  config      {}\n", named.display())), "{stderr}");
    assert!(stderr.contains("  thetis topic create greetings --server 127.0.0.1:"), "{stderr}");
}

#[test]
fn under_log_format_json_all_of_stderr_is_json() {
    let directory = tempfile::tempdir().unwrap();
    let lines = |text: &str| -> Vec<serde_json::Value> {
        text.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
    };
    let mut command = thetis(
        directory.path(),
        &["serve", "--kafka", "127.0.0.1:0", "--log-format", "json", "--json"],
    );
    let mut node = Node::spawn(command.env("THETIS_VERSION", "1"));
    let ready: serde_json::Value = serde_json::from_str(&node.line()).unwrap();
    let (_, _, stderr) = node.stop("TERM");
    let said = lines(&stderr);
    let banner = said.iter().find(|line| line["fields"]["message"] == "accepting clients");
    let banner = &banner.expect("a line for the banner")["fields"];
    assert_eq!((&banner["kafka"], &banner["durability"]), (&ready["kafka"], &"disk".into()));

    // A failure, too, and there also where log lines go to a file.
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    for more in [&[][..], &["--log-file", "log"]] {
        let args = ["serve", "--kafka", &address, "--log-format", "json"];
        let ran = ran(thetis(directory.path(), &[&args, more].concat()).output().unwrap());
        let said = lines(&ran.stderr);
        let failure = &said.last().expect("a line for the failure")["fields"];
        assert_eq!(ran.code, FAILED);
        assert!(failure["message"].as_str().unwrap().contains("could not listen on"), "{failure}");
        assert!(failure["hint"].as_str().unwrap().contains("--kafka HOST:PORT"), "{failure}");
    }
    assert!(std::fs::read_to_string(directory.path().join("log")).unwrap().contains("listen on"));
}

#[test]
fn a_port_in_use_is_named_with_the_way_out() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let ran = run(&["serve", "--kafka", &address]);
    assert_eq!((ran.code, ran.stdout.as_str()), (FAILED, ""));
    assert!(ran.stderr.contains(&format!("could not listen on {address}")), "{}", ran.stderr);
    assert!(ran.stderr.contains("--kafka HOST:PORT"), "{}", ran.stderr);
}

/// The lines of JSON that a command prints, which must succeed.
fn json_of(directory: &Path, args: &[&str]) -> Vec<serde_json::Value> {
    let ran = ran(thetis(directory, &[args, &["--json"]].concat()).output().expect("it runs"));
    assert_eq!(ran.code, DONE, "{args:?}: {}", ran.stderr);
    ran.stdout.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
}

#[test]
fn space_and_cost_are_told_by_a_node_and_by_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    let bucket = directory.path().join("bucket");
    let objects = format!("file://{}", bucket.display());
    let flags =
        ["--objects", &objects, "--admin", "127.0.0.1:0", "--price-create", "1000", "--json"];
    let profile = ["--topic-profile", "OBJECT_WAL_SYNC_OBJECT", "--topic-partitions", "1"];
    let mut node = Node::start(directory.path(), &[&flags[..], &profile].concat());
    let ready: serde_json::Value = serde_json::from_str(&node.line()).unwrap();
    let [server, admin] = ["kafka", "admin"].map(|it| ready[it].as_str().unwrap().to_owned());
    let lines = directory.path().join("lines");
    std::fs::write(&lines, "one\ntwo\n").unwrap();
    let lines = lines.display().to_string();
    let run = |args: &[&str]| json_of(directory.path(), args);
    run(&["produce", "orders", "--file", &lines, "--server", &server]);

    let cost = &run(&["cost", "orders", "--admin", &admin])[0];
    let put = &cost["requests"][0];
    assert_eq!((&put["purpose"], &put["request"]), (&"wal".into(), &"create".into()), "{cost}");
    assert!(put["count"].as_f64() >= Some(1.0) && put["count"] == put["money"], "{cost}");
    assert!(cost["stored_bytes"].as_u64() > Some(0), "{cost}");
    let files = run(&["gc", "--dry-run", "--admin", &admin]);
    let is_open = |file: &serde_json::Value| file["holds"][0]["kind"] == "open";
    assert!(files.iter().any(is_open), "{files:?}");

    run_quietly(directory.path(), &["topic", "delete", "orders", "--server", &server]);
    let given = &run(&["gc", "--admin", &admin])[0];
    assert!(given["files"].as_u64() > Some(0), "{given}");
    let rounds = (0..20).map(|_| run(&["gc", "--admin", &admin])[0]["files"].clone());
    assert!({ rounds }.any(|files| files == 0), "there is always something");
    let (code, _, stderr) = node.stop("TERM");
    assert_eq!(code, Some(DONE), "{stderr}");
    let stopped = ["gc", "--data", "data", "--objects", &objects];
    // The journal file that the node ended with is dead, too.
    assert!(run(&stopped)[0]["files"].as_u64() <= Some(1));
    run(&[&stopped[..], &["--dry-run"]].concat());
}

/// Files as Windows' editors and shells save them: the mark is no part of a record, a key, a token or a
/// command, and UTF-16 is not cut inside characters.
#[test]
fn text_with_a_byte_order_mark_means_what_it_says() {
    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let utf16 = |text: &str| -> Vec<u8> {
        std::iter::once(0xFEFF).chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let utf8 = |text: &str| ["\u{feff}", text].concat().into_bytes();
    std::fs::write(home.join("token"), utf16("secret\r\n")).unwrap();
    let flags = ["--text", "127.0.0.1:0", "--text-token-file", "token", "--json"];
    let mut node = Node::start(home, &[&flags[..], &["--topic-partitions", "1"]].concat());
    let ready: serde_json::Value = serde_json::from_str(&node.line()).unwrap();
    let (server, text) = (ready["kafka"].as_str().unwrap(), ready["text"].as_str().unwrap());
    let said = |args: &[&str]| {
        let ran = ran(thetis(home, args).output().unwrap());
        assert_eq!(ran.code, DONE, "{args:?}: {}", ran.stderr);
        ran.stdout
    };
    for (topic, bytes) in [("one", utf8("k\tä\r\n")), ("two", utf16("k\tä\r\n"))] {
        std::fs::write(home.join("records"), &bytes).unwrap();
        let produce = ["produce", topic, "--file", "records", "--server", server];
        said(&[&produce[..], &["--key-separator", "\\t"]].concat());
        said(&[&produce[..], &["--raw"]].concat());
        let consume = ["consume", topic, "--server", server, "--length-prefixed"];
        let output = thetis(home, &consume).output().unwrap().stdout;
        // The line's end is LF, and in UTF-16 its second byte begins a line of its own.
        let raw = bytes.split(|byte| *byte == b'\n').next().unwrap();
        assert!(output.starts_with("\0\0\0\x02ä".as_bytes()), "{output:?}");
        assert_eq!(&output[9..10 + raw.len()], [&[u8::try_from(raw.len()).unwrap()], raw].concat());
        assert!(said(&["consume", topic, "--server", server, "--json"]).contains("\"key\":\"k\""));
    }
    let mut repl = thetis(home, &["repl", "--addr", text, "--token-file", "token"]);
    for bytes in [utf8("register t\r\n"), utf16("register t\r\n")] {
        std::fs::write(home.join("script"), bytes).unwrap();
        let script = std::fs::File::open(home.join("script")).unwrap();
        let ran = ran(repl.stdin(script).output().unwrap());
        assert_eq!((ran.code, ran.stdout.as_str()), (DONE, "OK\n"), "{}", ran.stderr);
    }
}

fn run_quietly(directory: &Path, args: &[&str]) {
    let ran = ran(thetis(directory, args).output().expect("it runs"));
    assert_eq!(ran.code, DONE, "{args:?}: {}", ran.stderr);
}
