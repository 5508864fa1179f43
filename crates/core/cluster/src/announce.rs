//! Carries the catalog's announcements to all other nodes, and theirs to it (docs/design/peer-port.md#catching-up).

use std::sync::Arc;

use thetis_catalog::{Catalog, Level};
use thetis_replication::CallKind;
use thetis_types::thread;

use crate::local::LocalNode;

pub(crate) fn share_announcements(local: &Arc<LocalNode>, catalog: &Arc<Catalog>) {
    let node = Arc::downgrade(local);
    catalog
        .announcements
        .send_with(move |it| node.upgrade().iter().for_each(|node| node.call_all(it)));
    let catalog = Arc::downgrade(catalog);
    local.replica_service.answer_calls(CallKind::CatchUp, move |announcement| {
        catalog.upgrade().iter().for_each(|catalog| catalog.announcements.receive(announcement));
        Vec::new()
    });
}

impl LocalNode {
    /// A call is given up later than the lease of a silent node ends, and a node reads its topics again before it leads.
    fn call_all(&self, announcement: &[u8]) {
        let state = self.state();
        if state.level < Level::ONE_PORT {
            return;
        }

        thread::scope(|scope| {
            for record in state.live_others(self.me) {
                let node = record.node.id;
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
