//! The changes of which the registry notifies its listeners.

use std::sync::Arc;

use thetis_types::StreamId;

use crate::{Components, Topic};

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

impl Components {
    /// [`Registry::listen`](crate::Registry::listen), beginning with a [`Change::Moved`] if streams may have moved before.
    pub fn listen_from_start(&self, listener: impl Fn(&Change) + Send + Sync + 'static) {
        let listener = Arc::new(listener);
        let registered = listener.clone();
        self.listen(move |change| registered(change));
        if self.is_clustered() {
            listener(&Change::Moved);
        }
    }

    /// The changes from now on, for a task that lets go of what other nodes take over or delete. `None` if there never are any.
    #[cfg(feature = "tokio")]
    #[must_use]
    pub fn changes_by_other_nodes(&self) -> Option<tokio::sync::mpsc::UnboundedReceiver<Change>> {
        self.is_clustered().then(|| {
            let (tell, changes) = tokio::sync::mpsc::unbounded_channel();
            // The task has ended when the node stops.
            self.listen(move |change| drop(tell.send(change.clone())));
            changes
        })
    }
}
