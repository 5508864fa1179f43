//! What a request takes of memory, with its response, before anything is done for it. A few bytes can ask for much: a topic's
//! name for all its partitions, and that many times over.

use std::collections::HashSet;
use std::hash::Hash;

use crate::broker::Broker;
use crate::wire::{MetadataRequestTopic, OffsetFetchTopic, Request, Size, Uuid};

/// Bytes for one element of a request: what is made of it on the way, its response, and that encoded.
pub(crate) const ELEMENT_BYTES: usize = 512;

/// How often a name is copied for each element: the id of a group, for one, stands in the record of each offset.
const NAME_COPIES: usize = 3;

/// Bytes of all settings of a topic in a response. Documentation and synonyms take twice as much again.
const CONFIGS_BYTES: usize = 8 << 10;

/// Bytes of a partition in Metadata.
const PARTITION_BYTES: usize = 384;

/// Repeats in one request that are answered again. Clients do repeat a name, but not often.
const REPEATS_MAX: usize = 8;

/// The bytes that follow from the size of a request.
pub(crate) fn asked_bytes(request: &Request, size: Size) -> usize {
    let configs = match request {
        Request::CreateTopics(it) => it.topics.len(),
        Request::DescribeConfigs(it) => {
            it.resources.len()
                * (1 + usize::from(it.include_documentation) + usize::from(it.include_synonyms))
        }
        _ => 0,
    };
    let each = ELEMENT_BYTES + NAME_COPIES * size.string_bytes_max;
    size.bytes + size.elements * each + configs * CONFIGS_BYTES
}

/// The bytes that follow from what the node has. They are charged, and never refused.
pub(crate) fn listed_bytes(broker: &Broker, request: &Request, version: i16) -> usize {
    let catalog = &broker.catalog;
    let partitions_of = |asked: &MetadataRequestTopic| {
        let topic = match asked.topic_id {
            Uuid::ZERO => asked.name.as_ref().and_then(|name| catalog.get(name)),
            id => catalog.get_by_id(thetis_catalog::TopicId::from_bytes(id.0)),
        };
        topic.map_or(0, |topic| topic.partitions.len())
    };
    let all_partitions = || PARTITION_BYTES * catalog.partition_count();
    match request {
        // Version 0 has no null: there an empty list asks for all.
        Request::Metadata(it) => {
            match it.topics.as_ref().filter(|it| version > 0 || !it.is_empty()) {
                Some(topics) => PARTITION_BYTES * topics.iter().map(partitions_of).sum::<usize>(),
                None => all_partitions(),
            }
        }
        Request::DescribeTopicPartitions(it) if it.topics.is_empty() => all_partitions(),
        Request::DescribeLogDirs(it) if it.topics.is_none() => all_partitions(),
        Request::ElectLeaders(it) if it.topic_partitions.is_none() => all_partitions(),
        Request::ListConfigResources(_) => all_partitions(),
        Request::ListGroups(_) | Request::ListTransactions(_) => {
            broker.coordinator_memory.used_bytes() / 2
        }
        _ => 0,
    }
}

/// Leaves out what a request names again and again, where each would get a large response.
pub(crate) fn drop_repeats(request: &mut Request) {
    match request {
        Request::Metadata(it) => {
            // The id counts, if there is one.
            let key = |it: &MetadataRequestTopic| {
                (it.topic_id, it.name.clone().filter(|_| it.topic_id == Uuid::ZERO))
            };
            it.topics.iter_mut().for_each(|topics| distinct(topics, key));
        }
        Request::DescribeGroups(it) => distinct(&mut it.groups, String::clone),
        Request::ConsumerGroupDescribe(it) => distinct(&mut it.group_ids, String::clone),
        Request::ShareGroupDescribe(it) => distinct(&mut it.group_ids, String::clone),
        Request::DescribeTransactions(it) => distinct(&mut it.transactional_ids, String::clone),
        Request::DeleteShareGroupOffsets(it) => {
            distinct(&mut it.topics, |it| it.topic_name.clone())
        }
        Request::DescribeLogDirs(it) => {
            it.topics.iter_mut().for_each(|topics| distinct(topics, |it| it.topic.clone()))
        }
        Request::DescribeConfigs(it) => {
            distinct(&mut it.resources, |it| (it.resource_type, it.resource_name.clone()))
        }
        Request::DeleteAcls(it) => distinct(&mut it.filters, |it| format!("{it:?}")),
        Request::DescribeProducers(it) => {
            let mut seen = Seen::default();
            for topic in &mut it.topics {
                topic.partition_indexes.retain(|index| seen.admits((&topic.name, *index)));
            }
        }
        Request::OffsetFetch(it) => {
            distinct(&mut it.groups, |it| it.group_id.clone());
            let of_groups = it.groups.iter_mut().map(|group| &mut group.topics);
            for topics in of_groups.chain([&mut it.topics]).flatten() {
                let mut seen = Seen::default();
                for OffsetFetchTopic { name, topic_id, partition_indexes } in topics {
                    partition_indexes.retain(|index| seen.admits((&*name, *topic_id, *index)));
                }
            }
        }
        Request::DescribeShareGroupOffsets(it) => {
            distinct(&mut it.groups, |it| it.group_id.clone());
            for group in &mut it.groups {
                let mut seen = Seen::default();
                for topic in group.topics.iter_mut().flatten() {
                    topic.partitions.retain(|index| seen.admits((&topic.topic_name, *index)));
                }
            }
        }
        _ => {}
    }
}

fn distinct<T, K: Hash + Eq>(list: &mut Vec<T>, key: impl Fn(&T) -> K) {
    if list.len() > REPEATS_MAX {
        let mut seen = Seen::default();
        list.retain(|it| seen.admits(key(it)));
    }
}

struct Seen<K> {
    keys: HashSet<K>,
    repeats: usize,
}

impl<K> Default for Seen<K> {
    fn default() -> Seen<K> {
        Seen { keys: HashSet::new(), repeats: 0 }
    }
}

impl<K: Hash + Eq> Seen<K> {
    fn admits(&mut self, key: K) -> bool {
        let is_new = self.keys.insert(key);
        self.repeats += usize::from(!is_new);
        is_new || self.repeats <= REPEATS_MAX
    }
}
