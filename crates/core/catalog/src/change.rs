//! The changes of which the registry notifies its listeners.

use std::sync::Arc;

use thetis_types::StreamId;

use crate::Topic;

/// What protocol servers may have to follow in memory.
#[derive(Clone, Debug)]
pub enum Change {
    /// Other streams are served here than before.
    Moved,
    /// Other nodes serve some streams than before, or are about to.
    Planned,
    /// These partitions have another place, or their topic is deleted and can be restored.
    /// One that stays on this node may have another handle.
    PartitionsMoved(Vec<StreamId>),
    /// This topic was deleted for good, through any node or protocol.
    Deleted(Arc<Topic>),
}

/// Is told of changes. It must not wait for anything.
pub(crate) type ChangeListener = Box<dyn Fn(&Change) + Send + Sync>;
