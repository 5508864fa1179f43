//! All topics of a process, found by name and by id. Owns the two indexes, which hold nothing but the
//! topics themselves: with very many of them a second copy of each name and id would be what counts.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use thetis_types::account::Charge;
use thetis_types::set_of;

use crate::record::TopicId;
use crate::topic::Topic;

/// Changes whose topics are remembered by name.
const RECENT_CHANGES_MAX: usize = 4096;

/// Bytes of memory for a partition. One that another node leads counts, too: it may move here.
pub(crate) const PARTITION_BYTES: usize = 2 << 10;

/// Bytes of memory for a topic, for having settings at all, and for each setting, besides their text.
const TOPIC_BYTES: usize = 256;
const SETTINGS_BYTES: usize = 1 << 10;
const SETTING_BYTES: usize = 64;

/// About how much memory a topic takes.
pub(crate) fn bytes_of(
    name: &str,
    partitions: usize,
    settings: &BTreeMap<String, String>,
) -> usize {
    let own = match settings.len() {
        0 => 0,
        count => SETTINGS_BYTES + count * SETTING_BYTES + text_bytes(settings),
    };
    TOPIC_BYTES + name.len() + partitions * PARTITION_BYTES + own
}

/// The bytes of the names and values of settings.
pub(crate) fn text_bytes(settings: &BTreeMap<String, String>) -> usize {
    settings.iter().map(|(name, value)| name.len() + value.len()).sum()
}

fn size(topic: &Topic) -> usize {
    bytes_of(&topic.name, topic.partitions.len(), topic.configs().set())
}

#[derive(Default)]
pub(crate) struct Topics {
    by_name: BTreeSet<ByName>,
    /// No hash table: to make that larger takes long where there are very many.
    by_id: BTreeSet<ById>,
    /// Of all topics.
    pub(crate) partition_count: usize,
    /// Their memory.
    pub(crate) charge: Charge,
    /// Rises with each change.
    pub(crate) changes: u64,
    /// The name of each of the last changes, the newest last.
    recent: VecDeque<String>,
}

/// A topic that compares as its name does.
pub(crate) struct ByName(pub(crate) Arc<Topic>);

/// A topic that compares as its id does.
struct ById(Arc<Topic>);

impl Topics {
    pub(crate) fn by_name(&self, name: &str) -> Option<&Arc<Topic>> {
        self.by_name.get(name).map(|ByName(topic)| topic)
    }

    pub(crate) fn by_id(&self, id: TopicId) -> Option<&Arc<Topic>> {
        self.by_id.get(&id).map(|ById(topic)| topic)
    }

    /// Whether the name of any topic begins so.
    pub(crate) fn has_prefix(&self, prefix: &str) -> bool {
        self.iter_from(prefix).next().is_some_and(|topic| topic.name.starts_with(prefix))
    }

    /// All of them, by name.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<Topic>> {
        self.by_name.iter().map(|ByName(topic)| topic)
    }

    /// Those from the name `first` on.
    pub(crate) fn iter_from(&self, first: &str) -> impl Iterator<Item = &Arc<Topic>> {
        let later = self.by_name.range::<str, _>((Bound::Included(first), Bound::Unbounded));
        later.map(|ByName(topic)| topic)
    }

    /// The names that have changed since `changes`, if they are remembered.
    pub(crate) fn changed_since(&self, changes: u64) -> Option<BTreeSet<String>> {
        let count = usize::try_from(self.changes.checked_sub(changes)?).ok()?;
        let first = self.recent.len().checked_sub(count)?;
        Some(set_of(self.recent.range(first..).cloned()))
    }

    pub(crate) fn note_change(&mut self, name: &str) {
        self.changes += 1;
        if self.recent.len() == RECENT_CHANGES_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(name.to_owned());
    }

    /// Adds a topic, or replaces the one of its name.
    pub(crate) fn insert(&mut self, topic: Arc<Topic>) {
        self.note_change(&topic.name);
        self.partition_count += topic.partitions.len();
        self.charge.set(self.charge.bytes() + size(&topic));
        if let Some(ByName(before)) = self.by_name.replace(ByName(topic.clone())) {
            self.partition_count -= before.partitions.len();
            self.charge.set(self.charge.bytes() - size(&before));
            self.by_id.remove(&before.id);
        }
        self.by_id.insert(ById(topic));
    }

    /// Takes `by_name`, which has the same topics, in place of the index that is there, and returns that.
    #[expect(clippy::mutable_key_type, reason = "the name of a topic never changes")]
    pub(crate) fn replace_names(&mut self, by_name: BTreeSet<ByName>) -> BTreeSet<ByName> {
        self.changes += 1;
        self.recent.clear();
        std::mem::replace(&mut self.by_name, by_name)
    }

    pub(crate) fn remove(&mut self, name: &str) {
        self.note_change(name);
        if let Some(ByName(topic)) = self.by_name.take(name) {
            self.partition_count -= topic.partitions.len();
            self.charge.set(self.charge.bytes() - size(&topic));
            self.by_id.remove(&topic.id);
        }
    }
}

/// Has a wrapper of a topic compare as one of the topic's fields, so that a set finds it by that key.
macro_rules! keyed_by {
    ($wrapper:ident, $field:ident: $key:ty) => {
        impl Borrow<$key> for $wrapper {
            fn borrow(&self) -> &$key {
                &self.0.$field
            }
        }

        impl PartialEq for $wrapper {
            fn eq(&self, other: &$wrapper) -> bool {
                self.0.$field == other.0.$field
            }
        }

        impl Eq for $wrapper {}

        impl PartialOrd for $wrapper {
            fn partial_cmp(&self, other: &$wrapper) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Ord for $wrapper {
            fn cmp(&self, other: &$wrapper) -> Ordering {
                self.0.$field.cmp(&other.0.$field)
            }
        }
    };
}

keyed_by!(ByName, name: str);
keyed_by!(ById, id: TopicId);
