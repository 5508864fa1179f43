//! The protocols' services for the other nodes of the cluster: Kafka's requests between nodes, forwarded text requests,
//! Pulsar's forwarded admin requests and WebSocket clients, and the calls of the HTTP API.
//! Metadata and replication begin earlier, with the storage.

use std::sync::Arc;

use thetis_admin::Phase;
use thetis_kafka::Broker;
use thetis_net::Clients;
use thetis_net::peer::{self, Port};

use super::kafka::Kafka;
use super::pulsar::Pulsar;
use super::text::Text;
use crate::service::{Context, Service};
use crate::supervisor::Tasks;

pub(crate) struct ForNodes {
    port: Option<Port>,
    kafka: Arc<Broker>,
    text: Option<Arc<thetis_text::Front>>,
    pulsar: Arc<thetis_pulsar::Front>,
    phase: Phase,
    clients: Clients,
}

impl ForNodes {
    pub(crate) fn open(
        port: Port,
        kafka: &Kafka,
        text: Option<&Text>,
        pulsar: &Pulsar,
        phase: &Phase,
        context: &Context<'_>,
    ) -> ForNodes {
        ForNodes {
            port: Some(port),
            kafka: kafka.broker.clone(),
            text: text.map(|text| text.server.clone()),
            pulsar: pulsar.server.clone(),
            phase: phase.clone(),
            clients: context.clients.clone(),
        }
    }
}

impl Service for ForNodes {
    fn run(&mut self, tasks: &mut Tasks) {
        // With its end, the port refuses the services that nobody has taken.
        let Some(port) = self.port.take() else { return };

        let incoming = port.incoming(peer::Service::Kafka);
        let served = thetis_kafka::serve_nodes(self.kafka.clone(), incoming, tasks.stop());
        tasks.spawn("the Kafka service for nodes", served);

        let incoming = port.incoming(peer::Service::Relay);
        let served = thetis_kafka::serve_relays(self.kafka.clone(), incoming, tasks.stop());
        tasks.spawn("the relay between racks", served);

        if let Some(server) = self.text.clone() {
            let incoming = port.incoming(peer::Service::Text);
            let served = thetis_text::serve_nodes(server, incoming, tasks.stop());
            tasks.spawn("the text service for nodes", served);
        }

        let incoming = port.incoming(peer::Service::PulsarAdmin);
        let served = thetis_pulsar::serve_nodes(self.pulsar.clone(), incoming, tasks.stop());
        tasks.spawn("the Pulsar service for nodes", served);

        let incoming = port.incoming(peer::Service::PulsarGateway);
        let served = thetis_pulsar::serve_gateways(self.pulsar.clone(), incoming, tasks.stop());
        tasks.spawn("the Pulsar service for gateways", served);

        let incoming = port.incoming(peer::Service::Api);
        let served = thetis_admin::serve_nodes(
            self.phase.clone(),
            self.clients.clone(),
            incoming,
            tasks.stop(),
        );
        tasks.spawn("the API service for nodes", served);
    }
}
