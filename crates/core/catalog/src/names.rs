//! Names of topics and partitions. Owns which names are allowed, and that each name has one meaning in all protocols.
//!
//! Partition 3 of `orders` has the name `orders-partition-3`, by which Pulsar clients address it. So no topic may have that
//! name while the partition exists, and the partition is not created while such a topic exists.
//!
//! Both exist if an earlier release or the Walrus API created them, or two nodes at the same moment. Then the name means the topic.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_meta::{Component, Key, KeyRange, MetaError, MetaStore, PAGE_ITEMS_MAX};
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;

use crate::topic::is_internal;
use crate::{CatalogError, Topic, TopicSpec, segments};

/// What stands between the name of a topic and the index of a partition.
const SEPARATOR: &str = "-partition-";

/// Whether Kafka's clients accept this name of a topic.
#[must_use]
pub fn is_kafka_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    !matches!(name, "" | "." | "..")
        && name.len() <= TOPIC_NAME_BYTES_MAX
        && name.chars().all(allowed)
}

/// The name of a partition of `topic`.
#[must_use]
pub fn partition_name(topic: &str, index: u32) -> String {
    format!("{topic}{SEPARATOR}{index}")
}

/// The topic and the index, if `name` has the form of a partition's name. An index has one spelling: `07` and `+7` are none.
#[must_use]
pub fn split_partition_name(name: &str) -> Option<(&str, u32)> {
    let (topic, digits) = name.rsplit_once(SEPARATOR)?;
    let index: u32 = digits.parse().ok()?;
    (!topic.is_empty() && index.to_string() == digits).then_some((topic, index))
}

/// The topic that has this name, or else a partition of this name, given which topics exist.
pub fn topic_of_name(name: &str, exists: impl Fn(&str) -> bool) -> Option<String> {
    let mut names = [Some(name), split_partition_name(name).map(|it| it.0)].into_iter().flatten();
    names.find(|it| exists(it)).map(str::to_owned)
}

/// What a name means.
#[derive(Clone, Debug)]
pub struct Named {
    /// The topic. ACLs are checked on its name.
    pub topic: Arc<Topic>,
    /// The index of the partition, if the name is a partition's.
    pub partition: Option<u32>,
}

impl Topic {
    pub(crate) fn has_named_partition(&self, index: u32) -> bool {
        index < self.partition_count() && self.segments().is_none() && !is_internal(&self.name)
    }
}

/// How many partitions of a new topic have names.
pub(crate) fn named_partitions(spec: &TopicSpec) -> u32 {
    let is_unnamed = is_internal(&spec.name) || !segments::first_of(spec).is_empty();
    if is_unnamed { 0 } else { spec.partitions }
}

pub(crate) fn clash(topic: &str, index: u32) -> CatalogError {
    CatalogError::NameClash { topic: topic.to_owned(), index }
}

/// Refuses a name that no topic may have.
pub(crate) fn check_name(name: &str) -> Result<(), CatalogError> {
    let fault = match name {
        "" => "it is empty",
        _ if name.len() > TOPIC_NAME_BYTES_MAX => "it is longer than 249 bytes",
        _ if name.chars().any(char::is_control) => "it has control characters",
        _ => return Ok(()),
    };
    Err(CatalogError::Name { name: name.into(), fault })
}

/// The names that the topics of one call take, before they are in metadata.
#[derive(Default)]
pub(crate) struct Claimed(BTreeMap<String, u32>);

impl Claimed {
    /// Takes the names of a topic and its partitions, unless one of them is taken.
    pub(crate) fn claim(&mut self, spec: &TopicSpec) -> Result<(), CatalogError> {
        if self.0.contains_key(&spec.name) {
            return Err(CatalogError::Exists { name: spec.name.clone() });
        }
        if let Some((topic, index)) = split_partition_name(&spec.name)
            && self.0.get(topic).is_some_and(|count| index < *count)
        {
            return Err(clash(topic, index));
        }
        let count = named_partitions(spec);
        let prefix = format!("{}{SEPARATOR}", spec.name);
        let later = self.0.range(prefix.clone()..).map(|(name, _)| name);
        for name in later.take_while(|name| name.starts_with(&prefix)) {
            if let Some(index) = index_in(name, &spec.name).filter(|index| *index < count) {
                return Err(clash(&spec.name, index));
            }
        }
        self.0.insert(spec.name.clone(), count);
        Ok(())
    }
}

/// The index, if `name` is that of a partition of `topic`.
fn index_in(name: &str, topic: &str) -> Option<u32> {
    split_partition_name(name).filter(|(of, _)| *of == topic).map(|(_, index)| index)
}

/// The indexes of those partitions of `topic` for whose names there is a key right below `under`.
///
/// # Errors
/// Metadata failed.
pub fn indexes_with_keys(
    meta: &dyn MetaStore,
    under: Key,
    topic: &str,
) -> Result<Vec<u32>, MetaError> {
    let prefix = format!("{topic}{SEPARATOR}");
    let mut indexes = Vec::new();
    let mut range = Some(KeyRange::under(under.clone()).starting_at(under.text(&prefix)));
    // Almost always the first key shows that there is none.
    let mut limit = 1;
    while let Some(part) = range {
        let page = meta.range(&part, limit)?;
        for item in page.items {
            match item.key.components().pop() {
                Some(Component::Text(name)) if name.starts_with(&prefix) => {
                    indexes.extend(index_in(&name, topic));
                }
                _ => return Ok(indexes),
            }
        }
        range = page.next;
        limit = PAGE_ITEMS_MAX;
    }
    Ok(indexes)
}

/// The characters that count as the same.
pub(crate) const ALIKE: [char; 2] = ['.', '_'];
