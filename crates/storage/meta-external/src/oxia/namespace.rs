//! Refuses a namespace with options that we cannot work with. Oxia tells its clients none of them, so each is tried.

use super::{Oxia, wire};
use crate::Trouble;

const NATURAL: &str = "its namespace has keySorting: natural, with which Oxia forgets its sessions in an election, and a node \
    that fails then is never missed";

impl Oxia {
    /// The marker must exist.
    pub(super) async fn check_namespace(&self) -> Result<(), Trouble> {
        let follow = async {
            self.router
                .send(wire::NOTIFICATIONS, |shard| wire::Follow { shard })
                .await?
                .next::<()>()
                .await
        };
        match follow.await {
            Err(Trouble::Status { message, .. }) if message.contains(wire::NO_NOTIFICATIONS) => {
                return Err(Trouble::Setup(
                    "its namespace has notificationsEnabled: false, so nodes would miss each other's changes; turn them on, \
                     or name another namespace"
                        .into(),
                ));
            }
            outcome => outcome?,
        };
        // The usual order puts keys with more slashes last. In the natural order this range ends before it begins.
        let start = self.keys.marker();
        let end = "!/".repeat(start.matches('/').count() + 1);
        let request = |shard| wire::ScanRequest { shard: Some(shard), start, end };
        let first = self.router.send(wire::SCAN, request).await?.next::<wire::Records>().await?;
        if first.is_some_and(|it| !it.records.is_empty()) {
            return Ok(());
        }
        // An earlier release may have begun a cluster here, and neither its metadata nor the order can be changed.
        let (written, _) = self.records(&[self.keys.counter()]).await?;
        if written.iter().all(|it| it.status == wire::NO_KEY) {
            return Err(Trouble::Setup(format!(
                "{NATURAL}; name a namespace with keySorting: hierarchical"
            )));
        }
        tracing::warn!(
            "the metadata store is unreliable: {NATURAL}; copy the topics to a new cluster"
        );
        Ok(())
    }
}
