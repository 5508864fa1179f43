//! Carries the catalog's announcements to all other nodes, and theirs to it (docs/design/peer-port.md#catching-up).

use std::sync::Arc;

use thetis_catalog::{Catalog, Level};
use thetis_types::thread;

use crate::calls;
use crate::local::LocalNode;

pub(crate) fn share_announcements(local: &Arc<LocalNode>, catalog: &Arc<Catalog>) {
    let node = Arc::downgrade(local);
    catalog
        .announcements
        .send_with(move |it| node.upgrade().iter().for_each(|node| node.call_all(it)));
    let catalog = Arc::downgrade(catalog);
    calls::CATCH_UP.serve(&local.replica_service, move |announcement| {
        catalog.upgrade().map(|catalog| catalog.announcements.receive(&announcement))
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
                    let (service, peer) = (&self.replica_service, record.peer());
                    if let Err(error) = calls::CATCH_UP.send(service, &peer, announcement.to_vec())
                    {
                        tracing::debug!(node, %error, "a node will learn of a change later");
                    }
                });
            }
        });
    }
}
