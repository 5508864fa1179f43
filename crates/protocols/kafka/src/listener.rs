//! What each listener asks of its clients, and where it tells them to connect. Owns no socket.

use std::time::Duration;

use thetis_net::tls::Tls;

use crate::cluster::Cluster;
use crate::wire::{NodeEndpoint, Response};

/// What an address of the node asks of its clients.
#[derive(Clone, Debug, Default)]
pub struct Listener {
    /// Its certificate; without one nothing is encrypted.
    pub tls: Option<Tls>,
    /// Whether clients have to prove by SASL that they are a user.
    pub authenticates: bool,
    /// After which time they have to do so again.
    pub session_lifetime: Option<Duration>,
    /// Whether its clients are nodes, which may do everything.
    pub is_for_nodes: bool,
    /// Of each listener but the first: how it is known, and where its clients are told to connect.
    pub other: Option<Other>,
}

/// A listener beside the first. Nodes of a cluster have listeners of the same names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Other {
    /// Its name.
    pub name: String,
    /// Host and port.
    pub advertised: (String, u16),
}

impl Listener {
    /// What clients call it: `security.protocol`.
    pub(crate) fn security(&self) -> &'static str {
        match (self.authenticates, self.tls.is_some()) {
            (false, false) => "PLAINTEXT",
            (false, true) => "SSL",
            (true, false) => "SASL_PLAINTEXT",
            (true, true) => "SASL_SSL",
        }
    }
}

impl Other {
    /// Has a response name the nodes where clients of this listener reach them. A node without such a listener is named
    /// with its first one.
    pub(crate) fn readdress(&self, cluster: &Cluster, response: &mut Response) {
        let view = cluster.catalog.view();
        let absent = match response {
            Response::Metadata(_) => cluster.absent.recent(&cluster.catalog),
            _ => Vec::new(),
        };
        let place = |id: i32, host: &mut String, port: &mut i32| {
            let node = || {
                let id = u32::try_from(id).ok()?;
                let node = view.nodes.get(&id).or_else(|| absent.iter().find(|it| it.id == id));
                node?.listeners.get(&self.name)
            };
            let is_here = id == cluster.node_id;
            if let Some(place) = if is_here { Some(&self.advertised) } else { node() } {
                (*host, *port) = (place.0.clone(), place.1.into());
            }
        };
        let endpoints = |nodes: &mut Vec<NodeEndpoint>| {
            nodes.iter_mut().for_each(|it| place(it.node_id, &mut it.host, &mut it.port));
        };
        match response {
            Response::Metadata(body) => {
                body.brokers
                    .iter_mut()
                    .for_each(|it| place(it.node_id, &mut it.host, &mut it.port));
            }
            Response::DescribeCluster(body) => {
                let nodes = body.brokers.iter_mut();
                nodes.for_each(|it| place(it.broker_id, &mut it.host, &mut it.port));
            }
            Response::FindCoordinator(body) => {
                place(body.node_id, &mut body.host, &mut body.port);
                let nodes = body.coordinators.iter_mut();
                nodes.for_each(|it| place(it.node_id, &mut it.host, &mut it.port));
            }
            Response::Produce(body) => endpoints(&mut body.node_endpoints),
            Response::Fetch(body) => endpoints(&mut body.node_endpoints),
            Response::ShareFetch(body) => endpoints(&mut body.node_endpoints),
            Response::ShareAcknowledge(body) => endpoints(&mut body.node_endpoints),
            _ => {}
        }
    }
}
