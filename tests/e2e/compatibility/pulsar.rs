//! Pulsar's admin API: the status and the fields of the response to each line of `tests/released/pulsar-requests.txt`.

use std::fs;

use serde_json::Value;
use thetis_e2e::server::{Server, free_address};
use thetis_e2e::{repository, reproduce};

use super::{ACCEPTED, Found, add_metrics, ask, fields_of, run};

#[test]
fn routes() {
    const TEST: &str = "compatibility::pulsar::routes";
    reproduce(TEST);
    let [pulsar, http, admin] = std::array::from_fn(|_| free_address());
    let listeners = ["--pulsar", &pulsar, "--pulsar-http", &http, "--admin", &admin];
    // Permissions are ACLs.
    let acls = ["--access-obey-rules", "true", "--access-super-users", "User:ANONYMOUS"];
    let flags: Vec<String> = listeners.into_iter().chain(acls).map(str::to_owned).collect();
    let Some(server) = Server::start_ours_with(TEST, &flags) else { return };
    let at = server.bootstrap();
    assert_eq!(run(&format!("topic create one --partitions 1 --server {at}"), "").0, 0);
    for value in ["a coffee\n", "a tea\n", "a cake\n"] {
        assert_eq!(run(&format!("produce one --key k --server {at}"), value).0, 0);
    }
    let last = "GET /admin/v2/persistent/public/default/one/lastMessageId";
    let last: Value = serde_json::from_str(&ask(&http, last, ACCEPTED[1], "").1).expect("JSON");
    let ledger = last["ledgerId"].to_string();

    let requests = fs::read_to_string(repository().join("tests/released/pulsar-requests.txt"));
    let requests = requests.expect("the list can be read");
    let mut found = Found::default();
    for line in requests.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let filled = line.replace("$LEDGER", &ledger);
        let (method, rest) = filled.split_once(' ').expect("a request has a method and a path");
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let prefix = if path.starts_with('/') { "" } else { "/admin/v2/" };
        let (status, response) = ask(&http, &format!("{method} {prefix}{path}"), ACCEPTED[1], body);
        // Messages and some single values are not JSON.
        let json = serde_json::from_str::<Value>(&response).map(|json| json.to_string());
        let fields = fields_of(&json.unwrap_or_default());
        // A field that is null is not filled in yet.
        let fields = fields.iter().filter(|field| !field.ends_with(" null"));
        let fields = fields.map(|field| field.trim_start().to_owned());
        let request = line.split(' ').take(2).collect::<Vec<_>>().join(" ");
        found.add(&format!("{request} {status}"), fields.chain([status]));
    }
    found.keeps("pulsar.txt");

    let mut metrics = Found::default();
    add_metrics(&mut metrics, &admin);
    let is_pulsars = |name: &str| {
        ["thetis_subscription", "thetis_connections"].iter().any(|it| name.starts_with(it))
    };
    metrics.0.retain(|name, _| is_pulsars(name));
    metrics.keeps("pulsar-metrics.txt");
}
