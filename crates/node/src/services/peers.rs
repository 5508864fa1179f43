//! The protocols' services for the other nodes of the cluster: Kafka's requests between nodes, forwarded text requests,
//! Pulsar's forwarded admin requests and WebSocket clients, and the calls of the HTTP API.
//! Metadata and replication begin earlier, with the storage.

use thetis_admin::Phase;
use thetis_net::Clients;
use thetis_net::peer::{Port, Service};

use super::admin::Servers;
use crate::supervisor::Tasks;

/// Starts the services for other nodes. Once the port is dropped, it refuses calls to any service that was not started.
pub(crate) fn run(
    port: Port,
    servers: &Servers,
    phase: Phase,
    clients: Clients,
    tasks: &mut Tasks,
) {
    let incoming = port.incoming(Service::Kafka);
    let served = thetis_kafka::serve_nodes(servers.broker.clone(), incoming, tasks.stop());
    tasks.spawn("the Kafka service for nodes", served);

    let incoming = port.incoming(Service::Relay);
    let served = thetis_kafka::serve_relays(servers.broker.clone(), incoming, tasks.stop());
    tasks.spawn("the relay between racks", served);

    if let Some(server) = servers.text.clone() {
        let incoming = port.incoming(Service::Text);
        let served = thetis_text::serve_nodes(server, incoming, tasks.stop());
        tasks.spawn("the text service for nodes", served);
    }

    let incoming = port.incoming(Service::PulsarAdmin);
    let served = thetis_pulsar::serve_nodes(servers.pulsar.clone(), incoming, tasks.stop());
    tasks.spawn("the Pulsar service for nodes", served);

    let incoming = port.incoming(Service::PulsarGateway);
    let served = thetis_pulsar::serve_gateways(servers.pulsar.clone(), incoming, tasks.stop());
    tasks.spawn("the Pulsar service for gateways", served);

    let incoming = port.incoming(Service::Api);
    let served = thetis_admin::serve_nodes(phase, clients, incoming, tasks.stop());
    tasks.spawn("the API service for nodes", served);
}
