//! Nodes that are paused or cut off, lose their roles, and go on.

use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::Server;

/// Runs a case of `paused_roles.py` on three nodes.
fn run(case: &str) {
    let nodes = Server::builder().listen(&[Pulsar, PulsarHttp]).cluster(3);
    let mut arguments = vec![case.to_owned()];
    arguments.extend(
        nodes.iter().map(|it| format!("{}={}={}", it.pulsar(), it.pulsar_http(), it.process())),
    );
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    Driver::python("paused_roles.py", &arguments).finish();
}

#[test]
fn pulsar_clients_find_the_leader_of_a_new_topic() {
    run("lookups");
}

#[test]
#[ignore = "ci: slow"]
fn a_paused_leader_acknowledges_nothing_into_a_deleted_topic() {
    run("deletion");
}
