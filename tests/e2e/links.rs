//! Links, with real clients: from Apache Kafka, and between two sites. Owns the servers and what happens to them; the cases
//! are in `clients/python/links`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use thetis_e2e::apache::{Apache, Broker};
use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp, Registry, Text};
use thetis_e2e::cluster::await_replicas;
use thetis_e2e::driver::Driver;
use thetis_e2e::network::Host;
use thetis_e2e::say;
use thetis_e2e::server::{self, Server, Stop};
use thetis_e2e::wait::eventually;

/// The servers of a case.
#[derive(Default)]
pub(crate) struct Sites {
    pub(crate) thetis: BTreeMap<&'static str, Vec<Server>>,
    /// The addresses of Apache Kafka.
    pub(crate) apache: Vec<String>,
    /// Its brokers, if the case kills them.
    brokers: Vec<Broker>,
    /// Of a generated history.
    pub(crate) seed: Option<u64>,
}

pub(crate) fn node() -> Builder {
    let flags = ["--maintenance-interval=1s", "--group-rebalance-delay=0s"];
    Server::builder().listen(&[Admin, Pulsar, PulsarHttp, Registry, Text]).flags(flags)
}

pub(crate) fn three(node: Builder) -> Vec<Server> {
    std::mem::take(&mut node.cluster(3))
}

impl Sites {
    pub(crate) fn of<const N: usize>(thetis: [(&'static str, Vec<Server>); N]) -> Sites {
        Sites { thetis: thetis.into(), ..Sites::default() }
    }

    /// Runs a case with its files in `directory`.
    pub(crate) fn run(mut self, case: &str, directory: &Path) {
        let addresses = |it: &Server| {
            json!({
                "kafka": it.bootstrap(),
                "admin": it.admin(),
                "pulsar": it.pulsar(),
                "http": it.pulsar_http(),
                "registry": it.address(Registry),
                "text": it.text(),
                "data": it.data(),
            })
        };
        let sites = self
            .thetis
            .iter()
            .map(|(name, nodes)| (*name, Value::from_iter(nodes.iter().map(addresses))));
        let setup = json!({
            "sites": BTreeMap::from_iter(sites),
            "apache": self.apache,
            "thetis": server::program(),
            "directory": directory,
            "seed": self.seed,
        });
        let mut driver = Driver::python("run_link.py", &[case, &setup.to_string()]);
        while let Some(line) = driver.next_line() {
            // Histories run side by side.
            say(&self.seed.map_or(line.clone(), |seed| format!("[{seed}] {line}")));
            if let Some(order) = line.strip_prefix("servers: ") {
                self.obey(&Vec::from_iter(order.split(' ')), directory);
                driver.send("done");
            }
        }
        driver.finish();
    }

    fn obey(&mut self, order: &[&str], directory: &Path) {
        let [act, site, indexes @ ..] = order else { panic!("unknown order {order:?}") };
        if *act == "restart" {
            // Its words are flags to add, or after a `!` to remove.
            let node = &mut self.thetis.get_mut(*site).expect("the case has this site")[0];
            for word in indexes {
                match word.strip_prefix('!') {
                    Some(flag) => node.remove_flag(flag),
                    None => node.add_flags([word]),
                }
            }
            return node.restart(Stop::Kill);
        }
        let indexes =
            Vec::from_iter(indexes.iter().map(|it| it.parse::<usize>().expect("an index")));
        if *site == "apache" {
            return self.obey_in_apache(act, indexes[0]);
        }
        let nodes = self.thetis.get_mut(*site).expect("the case has this site");
        let saved = directory.join("saved");
        for index in indexes {
            let node = &mut nodes[index];
            match *act {
                "kill" => node.stop(Stop::Kill),
                "start" if node.node_count() == 1 && order.len() == 3 => node.start_again(),
                "start" => node.spawn_again(),
                "save" => copy_directory(&node.data().expect("it runs here"), &saved),
                "restore" => copy_directory(&saved, &node.data().expect("it runs here")),
                "wipe" => {
                    fs::remove_dir_all(node.data().expect("it runs here")).expect("it has stopped")
                }
                "log" => fs::write(directory.join("log"), node.log()).expect("there is room"),
                _ => panic!("unknown order {order:?}"),
            }
        }
        if *act == "start" && nodes.len() > 1 {
            eventually("the nodes are ready", || nodes.iter().all(|it| it.command("health").0));
            await_replicas(&Vec::from_iter(nodes.iter().map(Server::api)));
        }
    }

    fn obey_in_apache(&mut self, act: &str, index: usize) {
        if act == "kill" {
            return self.brokers[index].signal("KILL");
        }
        self.brokers[index].start_again();
        self.await_brokers();
    }

    fn await_brokers(&self) {
        let defect = || self.brokers.iter().find_map(|it| it.defect(self.brokers.len()));
        eventually("all brokers are in sync", || defect().map_or(Ok(()), Err));
    }
}

pub(crate) fn copy_directory(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    let copied = Command::new("cp").args(["-a", "--sparse=always"]).args([from, to]).status();
    assert!(copied.expect("cp can be run").success());
}

fn run(case: &str, sites: Sites) {
    sites.run(case, tempfile::tempdir().expect("a directory can be made").path());
}

fn two_nodes() -> Sites {
    // A producer would bring a deleted topic back.
    let east = node().flags(["--topic-auto-create=false"]);
    Sites::of([("east", vec![east.start()]), ("west", vec![node().start()])])
}

#[test]
fn a_copy_is_read_only_and_follows_its_source() {
    run("follows", two_nodes());
}

#[test]
fn a_partition_stops_where_the_link_would_have_to_guess() {
    run("stops", two_nodes());
}

#[test]
fn old_message_formats_are_converted() {
    run("old_formats", Sites::of([("west", vec![node().start()])]));
}

#[test]
fn a_link_logs_in_copies_acls_and_keeps_its_password() {
    run_secured("secured");
}

#[test]
fn a_link_logs_in_with_a_clients_properties() {
    run_secured("logins");
}

fn run_secured(case: &str) {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let file = |name: &str| directory.path().join(name).display().to_string();
    fs::write(file("admin"), "admin:root-secret\n").expect("there is room");
    let mut openssl = Command::new("openssl");
    openssl.args(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=east".split(' '),
    );
    openssl.args([
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-addext",
        "basicConstraints=CA:FALSE",
        "-keyout",
        &file("key"),
        "-out",
        &file("ca"),
    ]);
    assert!(openssl.output().expect("openssl can be run").status.success());
    let secured = node().flags([
        format!("--access-admin-file={}", file("admin")),
        "--access-enforce-acls=true".to_owned(),
        "--kafka-authenticate=true".to_owned(),
    ]);
    let tls = [
        format!("--kafka-tls-certificate-file={}", file("ca")),
        format!("--kafka-tls-key-file={}", file("key")),
    ];
    let keys = format!("--access-token-keys-file={}", file("ca"));
    let tokens = [
        &keys,
        "--access-token-issuer=idp",
        "--access-token-audience=east",
        "--access-token-trusted-users=User:admin",
    ];
    let east = secured.clone().flags(tls).flags(tokens).start();
    let west = secured.variables(&[
        ("SSL_CERT_FILE", &file("ca")),
        ("AWS_REGION", "eu-west-1"),
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy-secret"),
        ("AWS_SESSION_TOKEN", "dummy/session+token=="),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1"),
    ]);
    Sites::of([("east", vec![east]), ("west", vec![west.start()])]).run(case, directory.path());
}

#[test]
#[ignore = "ci: java, nightly"]
fn a_link_logs_in_to_apache_kafka_with_oauth() {
    let settings = "\
listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
inter.broker.listener.name=PLAINTEXT
sasl.enabled.mechanisms=OAUTHBEARER
sasl.mechanism.inter.broker.protocol=OAUTHBEARER
listener.name.plaintext.oauthbearer.sasl.jaas.config=\
org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=broker;
connections.max.reauth.ms=3600000
auto.create.topics.enable=true
";
    let apache = Apache::start_with(settings).expect("Apache Kafka is installed");
    let sites = Sites::of([("west", vec![node().start()])]);
    run("oauth_at_kafka", Sites { apache: vec![apache.address.clone()], ..sites });
}

#[test]
#[ignore = "ci: slow"]
fn commands_say_what_a_lagging_copy_lacks() {
    run("lagging", two_nodes());
}

#[test]
#[ignore = "ci: slow"]
fn a_link_that_waits_for_its_rate_leaves_nothing_behind_unasked() {
    run("left_behind", two_nodes());
}

#[test]
#[ignore = "ci: slow"]
fn a_subscription_that_has_moved_stays_in_all_partitions() {
    run("moved_readers", Sites::of([("east", vec![node().start()]), ("west", three(node()))]));
}

#[test]
#[ignore = "ci: slow"]
fn a_gap_that_has_changed_a_key_is_reported() {
    run("gaps", two_nodes());
}

#[test]
#[ignore = "ci: slow"]
fn the_schemas_of_a_lost_site_keep_their_ids() {
    run("rescued_schemas", two_nodes());
}

#[test]
#[ignore = "ci: slow"]
fn other_registries_are_read_completely() {
    run("registries", two_nodes());
}

#[test]
#[ignore = "ci: nightly"]
fn a_site_is_lost_and_comes_back() {
    run("lost_site", Sites::of([("east", three(node())), ("west", three(node()))]));
}

#[test]
#[ignore = "ci: java, nightly"]
fn the_manual_moves_groups_and_streams_from_apache_kafka() {
    let apache = Apache::start().expect("Apache Kafka is installed");
    let sites = Sites::of([("west", three(node().flags(["--topic-min-insync-replicas=2"])))]);
    run("from_kafka", Sites { apache: vec![apache.address.clone()], ..sites });
}

#[test]
#[ignore = "ci: java, alone, nightly"]
fn a_copy_equals_three_brokers_under_load_and_faults() {
    let directory = tempfile::tempdir().expect("a directory can be made");
    let brokers = Broker::start_cluster(vec![Host::default(); 3], directory.path());
    let brokers = brokers.expect("Apache Kafka is installed");
    let apache = brokers.iter().map(|it| it.address.clone()).collect();
    let sites = Sites { apache, brokers, ..Sites::of([("west", three(node()))]) };
    sites.await_brokers();
    sites.run("under_faults", directory.path());
}
