//! `produce`, `consume` and `load`.

use serde_json::json;
use thetis_e2e::driver::Driver;
use thetis_e2e::server::Server;
use thetis_e2e::wait::eventually;

use super::{Shell, signal};

fn start() -> (Server, Shell) {
    let flags = ["--group-rebalance-delay=0ms", "--topic-partitions=1"];
    let server = Server::builder().flags(flags).start();
    let mut shell = Shell::new();
    shell.export("THETIS_SERVER", server.bootstrap());
    (server, shell)
}

#[test]
fn records_have_keys_headers_times_and_topics() {
    let (_server, shell) = start();
    shell.ok("topics add a -c retention.ms=-1");
    shell.pipe(
        "k:old\ngone:\n",
        "produce a -K : -Z -H url=x:y -H n:1=2 --timestamp 2020-01-02T03:04:05Z",
    );
    shell.pipe("hours\n", "topic produce -t a --timestamp -2h");
    shell.pipe("now\n", "produce a");
    let first = shell.ok("consume a -n 1 --format %k|%v|%h|%d");
    assert_eq!(first, "k|old|url=x:y,n=1=2|2020-01-02T03:04:05.000Z");
    assert_eq!(shell.json("consume a")[1].get("value"), Some(&json!(null)));
    assert_eq!(shell.ok("consume a --from @-3h --until @-1h"), "hours\n");
    assert_eq!(shell.ok("topic consume -t a --from-beginning --until 1 -K ="), "k=old\n");
    assert_eq!(shell.ok("consume a -o 3 --until 99"), "now\n");

    let lines = "{\"topic\":\"b\",\"value\":\"1\"}\n{\"topic\":\"c\",\"value\":\"2\"}\n";
    shell.pipe(lines, "produce --from-json --keep-topics");
    let both = shell.ok("consume b c b --format %t=%v,");
    assert!(["b=1,c=2,", "c=2,b=1,"].contains(&both.as_str()), "{both}");

    // A group goes on exactly behind what was printed, also inside a batch.
    let rounds = ["-n 1", "--until 3", "-e", "-e"];
    let read = rounds.map(|flags| shell.ok(&format!("consume a -g g --format %o {flags}")));
    assert_eq!(read, ["0", "12", "3", ""]);
    let mut full = shell.command("consume b -g g");
    full.stdout(std::fs::File::create("/dev/full").unwrap());
    shell.ends(full, 1);
    assert_eq!(shell.ok("consume b -g g"), "1\n", "what could not be printed is not committed");

    shell.fails("consume a --from @-1h --until @-2h", 2, "--until is before --from");
    shell.fails("consume a -f %v", 2, "after --format");
    shell.fails("consume a nothing", 1, "topic nothing does not exist");
    shell.fails("produce a -H plain", 2, "NAME=VALUE");
    shell.fails("produce a --timestamp 1700000000", 2, "looks like seconds");
    shell.fails("produce --keep-topics --whole", 2, "cannot be used with");
    shell.fails("produce --from-json", 2, "TOPIC");
}

#[test]
fn consume_shares_a_group_with_a_real_client() {
    let (server, shell) = start();
    shell.ok("topic create t -p 2");
    let ours = || Driver::spawn(&mut shell.command("consume t -g g -f --client-id z"));
    let await_assigned = |other: &mut Driver, partitions: &str| {
        while other.await_word("assigned") != partitions {}
    };
    let mut first = ours();
    shell.pipe("a\n", "produce t -p 0");
    assert_eq!(first.next_line().unwrap(), "a");

    // The command leads the group, and has committed before it gives a partition up.
    let arguments = ["--bootstrap", server.bootstrap(), "--topic", "t", "--group", "g"];
    let mut other = Driver::python("member.py", &arguments);
    await_assigned(&mut other, "0");
    shell.pipe("b\n", "produce t -p 0");
    shell.pipe("c\n", "produce t -p 1");
    assert_eq!(other.await_word("record"), "0 1 b");
    assert_eq!(first.next_line().unwrap(), "c");
    signal(first.process(), "INT");
    assert_eq!(first.finish(), ["a", "c"]);
    await_assigned(&mut other, "0,1");

    // Now the other client leads.
    let mut second = ours();
    await_assigned(&mut other, "0");
    shell.pipe("d\n", "produce t -p 1");
    assert_eq!(second.next_line().unwrap(), "d");
}

#[test]
fn a_load_test_counts_what_it_wrote_and_leaves_no_topic() {
    let (_server, shell) = start();
    let report = shell.json("load -n 1001 --size 100 --batch-bytes 4KiB -p 3").remove(0);
    for phase in [&report["written"], &report["read"]] {
        assert_eq!([&phase["records"], &phase["bytes"]], [1001, 100_100], "{report}");
    }
    let latencies = ["p50", "p99", "max"].map(|it| report["latency_ms"][it].as_f64().unwrap());
    assert!(latencies[0] > 0.0 && latencies.is_sorted(), "{report}");
    let [_, warnings] = shell.ends(shell.command("load -n 1"), 0);
    let is_dev = shell.json("version")[0]["build"] == "dev";
    assert_eq!(warnings.contains("the server is not an optimised build"), is_dev, "{warnings}");
    shell.fails("load -n 1 --size 8KiB --set max.message.bytes=2KiB", 1, "could not write");
    shell.fails("load --topic missing", 1, "does not exist");
    assert_eq!(shell.json("topic ls").len(), 0);

    let endless = Driver::spawn(&mut shell.command("load --duration 1h --rate 10"));
    eventually("its topic exists", || shell.json("topic ls").len() == 1);
    signal(endless.process(), "TERM");
    assert!(endless.finish()[1].starts_with("latency  p50 "));
    assert_eq!(shell.json("topic ls").len(), 0);

    shell.pipe("mine\n", "produce kept");
    let report = shell.json("load --topic kept -n 20 --rate 100").remove(0);
    assert!(report["written"]["records_per_second"].as_u64().unwrap() <= 100, "{report}");
    assert_eq!(report["read"]["records"], 20);
    assert_eq!(shell.json("consume kept").len(), 21);
}
