//! How far consumer groups are behind. The coordinator of a group reports all of its partitions, and asks other nodes for
//! the ends of those that they lead. So the nodes together report each partition of each group once.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use thetis_catalog::{Moment, Partition, View};
use thetis_stream::Stream;
use thetis_types::{ColdSort, ShardId, StreamId};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, timeout_at};

use super::Broker;
use crate::peers::{CallError, Peers};
use crate::wire::{
    ErrorCode, LATEST_TIMESTAMP, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};

/// How long a scrape waits for other nodes.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Version of ListOffsets between nodes.
const LIST_VERSION: i16 = 5;

/// How far a consumer group is behind in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupLag {
    /// The group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Records between its committed offset and the end.
    pub records: u64,
}

/// A committed offset.
struct Commit {
    /// The log of the group's coordinator.
    log: Stream,
    group: String,
    topic: String,
    index: i32,
    partition: Partition,
    offset: u64,
}

/// Ends of partitions, by topic and index.
type Ends = HashMap<String, HashMap<i32, u64>>;

/// Indexes of partitions, by topic.
type Indexes = BTreeMap<String, BTreeSet<i32>>;

impl Broker {
    /// How far the groups that this node coordinates are behind, wherever they have committed an offset: at most `max`
    /// partitions, and how many are omitted. Those include the ones whose lag is not known now. Blocks.
    #[must_use]
    pub fn group_lags(&self, max: usize) -> (Vec<GroupLag>, usize) {
        let since = self.cluster.catalog.confirmations.now();
        let mut commits = Vec::new();
        self.groups.each_committed(|log, group, topic, index, offset| {
            let found = self.catalog.get(topic);
            // Deleted a moment ago, and its offsets are about to go.
            let Some(partition) = found.as_ref().and_then(|it| it.place(index)) else { return };
            commits.push(Commit {
                log: log.clone(),
                group: group.to_owned(),
                topic: topic.to_owned(),
                index,
                partition: partition.clone(),
                offset: u64::try_from(offset).unwrap_or(0),
            });
        });
        let count = commits.len();
        let mut lags =
            block_in_place(|| self.cleanup.runtime.block_on(self.lags_of(commits, since)));
        keep_worst(&mut lags, max);
        let omitted = count - lags.len();
        (lags, omitted)
    }

    async fn lags_of(&self, commits: Vec<Commit>, since: Moment) -> Vec<GroupLag> {
        let deadline = Instant::now() + WAIT_MAX;
        let (led, ends) = tokio::join!(
            self.confirmed_logs(&commits, since, deadline),
            remote_ends(&self.peers, self.catalog.view(), &commits, deadline)
        );
        let lag = |commit: Commit| {
            let end = match commit.partition.here() {
                Some(stream) => stream.committed_end().0,
                None => *ends.get(&commit.topic)?.get(&commit.index)?,
            };
            Some(GroupLag {
                group: commit.group,
                topic: commit.topic,
                partition: u32::try_from(commit.index).ok()?,
                records: end.saturating_sub(commit.offset),
            })
        };
        commits.into_iter().filter(|it| led.contains(&it.log.id())).filter_map(lag).collect()
    }

    /// The coordinators' logs that this node still leads. The groups of others are reported by their new coordinators.
    async fn confirmed_logs(
        &self,
        commits: &[Commit],
        since: Moment,
        deadline: Instant,
    ) -> HashSet<StreamId> {
        let logs: HashMap<_, _> = commits.iter().map(|it| (it.log.id(), &it.log)).collect();
        let mut led = HashSet::new();
        for (id, log) in logs {
            let confirmed = self.cluster.catalog.partition(log).confirm_since(since);
            if let Ok(Ok(())) = timeout_at(deadline, confirmed).await {
                led.insert(id);
            }
        }
        led
    }
}

/// Keeps the partitions with a lag, and of those the ones whose group is furthest behind in their topic: alerts sum by these two.
/// `lags` has the partitions of one group and topic next to each other.
fn keep_worst(lags: &mut Vec<GroupLag>, max: usize) {
    if lags.len() <= max {
        return;
    }
    let sums =
        lags.chunk_by(|a, b| (&a.group, &a.topic) == (&b.group, &b.topic)).flat_map(|same| {
            std::iter::repeat_n(same.iter().map(|it| it.records).sum::<u64>(), same.len())
        });
    let sums = Vec::from_iter(sums);
    let mut ranked = Vec::from_iter(sums.into_iter().zip(lags.drain(..)));
    ranked.cold_sort_by_key(|(sum, it)| Reverse((it.records > 0, *sum, it.records)));
    lags.extend(ranked.into_iter().take(max).map(|(_, it)| it));
}

/// The ends of the partitions that other nodes lead, as far as those respond in time. One request for each shard.
async fn remote_ends(
    peers: &Arc<Peers>,
    view: Arc<View>,
    commits: &[Commit],
    deadline: Instant,
) -> Ends {
    let mut shards: HashMap<ShardId, (StreamId, Indexes)> = HashMap::new();
    for commit in commits.iter().filter(|it| it.partition.here().is_none()) {
        let id = commit.partition.id();
        let (_, indexes) =
            shards.entry(view.place(id).shard()).or_insert_with(|| (id, Indexes::new()));
        indexes.entry(commit.topic.clone()).or_default().insert(commit.index);
    }
    let mut calls = JoinSet::new();
    for (stream, indexes) in shards.into_values() {
        let peers = peers.clone();
        calls.spawn(async move { ask_ends(&peers, stream, indexes).await });
    }
    let mut ends = Ends::new();
    while let Ok(Some(called)) = timeout_at(deadline, calls.join_next()).await {
        let Ok(Ok(response)) = called else { continue };
        for topic in response.topics {
            let found = topic.partitions.iter().filter(|it| it.error_code == ErrorCode::None);
            let found = found.map(|it| (it.partition_index, u64::try_from(it.offset).unwrap_or(0)));
            ends.entry(topic.name).or_default().extend(found);
        }
    }
    ends
}

/// Asks the leader of `stream` for the ends of partitions.
pub(crate) async fn ask_ends(
    peers: &Peers,
    stream: StreamId,
    indexes: Indexes,
) -> Result<ListOffsetsResponse, CallError> {
    let topics =
        indexes.into_iter().map(|(name, of)| ListOffsetsTopic::at(name, of, LATEST_TIMESTAMP));
    let request = ListOffsetsRequest { topics: topics.collect(), ..ListOffsetsRequest::default() };
    peers.ask(stream, LIST_VERSION, &request).await
}
