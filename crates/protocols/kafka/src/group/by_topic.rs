//! Which groups have offsets of which topic, so that deleting a topic costs what it has and not what all groups have.

use std::collections::{BTreeMap, BTreeSet};

use thetis_types::set_of;

use super::offsets::OffsetTable;

/// The ids of groups by topic. No set is empty.
#[derive(Debug, Default)]
pub(super) struct GroupsByTopic(BTreeMap<String, BTreeSet<String>>);

impl GroupsByTopic {
    /// Takes over which topics have entered or left the table of a group.
    pub(super) fn follow(&mut self, group_id: &str, offsets: &mut OffsetTable) {
        for topic in offsets.take_changed_topics() {
            if offsets.has_topic(&topic) {
                self.0.entry(topic).or_default().insert(group_id.to_owned());
            } else if let Some(groups) = self.0.get_mut(&topic) {
                groups.remove(group_id);
                if groups.is_empty() {
                    self.0.remove(&topic);
                }
            }
        }
    }

    /// The groups that have any of these topics in their tables.
    pub(super) fn of<'a>(&self, topics: impl IntoIterator<Item = &'a String>) -> BTreeSet<&String> {
        set_of(topics.into_iter().filter_map(|topic| self.0.get(topic)).flatten())
    }

    pub(super) fn has(&self, topic: &str, group_id: &str) -> bool {
        self.0.get(topic).is_some_and(|groups| groups.contains(group_id))
    }
}
