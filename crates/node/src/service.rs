//! What a node asks of each of its services, and what it gives them.

use std::net::SocketAddr;
use std::sync::Arc;

use thetis_access::Access;
use thetis_compaction::Compactor;
use thetis_isolation::Committed;
use thetis_net::Clients;
use thetis_net::peer::Peers;
use thetis_schema::registry::Registry;
use thetis_schema_records::Resolver;
use thetis_types::jobs::Jobs;
use thetis_types::measure::Samples;

use crate::config::settings::Settings;
use crate::reload::Reloads;
use crate::startup::Startup;
use crate::storage::Storage;
use crate::supervisor::Tasks;

/// A part of a running node: the server of a protocol, or work in the background.
pub(crate) trait Service: Send + Sync + 'static {
    /// Starts its listeners, tasks and jobs. Called once.
    fn run(&mut self, _tasks: &mut Tasks) {}

    /// The jobs that it starts and stops by itself.
    fn jobs(&self) -> Vec<Jobs> {
        Vec::new()
    }

    /// Adds its metrics. May block.
    fn metrics(&self, _into: &mut Samples) {}

    /// Saves its state, after all tasks have ended and before the storage closes. May block.
    fn close(&self) {}
}

/// What all services share.
pub(crate) struct Context<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) storage: &'a Storage,
    pub(crate) startup: &'a Startup,
    pub(crate) access: Arc<Access>,
    /// The filter that hides aborted and open transactions from the readers of every protocol.
    pub(crate) committed: Arc<Committed>,
    /// The compaction of all topics. A protocol registers with it when it opens.
    pub(crate) compactor: Arc<Compactor>,
    /// The subjects and their schemas. It reads nothing until it is used.
    pub(crate) registry: Arc<Registry>,
    /// Finds the schemas of records.
    pub(crate) resolver: Arc<Resolver>,
    /// The limits on connections and their memory.
    pub(crate) clients: Clients,
    /// The other nodes of the cluster.
    pub(crate) peers: Peers,
    /// The files that are read again while the node runs.
    pub(crate) reloads: Reloads,
}

/// Which clients a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    /// Kafka clients.
    Kafka,
    /// Clients of the text protocol.
    Text,
    /// Pulsar's clients and tools.
    Pulsar,
    /// Operators and monitoring.
    Admin,
    /// Clients of the schema registry.
    Registry,
}

/// A listener that accepts clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listening {
    /// Which clients it serves.
    pub protocol: Protocol,
    /// Its name in `kafka.listeners`, or its scheme, such as `pulsar://`; empty if it has neither.
    pub name: String,
    /// Its address, with the port that the kernel chose.
    pub bound: SocketAddr,
}

impl Listening {
    pub(crate) fn new(protocol: Protocol, name: &str, bound: SocketAddr) -> Listening {
        Listening { protocol, name: name.to_owned(), bound }
    }
}
