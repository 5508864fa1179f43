//! The one port between the nodes of a cluster (docs/design/peer-port.md). Owns how a node reaches another one, how both
//! prove that they belong to the cluster, that the right node was reached, and which service gets a connection. Knows no
//! message of any service.
//!
//! ```text
//!  Peers::connect(node, service) ==TLS, greeting==> Port --> Incoming of that service --> its sessions
//! ```
//!
//! A new kind of call between nodes is a new [`Service`]. Each service has connections of its own, so a slow one holds up
//! no other.

mod blocking;
mod call;
mod dial;
mod greeting;
mod identity;
mod keyring;
mod names;
mod port;
mod released;
mod renewal;
mod secret;
#[cfg(test)]
mod tests;
mod traffic;

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

pub use blocking::BlockingConnection;
pub use call::{CallError, Framing};
pub use dial::{Directory, Endpoint, ForeignCall, Link, Peers};
pub use greeting::{Refusal, fuzz_greeting};
pub use identity::Target;
pub use keyring::Keyring;
pub use names::Names;
pub use port::{Incoming, Port};
pub use secret::{SECRET_BYTES_MIN, Secret, ShortSecret};

use crate::tls::NodeTls;

/// What a connection between nodes is for. The numbers are on the wire: never reused, zero reserved.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Service {
    /// Raft, and calls to the cluster's metadata.
    Metadata = 1,
    /// A shard's leader writes to a replica.
    Replication = 2,
    /// Kafka requests of coordinators and partitions.
    Kafka = 3,
    /// Text requests for topics that the other node leads.
    Text = 4,
    /// Pulsar's admin requests for partitions that the other node leads.
    PulsarAdmin = 5,
    /// Pulsar's binary protocol on behalf of a WebSocket client, for partitions that the other node leads.
    PulsarGateway = 6,
    /// Kafka's Fetch and Produce without their records, on behalf of clients in the caller's rack.
    Relay = 9,
    /// Calls by which any node answers the HTTP API for the whole cluster.
    Api = 10,
    /// Moves open connections to a new secret. The port serves it itself.
    Renewal = 11,
    /// Tells of a change of the metadata that a restore must not undo unnoticed.
    Changes = 12,
}

impl Service {
    /// Those that have an [`Incoming`].
    const ALL: [Service; 9] = [
        Service::Metadata,
        Service::Replication,
        Service::Kafka,
        Service::Text,
        Service::PulsarAdmin,
        Service::PulsarGateway,
        Service::Relay,
        Service::Api,
        Service::Changes,
    ];

    /// Its name in metrics.
    fn label(self) -> &'static str {
        match self {
            Service::Metadata => "metadata",
            Service::Replication => "replication",
            Service::Kafka => "kafka",
            Service::Text => "text",
            Service::PulsarAdmin => "pulsar_admin",
            Service::PulsarGateway => "pulsar_gateway",
            Service::Relay => "relay",
            Service::Api => "api",
            Service::Renewal => "renewal",
            Service::Changes => "changes",
        }
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Service::Kafka => "Kafka",
            Service::PulsarAdmin => "Pulsar admin",
            Service::PulsarGateway => "Pulsar gateway",
            other => other.label(),
        })
    }
}

/// How a node proves that it belongs to its cluster. It asks the same proofs of the other nodes.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// A certificate; with it, connections are encrypted.
    pub tls: Option<NodeTls>,
    /// The secrets that the nodes share. They encrypt nothing.
    pub keyring: Keyring,
    /// Whether the node also talks to nodes without a secret.
    pub is_secret_optional: bool,
}

impl Credentials {
    /// Whether the node has neither a certificate nor a secret.
    #[must_use]
    pub fn are_absent(&self) -> bool {
        self.tls.is_none() && self.keyring.secrets().is_empty()
    }
}

static MESSAGES: AtomicU64 = AtomicU64::new(0);

/// Counts a message to another node. Each sender calls this.
pub fn count_message() {
    MESSAGES.fetch_add(1, Ordering::Relaxed);
}

/// Messages that this process has sent to other nodes.
#[must_use]
pub fn messages_to_nodes() -> u64 {
    MESSAGES.load(Ordering::Relaxed)
}
