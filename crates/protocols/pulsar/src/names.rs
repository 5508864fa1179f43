//! Names of topics as Pulsar's clients write them, and as topics are called here.
//!
//! | clients | here |
//! |---|---|
//! | `orders`, `persistent://public/default/orders` | `orders`, as Kafka clients call it |
//! | `persistent://shop/eu/orders` | `shop/eu/orders` |
//! | `non-persistent://shop/eu/orders` | `non-persistent://shop/eu/orders` |

use std::fmt;

use percent_encoding::percent_decode_str;
use thetis_catalog::{partition_name, split_partition_name};

use crate::bounds::NAME_BYTES_MAX;

/// The namespace of topics that name none.
pub(crate) const DEFAULT_NAMESPACE: &str = "public/default";

/// What begins the name of a topic that nothing outlives.
const PASSING: &str = "non-persistent://";

/// The names in the path of a URL, decoded.
pub(crate) fn path_segments(path: &str) -> Vec<String> {
    let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
    path.split('/').filter(|it| !it.is_empty()).map(decode).collect()
}

/// The name of a topic, or of one of its partitions.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct TopicName {
    pub(crate) is_persistent: bool,
    /// Tenant and namespace.
    pub(crate) namespace: String,
    pub(crate) local: String,
}

impl TopicName {
    /// Reads the name that a client says; none if it is no name of a topic.
    pub(crate) fn parse(text: &str) -> Option<TopicName> {
        if text.len() > NAME_BYTES_MAX {
            return None;
        }
        let (is_persistent, path) = match text.split_once("://") {
            None => (true, text),
            Some(("persistent", path)) => (true, path),
            Some(("non-persistent", path)) => (false, path),
            Some(_) => return None,
        };
        let parts: Vec<&str> = path.split('/').collect();
        let (namespace, local) = match parts[..] {
            [local] if !text.contains("://") => (DEFAULT_NAMESPACE.to_owned(), local),
            [tenant, namespace, local] => (format!("{tenant}/{namespace}"), local),
            // An old form, with the cluster in the middle.
            [tenant, cluster, namespace, local] => {
                (format!("{tenant}/{cluster}/{namespace}"), local)
            }
            _ => return None,
        };
        let is_whole = parts.iter().all(|part| !part.is_empty());
        is_whole.then(|| TopicName { is_persistent, namespace, local: local.to_owned() })
    }

    pub(crate) fn tenant(&self) -> &str {
        self.namespace.split('/').next().unwrap_or_default()
    }

    /// What the topic is called here.
    pub(crate) fn stored(&self) -> String {
        let TopicName { is_persistent, namespace, local } = self;
        match (*is_persistent, &namespace[..]) {
            (true, DEFAULT_NAMESPACE) => local.clone(),
            (true, _) => format!("{namespace}/{local}"),
            (false, _) => format!("{PASSING}{namespace}/{local}"),
        }
    }

    /// The name of the topic that is called this here. None if clients cannot name it: `public/default/a` means `a` to them.
    pub(crate) fn of_stored(stored: &str) -> Option<TopicName> {
        TopicName::parse(stored).filter(|name| name.stored() == stored)
    }

    /// The topic and the index, if the name has the form of a partition's. Only the catalog knows whether it is one.
    pub(crate) fn partition(&self) -> Option<(TopicName, u32)> {
        let (local, index) = split_partition_name(&self.local)?;
        Some((TopicName { local: local.to_owned(), ..self.clone() }, index))
    }

    /// Whether clients look this name up to find a transaction coordinator. It has one partition, and every node serves it.
    pub(crate) fn is_coordinator(&self) -> bool {
        let topic = split_partition_name(&self.local).map_or(&self.local[..], |(topic, _)| topic);
        self.namespace == "pulsar/system" && topic == "transaction_coordinator_assign"
    }

    /// The name under which clients reach a stream of this topic: its own, unless it `is_partitioned`.
    pub(crate) fn of_stream(&self, is_partitioned: bool, index: u32) -> TopicName {
        if is_partitioned { self.with_partition(index) } else { self.clone() }
    }

    /// The name of one of its partitions.
    pub(crate) fn with_partition(&self, index: u32) -> TopicName {
        TopicName { local: partition_name(&self.local, index), ..self.clone() }
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let domain = if self.is_persistent { "persistent" } else { "non-persistent" };
        write!(f, "{domain}://{}/{}", self.namespace, self.local)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_and_shown_again() {
        for (said, full, stored) in [
            ("orders", "persistent://public/default/orders", "orders"),
            ("shop/eu/a", "persistent://shop/eu/a", "shop/eu/a"),
            ("persistent://public/default/a", "persistent://public/default/a", "a"),
            ("persistent://old/us/ns/a", "persistent://old/us/ns/a", "old/us/ns/a"),
            ("non-persistent://a/b/c", "non-persistent://a/b/c", "non-persistent://a/b/c"),
        ] {
            let name = TopicName::parse(said).unwrap();
            assert_eq!((name.to_string(), name.stored()), (full.to_owned(), stored.to_owned()));
            assert_eq!(TopicName::of_stored(stored), Some(name));
        }
        for bad in ["", "a/b", "x://a/b/c", "persistent://a", "persistent://a//c", "a/b/c/d/e"] {
            assert_eq!(TopicName::parse(bad), None, "{bad}");
        }
        let name = TopicName::parse("a-partition-3").unwrap();
        let (topic, index) = name.partition().unwrap();
        assert_eq!((topic.stored(), index, topic.with_partition(3)), ("a".to_owned(), 3, name));
        assert_eq!(topic.partition(), None);
        assert_eq!(TopicName::of_stored("public/default/a"), None);
    }
}
