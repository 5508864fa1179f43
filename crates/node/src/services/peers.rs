//! The ports on which the protocols serve other nodes of the cluster: Kafka's requests between nodes, forwarded text
//! requests, and forwarded admin requests of Pulsar. The kernel chooses them.

use std::net::SocketAddr;
use std::sync::Arc;

use thetis_kafka::Broker;
use tokio::net::TcpListener;

use super::kafka::Kafka;
use super::pulsar::Pulsar;
use super::text::Text;
use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::Address;
use crate::service::Service;
use crate::socket::bind;
use crate::storage::clustered::{self, Endpoints};
use crate::supervisor::Tasks;

/// A listener, and where other nodes reach it.
struct Port {
    socket: TcpListener,
    address: Address,
}

impl Port {
    async fn bind(settings: &Settings) -> Result<Port, Error> {
        let any_port = Address { port: 0, ..clustered::listen(settings) };
        let (socket, bound) = bind(&any_port, "cluster").await?;
        Ok(Port { socket, address: Address { port: bound.port(), ..any_port } })
    }
}

/// The listeners, bound. A node that runs alone has none.
#[derive(Default)]
pub(crate) struct Sockets {
    kafka: Option<Port>,
    /// Only with TLS between nodes: the listener for clients may have no certificate, or one that proves nothing to nodes.
    text: Option<Port>,
    /// The text listener for clients, which nodes use otherwise.
    text_for_clients: Option<SocketAddr>,
    pulsar: Option<Port>,
}

impl Sockets {
    pub(crate) async fn bind(
        settings: &Settings,
        text_for_clients: Option<SocketAddr>,
        has_pulsar: bool,
    ) -> Result<Sockets, Error> {
        let mut sockets = Sockets { text_for_clients, ..Sockets::default() };
        if !clustered::is_clustered(settings) {
            return Ok(sockets);
        }
        sockets.kafka = Some(Port::bind(settings).await?);
        if text_for_clients.is_some() && settings.cluster_tls_certificate_file.0.is_some() {
            sockets.text = Some(Port::bind(settings).await?);
        }
        if has_pulsar {
            sockets.pulsar = Some(Port::bind(settings).await?);
        }
        Ok(sockets)
    }

    pub(crate) fn publish(&self, endpoints: &mut Endpoints) {
        let address = |port: &Option<Port>| port.as_ref().map(|port| port.address.clone());
        let for_clients = |at: SocketAddr| Address { port: at.port(), ..endpoints.kafka.clone() };
        endpoints.text = address(&self.text).or(self.text_for_clients.map(for_clients));
        endpoints.kafka_nodes = address(&self.kafka);
        if let Some(address) = address(&self.pulsar) {
            endpoints.add(thetis_pulsar::NODES, address);
        }
    }

    pub(crate) fn open(self, kafka: &Kafka, text: Option<&Text>, pulsar: &Pulsar) -> Peers {
        Peers {
            sockets: self,
            kafka: kafka.broker.clone(),
            text: text.map(|text| text.server.clone()),
            pulsar: pulsar.server.clone(),
        }
    }
}

pub(crate) struct Peers {
    sockets: Sockets,
    kafka: Arc<Broker>,
    text: Option<Arc<thetis_text::Front>>,
    pulsar: Arc<thetis_pulsar::Front>,
}

impl Service for Peers {
    fn run(&mut self, tasks: &mut Tasks) {
        let sockets = std::mem::take(&mut self.sockets);
        if let Some(port) = sockets.kafka {
            let served = thetis_kafka::serve_nodes(self.kafka.clone(), port.socket, tasks.stop());
            tasks.spawn("the Kafka listener for nodes", served);
        }
        if let Some((port, server)) = sockets.text.zip(self.text.clone()) {
            let served = thetis_text::serve_nodes(server, port.socket, tasks.stop());
            tasks.spawn("the text listener for nodes", served);
        }
        if let Some(port) = sockets.pulsar {
            let served = thetis_pulsar::serve_nodes(self.pulsar.clone(), port.socket, tasks.stop());
            tasks.spawn("the Pulsar listener for nodes", served);
        }
    }
}
