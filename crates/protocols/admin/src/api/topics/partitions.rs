//! The partitions of a topic: their nodes, and which offsets are stored where.

use std::collections::HashMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_stream::Stream;

use super::{PartitionDetail, PartitionLog, StoredSize, TopicRef, current};
use crate::Backend;
use crate::api::{Call, Error, Page, Paging, Request, Routes};

operations! {
    /// List a topic's partitions, and where their offsets are stored
    LIST_PARTITIONS: "GET /api/v1/topics/{topic}/partitions", [Describe on Topic],
        list(List) -> Page<PartitionDetail>, calls [LOGS];
}

#[derive(Deserialize, JsonSchema)]
struct List {
    /// The topic's name.
    topic: String,
    #[serde(flatten)]
    paging: Paging,
}

#[derive(Serialize, Deserialize)]
struct Wanted {
    topic: TopicRef,
    partitions: Vec<u32>,
}

const LOGS: Call<Wanted, Vec<(u32, PartitionLog)>> = Call::new("partition-logs", logs_here);

fn logs_here(backend: &Backend, wanted: Wanted) -> Result<Vec<(u32, PartitionLog)>, Error> {
    let Backend { catalog, traffic, .. } = backend;
    let topic = wanted.topic.current(backend)?;
    let here = |index: u32| Some((index, topic.partitions.get(index as usize)?.here()?));
    let streams = Vec::from_iter(wanted.partitions.into_iter().filter_map(here));
    traffic.sizes.measure(catalog, streams.iter().map(|(_, stream)| Stream::clone(stream)));
    let log = |stream: &Stream| {
        let ranges = traffic.sizes.ranges(&topic, stream);
        PartitionLog {
            start: stream.trim_offset().0,
            end: stream.committed_end().0,
            size: StoredSize::of(stream, &ranges),
            ranges,
            closed: catalog.admission.check_open(&topic, stream).err().map(|closed| closed.state()),
        }
    };
    Ok(streams.into_iter().map(|(index, stream)| (index, log(stream))).collect())
}

fn list(request: &Request, List { topic, paging }: List) -> Result<Page<PartitionDetail>, Error> {
    let backend = &request.backend;
    let topic = current(backend, &topic)?;
    let mut page = paging.page((0..topic.partition_count()).collect(), Vec::new())?;
    let wanted = Wanted { topic: TopicRef::of(&topic), partitions: page.items.clone() };
    let replies = LOGS.on_all(backend, &wanted);
    page.unanswered = replies.unanswered;
    let mut logs = HashMap::new();
    for (node, of_node) in replies.answered {
        logs.extend(of_node.into_iter().map(|(partition, log)| ((node, partition), log)));
    }
    let view = backend.catalog.view();
    let lone = backend.catalog.permanent_store().map(|_| backend.node_id());
    Ok(page.map(|partition| {
        let stream = topic.partitions[partition as usize].id();
        let leader = view.server_of(stream).map(|node| node.id).or(lone);
        let shard = view.placement(stream);
        PartitionDetail {
            partition,
            leader,
            replicas: shard.map_or_else(|| Vec::from_iter(lone), |it| it.replicas.clone()),
            in_sync: shard.map_or_else(|| Vec::from_iter(lone), |it| it.in_sync.clone()),
            log: leader.and_then(|node| logs.remove(&(node, partition))),
        }
    }))
}
