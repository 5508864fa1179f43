//! Looks up what a name means, and refuses one that would get a second meaning. `names` has the rules.

use std::ops::Range;
use std::sync::Arc;

use thetis_meta::keyspace;

use crate::names::{ALIKE, clash, named_partitions};
use crate::record::{record_at, topic_key};
use crate::{
    CatalogError, Named, Registry, Topic, TopicSpec, indexes_with_keys, is_internal,
    split_partition_name,
};

impl Registry {
    /// Another topic that is known here, and whose name differs from `name` only in `.` and `_`.
    #[must_use]
    pub fn find_colliding(&self, name: &str) -> Option<String> {
        let topics = self.topics.read();
        let mut parts = name.split(ALIKE);
        // The spellings of the parts so far with which some topic begins.
        let mut spellings = vec![parts.next()?.to_owned()];
        for part in parts {
            let longer = spellings.iter().flat_map(|it| ALIKE.map(|c| format!("{it}{c}{part}")));
            spellings = longer.filter(|it| topics.has_prefix(it)).collect();
        }
        spellings.into_iter().find(|it| it != name && topics.by_name(it).is_some())
    }

    /// The topic or partition of this name, also if another node has created it a moment ago. Blocks unless the name is that
    /// of a topic which is known here.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn resolve(&self, name: &str) -> Result<Option<Named>, CatalogError> {
        // A node of a cluster knows all topics, and only 0.2.0 creates one that hides a partition. So a partition
        // that is known here costs no read of metadata.
        let knows_all = self.is_clustered() && !self.may_have_released_leaders();
        let is_known_partition = split_partition_name(name).is_some_and(|(topic, index)| {
            knows_all && self.get(topic).is_some_and(|it| it.has_named_partition(index))
        });
        let topic = if is_known_partition { self.get(name) } else { self.find(name)? };
        match topic {
            Some(topic) => Ok(Some(Named { topic, partition: None })),
            None => self.find_partition(name),
        }
    }

    /// The partition of this name, even if a topic hides it. May block if the name has the form of a partition's.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn find_partition(&self, name: &str) -> Result<Option<Named>, CatalogError> {
        let Some((topic, index)) = split_partition_name(name) else { return Ok(None) };
        let has_it = |topic: &Arc<Topic>| topic.has_named_partition(index);
        let found = match self.get(topic).filter(has_it) {
            None => self.look(topic)?.filter(has_it),
            known => known,
        };
        Ok(found.map(|topic| Named { topic, partition: Some(index) }))
    }

    /// Lets new topics have the names of partitions, for a program that knows no partitions. Such a name means the topic.
    pub fn allow_partition_names(&self) {
        self.allows_partition_names.get_or_init(|| ());
    }

    /// Refuses a new topic that has the name of a partition, or whose partitions have the name of a topic. It asks metadata:
    /// not all topics may be known here.
    pub(crate) fn check_no_clash(&self, spec: &TopicSpec) -> Result<(), CatalogError> {
        if self.allows_partition_names.get().is_some() {
            return Ok(());
        }
        if let Some((topic, index)) = split_partition_name(&spec.name) {
            let key = topic_key(topic);
            if let Some(stored) = self.environment().meta.get(&key)? {
                let record = record_at(&key, &stored)?;
                let has_names = record.segments.is_empty() && !is_internal(topic);
                if has_names && (index as usize) < record.partitions.len() {
                    return Err(clash(topic, index));
                }
            }
        }
        self.check_partition_names(&spec.name, &(0..named_partitions(spec)))
    }

    /// Refuses new partitions of `topic` if another topic has the name of one.
    pub(crate) fn check_partition_names(
        &self,
        topic: &str,
        indexes: &Range<u32>,
    ) -> Result<(), CatalogError> {
        let taken = indexes_with_keys(&*self.environment().meta, keyspace::TOPICS.key(), topic)?;
        match taken.into_iter().find(|index| indexes.contains(index)) {
            Some(index) => Err(clash(topic, index)),
            None => Ok(()),
        }
    }
}
