//! Links between nodes are down and stay down, while all nodes reach the clients.

use std::io::ErrorKind;

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, TopicName};
use thetis_e2e::builder::Listener::Peer;
use thetis_e2e::cluster::Cluster;
use thetis_e2e::driver::Driver;
use thetis_e2e::network::{Host, Network};
use thetis_e2e::server::Server;
use thetis_e2e::skip;
use thetis_e2e::wait::eventually;

#[test]
#[ignore = "ci: root"]
fn transactions_end_although_one_node_cannot_call_another() {
    in_a_network(break_a_link);
}

#[test]
#[ignore = "ci: root"]
fn a_drained_node_that_is_cut_off_keeps_no_client() {
    in_a_network(cut_off_a_drained_node);
}

#[test]
#[ignore = "ci: root"]
fn transactional_producers_leave_a_node_that_is_cut_off_from_the_others() {
    in_a_network(cut_off_a_node);
}

fn in_a_network(test: fn(&Network)) {
    Network::run_in(|network| match network {
        Ok(network) => test(&network),
        Err(why) => skip(&format!("needs root, to make a network: {why}")),
    });
}

fn cut_off_a_node(network: &Network) {
    let hosts = [0, 1, 2].map(|number| network.host(number));
    let nodes = Server::builder().cluster_with(3, |index, node| node.host(&hosts[index]));
    let mut producers = Driver::python("broken_links.py", &[&nodes.bootstrap()]);
    producers.await_word("committed");

    cut_off_the_last(network, &hosts, &nodes);
    producers.send("again");
    producers.await_word("committed");
    producers.finish();
}

fn cut_off_a_drained_node(network: &Network) {
    let hosts = [0, 1, 2].map(|number| network.host(number));
    let nodes = Server::builder().cluster_with(3, |index, node| node.host(&hosts[index]));
    nodes[0].await_command("cluster drain 3");
    cut_off_the_last(network, &hosts, &nodes);
    let unknown = MetadataRequestTopic::default().with_name(Some(TopicName("new".into())));
    let request = MetadataRequest::default().with_topics(Some(vec![unknown]));
    let known = || nodes[2].connect().request(12, &MetadataRequest::default());
    eventually("it closes the connection: it cannot know that there is no such topic", || {
        let closed = nodes[2].connect().request(12, &request).err();
        closed.is_some_and(|it| it.kind() == ErrorKind::UnexpectedEof)
    });
    assert_ne!(known().expect("it tells what it knows").controller_id, 3);
}

fn cut_off_the_last(network: &Network, hosts: &[Host; 3], nodes: &Cluster) {
    for other in [0, 1] {
        network.block(&hosts[other], nodes[2].address(Peer));
        network.block(&hosts[2], nodes[other].address(Peer));
    }
}

fn break_a_link(network: &Network) {
    let hosts = [0, 1, 2].map(|number| network.host(number));
    let nodes = Server::builder().cluster_with(3, |index, node| node.host(&hosts[index]));
    let mut producers = Driver::python("broken_links.py", &[&nodes.bootstrap()]);
    producers.await_word("committed");

    // Not the founder, which leads the metadata: a node that cannot call that one loses its lease.
    network.block(&hosts[1], nodes[2].address(Peer));
    producers.send("again");
    producers.await_word("committed");
    producers.finish();
    nodes[0].await_health("node 2");

    network.reconnect();
    nodes[0].await_health("\"ok\"");
    eventually("its shard is back", || nodes[0].status()["shards"][1]["owner"] == 2);
}
