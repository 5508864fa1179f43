//! Pulsar's WebSocket API with a real client, and the rates in Pulsar's statistics.

use std::fs;

use thetis_e2e::builder::Builder;
use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::{Server, Stop, free_address};

use crate::tls::Files;

fn node() -> Builder {
    Server::builder().listen(&[Pulsar, PulsarHttp])
}

/// Starts a case of `pulsar_websocket.py`.
fn start_case(node: &Server, case: &str, more: &[&str]) -> Driver {
    let arguments = [case, node.pulsar(), node.pulsar_http(), node.bootstrap()];
    Driver::python("pulsar_websocket.py", &[&arguments, more].concat())
}

/// Runs a case on a server of its own.
fn run(case: &str, flags: &[&str]) {
    start_case(&node().flags(flags).start(), case, &[]).finish();
}

#[test]
#[ignore = "ci: slow"]
fn messages_pass_between_all_clients() {
    run("formats", &["--pulsar-message-size-max=256KiB"]);
}

#[test]
fn consumers_control_what_they_get() {
    run("consumers", &[]);
}

#[test]
fn bad_input_is_refused() {
    run("refusals", &["--pulsar-message-size-max=64KiB"]);
}

#[test]
fn statistics_show_rates_and_limits_are_set() {
    run("rates", &[]);
}

#[test]
fn an_orderly_stop_closes_the_sockets_and_keeps_acknowledgements() {
    let mut node = node().start();
    let mut driver = start_case(&node, "stop", &[]);
    driver.await_word("stop");
    node.restart(Stop::Term);
    driver.send("done");
    driver.finish();
}

#[test]
fn one_node_of_three_serves_all_partitions_with_rights_and_through_a_failover() {
    let files = Files::naming(&["127.0.0.1"]);
    let [certificate, key, secret] =
        ["certificate.pem", "key.pem", "secret"].map(|it| files.path(it));
    fs::write(&secret, [b's'; 32]).unwrap();
    let https = free_address();
    let node = node()
        .flags(["--pulsar-authenticate=true", "--pulsar-token-secret-file", &secret])
        .flags(["--access-enforce-acls=true", "--access-super-users=User:root;User:ANONYMOUS"]);
    let mut nodes = node.cluster_with(3, |index, node| match index {
        0 => node
            .flags(["--pulsar-https", &https, "--pulsar-tls-key-file", &key])
            .flags(["--pulsar-tls-certificate-file", &certificate]),
        _ => node,
    });
    let mut driver = start_case(&nodes[0], "cluster", &[&https, &certificate]);
    let victim = driver.await_word("kill");
    let index = if victim.ends_with(nodes[1].pulsar()) { 1 } else { 2 };
    nodes[index].stop(Stop::Kill);
    driver.send("done");
    driver.finish();
}
