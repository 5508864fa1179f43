//! The consumers of one subscription, and the entries that they have. Owns the indexes by which no question looks at all
//! consumers: a subscription may have thousands.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use thetis_types::Offset;

use super::owners::Owners;
use super::{Consumer, ConsumerId, Mode, Unfinished};

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Member {
    consumer: Consumer,
    /// Messages it has room for; below zero after an entry of several.
    permits: i64,
    /// Whether it takes nothing for now, whatever it has room for.
    is_held: bool,
    /// Where its entries begin.
    has: BTreeSet<Offset>,
    /// With so many it gets no more.
    has_max: usize,
    /// Whether it is in [`Members::ready`].
    is_ready: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Members {
    all: BTreeMap<ConsumerId, Member>,
    /// The entries of all of them.
    given: BTreeMap<Offset, (ConsumerId, Unfinished)>,
    /// Those that take an entry now, by priority.
    ready: BTreeSet<(i32, ConsumerId)>,
    /// In [`Mode::One`], all by priority and name.
    ranks: BTreeMap<i32, BTreeSet<(String, ConsumerId)>>,
    /// In [`Mode::ByKey`], whose the keys are.
    pub(super) owners: Owners,
}

impl Members {
    pub(super) fn ids(&self) -> impl Iterator<Item = ConsumerId> + '_ {
        self.all.keys().copied()
    }

    pub(super) fn contains(&self, id: ConsumerId) -> bool {
        self.all.contains_key(&id)
    }

    pub(super) fn add(&mut self, id: ConsumerId, consumer: Consumer, mode: Mode) {
        match mode {
            Mode::One(_) => {
                let equal = self.ranks.entry(consumer.priority).or_default();
                equal.insert((consumer.name.clone(), id));
            }
            Mode::Any => {}
            Mode::ByKey => self.owners.add(id, &consumer),
        }
        let member = Member {
            consumer,
            permits: 0,
            is_held: false,
            has: BTreeSet::new(),
            has_max: usize::MAX,
            is_ready: false,
        };
        self.all.insert(id, member);
    }

    /// Removes a consumer, and returns its entries.
    pub(super) fn remove(&mut self, id: ConsumerId, mode: Mode) -> Vec<(Offset, Unfinished)> {
        let had = self.take_all(id);
        let Some(Member { consumer, .. }) = self.all.remove(&id) else { return had };
        self.ready.remove(&(consumer.priority, id));
        if mode == Mode::ByKey {
            self.owners.remove(id, &consumer);
        }
        if let Some(equal) = self.ranks.get_mut(&consumer.priority) {
            equal.remove(&(consumer.name, id));
            if equal.is_empty() {
                self.ranks.remove(&consumer.priority);
            }
        }
        had
    }

    /// Changes a consumer, and notes whether it then takes entries.
    fn change(&mut self, id: ConsumerId, change: impl FnOnce(&mut Member)) {
        let Some(member) = self.all.get_mut(&id) else { return };
        change(member);
        let is_ready = member.permits > 0 && !member.is_held && member.has.len() < member.has_max;
        if std::mem::replace(&mut member.is_ready, is_ready) != is_ready {
            let place = (member.consumer.priority, id);
            match is_ready {
                true => self.ready.insert(place),
                false => self.ready.remove(&place),
            };
        }
    }

    pub(super) fn permit(&mut self, id: ConsumerId, messages: u32) {
        self.change(id, |member| member.permits = member.permits.saturating_add(messages.into()));
    }

    pub(super) fn hold(&mut self, id: ConsumerId, is_held: bool) {
        self.change(id, |member| member.is_held = is_held);
    }

    pub(super) fn limit(&mut self, id: ConsumerId, entries: usize) {
        self.change(id, |member| member.has_max = entries);
    }

    /// The permits and the number of entries of a consumer.
    pub(super) fn figures(&self, id: ConsumerId) -> (i64, usize) {
        self.all.get(&id).map_or((0, 0), |member| (member.permits, member.has.len()))
    }

    pub(super) fn takes(&self, id: ConsumerId) -> bool {
        self.all.get(&id).is_some_and(|member| member.is_ready)
    }

    pub(super) fn any_takes(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The consumer behind `last` that has room, among those of the first priority that has any.
    pub(super) fn next_in_turn(&self, last: Option<ConsumerId>) -> Option<ConsumerId> {
        let (priority, first) = *self.ready.first()?;
        let behind = |last| self.ready.range((Excluded((priority, last)), Unbounded)).next();
        let next = last.and_then(behind).filter(|(other, _)| *other == priority);
        Some(next.map_or(first, |(_, id)| *id))
    }

    /// Of the first priority, the consumer whose `turn` it is by name.
    pub(super) fn ranked(&self, turn: u32) -> Option<ConsumerId> {
        let equal = self.ranks.values().next()?;
        equal.iter().nth(turn as usize % equal.len()).map(|(_, id)| *id)
    }

    pub(super) fn given_count(&self) -> usize {
        self.given.len()
    }

    /// The entry that begins at `start`, and the consumer that has it.
    pub(super) fn given(&self, start: Offset) -> Option<(ConsumerId, Unfinished)> {
        self.given.get(&start).copied()
    }

    /// Where the first entry begins that ends at `end` or before.
    pub(super) fn first_given_until(&self, end: Offset) -> Option<Offset> {
        let mut before = self.given.iter().take_while(|(start, _)| **start < end);
        before.find(|(_, (_, entry))| entry.end <= end).map(|(start, _)| *start)
    }

    /// Gives a consumer an entry that nobody has, for so many of its permits.
    pub(super) fn give(&mut self, to: ConsumerId, start: Offset, entry: Unfinished, permits: u32) {
        self.given.insert(start, (to, entry));
        self.change(to, |member| {
            member.permits -= i64::from(permits);
            member.has.insert(start);
        });
    }

    /// Takes an entry from the consumer that has it.
    pub(super) fn take(&mut self, start: Offset) -> Option<Unfinished> {
        let (id, entry) = self.given.remove(&start)?;
        self.change(id, |member| {
            member.has.remove(&start);
        });
        Some(entry)
    }

    /// Takes all entries from one consumer.
    pub(super) fn take_all(&mut self, id: ConsumerId) -> Vec<(Offset, Unfinished)> {
        let mut starts = BTreeSet::new();
        self.change(id, |member| starts = std::mem::take(&mut member.has));
        starts.into_iter().filter_map(|at| Some((at, self.given.remove(&at)?.1))).collect()
    }

    /// Takes all entries from all consumers.
    pub(super) fn clear(&mut self) {
        while let Some((_, (id, _))) = self.given.pop_first() {
            self.take_all(id);
        }
    }
}

#[cfg(test)]
impl Members {
    /// Gives every consumer the same room and forgets refusals.
    pub(super) fn level(&mut self) {
        for id in Vec::from_iter(self.ids()) {
            self.change(id, |member| member.permits = 10);
        }
        self.given.values_mut().for_each(|(_, entry)| entry.refusals = 0);
    }
}
