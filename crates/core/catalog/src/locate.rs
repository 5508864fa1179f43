//! Where a partition is served. Protocols ask here, and never work it out from the id of a stream.

use std::sync::Arc;

use thetis_stream::{Store, Stream};
use thetis_types::StreamId;

use crate::{Node, Partition, Place, Registry, Shard, View};

/// Where a partition is served.
#[derive(Clone)]
pub enum Location {
    /// By this node.
    Local(Stream),
    /// By this other node, as far as is known.
    Remote(Node),
    /// By no node at the moment: its leader is lost, or is changing.
    Unavailable,
}

impl Location {
    /// The node that serves the partition, if `me` is this one.
    #[must_use]
    pub fn node_id(&self, me: u32) -> Option<u32> {
        match self {
            Location::Local(_) => Some(me),
            Location::Remote(node) => Some(node.id),
            Location::Unavailable => None,
        }
    }
}

impl Registry {
    /// The view by which clients are sent to other nodes; none if there never are any.
    #[must_use]
    #[inline]
    pub fn routes(&self) -> Option<Arc<View>> {
        self.is_clustered().then(|| self.view())
    }

    /// The store whose streams never leave this node, if it has one.
    #[must_use]
    pub fn permanent_store(&self) -> Option<&Arc<Store>> {
        self.shards.only()
    }

    /// Where `partition` is served.
    #[must_use]
    pub fn locate(&self, partition: &Partition) -> Location {
        match partition {
            Partition::Here(stream) => Location::Local(stream.clone()),
            Partition::Elsewhere(stream) => self
                .view()
                .server_of(*stream)
                .cloned()
                .map_or(Location::Unavailable, Location::Remote),
        }
    }

    /// The store that has a stream's current part, if this node serves it.
    #[must_use]
    pub fn store_of(&self, stream: StreamId) -> Option<Arc<Store>> {
        self.shards.store(self.shards.places.shard_of(stream))
    }
}

impl View {
    /// Where a stream is.
    #[must_use]
    pub fn place(&self, stream: StreamId) -> Place {
        self.places.get(stream)
    }

    /// The leader and the replicas of a stream.
    #[must_use]
    pub fn placement(&self, stream: StreamId) -> Option<&Shard> {
        self.shards.get(&self.places.shard_of(stream))
    }

    /// The node to which clients go that may create the topic `name` by using it: one that `is_suitable` and takes new
    /// partitions. All nodes with this view name the same one, and names are spread evenly.
    pub fn node_for(&self, name: &str, is_suitable: impl Fn(&Node) -> bool) -> Option<&Node> {
        let leaders = self.open_shards().into_iter().filter_map(|shard| self.owner(shard));
        let leaders: Vec<&Node> = leaders.filter(|node| is_suitable(node)).collect();
        let index = (crc32c::crc32c(name.as_bytes()) as usize).checked_rem(leaders.len())?;
        leaders.get(index).copied()
    }

    /// The node that serves a stream now, if it is there.
    #[must_use]
    pub fn server_of(&self, stream: StreamId) -> Option<&Node> {
        self.owner(self.places.shard_of(stream))
    }

    /// The node to which clients of a stream should go, if it is there: its leader, or the next one. With the leader epoch.
    #[must_use]
    pub fn leader_of(&self, stream: StreamId) -> (Option<&Node>, u32) {
        let place = self.place(stream);
        let (leader, epoch) = self.leader(place.shard());
        (leader, place.leader_epoch(epoch))
    }
}
