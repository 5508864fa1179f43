//! The partitions of a fetch that are not served as usual because of the consumer's rack: those for which this node names
//! another replica, and those that it relays for their leaders. `crate::zones` decides which they are.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::Topic;
use thetis_types::retry::DoublingBackoff;
use thetis_types::{ShardId, StreamId};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};

use super::batches::uses_schemas;
use super::partitions::{Key, Partitions};
use super::referred::{Relayed, Relaying};
use super::upstream::{self, Asks, LeaderPoll, PartitionId};
use super::wanted::{Route, TopicKey, WantedPartition};
use super::{Consumer, Fetcher};
use crate::cluster::wire_id;
use crate::relay::to_wire;
use crate::wire::{ErrorCode, FetchPartition, FetchRequest, FetchTopic};
use crate::zones::{Leader, Routes};

/// Bytes of records that one leader is asked for at a time.
const LEADER_BYTES_MAX: usize = 16 << 20;

/// How long a fetch waits for entries that are on their way to this node's replica, and the pauses between looks.
const REPLICA_WAIT_MAX: Duration = Duration::from_secs(1);
const REPLICA_BACKOFF: DoublingBackoff = DoublingBackoff::from_millis(1, 50);

/// See the top of the file.
#[derive(Default)]
pub(super) struct Detours {
    /// With the replica to read from.
    redirected: HashMap<Key, i32>,
    relayed: HashMap<Key, Remote>,
    polls: Vec<LeaderPoll>,
    /// The leader of each of `polls`, in rising order.
    leaders: Vec<u32>,
}

/// A partition that another node leads.
struct Remote {
    leader: Leader,
    stream: StreamId,
    id: PartitionId,
    topic: Arc<FetchTopic>,
    asked: FetchPartition,
}

impl Detours {
    /// Those of a consumer that names this `rack` in its request, or this `zone` in its client id.
    pub(super) fn of(
        fetcher: &Fetcher,
        partitions: &Partitions,
        rack: Option<&str>,
        zone: Option<&str>,
    ) -> Detours {
        let mut detours = Detours::default();
        let Some(routes) = rack.or(zone).and_then(|_| fetcher.zones.routes()) else {
            return detours;
        };
        let mut topics = HashMap::new();
        for (key, wanted) in partitions.in_queue() {
            let topic = topics.entry(&key.0).or_insert_with(|| find(fetcher, &key.0));
            let Some((topic, named)) = topic else { continue };
            let Some(place) = topic.place(key.1) else { continue };
            // Metadata has told a client with a zone where to read such a topic.
            let rack = rack.filter(|_| zone.is_none() || !fetcher.zones.is_zoned(topic));
            if matches!(wanted.found, Err(ErrorCode::NotLeaderOrFollower)) {
                let leader = routes.leader_for_consumer(topic, place, rack, zone);
                let Some(leader) = leader else { continue };
                let remote = Remote {
                    leader,
                    stream: place.id(),
                    id: (named.topic_id.0, key.1),
                    topic: Arc::clone(named),
                    asked: wanted.asked.clone(),
                };
                detours.relayed.insert(key.clone(), remote);
            } else if let Some(replica) = rack.and_then(|it| routes.replica_in(topic, place, it))
                // Clients believe only the leader that an offset is out of range, and would be sent back and forth.
                && wanted.waiting_bytes(&fetcher.cluster, 0, false).is_some()
            {
                detours.redirected.insert(key.clone(), replica);
            }
        }
        detours
    }

    /// Waits until there is enough to answer with, here or at a leader, or the client's time is up.
    pub(super) async fn wait(
        &mut self,
        fetcher: &Fetcher,
        consumer: &Consumer,
        partitions: &mut Partitions,
        request: &FetchRequest,
        bytes_max: usize,
    ) {
        let may_wait = self.redirected.is_empty() && request.min_bytes != 0 && bytes_max > 0;
        let wait_ms = u64::try_from(request.max_wait_ms).ok().filter(|_| may_wait);
        let wait = Duration::from_millis(wait_ms.unwrap_or(0));
        if self.relayed.is_empty() {
            return partitions.wait(fetcher, request.min_bytes, wait, bytes_max, &|_| false).await;
        }
        self.begin_polls(fetcher, consumer, request, bytes_max);
        let deadline = Instant::now() + wait;
        let is_relayed = |key: &Key| self.relayed.contains_key(key);
        let local = partitions.wait(fetcher, request.min_bytes, wait, bytes_max, &is_relayed);
        upstream::wait(&mut self.polls, local, deadline).await;
        partitions.queue_changed(fetcher);
    }

    fn begin_polls(
        &mut self,
        fetcher: &Fetcher,
        consumer: &Consumer,
        request: &FetchRequest,
        bytes_max: usize,
    ) {
        let FetchRequest { min_bytes, isolation_level, .. } = *request;
        let mut by_leader: BTreeMap<u32, (BTreeSet<ShardId>, Asks)> = BTreeMap::new();
        for remote in self.relayed.values() {
            let none = || (BTreeSet::new(), Asks { min_bytes, isolation_level, ..Asks::default() });
            let (shards, asks) = by_leader.entry(remote.leader.node).or_insert_with(none);
            shards.insert(remote.leader.shard);
            asks.partitions.insert(remote.id, remote.asked.clone());
        }
        let max_bytes = to_wire(bytes_max.min(LEADER_BYTES_MAX));
        let mut upstreams = consumer.upstreams.lock();
        for (leader, (shards, asks)) in by_leader {
            let (peers, kept) =
                (fetcher.peers.clone(), upstreams.remove(&leader).unwrap_or_default());
            self.polls.push(LeaderPoll::new(peers, leader, shards, asks, max_bytes, kept));
            self.leaders.push(leader);
        }
    }

    /// The partitions to look at for the response, each with its route.
    pub(super) async fn finish(
        mut self,
        fetcher: &Fetcher,
        consumer: &Consumer,
        partitions: &Partitions,
        (version, isolation_level): (i16, i8),
    ) -> Vec<WantedPartition> {
        let mut all = partitions.queued(fetcher);
        if self.redirected.is_empty() && self.relayed.is_empty() {
            return all;
        }
        let (zones, peers) = (fetcher.zones.clone(), fetcher.peers.clone());
        let relaying = Arc::new(Relaying { zones, peers, version, isolation_level });
        for ((key, _), wanted) in partitions.in_queue().zip(&mut all) {
            if let Some(replica) = self.redirected.get(key) {
                wanted.route = Route::Redirected(*replica);
            } else if let Some(remote) = self.relayed.remove(key)
                // It may have come to this node during the wait.
                && matches!(wanted.found, Err(ErrorCode::NotLeaderOrFollower))
                && let Ok(poll) = self.leaders.binary_search(&remote.leader.node)
            {
                let told =
                    self.polls[poll].take(&remote.id).map_err(|code| match (code, &*key.0) {
                        (ErrorCode::UnknownTopicId, TopicKey::Name(_)) => {
                            ErrorCode::UnknownTopicOrPartition
                        }
                        _ => code,
                    });
                let joins = key.0.topic(fetcher).is_some_and(|it| uses_schemas(&it));
                let relayed =
                    Relayed::new(relaying.clone(), remote.stream, remote.topic, told, joins);
                wanted.route = Route::Relayed(Arc::new(relayed));
            }
        }
        for (leader, poll) in self.leaders.into_iter().zip(self.polls) {
            if let Some(upstream) = poll.finish(&fetcher.relayed_room) {
                consumer.upstreams.lock().insert(leader, upstream);
            }
        }
        if let Some(routes) = fetcher.zones.routes() {
            wait_for_replica(&routes, &all).await;
        }
        all
    }
}

/// A topic, and how requests to other nodes name it.
fn find(fetcher: &Fetcher, key: &TopicKey) -> Option<(Arc<Topic>, Arc<FetchTopic>)> {
    let topic = key.topic(fetcher)?;
    let named = FetchTopic {
        topic: topic.name.clone(),
        topic_id: wire_id(topic.id),
        partitions: Vec::new(),
    };
    Some((topic, Arc::new(named)))
}

/// Gives a replica that is in sync a moment to get what a quorum has committed without it.
async fn wait_for_replica(routes: &Routes<'_>, partitions: &[WantedPartition]) {
    let relayed = partitions.iter().filter_map(|wanted| match &wanted.route {
        Route::Relayed(it) if it.has_records() && routes.is_in_sync(it.stream) => Some(it),
        _ => None,
    });
    let mut behind: Vec<&Arc<Relayed>> = relayed.collect();
    let deadline = Instant::now() + REPLICA_WAIT_MAX;
    let mut backoff = REPLICA_BACKOFF;
    while !behind.is_empty() {
        block_in_place(|| behind.retain(|relayed| relayed.is_behind()));
        if behind.is_empty() || Instant::now() >= deadline {
            return;
        }
        sleep(backoff.next_pause()).await;
    }
}
