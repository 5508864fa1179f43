//! Pulsar's admin API: the status and the fields of the response to each line of `tests/released/pulsar-requests.txt`.

use serde_json::Value;
use thetis_e2e::builder::Listener::{Admin, Pulsar, PulsarHttp};
use thetis_e2e::server::Server;

use super::{ACCEPTED, Found, add_metrics, add_responses, ask, requests, run};

#[test]
fn routes() {
    // Permissions are ACLs.
    let acls = ["--access-obey-rules", "true", "--access-super-users", "User:ANONYMOUS"];
    let server = Server::builder().listen(&[Admin, Pulsar, PulsarHttp]).flags(acls).start();
    let http = server.pulsar_http();
    let at = server.bootstrap();
    assert_eq!(run(&format!("topic create one --partitions 1 --server {at}"), "").0, 0);
    for value in ["a coffee\n", "a tea\n", "a cake\n"] {
        assert_eq!(run(&format!("produce one --key k --server {at}"), value).0, 0);
    }
    let last = "GET /admin/v2/persistent/public/default/one/lastMessageId";
    let last: Value = serde_json::from_str(&ask(http, last, ACCEPTED[1], "").1).expect("JSON");
    let ledger = last["ledgerId"].to_string();

    let mut found = Found::default();
    add_responses(&mut found, http, &requests("pulsar-requests.txt"), |line| {
        let (method, rest) = line.split_once(' ').expect("a request has a method and a path");
        let prefix = if rest.starts_with('/') { "" } else { "/admin/v2/" };
        format!("{method} {prefix}{}", rest.replace("$LEDGER", &ledger))
    });
    found.keeps("pulsar.txt");

    let mut metrics = Found::default();
    add_metrics(&mut metrics, server.admin());
    let is_pulsars = |name: &str| {
        ["thetis_subscription", "thetis_connections"].iter().any(|it| name.starts_with(it))
    };
    metrics.retain(is_pulsars);
    metrics.keeps("pulsar-metrics.txt");
}
