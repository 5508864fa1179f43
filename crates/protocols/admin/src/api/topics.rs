//! Topics with their sizes and rates. Every node knows all topics; only the leader of a partition knows its size.

mod change;
pub mod deleted;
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
use thetis_types::ColdSort;

use super::framework::calls::Replies;
use super::records::TopicRef;
use super::{Call, Error, Listed, Page, Paging, Request, Routes, Unanswered};
use crate::Backend;
pub(super) use change::check_name;
pub use change::{CREATE_TOPIC, DryRun, NewTopic};
pub(super) use settings::find_setting;
pub use types::*;

/// The name under which a topic is stored, if `name` is Pulsar's full name of it. Any other name is returned as it is.
#[must_use]
pub fn stored_name(name: &str) -> &str {
    let path = name.strip_prefix("persistent://").filter(|it| it.matches('/').count() >= 2);
    // In an ACL, `*` would be all topics of all namespaces.
    path.map_or(name, |path| {
        path.strip_prefix("public/default/").filter(|it| *it != "*").unwrap_or(path)
    })
}

operations! {
    include [change, partitions, trim, history, deleted];
    /// List the topics with their sizes and rates
    pub LIST_TOPICS: "GET /api/v1/topics", [Describe on Topic].lists(),
        list(ListTopics) -> Page<TopicSummary>, calls [USAGE, USAGE_OF];
    /// Describe a topic and its settings
    DESCRIBE_TOPIC: "GET /api/v1/topics/{topic}", [Describe on Topic]
        .note("its settings need DescribeConfigs"),
        describe(NamedTopic) -> TopicDetail;
}

/// Which topics to list.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ListTopics {
    /// Only topics whose names contain this, in any case.
    #[serde(default)]
    pub search: String,
    /// The order; by name if not given. Sizes and rates put the largest first.
    pub sort: Option<TopicOrder>,
    /// Which page.
    #[serde(flatten)]
    pub paging: Paging,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the OpenAPI file would show it")]
pub enum TopicOrder {
    Name,
    Bytes,
    Disk,
    RateIn,
    RateOut,
}

/// Names a topic.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct NamedTopic {
    /// The topic's name.
    pub topic: String,
}

/// Which topic to change.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ChangeTopic {
    /// The topic's name.
    pub topic: String,
    /// Only check the request, and say what it would do.
    #[serde(default)]
    pub dry_run: bool,
}

/// A topic with the changes that other nodes have made a moment ago.
pub(super) fn current(backend: &Backend, name: &str) -> Result<Arc<Topic>, Error> {
    // No topic has a name that is too long for a key of the metadata.
    if name.len() > thetis_types::limits::TOPIC_NAME_BYTES_MAX {
        return Err(Error::not_found(format!("no topic has a name of {} bytes", name.len())));
    }
    match backend.catalog.look(name).map_err(Error::unavailable)? {
        Some(topic) => Ok(topic),
        None => backend.topic(name),
    }
}

/// Refuses a partition that a request names, if the topic lacks it.
pub(crate) fn check_partition(topic: &Topic, named: Option<u32>) -> Result<(), Error> {
    let (name, count) = (&topic.name, topic.partition_count());
    let Some(index) = named.filter(|index| *index >= count) else { return Ok(()) };
    let last = count - 1;
    Err(Error::not_found(format!("topic {name:?} has no partition {index}; its last is {last}")))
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
const USAGE: Call<Option<TopicRef>, Vec<(TopicId, Usage)>> = Call::new("topic-usage", usage_here);

/// Of these topics.
const USAGE_OF: Call<Vec<TopicId>, Vec<(TopicId, Usage)>> = Call::new("topic-usage-of", usage_of);

fn usage_here(backend: &Backend, only: Option<TopicRef>) -> Result<Vec<(TopicId, Usage)>, Error> {
    let topics = match only {
        Some(key) => vec![key.current(backend)?],
        None => backend.catalog.list(),
    };
    Ok(measure(backend, topics))
}

fn usage_of(backend: &Backend, ids: Vec<TopicId>) -> Result<Vec<(TopicId, Usage)>, Error> {
    Ok(measure(backend, ids.into_iter().filter_map(|id| backend.catalog.get_by_id(id)).collect()))
}

fn measure(Backend { traffic, .. }: &Backend, topics: Vec<Arc<Topic>>) -> Vec<(TopicId, Usage)> {
    let usage = |topic: Arc<Topic>| {
        let partitions = u32::try_from(topic.here().count()).unwrap_or(u32::MAX);
        let rates = traffic.rates.lock().current(Some(topic.id));
        (topic.id, Usage { partitions, size: traffic.sizes.of_topic(&topic), rates })
    };
    topics.into_iter().map(usage).filter(|(_, it)| !is_default(it)).collect()
}

/// The sums over all nodes.
struct ClusterUsage {
    topics: HashMap<TopicId, Usage>,
    unanswered: Vec<Unanswered>,
}

impl ClusterUsage {
    fn gather(backend: &Backend, only: Option<&Topic>) -> ClusterUsage {
        ClusterUsage::sum(USAGE.on_all(backend, &only.map(TopicRef::of)))
    }

    fn of(backend: &Backend, topics: &[Arc<Topic>]) -> ClusterUsage {
        let replies = USAGE_OF.on_all(backend, &topics.iter().map(|it| it.id).collect());
        if replies.has_older {
            ClusterUsage::gather(backend, None)
        } else {
            ClusterUsage::sum(replies)
        }
    }

    fn sum(replies: Replies<Vec<(TopicId, Usage)>>) -> ClusterUsage {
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
    ListTopics { search, sort, paging }: ListTopics,
) -> Result<Page<TopicSummary>, Error> {
    let backend = &request.backend;
    let Some(order) = sort.filter(|it| !matches!(it, TopicOrder::Name)) else {
        let page = paging.page_of(request, |needed| Ok(names(request, &search, needed)))?;
        let topics = Vec::from_iter(page.items.iter().filter_map(|it| backend.catalog.get(it)));
        let usage = ClusterUsage::of(backend, &topics);
        return Ok(page.with(topics.iter().map(|it| usage.summary(it)).collect(), usage.unanswered));
    };
    paging.page_of(request, |_| {
        let usage = ClusterUsage::gather(backend, None);
        let mut all = Vec::from_iter(found(request, &search).iter().map(|it| usage.summary(it)));
        // The catalog lists by name, and equal topics keep that order.
        match order {
            TopicOrder::Name => {}
            TopicOrder::Bytes => all.cold_sort_by_key(|it| Reverse(it.size.bytes)),
            TopicOrder::Disk => all.cold_sort_by_key(|it| Reverse(it.size.disk_bytes)),
            TopicOrder::RateIn => {
                all.cold_sort_by(|a, b| b.rates.bytes_in.total_cmp(&a.rates.bytes_in))
            }
            TopicOrder::RateOut => {
                all.cold_sort_by(|a, b| b.rates.bytes_out.total_cmp(&a.rates.bytes_out))
            }
        }
        Ok(Listed::whole(all, usage.unanswered))
    })
}

/// The topics that the user may see and whose names contain `search`, by name.
pub(super) fn found(request: &Request, search: &str) -> Vec<Arc<Topic>> {
    let (search, mut topics) = (search.to_lowercase(), request.backend.catalog.list());
    topics.retain(|it| {
        it.name.to_lowercase().contains(&search) && request.may(Resource::Topic, &it.name)
    });
    topics
}

/// The names of at least the first `needed` of them.
fn names(request: &Request, search: &str, needed: usize) -> Listed<String> {
    let catalog = &request.backend.catalog;
    let is_all = search.is_empty() && request.caller.is_free();
    let topics = if is_all { catalog.list_from("", needed) } else { found(request, search) };
    let total = if is_all && topics.len() == needed { catalog.topic_count() } else { topics.len() };
    Listed {
        items: topics.iter().map(|it| it.name.clone()).collect(),
        total,
        unanswered: Vec::new(),
    }
}

fn describe(request: &Request, NamedTopic { topic }: NamedTopic) -> Result<TopicDetail, Error> {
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
