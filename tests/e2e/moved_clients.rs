//! Real Pulsar and text clients of topics that move from node to node.

use thetis_e2e::builder::Listener::{Pulsar, PulsarHttp, Text};
use thetis_e2e::driver::Driver;
use thetis_e2e::say;
use thetis_e2e::server::Server;

#[test]
#[ignore = "ci: slow"]
fn pulsar_and_text_clients_follow_their_topics() {
    let nodes = Server::builder().listen(&[Text, Pulsar, PulsarHttp]).cluster(3);
    let mut arguments = vec![std::env::var("THETIS_E2E_MOVES").unwrap_or("9".to_owned())];
    arguments.extend(nodes.iter().map(|it| [it.pulsar(), it.pulsar_http(), it.text()].join("=")));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    Driver::python("moves.py", &arguments).finish().iter().for_each(|line| say(line));
}
