//! Which node a client uses so that its records stay in its rack (docs/operations/zones.md). Owns those decisions and the
//! counts of bytes; `fetch` and `api::zones` carry them out.
//!
//! | the client names | topics | is sent to a node of its rack by | which relays |
//! |---|---|---|---|
//! | its rack, in Fetch | all with a replica there | the leader's response (KIP-392) | Fetch |
//! | its zone, in its client id | those that are written to objects | Metadata, which calls that node the leader | all requests for a leader |

pub(crate) mod staging;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use thetis_catalog::{Level, Node, Partition, Topic, View};
use thetis_stream::Resolver;
use thetis_types::measure::{Figure, Samples};
use thetis_types::{Home, ShardId, StreamId};

use self::staging::Stager;
use crate::cluster::Cluster;
use crate::cluster::nodes::Nodes;

/// What stands before the zone in a client id.
const ZONE_KEY: &str = "zone_id=";

/// The zone that a client id names, as in `billing,zone_id=eu-1a`.
pub(crate) fn zone_in(client_id: &str) -> Option<&str> {
    let mut words = client_id.split([',', ';', ' ']);
    words.find_map(|word| word.strip_prefix(ZONE_KEY)).filter(|zone| !zone.is_empty())
}

/// What a node needs to serve clients of its rack for other leaders.
pub(crate) struct Zones {
    pub(crate) cluster: Arc<Cluster>,
    /// None on a node that runs alone.
    pub(crate) resolver: Option<Arc<Resolver>>,
    /// None without an object store.
    pub(crate) stager: Option<Stager>,
    counts: [AtomicU64; METRICS.len()],
}

/// Bytes of records that are counted.
#[derive(Clone, Copy)]
pub(crate) enum Counted {
    ProducedInRack,
    ProducedAcrossRacks,
    FetchedInRack,
    FetchedAcrossRacks,
    ReadFromReplica,
    ReadFromObjects,
    ReadFromLeader,
    Staged,
}

/// The name of a metric and its help, or the name of a label and its value.
type Texts = (&'static str, &'static str);

const CLIENTS: Texts =
    ("kafka_rack_bytes", "Bytes of records from and to Kafka clients that name their rack or zone");
const RELAYED: Texts = (
    "kafka_relayed_bytes",
    "Bytes of records in partitions of other leaders, by the way they took",
);

/// Each count with its metric, its direction and its other label.
const METRICS: [(Counted, Texts, &str, Texts); 8] = [
    (Counted::ProducedInRack, CLIENTS, "produced", ("rack", "same")),
    (Counted::ProducedAcrossRacks, CLIENTS, "produced", ("rack", "other")),
    (Counted::FetchedInRack, CLIENTS, "fetched", ("rack", "same")),
    (Counted::FetchedAcrossRacks, CLIENTS, "fetched", ("rack", "other")),
    (Counted::ReadFromReplica, RELAYED, "fetched", ("via", "replica")),
    (Counted::ReadFromObjects, RELAYED, "fetched", ("via", "objects")),
    (Counted::ReadFromLeader, RELAYED, "fetched", ("via", "leader")),
    (Counted::Staged, RELAYED, "produced", ("via", "objects")),
];

impl Zones {
    pub(crate) fn new(
        cluster: Arc<Cluster>,
        resolver: Option<Arc<Resolver>>,
        stager: Option<Stager>,
    ) -> Zones {
        Zones { cluster, resolver, stager, counts: Default::default() }
    }

    /// The routes for one request; `None` while nodes may not relay for each other.
    pub(crate) fn routes(&self) -> Option<Routes<'_>> {
        self.resolver.as_ref()?;
        let view = self.cluster.catalog.view();
        (view.level >= Level::ONE_PORT).then_some(Routes { zones: self, view })
    }

    /// Whether clients that name their zone reach this topic through a node there.
    pub(crate) fn is_zoned(&self, topic: &Topic) -> bool {
        self.stager.is_some()
            && topic.config().profile.home() == Home::Object
            && !topic.is_internal()
    }

    /// Whether this node is in `rack`; `None` if it has none.
    pub(crate) fn is_in(&self, rack: &str) -> Option<bool> {
        self.cluster.rack.as_deref().map(|own| own == rack)
    }

    pub(crate) fn count(&self, what: Counted, bytes: usize) {
        self.counts[what as usize].fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Adds the counts, if this node has a rack.
    pub(crate) fn measure(&self, into: &mut Samples) {
        if self.cluster.rack.is_none() {
            return;
        }
        for (what, (family, help), direction, label) in METRICS {
            let bytes = Figure::Counter(self.counts[what as usize].load(Ordering::Relaxed));
            into.add(family, help, &[("direction", direction), label], bytes);
        }
    }
}

/// The cluster as one request sees it. Nodes may disagree for a moment; a client that is sent to the wrong one gets
/// NOT_LEADER_OR_FOLLOWER.
pub(crate) struct Routes<'a> {
    zones: &'a Zones,
    view: Arc<View>,
}

/// The node that leads a partition, and the shard in which it does.
#[derive(Clone, Copy)]
pub(crate) struct Leader {
    pub(crate) node: u32,
    pub(crate) shard: ShardId,
}

impl Routes<'_> {
    /// The node that Metadata names in place of `leader` to a client in `zone`; `None` if the leader is there, or no node is.
    /// All partitions of one leader get the same node, so that their batches share objects.
    pub(crate) fn node_in(&self, zone: &str, leader: i32) -> Option<i32> {
        let leader = self.view.nodes.get(&u32::try_from(leader).ok()?)?;
        if is_in(leader, zone) {
            return None;
        }
        let nodes = || self.view.nodes.values().filter(|it| is_in(it, zone) && !it.is_draining);
        let node = nodes().nth((leader.id as usize).checked_rem(nodes().count())?)?;
        i32::try_from(node.id).ok()
    }

    /// The leader for which this node serves a partition to a client in `zone`.
    pub(crate) fn leader_for_zone(
        &self,
        topic: &Topic,
        partition: &Partition,
        zone: &str,
    ) -> Option<Leader> {
        self.distant_leader(partition, zone).filter(|_| self.zones.is_zoned(topic))
    }

    /// The same for a consumer that names this `rack` in its request, or this `zone` in its client id.
    pub(crate) fn leader_for_consumer(
        &self,
        topic: &Topic,
        partition: &Partition,
        rack: Option<&str>,
        zone: Option<&str>,
    ) -> Option<Leader> {
        if let Some(zone) = zone.filter(|_| self.zones.is_zoned(topic)) {
            return self.distant_leader(partition, zone);
        }
        let has_replica = self.view.placement(partition.id())?.replicas.contains(&self.me()?);
        self.distant_leader(partition, rack?).filter(|_| has_replica)
    }

    /// Whether this node's replica gets each record of a stream at once.
    pub(crate) fn is_in_sync(&self, stream: StreamId) -> bool {
        let shard = self.view.placement(stream);
        shard.zip(self.me()).is_some_and(|(shard, me)| shard.in_sync.contains(&me))
    }

    /// The replica to which this node, as the leader, sends a consumer in `rack`.
    pub(crate) fn replica_in(
        &self,
        topic: &Topic,
        partition: &Partition,
        rack: &str,
    ) -> Option<i32> {
        if self.zones.is_in(rack) == Some(true) || topic.config().profile.home() == Home::BookKeeper
        {
            return None;
        }
        // Only one that Metadata shows: Java's consumer comes back to the leader from any other, again and again.
        let placement = Nodes::of(&self.zones.cluster).placement(topic, partition);
        // While the partition is handed over, its next leader is in the list.
        if placement.leader_id != self.zones.cluster.node_id {
            return None;
        }
        placement.isr_nodes.into_iter().find(|id| {
            let node = u32::try_from(*id).ok().and_then(|id| self.view.nodes.get(&id));
            node.is_some_and(|node| is_in(node, rack) && !node.is_draining)
        })
    }

    /// The leader of a partition, if this node is in `rack` and the leader is not.
    fn distant_leader(&self, partition: &Partition, rack: &str) -> Option<Leader> {
        if partition.here().is_some() || self.zones.is_in(rack) != Some(true) {
            return None;
        }
        let shard = self.view.place(partition.id()).shard();
        let leader = self.view.leader(shard).0?;
        (!is_in(leader, rack)).then_some(Leader { node: leader.id, shard })
    }

    fn me(&self) -> Option<u32> {
        u32::try_from(self.zones.cluster.node_id).ok()
    }
}

fn is_in(node: &Node, rack: &str) -> bool {
    node.rack.as_deref() == Some(rack)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_zone_is_one_word_of_the_client_id() {
        for (id, zone) in [
            ("zone_id=eu-1a", Some("eu-1a")),
            ("billing,zone_id=a;more=1", Some("a")),
            ("app zone_id=a,-StreamThread-1-consumer", Some("a")),
            ("time_zone_id=utc", None),
            ("zone_id=", None),
            ("", None),
        ] {
            assert_eq!(zone_in(id), zone, "{id}");
        }
    }
}
