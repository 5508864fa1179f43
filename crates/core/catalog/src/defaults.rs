//! The defaults of topics: those of the node's settings, with the longest retention of all nodes, and above them those that
//! are set for the running cluster (docs/formats/kafka.md).

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_meta::{Feed, Key, MetaStore, Table, keyspace};
use thetis_types::sync::RwLock;

use crate::{CatalogError, Defaults, View};

pub(crate) const DEFAULTS: Table<Values, CatalogError> = Table::json(&keyspace::TOPIC_DEFAULTS);

pub(crate) type Values = BTreeMap<String, String>;

pub(crate) struct Layers {
    pub(crate) of_node: Defaults,
    /// Those of the cluster, and the result of both.
    pub(crate) current: RwLock<(Values, Defaults)>,
    /// The retention of all nodes that `current` has.
    pub(crate) retention: RwLock<BTreeMap<String, i64>>,
    pub(crate) feed: Feed,
}

pub(crate) fn key() -> Key {
    DEFAULTS.key().word("cluster")
}

impl Layers {
    pub(crate) fn new(of_node: Defaults, meta: Arc<dyn MetaStore>) -> Layers {
        Layers {
            current: RwLock::new((Values::new(), of_node.clone())),
            retention: RwLock::default(),
            of_node,
            feed: Feed::new(meta, DEFAULTS.key()),
        }
    }

    /// Whether `current` has the retention of the nodes in `view`.
    pub(crate) fn follows(&self, view: &View) -> bool {
        *self.retention.read() == view.retention
    }
}
