//! Log directories, as tools ask about them. A node has one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use thetis_catalog::Topic;
use thetis_types::Offset;

use crate::broker::Broker;
use crate::wire::{
    AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse, DescribeLogDirsPartition, DescribeLogDirsRequest,
    DescribeLogDirsResponse, DescribeLogDirsResult, DescribeLogDirsTopic, ErrorCode,
};

/// The directory of this node, with the partitions that it serves.
pub(super) fn log_dirs(
    broker: &Broker,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let asked: Vec<(Arc<Topic>, Option<BTreeSet<i32>>)> = match request.topics {
        None => broker.catalog.list().into_iter().map(|topic| (topic, None)).collect(),
        Some(topics) => {
            let known = |asked: crate::wire::DescribableLogDirTopic| {
                Some((
                    broker.cluster.topic(&asked.topic)?,
                    Some(asked.partitions.into_iter().collect()),
                ))
            };
            topics.into_iter().filter_map(known).collect()
        }
    };
    let topics = asked.into_iter().map(|(topic, only)| {
        let partitions = (0..).zip(&topic.partitions).filter_map(|(partition_index, partition)| {
            let is_asked = only.as_ref().is_none_or(|only| only.contains(&partition_index));
            let stream = partition.here().filter(|_| is_asked)?;
            let bytes = stream.bytes_between(stream.trim_offset(), Offset(u64::MAX));
            Some(DescribeLogDirsPartition {
                partition_index,
                partition_size: bytes.map_or(0, u64::cast_signed),
                ..DescribeLogDirsPartition::default()
            })
        });
        DescribeLogDirsTopic { partitions: partitions.collect(), name: topic.name.clone() }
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
    let mut results: BTreeMap<String, Vec<AlterReplicaLogDirPartitionResult>> = BTreeMap::new();
    for directory in request.dirs {
        let is_ours = Path::new(&directory.path) == broker.settings.directory;
        for asked in directory.topics {
            let topic = broker.cluster.topic(&asked.name);
            let result = |partition_index| AlterReplicaLogDirPartitionResult {
                partition_index,
                error_code: match crate::error_codes::stream_of(topic.as_ref(), partition_index) {
                    _ if !is_ours => ErrorCode::LogDirNotFound,
                    Ok(_) => ErrorCode::None,
                    Err(code) => code,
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
