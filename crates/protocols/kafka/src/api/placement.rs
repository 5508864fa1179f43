//! Log directories, as tools ask about them. A node has one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use thetis_catalog::Topic;
use thetis_types::{Offset, set_of};

use super::{Client, blocking};
use crate::broker::Broker;
use crate::cluster::nodes::Nodes;
use crate::wire::{
    AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse,
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest,
    DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic, ErrorCode,
    PartitionOutcome,
};

/// The version of DescribeLogDirs between nodes.
const VERSION: i16 = 2;

/// Bytes by topic and partition.
type Sizes = BTreeMap<String, BTreeMap<i32, i64>>;

/// The directory of this node, with its replicas. A follower stores the journal of a shard and does not know its partitions,
/// so it asks the leaders for their sizes.
pub(super) async fn log_dirs(
    broker: &Broker,
    request: DescribeLogDirsRequest,
    client: &Client,
) -> DescribeLogDirsResponse {
    let (mut sizes, leaders) = blocking(|| replicas(broker, &request, client));
    let calls = leaders.into_iter().map(|node| broker.peers.ask_briefly(node, VERSION, &request));
    let directories = join_all(calls).await.into_iter().flatten().flat_map(|it| it.results);
    for topic in directories.flat_map(|it| it.topics) {
        let Some(sizes) = sizes.get_mut(&topic.name) else { continue };
        for led in topic.partitions {
            sizes.entry(led.partition_index).and_modify(|size| *size = led.partition_size);
        }
    }
    let partition = |(partition_index, partition_size)| DescribeLogDirsPartition {
        partition_index,
        partition_size,
        ..DescribeLogDirsPartition::default()
    };
    let topics = sizes.into_iter().map(|(name, sizes)| DescribeLogDirsTopic {
        name,
        partitions: sizes.into_iter().map(partition).collect(),
    });
    let directory = &broker.settings.directory;
    let (total_bytes, usable_bytes) = volume(directory);
    let result = DescribeLogDirsResult {
        log_dir: directory.display().to_string(),
        topics: topics.filter(|topic| !topic.partitions.is_empty()).collect(),
        total_bytes,
        usable_bytes,
        ..DescribeLogDirsResult::default()
    };
    DescribeLogDirsResponse { results: vec![result], ..DescribeLogDirsResponse::default() }
}

/// The requested replicas on this node, and the leaders of those whose size is still missing. Another node gets only the
/// partitions that this one leads.
fn replicas(
    broker: &Broker,
    request: &DescribeLogDirsRequest,
    client: &Client,
) -> (Sizes, BTreeSet<u32>) {
    let known = |asked: &DescribableLogDirTopic| {
        Some((broker.cluster.topic(&asked.topic)?, asked.partitions.clone()))
    };
    let whole = |topic: Arc<Topic>| (topic.clone(), (0..).take(topic.partitions.len()).collect());
    let asked: Vec<(Arc<Topic>, Vec<i32>)> = match &request.topics {
        None => client.listed_topics(broker).map(whole).collect(),
        Some(topics) => topics.iter().filter_map(known).collect(),
    };
    let nodes = Nodes::of(&broker.cluster);
    let (mut all, mut leaders) = (Sizes::new(), BTreeSet::new());
    for (topic, indexes) in asked {
        let sizes = all.entry(topic.name.clone()).or_default();
        for index in set_of(indexes) {
            let Some(partition) = topic.place(index) else { continue };
            if let Some(stream) = partition.here() {
                let bytes = stream.bytes_between(stream.trim_offset(), Offset(u64::MAX));
                sizes.insert(index, bytes.map_or(0, u64::cast_signed));
            } else if !client.is_node && nodes.has_replica(&topic, partition) {
                sizes.insert(index, 0);
                leaders.extend(nodes.other_leader(partition));
            }
        }
    }
    (all, leaders)
}

/// Bytes of the volume that a directory is on, and those of them that are free; -1 when unknown.
fn volume(directory: &Path) -> (i64, i64) {
    let bytes = |blocks: u64, size: u64| blocks.saturating_mul(size).cast_signed();
    rustix::fs::statvfs(directory)
        .map_or((-1, -1), |it| (bytes(it.f_blocks, it.f_frsize), bytes(it.f_bavail, it.f_frsize)))
}

/// There is one directory, so a partition is in it or cannot be moved.
pub(super) fn move_between_log_dirs(
    broker: &Broker,
    request: AlterReplicaLogDirsRequest,
) -> AlterReplicaLogDirsResponse {
    let mut results: BTreeMap<String, Vec<PartitionOutcome>> = BTreeMap::new();
    let nodes = Nodes::of(&broker.cluster);
    for directory in request.dirs {
        let is_ours = Path::new(&directory.path) == broker.settings.directory;
        for asked in directory.topics {
            let topic = broker.cluster.topic(&asked.name);
            let has_replica =
                |index| topic.as_ref().and_then(|it| Some(nodes.has_replica(it, it.place(index)?)));
            let result = |partition_index| PartitionOutcome {
                partition_index,
                error_code: match has_replica(partition_index) {
                    _ if !is_ours => ErrorCode::LogDirNotFound,
                    Some(true) => ErrorCode::None,
                    Some(false) => ErrorCode::ReplicaNotAvailable,
                    None => ErrorCode::UnknownTopicOrPartition,
                },
            };
            let partitions: Vec<_> = asked.partitions.into_iter().map(result).collect();
            results.entry(asked.name).or_default().extend(partitions);
        }
    }
    let topic = |(topic_name, partitions)| AlterReplicaLogDirTopicResult { topic_name, partitions };
    AlterReplicaLogDirsResponse {
        results: results.into_iter().map(topic).collect(),
        ..AlterReplicaLogDirsResponse::default()
    }
}
