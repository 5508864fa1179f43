//! The partitions of one fetch, or of a fetch session through all its fetches.
//!
//! Owns which of them are read for a response: the *queue* has those that may have something to tell. All others follow
//! their streams, and a change puts them back. So a fetch costs what has changed, however many partitions the session has.
//! How a partition is read is the business of [`super`].

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use thetis_stream::{Follower, Following};
use thetis_types::ShardId;
use thetis_types::limits::TOPIC_NAME_BYTES_MAX;
use tokio::time::{Instant, sleep_until};

use super::sessions::{Next, ReportedOffsets};
use super::wanted::{Route, TopicKey, WantedPartition};
use super::{Fetcher, PartitionResult, READ_COMMITTED, deadline};
use crate::partition::Partition;
use crate::wire::{ErrorCode, FetchPartition, FetchRequest};

/// A topic and the number of a partition.
pub(super) type Key = (Arc<TopicKey>, i32);

/// See the top of the file.
#[derive(Default)]
pub(super) struct Partitions {
    /// Whether the reader waits for transactions to end.
    is_committed: bool,
    /// The slot of each partition. The hash has a random seed, and no client sees the map's order.
    numbers: HashMap<Key, usize, foldhash::fast::RandomState>,
    slots: Vec<Option<Slot>>,
    /// The slots of forgotten partitions.
    free: Vec<usize>,
    /// The slots that are read for the next response, in this order.
    queue: Vec<usize>,
    /// Bytes of names that no topic can have.
    long_names_bytes: usize,
    follower: Follower,
}

struct Slot {
    key: Key,
    wanted: WantedPartition,
    /// [`crate::partition::Registry::removals`] before the partition was looked up.
    removals: u64,
    reported: ReportedOffsets,
    is_queued: bool,
    /// Bytes for the reader, as last counted during this request.
    waiting: usize,
    /// A partition outside the queue always has one.
    following: Option<Following>,
}

impl Partitions {
    /// Takes up what a request says: partitions to read from a new place, and partitions to forget.
    pub(super) fn ask(&mut self, fetcher: &Fetcher, request: &FetchRequest, by_topic_id: bool) {
        self.is_committed = request.isolation_level == READ_COMMITTED;
        let topic_key = |name: &String, id| Arc::new(TopicKey::of(name, id, by_topic_id));
        let removals = fetcher.partitions.removals();
        for topic in &request.topics {
            let mut key = (topic_key(&topic.topic, topic.topic_id), 0);
            let find = key.0.partitions(fetcher);
            if topic.topic.len() > TOPIC_NAME_BYTES_MAX {
                self.long_names_bytes += topic.topic.len();
            }
            for asked in &topic.partitions {
                key.1 = asked.partition;
                let known = self.numbers.get(&key).copied();
                let number = known.unwrap_or_else(|| self.add(&key));
                let Some(slot) = self.enqueue(number) else { continue };
                slot.wanted.asked.clone_from(asked);
                if slot.is_outdated(removals) {
                    slot.replace(find(key.1), removals);
                }
                slot.wanted.enter_segment(fetcher);
            }
        }
        for topic in &request.forgotten_topics_data {
            let key = topic_key(&topic.topic, topic.topic_id);
            for partition in &topic.partitions {
                let number = self.numbers.remove(&(key.clone(), *partition));
                self.free.extend(number.inspect(|number| self.slots[*number] = None));
            }
        }
        self.queue.retain(|number| self.slots[*number].is_some());
    }

    fn add(&mut self, key: &Key) -> usize {
        let number = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[number] = Some(Slot::new(key.clone()));
        self.numbers.insert(key.clone(), number);
        number
    }

    /// How many there are. A name that is too long counts as so many as take its memory.
    pub(super) fn len(&self) -> usize {
        self.numbers.len() + self.long_names_bytes / TOPIC_NAME_BYTES_MAX
    }

    /// Waits until there is enough to answer with, or the client's time is up. Reads nothing, and leaves out the partitions
    /// that are relayed. Cancel safe, if [`Partitions::queue_changed`] follows.
    pub(super) async fn wait(
        &mut self,
        fetcher: &Fetcher,
        min_bytes: i32,
        wait: Duration,
        bytes_max: usize,
        is_relayed: &(dyn Fn(&Key) -> bool + Sync),
    ) {
        let enough = usize::try_from(min_bytes).map_or(bytes_max, |min| min.min(bytes_max));
        self.queue_changed(fetcher);
        if wait.is_zero() || self.numbers.is_empty() {
            return;
        }
        self.dequeue_caught_up(fetcher);
        if self.count(fetcher, enough, is_relayed).is_none() {
            return;
        }
        let deadline = sleep_until(deadline::of(wait, Instant::now(), fetcher.origin));
        let moved = fetcher.cluster.moved.listen();
        tokio::pin!(deadline, moved);
        for &number in &self.queue {
            self.slots[number].iter_mut().for_each(|it| it.follow(&self.follower, number));
        }
        // Again, so that nothing committed before they were followed is slept over.
        let Some(mut bytes) = self.count(fetcher, enough, is_relayed) else { return };
        while bytes < enough {
            let number = tokio::select! {
                () = &mut deadline => break,
                // The response may have to name another node.
                () = &mut moved => break,
                number = self.follower.next_marked() => number,
            };
            self.enqueue(number);
            let Some(slot) = &mut self.slots[number] else { continue };
            slot.refresh(fetcher);
            slot.follow(&self.follower, number);
            let waiting = slot.wanted.waiting_bytes(&fetcher.cluster, enough, self.is_committed);
            let Some(waiting) = waiting else { break };
            bytes = bytes - std::mem::replace(&mut slot.waiting, waiting) + waiting;
        }
        // What else has come goes into the same response.
        self.queue_changed(fetcher);
    }

    /// Those of [`Partitions::queued`], as the session has them.
    pub(super) fn in_queue(&self) -> impl ExactSizeIterator<Item = (&Key, &WantedPartition)> {
        self.queue.iter().map(|number| {
            let slot = self.slots[*number].as_ref().expect("what is forgotten leaves the queue");
            (&slot.key, &slot.wanted)
        })
    }

    /// Those to read for a response.
    pub(super) fn queued(&self, fetcher: &Fetcher) -> Vec<WantedPartition> {
        self.in_queue().map(|(_, wanted)| checked(wanted, fetcher)).collect()
    }

    /// Adds the other partitions of these shards to the end of the queue, and returns them.
    pub(super) fn queue_resting(
        &mut self,
        fetcher: &Fetcher,
        shards: &[ShardId],
    ) -> Vec<WantedPartition> {
        let is_of_shards = |it: &Arc<Partition>| shards.contains(&it.stream().part().shard());
        let before = self.queue.len();
        for number in 0..self.slots.len() {
            if self.slots[number]
                .as_ref()
                .is_some_and(|it| it.wanted.found.iter().any(is_of_shards))
            {
                self.enqueue(number);
            }
        }
        self.in_queue().skip(before).map(|(_, wanted)| checked(wanted, fetcher)).collect()
    }

    /// Which of the responses to [`Partitions::queued`] tell the client something. Decides what is read for the next one.
    pub(super) fn settle(&mut self, responses: &[PartitionResult]) -> Vec<bool> {
        let count = responses.len();
        let (mut are_news, mut last) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut responses = responses.iter();
        self.queue.retain(|&number| {
            let (Some(slot), Some(response)) = (&mut self.slots[number], responses.next()) else {
                unreachable!("each partition in the queue has a response")
            };
            let offset = slot.wanted.asked.fetch_offset;
            let turn = slot.reported.update(offset, response.as_ref().map_err(|code| *code));
            are_news.push(turn.is_news);
            slot.follow(&self.follower, number);
            match turn.next {
                Next::Last => last.push(number),
                Next::Rests if slot.is_caught_up() => slot.is_queued = false,
                Next::Rests | Next::Stays => return true,
            }
            false
        });
        self.queue.append(&mut last);
        are_news
    }

    /// Spares a read of the partitions whose client has only moved on to their end.
    fn dequeue_caught_up(&mut self, fetcher: &Fetcher) {
        self.queue.retain(|&number| {
            let Some(slot) = &mut self.slots[number] else { return false };
            let has_no_error = || slot.wanted.waiting_bytes(&fetcher.cluster, 0, false).is_some();
            slot.is_queued = !(slot.is_caught_up() && has_no_error());
            slot.is_queued
        });
    }

    /// Bytes for the reader, up to about `enough`; `None` when they are enough, or a partition has something else to
    /// tell, which is not to wait.
    fn count(
        &mut self,
        fetcher: &Fetcher,
        enough: usize,
        is_relayed: &dyn Fn(&Key) -> bool,
    ) -> Option<usize> {
        let mut bytes = 0;
        for number in &self.queue {
            let slot = self.slots[*number].as_mut()?;
            slot.waiting = match is_relayed(&slot.key) {
                true => 0,
                false => slot.wanted.waiting_bytes(&fetcher.cluster, enough, self.is_committed)?,
            };
            bytes += slot.waiting;
            if bytes >= enough {
                return None;
            }
        }
        (bytes < enough).then_some(bytes)
    }

    /// `None` if the partition was forgotten.
    fn enqueue(&mut self, number: usize) -> Option<&mut Slot> {
        let slot = self.slots[number].as_mut()?;
        if !std::mem::replace(&mut slot.is_queued, true) {
            slot.waiting = 0;
            self.queue.push(number);
        }
        Some(slot)
    }

    /// Puts into the queue what has changed, and looks again for streams that were missing or are gone.
    pub(super) fn queue_changed(&mut self, fetcher: &Fetcher) {
        let mut changed = Vec::new();
        self.follower.take_marked(&mut changed);
        for number in changed {
            self.enqueue(number);
        }
        for number in &self.queue {
            self.slots[*number].iter_mut().for_each(|slot| slot.refresh(fetcher));
        }
    }
}

fn checked(wanted: &WantedPartition, fetcher: &Fetcher) -> WantedPartition {
    WantedPartition {
        topic: wanted.topic.clone(),
        found: wanted.in_epoch(&fetcher.cluster).cloned(),
        asked: wanted.asked.clone(),
        route: Route::Direct,
    }
}

impl Slot {
    fn new(key: Key) -> Slot {
        let wanted = WantedPartition {
            topic: key.0.clone(),
            found: Err(ErrorCode::UnknownTopicOrPartition),
            asked: FetchPartition::default(),
            route: Route::Direct,
        };
        let reported = ReportedOffsets::NOTHING;
        Slot { key, wanted, removals: 0, reported, is_queued: false, waiting: 0, following: None }
    }

    /// Whether a lookup could give another partition now.
    fn is_outdated(&self, removals: u64) -> bool {
        self.removals != removals
            || self.wanted.found.as_ref().map_or(true, |it| it.stream().is_gone())
    }

    fn refresh(&mut self, fetcher: &Fetcher) {
        let removals = fetcher.partitions.removals();
        if self.is_outdated(removals) {
            self.replace(self.key.0.partitions(fetcher)(self.key.1), removals);
            self.wanted.enter_segment(fetcher);
        }
    }

    /// Takes the partition that was found now. It has another stream if the topic was deleted and created again, or the
    /// partition was on another node.
    fn replace(&mut self, found: Result<Arc<Partition>, ErrorCode>, removals: u64) {
        let is_same = match (&found, &self.wanted.found) {
            (Ok(found), Ok(known)) => found.is_of(known.stream()),
            (found, known) => found.is_err() && known.is_err(),
        };
        if !is_same {
            (self.reported, self.following) = (ReportedOffsets::NOTHING, None);
        }
        (self.wanted.found, self.removals) = (found, removals);
    }

    fn follow(&mut self, follower: &Follower, number: usize) {
        if let (Ok(found), None) = (&self.wanted.found, &self.following) {
            self.following = Some(follower.follow(found.stream(), number));
        }
    }

    /// Whether the client knows and has all that there is, and the next change will be marked.
    fn is_caught_up(&self) -> bool {
        let (Ok(found), Some(_)) = (&self.wanted.found, &self.following) else { return false };
        let stream = found.stream();
        let end = stream.visible_end();
        self.wanted.start() == Some(end)
            && self.reported == ReportedOffsets::of(stream.trim_offset(), end)
            && !stream.is_gone()
    }
}
