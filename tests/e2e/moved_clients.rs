//! Real clients of partitions that move from node to node.

use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::server::Server;
use thetis_e2e::{repository, say};

#[test]
#[ignore = "ci: pulsar, nightly"]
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
