//! A cluster of Apache Kafka that gets the same faults as the nodes, at the same moments, so that pauses can be compared.

use std::path::Path;

use thetis_e2e::apache::Broker;
use thetis_e2e::network::Network;
use thetis_e2e::wait::eventually;

/// The brokers' hosts come after those of the nodes.
const FIRST_HOST: u32 = 10;

/// The broker with each index shares the faults of the node with that index. A run that compares nothing has no brokers.
#[derive(Default)]
pub(super) struct Brokers(Vec<Broker>);

impl Brokers {
    /// Returns when they are a whole cluster.
    pub(super) fn start(network: &Network, count: u32, logs: &Path) -> Brokers {
        let hosts = (0..count).map(|number| network.host(FIRST_HOST + number)).collect();
        let brokers = Broker::start_cluster(hosts, logs).unwrap_or_else(|why| panic!("{why}"));
        let brokers = Brokers(brokers);
        eventually("Apache Kafka has started", || brokers.defect().map_or(Ok(()), Err));
        brokers
    }

    /// Their addresses, separated by commas.
    pub(super) fn bootstrap(&self) -> String {
        Vec::from_iter(self.0.iter().map(|broker| broker.address.as_str())).join(",")
    }

    pub(super) fn signal(&self, index: usize, name: &str) {
        if let Some(broker) = self.0.get(index) {
            broker.signal(name);
        }
    }

    /// Waits until the broker has ended, and starts it again.
    pub(super) fn start_again(&mut self, index: usize) {
        if let Some(broker) = self.0.get_mut(index) {
            broker.start_again();
        }
    }

    pub(super) fn cut_off(&self, network: &Network, index: usize) {
        if let Some(broker) = self.0.get(index) {
            network.cut_off(&broker.host);
        }
    }

    /// One broker can no longer call the other, neither as a broker nor as a controller.
    pub(super) fn block(&self, network: &Network, from: usize, to: usize) {
        if let (Some(from), Some(to)) = (self.0.get(from), self.0.get(to)) {
            network.block(&from.host, &to.address);
            network.block(&from.host, &to.controller);
        }
    }

    /// Why the cluster is not whole.
    pub(super) fn defect(&self) -> Option<String> {
        self.0.iter().enumerate().find_map(|(index, broker)| {
            Some(format!("broker {}: {}", index + 1, broker.defect(self.0.len())?))
        })
    }
}
