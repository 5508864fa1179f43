//! `thetis demo`, as one node and as a cluster.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;
use thetis_e2e::api::Api;
use thetis_e2e::cluster::await_replicas;
use thetis_e2e::driver::Driver;
use thetis_e2e::slots;
use thetis_e2e::wait::eventually;

use super::{Shell, signal};

fn start(shell: &Shell, flags: &str) -> (Driver, Value) {
    let mut demo = Driver::spawn(&mut shell.command(&format!("demo --free-ports --json {flags}")));
    let ready = serde_json::from_str(&demo.await_word("")).expect("a line of JSON");
    (demo, ready)
}

/// One field of each node.
fn each(ready: &Value, field: &str) -> Vec<String> {
    let nodes = ready["nodes"].as_array().expect("a list");
    nodes.iter().map(|node| node[field].to_string().replace('"', "")).collect()
}

/// A process that has ended has no program, also before it is reaped.
fn have_ended(ready: &Value) -> bool {
    each(ready, "pid").iter().all(|pid| std::fs::read_link(format!("/proc/{pid}/exe")).is_err())
}

#[test]
fn the_demo_has_traffic_of_both_protocols_and_goes_on_with_its_data() {
    let _weight = slots::take(slots::NODE);
    let mut shell = Shell::new();
    // The user's settings are not the demo's.
    shell.write("thetis.toml", "admin.authenticate = true\n");
    shell.export("THETIS_KAFKA_AUTHENTICATE", "true");
    let mut demo = Driver::spawn(&mut shell.command("demo --free-ports --data kept"));
    let console = demo.await_word("The demo is ready. Open the console: http://");
    let kafka = demo.await_word("  Kafka");
    let sources = shell.ok(&format!("consume orders -b {kafka} --format %h\\n"));
    assert_eq!(
        BTreeSet::from_iter(sources.lines()),
        ["source=mobile-app", "source=web-shop"].into()
    );
    let api = Api::new(console.trim_end_matches('/'));
    eventually("two readers keep up and one lags", || {
        let readers = api.get("/readers?topic=orders");
        let readers = readers["items"].as_array().unwrap();
        let lag = |name| readers.iter().find(|it| it["name"] == name)?["lag"].as_u64();
        matches!(
            ["billing", "shipping", "analytics"].map(lag),
            [Some(..100), Some(..100), Some(300..)]
        )
    });
    shell.pipe("hello\n", &format!("produce greetings -b {kafka}"));
    shell.fails("demo --free-ports --data kept", 1, "node 1 did not start");
    signal(demo.process(), "INT");
    demo.finish();

    shell.fails("demo --free-ports --data kept --nodes 3", 2, "--nodes 1");
    let (demo, ready) = start(&shell, "--data kept");
    assert_eq!(shell.ok(&format!("consume greetings -b {}", each(&ready, "kafka")[0])), "hello\n");
    assert!(!have_ended(&ready));
    demo.kill();
    eventually("the nodes have ended", || have_ended(&ready));
}

#[test]
#[ignore = "ci: slow"]
fn a_demo_cluster_and_its_readers_outlast_a_node() {
    let _weight = slots::take(3 * slots::NODE);
    let shell = Shell::new();
    let (demo, ready) = start(&shell, "--nodes 3");
    let apis = Vec::from_iter(each(&ready, "admin").iter().map(|admin| Api::new(admin)));
    await_replicas(&apis);
    // Each node knows the table, whichever leads its partition.
    for api in apis {
        eventually("the table has records, and no bad ones", || {
            let table = api.send("GET", "/tables/sales", None).1;
            table["partitions"][0]["next_offset"].as_u64() > Some(0) && table["bad_records"] == 0
        });
    }
    let brokers = each(&ready, "kafka").join(",");
    let line =
        format!("consume orders -b {brokers} -g mine -o end -f --timeout 3m --format %T|%p,%h\\n");
    let mut reader = Driver::spawn(&mut shell.command(&line));
    reader.await_word("");

    signal(&each(&ready, "pid")[0], "KILL");
    let killed_ms = thetis_e2e::wire::batch::now_ms();
    // Three partitions and two protocols.
    let mut seen = BTreeSet::new();
    while seen.len() < 5 {
        let line = reader.await_word("");
        let (time, marks) = line.split_once('|').unwrap();
        let since_ms = time.parse::<i64>().unwrap() - killed_ms;
        assert!(since_ms < 300_000, "only {seen:?} go on");
        seen.extend(marks.split(',').filter(|_| since_ms > 0).map(str::to_owned));
    }
    drop(reader);

    let data = Path::new(ready["data"].as_str().unwrap());
    assert!(data.exists());
    signal(demo.process(), "TERM");
    demo.finish();
    assert!(have_ended(&ready) && !data.exists());
}
