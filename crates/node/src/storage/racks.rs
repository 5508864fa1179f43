//! What a node of a cluster needs to keep records within racks (docs/operations/zones.md): readers of its replicas and of the
//! object store, and temporary objects. Owns their maintenance, and which addresses count as another rack.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use thetis::SystemEntropy;
use thetis_cluster::{Cluster, Objects, ReplicaService};
use thetis_net::peer::{Endpoint, Peers, Service};
use thetis_types::clock::Clock;
use thetis_types::measure::Samples;
use thetis_types::{ShardId, jobs};
use thetis_wal::reference::Resolver;
use thetis_wal::staging::Staging;

pub(crate) struct Racks {
    pub(crate) resolver: Arc<Resolver>,
    /// None without an object store.
    pub(crate) staging: Option<Arc<Staging>>,
}

impl Racks {
    pub(super) fn open(
        replica_service: &Arc<ReplicaService>,
        objects: Option<Objects>,
        clock: &Arc<dyn Clock>,
    ) -> io::Result<Racks> {
        let stores = objects.map(|objects| objects.place);
        let first = stores.as_ref().map(|stores| stores(ShardId(0))).transpose()?;
        let staging = first.map(|it| Staging::new(it, Arc::clone(clock), Arc::new(SystemEntropy)));
        // Weak: the replicas hold their directories for as long as they live.
        let replica_service = Arc::downgrade(replica_service);
        let resolver =
            Resolver::new(Box::new(move |shard| replica_service.upgrade()?.disk_of(shard)), stores);
        Ok(Racks { resolver: Arc::new(resolver), staging: staging.map(Arc::new) })
    }

    /// Frees idle readers. The first node with a rack also collects temporary objects. Blocks.
    pub(crate) fn maintain(&self, cluster: &Cluster) {
        self.resolver.forget_idle();
        let view = cluster.catalog().view();
        let first = view.nodes.values().find(|node| node.rack.is_some());
        if first.is_some_and(|node| node.id == cluster.node())
            && let Some(Err(error)) = self.staging.as_ref().map(|staging| staging.collect())
        {
            jobs::failed("temporary objects", error);
        }
    }
}

/// Adds the bytes between this node and other racks, if it has a rack.
pub(super) fn measure(cluster: &Cluster, peers: &Peers, into: &mut Samples) {
    let view = cluster.catalog().view();
    let Some(own) = view.nodes.get(&cluster.node()).and_then(|node| node.rack.as_ref()) else {
        return;
    };
    let mut is_other = HashMap::new();
    for node in view.nodes.values() {
        if let Some(Endpoint::Port(address)) = peers.endpoint(node.id, Service::Relay) {
            is_other.insert(address, node.rack.as_ref().is_some_and(|rack| rack != own));
        }
    }
    peers.measure_racks(&|address| is_other.get(address).copied(), into);
}
