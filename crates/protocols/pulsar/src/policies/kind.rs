//! What has policies, and under which keys they are in metadata.

use thetis_meta::{Key, keyspace};

/// What stored policies call this cluster, whatever its name is. So they stay true after a renaming, and at a link's other site.
pub(crate) const CLUSTER: &str = "standalone";

thetis_types::named_enum! {
    /// Whose policies they are.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Kind {
        Broker = "broker",
        Cluster = "cluster",
        Tenant = "tenant",
        Namespace = "namespace",
        Topic = "topic",
    }
    /// Its word in the keys of metadata.
    pub fn word;
}

impl Kind {
    /// Of the tenant or the namespace with this name.
    pub(crate) fn of_space(name: &str) -> Kind {
        if name.contains('/') { Kind::Namespace } else { Kind::Tenant }
    }

    /// The key of the policies of this name.
    pub(crate) fn key_of(self, name: &str) -> Key {
        self.key().text(name)
    }

    pub(crate) fn key(self) -> Key {
        keyspace::PULSAR_POLICIES.key().word(self.word())
    }
}
