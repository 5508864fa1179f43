//! The queues of one share session, and which of them have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thetis_stream::{Follower, Following};
use thetis_types::set_of;

use super::Key;
use super::queue::Queue;

#[derive(Default)]
pub(super) struct FollowedQueues {
    pub(super) follower: Follower,
    /// The index in `slots`.
    numbers: BTreeMap<Key, usize>,
    slots: Vec<Option<Slot>>,
    /// The slots of removed queues.
    free: Vec<usize>,
}

struct Slot {
    key: Key,
    queue: Arc<Queue>,
    _following: [Following; 2],
}

impl FollowedQueues {
    pub(super) fn get(&self, key: &Key) -> Option<&Arc<Queue>> {
        Some(&self.slots[*self.numbers.get(key)?].as_ref()?.queue)
    }

    /// Follows `queue` and its stream, instead of an earlier queue of the partition.
    pub(super) fn insert(&mut self, key: Key, queue: Arc<Queue>) {
        self.remove(&key);
        let number = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.numbers.insert(key, number);
        let following = [
            self.follower.follow(&queue.stream, number),
            self.follower.follow_changes(&queue.changed, number),
        ];
        self.slots[number] = Some(Slot { key, queue, _following: following });
    }

    pub(super) fn remove(&mut self, key: &Key) {
        self.free.extend(self.numbers.remove(key).inspect(|number| self.slots[*number] = None));
    }

    /// The partitions that have changed since the last call.
    pub(super) fn take_changed(&self) -> BTreeSet<Key> {
        let mut numbers = Vec::new();
        self.follower.take_marked(&mut numbers);
        set_of(numbers.into_iter().filter_map(|number| Some(self.slots[number].as_ref()?.key)))
    }

    pub(super) fn into_queues(self) -> Vec<Arc<Queue>> {
        self.slots.into_iter().flatten().map(|slot| slot.queue).collect()
    }
}
