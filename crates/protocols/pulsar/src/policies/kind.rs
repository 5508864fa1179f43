//! What has policies, and under which keys they are in metadata.

use thetis_meta::{Key, keyspace};

/// What stored policies call this cluster, whatever its name is. So they stay true after a renaming, and at a link's other site.
pub(crate) const CLUSTER: &str = "standalone";

/// Whose policies they are.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Broker,
    Cluster,
    Tenant,
    Namespace,
    Topic,
}

impl Kind {
    pub(super) const ALL: [Kind; 5] =
        [Kind::Broker, Kind::Cluster, Kind::Tenant, Kind::Namespace, Kind::Topic];

    /// The key of the policies of this name.
    pub(crate) fn key_of(self, name: &str) -> Key {
        self.key().text(name)
    }

    pub(crate) fn key(self) -> Key {
        keyspace::PULSAR_POLICIES.key().word(self.word())
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Kind::Broker => "broker",
            Kind::Cluster => "cluster",
            Kind::Tenant => "tenant",
            Kind::Namespace => "namespace",
            Kind::Topic => "topic",
        }
    }
}
