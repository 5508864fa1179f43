//! Real clients of partitions that move from node to node.

use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::Server;
use thetis_e2e::{repository, say};

#[test]
#[ignore = "ci: slow"]
fn pulsar_and_text_clients_follow_their_topics() {
    let nodes = Server::builder().listen(&[Text, Pulsar, PulsarHttp]).cluster(3);
    let mut arguments = vec![std::env::var("THETIS_E2E_MOVES").unwrap_or("9".to_owned())];
    arguments.extend(nodes.iter().map(|it| [it.pulsar(), it.pulsar_http(), it.text()].join("=")));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    Driver::python("moves.py", &arguments).finish().iter().for_each(|line| say(line));
}

#[test]
#[ignore = "ci: nightly, pulsar"]
fn every_kind_of_client_follows_its_partition() {
    let flags =
        ["--group-rebalance-delay=0s", "--kafka-internal-partitions=3", "--cluster-balance=false"];
    let nodes = Server::builder().listen(&[Text, Pulsar, PulsarHttp]).flags(flags).cluster(3);
    nodes.await_balance();
    let moves = std::env::var("THETIS_E2E_MOVES").unwrap_or("9".to_owned());
    let mut arguments = vec![moves, repository().display().to_string()];
    let addresses = |it: &Server| {
        [it.pulsar(), it.pulsar_http(), it.text(), it.bootstrap(), it.admin()].join("=")
    };
    arguments.extend(nodes.iter().map(addresses));
    let mut clients =
        Driver::python("planned_moves.py", &Vec::from_iter(arguments.iter().map(String::as_str)));
    while let Some(line) = clients.next_line() {
        say(&line);
    }
    clients.finish();
}
