//! The commands for daily work on topics and groups. Real clients see what they change, and are in their way.

use serde_json::{Value, json};
use thetis_e2e::api::send_empty;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, run};
use thetis_e2e::wire::batch::{self, Codec, Producer, Record};
use thetis_e2e::wire::code;

/// Runs `thetis` against the server: its exit code, the lines of JSON it prints, and its messages.
pub(crate) fn thetis(server: &Server, words: &[&str]) -> (Option<i32>, Vec<Value>, String) {
    let mut command = run(words[0]);
    command.args(&words[1..]).args(["--json", "--server", server.bootstrap()]);
    let output = command.output().expect("the program can be run");
    let stdout = String::from_utf8(output.stdout).expect("it prints text");
    let lines = stdout.lines().map(|line| serde_json::from_str(line).expect("a line of JSON"));
    (output.status.code(), lines.collect(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// The same, where it has to succeed.
fn done(server: &Server, words: &[&str]) -> Vec<Value> {
    let (exit, lines, messages) = thetis(server, words);
    assert_eq!(exit, Some(0), "{words:?}: {messages}");
    lines
}

/// The same, where it has to be refused with this exit code and a message that contains `why`.
fn refused(server: &Server, words: &[&str], expected: i32, why: &str) {
    let (exit, lines, messages) = thetis(server, words);
    assert_eq!((exit, lines.len()), (Some(expected), 0), "{words:?}: {messages}");
    assert!(messages.contains(why), "{words:?} should say {why:?}: {messages}");
}

/// Appends records of these times to a partition.
fn produce(server: &Server, topic: &str, partition: i32, times: std::ops::Range<i64>) {
    let mut connection = server.connect();
    let records: Vec<Record> = times.map(|time| Record::new(time, b"value")).collect();
    let bytes = batch::encode(&records, Codec::None, Producer::ANONYMOUS);
    let produced = connection.produce(topic, partition, &bytes).expect("Produce is answered");
    assert_eq!(produced.code, code::NONE);
}

/// The words of `group reset billing`.
fn reset<'a>(more: &[&'a str]) -> Vec<&'a str> {
    [&["group", "reset", "billing"], more].concat()
}

#[test]
fn commands_take_several_topics_and_pulsars_names_and_print_json() {
    let server = Server::builder().listen(&[Admin, Pulsar, PulsarHttp]).start();
    let (full, other) = ("persistent://public/default/orders", "persistent://public/eu/events");
    let create =
        ["topic", "create", "--if-not-exists", "-p", "2", "--admin", server.admin(), full, other];
    let (exit, created, messages) = thetis(&server, &create);
    assert_eq!((exit, &created[0]["topic"]), (Some(1), &json!("orders")), "{messages}");
    assert!(messages.contains("there is no namespace public/eu"), "{messages}");
    assert_eq!(send_empty(server.pulsar_http(), "PUT", "/admin/v2/namespaces/public/eu").0, 204);
    assert_eq!(done(&server, &create)[1]["topic"], "public/eu/events");
    let path = "/admin/v2/persistent/public/eu/events/partitions";
    assert!(send_empty(server.pulsar_http(), "GET", path).1.contains(r#""partitions":2"#));

    produce(&server, "orders", 0, 0..5);
    let last = done(&server, &["consume", full, "-o", "-2"]);
    assert_eq!(Vec::from_iter(last.iter().map(|it| &it["offset"])), [3, 4]);
    refused(&server, &["topic", "trim", full, "--before=-1"], 2, "end-10");
    done(&server, &reset(&["--topic", &format!("{full}/0"), "--topic", other, "--to", "end"]));

    let password = tempfile::NamedTempFile::new().expect("there is room");
    std::fs::write(&password, "secret").expect("there is room");
    let add = ["user", "add", "ann", "--password-file", &password.path().to_string_lossy()];
    assert_eq!(done(&server, &add)[0]["change"], "added");
    assert_eq!(done(&server, &["user", "remove", "ann"])[0]["change"], "removed");

    refused(&server, &["topic", "delete", full, "typo"], 1, "typo");
    let deleted = done(&server, &["topic", "delete", full, other, "orders"]);
    assert_eq!(Vec::from_iter(deleted.iter().map(|it| &it["records"])), [5, 0]);
}

#[test]
fn topics_are_altered_and_trimmed() {
    let server = Server::start();
    done(&server, &["topic", "create", "orders", "-p", "2", "--set", "retention.ms=-1"]);
    refused(&server, &["topic", "create", "orders"], 1, "exists");
    let again = done(&server, &["topic", "create", "orders", "--if-not-exists"]);
    assert_eq!(again, [json!({"topic": "orders", "change": "none"})]);
    let described = || done(&server, &["topic", "describe", "orders"]).remove(0);
    let all = done(&server, &["topic", "describe", "orders", "--all"]).remove(0);
    assert_eq!(all["settings"]["cleanup.policy"], "delete", "{all}");
    assert_eq!(described()["settings"], json!({"retention.ms": "-1"}));

    // Nothing of a refused change happens, not even the partitions.
    let wrong = ["topic", "alter", "orders", "-p", "3", "--set", "retention.mss=1"];
    refused(&server, &wrong, 1, "retention.mss");
    refused(&server, &["topic", "alter", "order", "--unset", "retention.ms"], 1, "orders");
    refused(&server, &["topic", "alter", "orders"], 2, "--set");
    assert_eq!(described()["partitions"].as_array().expect("a list").len(), 2);

    let change = ["--set", "max.message.bytes=2000", "--unset", "retention.ms", "-p", "3"];
    done(&server, &[&["topic", "alter", "orders"], &change[..]].concat());
    assert_eq!(described()["settings"], json!({"max.message.bytes": "2000"}));
    assert_eq!(described()["partitions"].as_array().expect("a list").len(), 3);
    let client = |act: &str, more: &[&str]| {
        let arguments = [&[act, "--bootstrap", server.bootstrap(), "--topic", "orders"], more];
        Driver::python("records.py", &arguments.concat())
    };
    let mut producer = client("produce", &["--partition", "2"]);
    producer.send(&json!({"size": 5000}).to_string());
    assert_eq!(producer.finish_json()[0]["error"], "MSG_SIZE_TOO_LARGE");

    let now = batch::now_ms();
    produce(&server, "orders", 0, now..now + 10);
    produce(&server, "orders", 1, now..now + 10);
    let trimmed = done(&server, &["topic", "trim", "orders", "--before", "4", "-p", "0"]);
    assert_eq!(trimmed, [json!({"topic": "orders", "partition": 0, "from": 0, "to": 4})]);
    assert_eq!(client("watermarks", &[]).finish_json(), [json!({"low": 4, "high": 10})]);
    let other = client("watermarks", &["--partition", "1"]).finish_json();
    assert_eq!(other, [json!({"low": 0, "high": 10})]);
    refused(
        &server,
        &["topic", "trim", "orders", "--before", "11", "-p", "0"],
        1,
        "from 4 up to 10",
    );

    done(&server, &["topic", "delete", "orders"]);
    refused(&server, &["topic", "delete", "orders"], 1, "does not exist");
    let again = done(&server, &["topic", "delete", "orders", "--if-exists"]);
    assert_eq!(again, [json!({"topic": "orders", "change": "none"})]);
}

#[test]
#[ignore = "ci: slow"]
fn groups_are_listed_reset_and_deleted() {
    let server = Server::start();
    // The records are old.
    done(&server, &["topic", "create", "orders", "-p", "2", "--set", "retention.ms=-1"]);
    produce(&server, "orders", 0, 1000..1010);
    produce(&server, "orders", 1, 1000..1005);
    refused(&server, &["group", "describe", "billing"], 1, "billing does not exist");

    let client = |script: &str, more: &[&str]| {
        let arguments = ["--bootstrap", server.bootstrap(), "--topic", "orders"];
        let arguments = [more, &arguments[..], &["--group", "billing"]].concat();
        Driver::python(script, &arguments)
    };
    let committed = |partition: &str| {
        let found = client("records.py", &["committed", "--partition", partition]).finish_json();
        found[0]["offset"].clone()
    };
    let mut member = client("member.py", &[]);
    let mut records = 0;
    while records < 15 {
        let line = member.next_line().expect("a member says what it reads");
        records += usize::from(line.starts_with("record"));
    }
    member.send("commit");
    member.await_word("committed");
    produce(&server, "orders", 1, 1005..1007);

    let group = done(&server, &["group", "describe", "billing"]).remove(0);
    assert_eq!((&group["state"], &group["lag"]), (&json!("Stable"), &json!(2)), "{group}");
    let lags = group["partitions"].as_array().expect("a list").iter();
    let lags: Vec<Value> =
        lags.map(|p| json!([p["partition"], p["committed"], p["end"], p["lag"]])).collect();
    assert_eq!(lags, [json!([0, 10, 10, 0]), json!([1, 5, 7, 2])]);
    assert_eq!(group["partitions"][0]["member"], group["members"][0]["member"]);
    let expected = json!({"group": "billing", "state": "Stable", "members": 1, "lag": 2});
    assert_eq!(done(&server, &["group", "list"]), [expected]);

    // While it has members, only they say how far it is.
    refused(&server, &reset(&["--to", "beginning"]), 1, "has members");
    refused(&server, &["group", "delete", "billing"], 1, "members");
    let part = ["group", "delete", "billing", "--topic", "orders"];
    refused(&server, &part, 1, "a member of the group reads the topic");
    let forget = || client("records.py", &["forget"]).finish_json().remove(0)["error"].clone();
    assert_eq!(forget(), "GroupSubscribedToTopicError");
    for _ in 0..2 {
        member.await_word("record");
    }
    member.send("leave");
    member.await_word("left");
    member.finish();

    let moved = |lines: &[Value]| -> Vec<Value> {
        lines.iter().map(|line| json!([line["partition"], line["from"], line["to"]])).collect()
    };
    let shown = done(&server, &reset(&["--to", "earliest", "--dry-run"]));
    assert_eq!(moved(&shown), [json!([0, 10, 0]), json!([1, 7, 0])]);
    assert_eq!(committed("0"), json!(10), "a dry run changes nothing");
    done(&server, &reset(&["--to", "@1003", "--topic", "orders/0"]));
    assert_eq!((committed("0"), committed("1")), (json!(3), json!(7)), "only what was named");
    refused(&server, &reset(&["--to", "8"]), 1, "partition 1 of orders has offsets from 0 up to 7");
    let shifted = done(&server, &reset(&["--shift", "-2"]));
    assert_eq!(moved(&shifted), [json!([0, 3, 1]), json!([1, 7, 5])], "a refused reset is none");
    let latest = done(&server, &reset(&["--to", "latest"]));
    assert_eq!(moved(&latest), [json!([0, 1, 10]), json!([1, 5, 7])]);
    done(&server, &reset(&["--to", "8", "--topic", "orders/0"]));

    // A consumer goes on from there.
    let mut member = client("member.py", &[]);
    let first = std::iter::from_fn(|| member.next_line()).find(|line| line.starts_with("record"));
    assert_eq!(first.as_deref(), Some("record 0 8 value"));
    member.send("leave");
    member.await_word("left");
    member.finish();

    done(&server, &["group", "delete", "billing", "--topic", "orders/0"]);
    assert_eq!((committed("0"), committed("1")), (Value::Null, json!(7)));
    done(&server, &reset(&["--to", "beginning", "--topic", "orders"]));
    assert_eq!(forget(), "NoError");
    let left = done(&server, &["group", "describe", "billing"]).remove(0)["partitions"].clone();
    assert_eq!((left.as_array().map(Vec::len), &left[0]["partition"]), (Some(1), &json!(1)));
    done(&server, &["group", "delete", "billing"]);
    assert_eq!(done(&server, &["group", "list"]), [] as [Value; 0]);
    assert_eq!(forget(), "GroupIdNotFoundError");

    // A group can be told where to begin before its first member comes.
    done(&server, &reset(&["--to", "end-2", "--topic", "orders/1"]));
    assert_eq!(committed("1"), json!(5));
}
