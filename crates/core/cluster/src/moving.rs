//! The catalog's way to the leaders of other shards, which keep the earlier parts of moved partitions (docs/design/moves.md).

use std::io;
use std::sync::{Arc, Weak};

use thetis_catalog::Catalog;
use thetis_stream::ShardCalls;
use thetis_types::ShardId;

use crate::calls;
use crate::local::LocalNode;

/// Weak, because the catalog has this.
struct ShardLeaders(Weak<LocalNode>, Weak<Catalog>);

impl ShardCalls for ShardLeaders {
    fn call(&self, shard: ShardId, request: &[u8]) -> io::Result<Vec<u8>> {
        let node = self.0.upgrade().zip(self.1.upgrade());
        let (local, catalog) = node.ok_or_else(|| io::Error::other("this node stops"))?;
        let leader = catalog.view().owner(shard).map(|leader| leader.id);
        if leader == Some(local.me) {
            return Ok(catalog.earlier_parts.respond(request));
        }
        let state = local.state();
        let leader = leader.and_then(|leader| state.nodes.get(&leader));
        let leader = leader.ok_or_else(|| io::Error::other("it has no leader at the moment"))?;
        calls::EARLIER_PART.send(&local.replica_service, &leader.peer(), request.to_vec())
    }
}

/// From now on this node reads earlier parts on other nodes, and they read those here.
pub(crate) fn share_parts(local: &Arc<LocalNode>, catalog: &Arc<Catalog>) {
    let leaders = ShardLeaders(Arc::downgrade(local), Arc::downgrade(catalog));
    catalog.earlier_parts.set_calls(Arc::new(leaders));
    let catalog = Arc::downgrade(catalog);
    calls::EARLIER_PART.serve(&local.replica_service, move |request| {
        Some(catalog.upgrade()?.earlier_parts.respond(&request))
    });
}
