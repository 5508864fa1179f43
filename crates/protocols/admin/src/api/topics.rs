//! Topics with their sizes and rates. Every node knows all topics; only the leader of a partition knows its size.

mod change;
mod history;
mod partitions;
mod settings;
mod trim;
mod types;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thetis_access::{Operation, Resource};
use thetis_catalog::{Topic, TopicId};

use super::{Call, Error, Page, Paging, Request, Routes, Unanswered};
use crate::Backend;
pub use types::*;

pub(super) fn routes(routes: &mut Routes) {
    routes.add("GET /api/v1/topics", "List the topics with their sizes and rates", list);
    routes.add("GET /api/v1/topics/{topic}", "Describe a topic and its settings", describe);
    routes.serve(&USAGE);
    change::routes(routes);
    partitions::routes(routes);
    trim::routes(routes);
    history::routes(routes);
}

#[derive(Deserialize, JsonSchema)]
struct List {
    /// Only topics whose names contain this, in any case.
    #[serde(default)]
    search: String,
    /// The order; by name if not given. Sizes and rates put the largest first.
    sort: Option<Order>,
    #[serde(flatten)]
    paging: Paging,
}

#[derive(Clone, Copy, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
enum Order {
    Name,
    Bytes,
    Disk,
    RateIn,
    RateOut,
}

#[derive(Deserialize, JsonSchema)]
struct Named {
    /// The topic's name.
    topic: String,
}

#[derive(Deserialize, JsonSchema)]
struct Changed {
    /// The topic's name.
    topic: String,
    /// Only check the request, and say what it would do.
    #[serde(default)]
    dry_run: bool,
}

/// Names a topic to another node, which may not have heard of it yet.
#[derive(Clone, Serialize, Deserialize)]
struct TopicKey {
    name: String,
    id: TopicId,
}

impl TopicKey {
    fn of(topic: &Topic) -> TopicKey {
        TopicKey { name: topic.name.clone(), id: topic.id }
    }

    fn find(&self, backend: &Backend) -> Result<Arc<Topic>, Error> {
        let topic = Some(current(backend, &self.name)?).filter(|it| it.id == self.id);
        topic.ok_or_else(|| Error::not_found(format!("topic {:?} was just deleted", self.name)))
    }
}

/// A topic with the changes that other nodes have made a moment ago.
pub(super) fn current(backend: &Backend, name: &str) -> Result<Arc<Topic>, Error> {
    // No topic has a name that is too long for a key of the metadata.
    if name.len() > thetis_types::limits::TOPIC_NAME_BYTES_MAX {
        return Err(Error::not_found(format!("no topic has a name of {} bytes", name.len())));
    }
    match backend.catalog.look(name).map_err(Error::unavailable)? {
        Some(topic) => Ok(topic),
        None => Ok(backend.topic(name)?),
    }
}

/// The sums of some partitions of a topic.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Usage {
    partitions: u32,
    #[serde(skip_serializing_if = "is_default")]
    size: StoredSize,
    #[serde(skip_serializing_if = "is_default")]
    rates: RecordRates,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Of one topic, or of all.
const USAGE: Call<Option<TopicKey>, Vec<(TopicId, Usage)>> = Call::new("topic-usage", usage_here);

fn usage_here(backend: &Backend, only: Option<TopicKey>) -> Result<Vec<(TopicId, Usage)>, Error> {
    let Backend { catalog, traffic, .. } = backend;
    let topics = match only {
        Some(key) => vec![key.find(backend)?],
        None => catalog.list(),
    };
    let usage = |topic: Arc<Topic>| {
        let partitions = u32::try_from(topic.here().count()).unwrap_or(u32::MAX);
        let rates = traffic.rates.lock().current(Some(topic.id));
        (topic.id, Usage { partitions, size: traffic.sizes.of_topic(&topic), rates })
    };
    Ok(topics.into_iter().map(usage).filter(|(_, it)| !is_default(it)).collect())
}

/// The sums over all nodes.
struct ClusterUsage {
    topics: HashMap<TopicId, Usage>,
    unanswered: Vec<Unanswered>,
}

impl ClusterUsage {
    fn gather(backend: &Backend, only: Option<&Topic>) -> ClusterUsage {
        let replies = USAGE.on_all(backend, &only.map(TopicKey::of));
        let mut topics = HashMap::<TopicId, Usage>::new();
        for (topic, usage) in replies.answered.into_iter().flat_map(|(_, it)| it) {
            let sum = topics.entry(topic).or_default();
            sum.partitions += usage.partitions;
            sum.size += usage.size;
            sum.rates += usage.rates;
        }
        ClusterUsage { topics, unanswered: replies.unanswered }
    }

    fn summary(&self, topic: &Topic) -> TopicSummary {
        let Usage { partitions, size, rates } =
            self.topics.get(&topic.id).copied().unwrap_or_default();
        TopicSummary {
            name: topic.name.clone(),
            is_internal: topic.is_internal(),
            profile: topic.configs().profile().to_string(),
            partitions: topic.partition_count(),
            unavailable_partitions: topic.partition_count().saturating_sub(partitions),
            size,
            rates,
        }
    }
}

fn list(
    request: &Request,
    List { search, sort, paging }: List,
) -> Result<Page<TopicSummary>, Error> {
    let search = search.to_lowercase();
    let mut topics = request.backend.catalog.list();
    topics.retain(|it| {
        it.name.to_lowercase().contains(&search) && request.may(Resource::Topic, &it.name)
    });
    let usage = ClusterUsage::gather(&request.backend, None);
    let mut all = Vec::from_iter(topics.iter().map(|topic| usage.summary(topic)));
    // The catalog lists by name, and equal topics keep that order.
    match sort.unwrap_or(Order::Name) {
        Order::Name => {}
        Order::Bytes => all.sort_by_key(|it| Reverse(it.size.bytes)),
        Order::Disk => all.sort_by_key(|it| Reverse(it.size.disk_bytes)),
        Order::RateIn => all.sort_by(|a, b| b.rates.bytes_in.total_cmp(&a.rates.bytes_in)),
        Order::RateOut => all.sort_by(|a, b| b.rates.bytes_out.total_cmp(&a.rates.bytes_out)),
    }
    paging.page(all, usage.unanswered)
}

fn describe(request: &Request, Named { topic }: Named) -> Result<TopicDetail, Error> {
    let backend = &request.backend;
    let topic = current(backend, &topic)?;
    let usage = ClusterUsage::gather(backend, Some(&topic));
    let may_see = request.caller.may(Operation::DescribeConfigs, Resource::Topic, &topic.name);
    Ok(TopicDetail {
        summary: usage.summary(&topic),
        id: topic.id.to_string(),
        settings: may_see.then(|| settings::describe(&backend.catalog, &topic)).transpose()?,
        unanswered: usage.unanswered,
    })
}
