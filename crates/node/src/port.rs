//! This node's port for the other nodes of its cluster, and where it finds theirs. Owns what the settings and the records
//! of nodes mean to `thetis_net::peer`.

pub(crate) mod secrets;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use thetis_catalog::{Catalog, Level, Node};
use thetis_net::peer::{Credentials, Directory, Endpoint, Keyring, Peers, Port, Service};
use thetis_net::tls::NodeTls;

use crate::Error;
use crate::config::settings::Settings;
use crate::config::value::{Address, Advertised, Listen};
use crate::reload::Reloads;
use crate::socket::{advertisable, bind};

/// The name under which a node publishes its port. A node of 0.2.0 has none.
pub(crate) const PUBLISHED_AS: &str = "peer://";

/// The name under which a node says that it takes Pulsar's admin requests, and where nodes of 0.2.0 send them.
pub(crate) const PULSAR_ADMIN: &str = "pulsar-nodes://";

/// How far the port for other nodes is above that for Kafka clients, unless cluster.listen says something else.
const PORT_ABOVE: u16 = 1000;

/// The port, listening.
pub(crate) struct NodePort {
    pub(crate) port: Port,
    /// Where other nodes reach it.
    pub(crate) address: Address,
    pub(crate) peers: Peers,
}

impl NodePort {
    /// `None` for a node that runs alone.
    pub(crate) async fn open(
        settings: &Settings,
        reloads: &Reloads,
        is_clustered: bool,
    ) -> Result<Option<NodePort>, Error> {
        let peers = Peers::new(tokio::task::block_in_place(|| {
            credentials(settings, reloads, is_clustered)
        })?);
        if !is_clustered {
            return check_alone(settings).map(|()| None);
        }
        let mut wanted = listen(settings);
        let advertised = advertised(settings)?;
        // Such nodes find each other's ports in the external store, at each start.
        if settings.metadata_url.is_some() && settings.cluster_listen == Listen::Off {
            wanted.port = 0;
        }
        let (socket, bound) = bind(&wanted, "cluster").await?;
        let port = if advertised.port == 0 { bound.port() } else { advertised.port };
        let host = advertisable("cluster.advertised", &advertised.host, "localhost");
        let address = Address { host, port };
        let port = socket.into_std().and_then(|socket| Port::open(socket, &peers));
        let port =
            port.map_err(|error| Error::failed(format!("could not listen on {bound}: {error}")))?;
        let port = NodePort { port, address, peers };
        let unfinished = secrets::unfinished(port.peers.credentials());
        for warning in unfinished.into_iter().map(|(_, what)| what).chain(port.warning()) {
            tracing::warn!("{warning}");
        }
        Ok(Some(port))
    }

    /// What operators should know if nothing keeps strangers out.
    pub(crate) fn warning(&self) -> Option<String> {
        self.peers.credentials().are_absent().then(|| {
            format!(
                "nodes do not authenticate each other, so anyone who reaches {} can read and change everything: set \
                 cluster.secret_file or cluster.tls_certificate_file on all nodes",
                self.address
            )
        })
    }

    /// Adds the port to what `node` publishes, also in the places where nodes of 0.2.0 look for a port of each service.
    pub(crate) fn publish(&self, node: &mut Node, text: Option<SocketAddr>, has_pulsar: bool) {
        let address = (self.address.host.clone(), self.address.port);
        node.listeners.insert(PUBLISHED_AS.to_owned(), address.clone());
        node.kafka_nodes = Some(address.clone());
        // Without TLS between nodes, they forward to the listener for clients.
        node.text = text.map(|bound| match self.peers.credentials().tls {
            Some(_) => address.clone(),
            None => (node.kafka.0.clone(), bound.port()),
        });
        if has_pulsar {
            node.listeners.insert(PULSAR_ADMIN.to_owned(), address);
        }
    }

    /// From now on other nodes are found by their numbers.
    pub(crate) fn follow(&self, catalog: &Arc<Catalog>) {
        self.peers.set_directory(Records(Arc::downgrade(catalog)));
    }
}

/// Refuses what [`NodePort::open`] would, without listening. Blocks.
pub(crate) fn check(
    settings: &Settings,
    reloads: &Reloads,
    is_clustered: bool,
) -> Result<(), Error> {
    credentials(settings, reloads, is_clustered)?;
    if is_clustered { advertised(settings).map(drop) } else { check_alone(settings) }
}

/// Refuses settings that would have no effect on a node that runs alone.
fn check_alone(settings: &Settings) -> Result<(), Error> {
    let key = match (&settings.cluster_advertised, settings.cluster_node_id) {
        (Advertised::Listen, 0) => return Ok(()),
        (Advertised::Listen, _) => "cluster.node_id",
        (Advertised::At(_), _) => "cluster.advertised",
    };
    Err(runs_alone(key))
}

fn runs_alone(key: &str) -> Error {
    Error::settings(format!("{key} is set, and the node runs alone"))
        .hint("add --cluster HOST:PORT or --join HOST:PORT, or leave the setting out")
}

/// Where other nodes are to reach this one. Port 0 stands for the port that it listens on.
fn advertised(settings: &Settings) -> Result<Address, Error> {
    let listen = listen(settings);
    let address = match (&settings.cluster_advertised, &settings.kafka_advertised) {
        (Advertised::At(address), _) => address.clone(),
        _ if !listen.is_unspecified() => return Ok(Address { port: 0, ..listen }),
        (_, Advertised::At(kafka)) => Address { port: 0, ..kafka.clone() },
        (_, Advertised::Listen) => Address { port: 0, ..settings.kafka_listen.clone() },
    };
    let ip = |address: &Address| address.host.parse::<IpAddr>().ok();
    let is_local = address.host == "localhost" || ip(&address).is_some_and(|it| it.is_loopback());
    let is_guess = settings.cluster_advertised == Advertised::Listen;
    let mut seeds = settings.cluster_join.0.iter().filter_map(ip);
    let has_remote_seed = seeds.any(|seed| !seed.is_loopback() && !seed.is_unspecified());
    let remedy = "name the address at which they reach it with --cluster-advertised HOST:PORT";
    if address.is_unspecified() || (is_guess && is_local && has_remote_seed) {
        let why = format!("other nodes cannot reach this one at {}", address.host);
        return Err(Error::settings(why).hint(remedy));
    }
    if is_guess && is_local {
        let host = &address.host;
        tracing::warn!("nodes on other machines cannot reach this one at {host}: {remedy}");
    }
    Ok(address)
}

/// The records of the nodes, as the catalog last saw them.
struct Records(Weak<Catalog>);

impl Directory for Records {
    fn endpoint(&self, node: u32, service: Service) -> Option<Endpoint> {
        let view = self.0.upgrade()?.view();
        let node = view.nodes.get(&node)?;
        let port = node.listeners.get(PUBLISHED_AS);
        let own = match service {
            Service::Kafka => node.kafka_nodes.as_ref(),
            Service::Text => node.text.as_ref(),
            Service::PulsarAdmin => node.listeners.get(PULSAR_ADMIN),
            _ => port,
        }?;
        let text =
            |(host, port): &(String, u16)| Address { host: host.clone(), port: *port }.to_string();
        Some(match port {
            Some(port) => Endpoint::Port(text(port)),
            None => Endpoint::Released(text(own)),
        })
    }

    fn admits_released(&self) -> bool {
        self.0.upgrade().is_some_and(|catalog| catalog.view().level < Level::ONE_PORT)
    }
}

/// Reads the files by which this node proves itself. Blocks.
fn credentials(
    settings: &Settings,
    reloads: &Reloads,
    is_clustered: bool,
) -> Result<Credentials, Error> {
    check_changes(settings)?;
    let files = [
        &settings.cluster_tls_certificate_file,
        &settings.cluster_tls_key_file,
        &settings.cluster_tls_ca_file,
    ];
    let tls = match files.map(|file| file.0.as_ref()) {
        [Some(certificate), Some(key), Some(authorities)] => {
            let files = [certificate, key, authorities].map(PathBuf::clone);
            let read = move || {
                let [certificate, key, authorities] = &files;
                let tls = NodeTls::from_files(certificate, key, authorities);
                tls.map_err(|error| Error::failed(error.to_string()))
            };
            let replace = |in_use: &NodeTls, found: NodeTls| {
                in_use.replace(&found);
                Ok(())
            };
            let name = "the TLS files of the port between nodes";
            let tls = reloads.watch(name, &[certificate, key, authorities], read, replace)?;
            reloads.note_certificate(certificate, tls.listener());
            Some(tls.optional(settings.cluster_tls_optional))
        }
        _ => None,
    };
    let previous = settings.cluster_previous_secret_file.0.as_deref();
    let keyring = match &settings.cluster_secret_file.0 {
        Some(_) if !is_clustered => return Err(runs_alone("cluster.secret_file")),
        Some(current) => secrets::watch(reloads, current, previous)?,
        None => Keyring::default(),
    };
    Ok(Credentials { tls, keyring, is_secret_optional: settings.cluster_secret_optional })
}

/// Refuses the settings for a change of credentials that the node does not have.
fn check_changes(settings: &Settings) -> Result<(), Error> {
    let secret = ("cluster.secret_file", &settings.cluster_secret_file);
    let tls = ("cluster.tls_certificate_file", &settings.cluster_tls_certificate_file);
    for (key, is_set, (needed, file)) in [
        ("cluster.previous_secret_file", settings.cluster_previous_secret_file.0.is_some(), secret),
        ("cluster.secret_optional", settings.cluster_secret_optional, secret),
        ("cluster.tls_optional", settings.cluster_tls_optional, tls),
    ] {
        if is_set && file.0.is_none() {
            return Err(Error::settings(format!("{key} is set, and {needed} is not"))
                .hint("set both, or neither"));
        }
    }
    Ok(())
}

/// Where the node accepts other nodes.
pub(crate) fn listen(settings: &Settings) -> Address {
    match &settings.cluster_listen {
        Listen::At(address) => address.clone(),
        Listen::Off => {
            let Address { host, port } = settings.kafka_listen.clone();
            Address { host, port: if port == 0 { 0 } else { port.saturating_add(PORT_ABOVE) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advertised_address_is_one_that_other_nodes_can_reach() {
        let any = ("cluster.listen", "0.0.0.0:1");
        for (values, expected) in [
            (&[("cluster.listen", "a:1")][..], Some("a:0")),
            (&[any, ("cluster.advertised", "b:2")], Some("b:2")),
            (&[any, ("kafka.advertised", "c:3")], Some("c:0")),
            (&[any, ("cluster.join", "127.0.0.2:1")], Some("127.0.0.1:0")),
            (&[any, ("cluster.join", "192.0.2.1:1")], None),
            (&[any, ("cluster.advertised", "0.0.0.0:1")], None),
        ] {
            let values = Vec::from_iter(values.iter().map(|(key, text)| (*key, text.to_string())));
            let found = advertised(&Settings::with(&values).unwrap());
            assert_eq!(found.ok().map(|it| it.to_string()).as_deref(), expected, "{values:?}");
        }
    }
}
