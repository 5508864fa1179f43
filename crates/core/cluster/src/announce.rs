//! Carries the catalog's announcements to all other nodes, and theirs to it (docs/design/peer-port.md#catching-up).

use std::sync::Arc;

use thetis_catalog::Level;
use thetis_replication::CallKind;
use thetis_types::thread;

use crate::Running;
use crate::local::LocalNode;

impl Running {
    pub(crate) fn share_announcements(&self) {
        let node = Arc::downgrade(&self.local);
        self.catalog
            .announcements
            .send_with(move |it| node.upgrade().iter().for_each(|node| node.call_all(it)));
        let catalog = Arc::downgrade(&self.catalog);
        self.replica_service.answer_calls(CallKind::CatchUp, move |announcement| {
            catalog
                .upgrade()
                .iter()
                .for_each(|catalog| catalog.announcements.receive(announcement));
            Vec::new()
        });
    }
}

impl LocalNode {
    /// A call is given up later than the lease of a silent node ends, and a node reads its topics again before it leads.
    fn call_all(&self, announcement: &[u8]) {
        let state = self.state();
        if state.level < Level::ONE_PORT {
            return;
        }
        let others =
            state.nodes.iter().filter(|(id, _)| **id != self.me && state.alive.contains(id));
        thread::scope(|scope| {
            for (node, record) in others {
                scope.spawn(move || {
                    if let Err(error) =
                        self.replica_service.call(&record.peer(), CallKind::CatchUp, announcement)
                    {
                        tracing::debug!(node, %error, "a node will learn of a change later");
                    }
                });
            }
        });
    }
}
