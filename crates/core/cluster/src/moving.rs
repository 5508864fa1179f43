//! The catalog's way to the leaders of other shards, which keep the earlier parts of moved partitions (docs/design/moves.md).

use std::io;
use std::sync::{Arc, Weak};

use thetis_replication::CallKind;
use thetis_stream::ShardCalls;
use thetis_types::ShardId;

use crate::Running;

/// Weak, because the node has the catalog that has this.
struct Leaders(Weak<Running>);

impl ShardCalls for Leaders {
    fn call(&self, shard: ShardId, request: &[u8]) -> io::Result<Vec<u8>> {
        let node = self.0.upgrade().ok_or_else(|| io::Error::other("this node stops"))?;
        let leader = node.catalog.view().owner(shard).map(|leader| leader.id);
        if leader == Some(node.me) {
            return Ok(node.catalog.earlier_parts.respond(request));
        }
        let state = node.local.state();
        let leader = leader.and_then(|leader| state.nodes.get(&leader));
        let leader = leader.ok_or_else(|| io::Error::other("it has no leader at the moment"))?;
        node.replica_service.call(&leader.peer(), CallKind::EarlierPart, request)
    }
}

impl Running {
    /// From now on this node reads earlier parts on other nodes, and they read those here.
    pub(crate) fn share_parts(self: &Arc<Running>) {
        self.catalog.earlier_parts.set_calls(Arc::new(Leaders(Arc::downgrade(self))));
        let catalog = Arc::downgrade(&self.catalog);
        self.replica_service.answer_calls(CallKind::EarlierPart, move |request| {
            catalog
                .upgrade()
                .map(|catalog| catalog.earlier_parts.respond(request))
                .unwrap_or_default()
        });
    }
}
