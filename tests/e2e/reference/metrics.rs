//! docs/reference/metrics.md, made from what a node serves at `/metrics`. The node has every feature, and the test causes
//! the events without which a metric is not served.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use serde_json::json;
use thetis_e2e::api::{get, send_empty};
use thetis_e2e::bookies::Bookies;
use thetis_e2e::builder::Listener::{Admin, Peer, Pulsar, PulsarHttp, Registry, Text};
use thetis_e2e::server::Server;
use thetis_e2e::wait::eventually;

use super::{assert_current, cell};
use crate::tls::{Files, thetis};

const HEAD: &str = "\
# Metrics

<!-- Generated from a node's /metrics by `THETIS_RECORD=1 cargo xtask test reference::`. -->

`/metrics` responds in the OpenMetrics text format 1.0 if the `Accept` header names it or is missing, and otherwise in the text
format of Prometheus (0.0.4). Both have the same names and values. [Monitoring](../operations/monitoring.md) says how to collect them.

A node leaves out the metrics of what it does not have, such as a cluster, a rack or an object store. Series with labels may
appear only after their first event.
";

const COLUMNS: &str = "| name and labels | type | meaning |\n|---|---|---|\n";

/// The page's headings, with the beginnings of the names under each.
const SECTIONS: [(&str, &[&str]); 11] = [
    ("Node", &["build", "disk", "kept", "log", "process", "tls"]),
    ("Faults and jobs", &["faults", "job"]),
    ("Topics", &["append", "streams", "topic"]),
    ("Clients", &["client", "connections", "kafka"]),
    ("Readers and transactions", &["consumer", "reader", "subscription", "transaction"]),
    ("Schemas and tables", &["registry", "table"]),
    ("Cluster", &["cluster", "replica"]),
    ("Links", &["link"]),
    ("Journal", &["journal"]),
    ("Object store", &["materialize", "object"]),
    ("BookKeeper", &["bookkeeper"]),
];

/// Metrics that are served only some time after their event.
const LATE: [&str; 8] = [
    "thetis_bookkeeper_ledgers",
    "thetis_client_requests",
    "thetis_consumer_lag_records",
    "thetis_object_bytes",
    "thetis_subscription_backlog_records",
    "thetis_table_faults",
    "thetis_topic_in_bytes",
    "thetis_topic_stored_bytes",
];

#[derive(Default)]
struct Family {
    help: String,
    kind: String,
    labels: BTreeSet<String>,
    has_series: bool,
}

/// All that any scrape has shown, by name.
#[derive(Default)]
struct Families(BTreeMap<String, Family>);

#[test]
#[ignore = "ci: bookkeeper"]
fn the_metrics_are_current() {
    let bookies = Bookies::start(1);
    let objects = tempfile::tempdir().expect("a temporary directory can be made");
    let tls = Files::naming(&["localhost"]);
    let flags = [
        "--rack=a",
        &format!("--text-tls-certificate-file={}", tls.path("certificate.pem")),
        &format!("--text-tls-key-file={}", tls.path("key.pem")),
        &format!("--bookkeeper={}?ensemble=1&ack_quorum=1", bookies.url()),
        &format!("--objects=file://{}", objects.path().display()),
        "--objects-disk-cache=16MiB",
    ];
    let node = Server::builder()
        .listen(&[Text, Admin, Peer, Pulsar, PulsarHttp, Registry])
        .flags(flags)
        .start();
    let command = |words: &str| {
        let line = format!("{words} --server={}", node.bootstrap());
        eventually(words, || thetis(&Vec::from_iter(line.split(' ')), "").0 == Some(0));
    };
    command("topic create orders -p 1 --if-not-exists --set thetis.profile=OBJECT_WAL_SYNC_OBJECT");
    command("topic create sales -p 1 --if-not-exists --set thetis.table=raw");
    // Positions in `orders` would be uploaded, and the store must stay empty for now.
    command("group reset billing --topic sales --to beginning");
    let subscription = "/admin/v2/persistent/public/default/sales/subscription/shipping";
    eventually("the subscription exists", || {
        matches!(send_empty(node.pulsar_http(), "PUT", subscription).0, 204 | 409)
    });

    let source = Server::builder().start();
    let link = json!({ "name": "up", "source": [source.bootstrap()] });
    eventually("the link exists", || node.api().send("POST", "/links", Some(&link)).0 == 200);

    let mut families = Families::default();
    // A file in the place of the objects' directory makes the first uploads fail.
    let obstacle = objects.path().join("log");
    fs::write(&obstacle, "").expect("there are no objects yet");
    let record = json!({ "records": [{ "value": "tea" }] });
    let _append = node.api().open("POST", "/topics/orders/records", Some(&record));
    families.scrape_until(node.admin(), "thetis_object_failures");
    fs::remove_file(&obstacle).expect("the file can be removed");
    for name in LATE {
        families.scrape_until(node.admin(), name);
    }
    assert_current("metrics.md", &families.page());
}

impl Families {
    fn scrape_until(&mut self, admin: &str, name: &str) {
        eventually(&format!("{name} is served"), || {
            let (status, text) = get(admin, "/metrics");
            assert_eq!(status, 200, "{text}");
            text.split("# HELP ").skip(1).for_each(|family| self.add(family));
            self.0.get(name)?.has_series.then_some(())
        });
    }

    /// Takes a family in OpenMetrics: name and help, the line with its type, and its series.
    fn add(&mut self, text: &str) {
        let mut lines = text.lines();
        let (name, help) = lines.next().and_then(|it| it.split_once(' ')).expect("it has help");
        let (_, kind) = lines.next().and_then(|it| it.rsplit_once(' ')).expect("it has a type");
        let family = self.0.entry(name.to_owned()).or_default();
        family.help = help.to_owned();
        family.kind = kind.to_owned();
        for series in lines.filter(|line| !line.starts_with('#')) {
            family.has_series = true;
            let names = series.split(['{', ',']).filter_map(|it| Some(it.split_once("=\"")?.0));
            family.labels.extend(names.filter(|name| *name != "le").map(str::to_owned));
        }
    }

    fn page(&self) -> String {
        let mut sections = SECTIONS.map(|(heading, _)| format!("\n## {heading}\n\n{COLUMNS}"));
        for (name, Family { help, kind, labels, .. }) in &self.0 {
            let begins = |word: &&str| name.trim_start_matches("thetis_").starts_with(word);
            let section = SECTIONS.iter().position(|(_, words)| words.iter().any(begins));
            let section = section.unwrap_or_else(|| panic!("{name} needs a place in SECTIONS"));
            let suffix = if kind == "counter" { "_total" } else { "" };
            let labels = Vec::from_iter(labels.iter().map(String::as_str)).join(", ");
            let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
            sections[section] +=
                &format!("| `{name}{suffix}{labels}` | {kind} | {} |\n", cell(help));
        }
        HEAD.to_owned() + &sections.concat()
    }
}
