//! The assignors of the consumer protocol: pure functions from members and topics to shares.

use std::collections::BTreeSet;

use thetis_catalog::TopicId;
use thetis_types::ColdSort;

use super::Share;

/// The names of the assignors that clients may ask for.
pub const ASSIGNORS: [&str; 2] = ["uniform", "range"];

/// How partitions are shared out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::group) enum Assignor {
    /// As evenly as subscriptions allow, moving as few partitions as possible.
    #[default]
    Uniform,
    /// Partitions of the same numbers of all topics to the same member.
    Range,
    /// All partitions to all subscribers: that of share groups.
    Simple,
}

/// A member, as assignors see it.
pub(in crate::group) struct Reader<'a> {
    /// What it subscribes to.
    pub(in crate::group) topics: BTreeSet<TopicId>,
    /// What it has, or was to have.
    pub(in crate::group) has: &'a Share,
    /// Where it stands among the members: static ones first, by their names, so that a restart moves nothing.
    pub(in crate::group) order: (Option<&'a str>, &'a str),
}

impl Assignor {
    pub(in crate::group) fn named(name: &str) -> Option<Assignor> {
        match name {
            "uniform" => Some(Assignor::Uniform),
            "range" => Some(Assignor::Range),
            _ => None,
        }
    }

    pub(in crate::group) const fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
            Assignor::Simple => "simple",
        }
    }

    /// The share of each reader. `topics` are those subscribed to, with the numbers of their partitions.
    pub(in crate::group) fn assign(
        self,
        topics: &BTreeSet<(TopicId, i32)>,
        readers: &[Reader<'_>],
    ) -> Vec<Share> {
        match self {
            Assignor::Uniform => uniform(topics, readers),
            Assignor::Range => range(topics, readers),
            Assignor::Simple => readers.iter().map(|reader| all(topics, reader)).collect(),
        }
    }
}

fn all(topics: &BTreeSet<(TopicId, i32)>, reader: &Reader<'_>) -> Share {
    let wanted = topics.iter().filter(|(topic, _)| reader.topics.contains(topic));
    wanted.flat_map(|(topic, count)| (0..*count).map(|partition| (*topic, partition))).collect()
}

fn range(topics: &BTreeSet<(TopicId, i32)>, readers: &[Reader<'_>]) -> Vec<Share> {
    let mut order: Vec<usize> = (0..readers.len()).collect();
    order.cold_sort_by_key(|index| {
        let (instance, id) = readers[*index].order;
        (instance.is_none(), instance, id)
    });
    let mut shares = vec![Share::new(); readers.len()];
    for (topic, count) in topics {
        let of_topic = order.iter().filter(|index| readers[**index].topics.contains(topic));
        let of_topic: Vec<usize> = of_topic.copied().collect();
        let readers = i32::try_from(of_topic.len()).unwrap_or(i32::MAX);
        let mut next = 0;
        for (place, index) in (0..).zip(of_topic) {
            let end = next + count / readers + i32::from(place < count % readers);
            shares[index].extend((next..end).map(|partition| (*topic, partition)));
            next = end;
        }
    }
    shares
}

fn uniform(topics: &BTreeSet<(TopicId, i32)>, readers: &[Reader<'_>]) -> Vec<Share> {
    let mut sharing = Sharing::keeping(topics, readers);
    let taken: Share = sharing.shares.iter().flatten().copied().collect();
    for (topic, count) in topics {
        for partition in (0..*count).map(|partition| (*topic, partition)) {
            if !taken.contains(&partition)
                && let Some((_, reader)) = sharing.least_loaded(*topic)
            {
                sharing.give(partition, reader);
            }
        }
    }
    while sharing.even_out() {}
    sharing.shares
}

/// Shares in the making.
struct Sharing<'a> {
    readers: &'a [Reader<'a>],
    shares: Vec<Share>,
    /// Size of each share, and whose it is.
    loads: BTreeSet<(usize, usize)>,
}

impl<'a> Sharing<'a> {
    /// Each reader has what it had, as far as that is there and it subscribes to it.
    fn keeping(topics: &BTreeSet<(TopicId, i32)>, readers: &'a [Reader<'a>]) -> Sharing<'a> {
        let mut taken = Share::new();
        let exists = |(topic, partition): &(TopicId, i32)| {
            let mut same = topics.range((*topic, i32::MIN)..=(*topic, i32::MAX));
            same.next().is_some_and(|(_, count)| partition < count)
        };
        let shares = readers.iter().map(|reader| {
            let kept = reader.has.iter().filter(|partition| {
                reader.topics.contains(&partition.0)
                    && exists(partition)
                    && taken.insert(**partition)
            });
            kept.copied().collect()
        });
        let shares: Vec<Share> = shares.collect();
        let loads = shares.iter().enumerate().map(|(index, share)| (share.len(), index)).collect();
        Sharing { readers, shares, loads }
    }

    /// The reader of a topic that has least, and how much that is.
    fn least_loaded(&self, topic: TopicId) -> Option<(usize, usize)> {
        self.loads.iter().copied().find(|(_, reader)| self.readers[*reader].topics.contains(&topic))
    }

    fn give(&mut self, partition: (TopicId, i32), reader: usize) {
        self.loads.remove(&(self.shares[reader].len(), reader));
        self.shares[reader].insert(partition);
        self.loads.insert((self.shares[reader].len(), reader));
    }

    fn take(&mut self, partition: (TopicId, i32), reader: usize) {
        self.loads.remove(&(self.shares[reader].len(), reader));
        self.shares[reader].remove(&partition);
        self.loads.insert((self.shares[reader].len(), reader));
    }

    /// Moves partitions from readers that have more to others that have at least two less; false when there are none.
    /// Ends, because each move lowers the sum of the squares of the loads.
    fn even_out(&mut self) -> bool {
        let mut has_moved = false;
        let by_load: Vec<usize> = self.loads.iter().rev().map(|(_, reader)| *reader).collect();
        for from in by_load {
            while let Some((partition, to)) = self.movable(from) {
                self.take(partition, from);
                self.give(partition, to);
                has_moved = true;
            }
        }
        has_moved
    }

    /// A partition of a reader that another one should have.
    fn movable(&self, from: usize) -> Option<((TopicId, i32), usize)> {
        let share = &self.shares[from];
        let least = self.loads.first()?.0;
        if share.len() < least + 2 {
            return None;
        }
        let mut last = share.last();
        while let Some(partition) = last {
            if let Some((load, to)) = self.least_loaded(partition.0)
                && load + 2 <= share.len()
            {
                return Some((*partition, to));
            }
            // The other partitions of this topic would go to the same reader.
            last = share.range(..(partition.0, i32::MIN)).next_back();
        }
        None
    }
}
