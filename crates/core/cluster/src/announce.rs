//! Carries the catalog's announcements to all other nodes, and theirs to it (docs/design/peer-port.md#catching-up).

use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Catalog, Level};
use thetis_types::thread;

use crate::calls;
use crate::local::LocalNode;
use crate::records::NodeRecord;
use crate::standing::UNREAD_MAX;

/// A live node that takes no call for so long has noticed that it gets no changes, or has got this one from the metadata.
const TRIES_TIME_MAX: Duration = UNREAD_MAX.saturating_add(Duration::from_secs(2));
const TRIES_MAX: usize = 70;
const TRY_PAUSE: Duration = Duration::from_millis(100);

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
    fn call_all(&self, announcement: &[u8]) {
        let state = self.state();
        if state.level < Level::ONE_PORT {
            return;
        }

        thread::scope(|scope| {
            for record in state.live_others(self.me) {
                scope.spawn(move || self.call_while_live(record, announcement));
            }
        });
    }

    fn call_while_live(&self, record: &NodeRecord, announcement: &[u8]) {
        let (node, until) = (record.node.id, self.now() + TRIES_TIME_MAX);
        for _ in 0..TRIES_MAX {
            let called =
                calls::CATCH_UP.send(&self.replica_service, &record.peer(), announcement.to_vec());
            let Err(error) = called else { return };
            tracing::debug!(node, %error, "a node has not heard of a change");
            if self.now() >= until || self.is_over() || !self.state().alive.contains(&node) {
                return;
            }
            thread::sleep(TRY_PAUSE);
        }
    }
}
