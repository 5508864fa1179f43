//! Who gets the next entry of a stream: one consumer after the other, anyone who has room, or the one that has the
//! entry's key. A pure state machine: the caller reads entries and sends them, and tells what becomes of them.
//!
//! The rule of keys, which holds also while consumers come and go: as long as one consumer has an entry of a key that
//! is not finished, no other consumer gets one of that key, and entries of a key leave in the order of their offsets.

mod members;
mod owners;

use std::collections::{BTreeMap, BTreeSet};

use thetis_types::{Offset, OffsetRange};

use self::members::Members;
use crate::delayed::Delayed;

/// Entries given out and not finished, of all consumers; more are not given out before some are.
pub const UNFINISHED_MAX: usize = 200_000;

/// Entries read ahead whose consumer cannot have them yet; no more are read before some have left.
pub const LOOK_AHEAD_MAX: usize = 2_000;

/// Delayed entries, at about 8 bytes each; no more are read before some are due.
const DELAYED_MAX: usize = 50_000_000;

/// Bytes of memory for an entry that was read and is not finished, and for one that is delayed.
const ENTRY_BYTES: usize = 160;
const DELAYED_BYTES: usize = 12;

/// Names a consumer. Chosen by the caller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConsumerId(pub u64);

/// Who gets what.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Mode {
    /// One consumer gets everything, in order; the others wait for it to leave. Among those that are equal, this number
    /// decides who it is, so that the partitions of a topic are spread.
    One(u32),
    /// Any consumer with room.
    Any,
    /// The one that has the key.
    ByKey,
}

/// A consumer as it joins.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Consumer {
    /// Its name: consumers that are otherwise equal are ordered by it.
    pub name: String,
    /// Those with the lowest number come first.
    pub priority: i32,
    /// The keys it wants, as ranges that include both ends; none for its part of all keys.
    pub keys: Vec<(u32, u32)>,
}

/// An entry that was given to a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Given {
    /// To whom it goes.
    pub to: ConsumerId,
    /// How often it was refused before.
    pub refusals: u32,
}

/// An entry that is not finished.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
struct Unfinished {
    end: Offset,
    key: u32,
    refusals: u32,
}

/// The delivery of one stream to the consumers of one subscription.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Delivery {
    mode: Mode,
    /// What lies here and behind was never read.
    next: Offset,
    /// Read before, and to be given out first.
    again: BTreeMap<Offset, Unfinished>,
    /// The same, but not before the time they are under, in milliseconds since 1970.
    later: BTreeMap<(i64, Offset), Unfinished>,
    /// Never given out, because their producers set a later time. They are read again when they are due.
    delayed: Delayed,
    members: Members,
    /// In [`Mode::ByKey`], who has unfinished entries of a key, and how many.
    holders: BTreeMap<u32, (ConsumerId, usize)>,
    /// In [`Mode::One`], who gets everything.
    active: Option<ConsumerId>,
    /// In [`Mode::Any`], who got the last entry.
    last: Option<ConsumerId>,
    /// Unfinished entries of all consumers at which no more are given out, except in [`Mode::One`].
    unfinished_max: usize,
}

impl Delivery {
    /// The delivery of what lies at `next` and behind.
    #[must_use]
    pub fn new(mode: Mode, next: Offset) -> Delivery {
        Delivery {
            mode,
            next,
            again: BTreeMap::new(),
            later: BTreeMap::new(),
            delayed: Delayed::default(),
            members: Members::default(),
            holders: BTreeMap::new(),
            active: None,
            last: None,
            unfinished_max: UNFINISHED_MAX,
        }
    }

    /// Gives out no more entries while so many are unfinished, or [`UNFINISHED_MAX`] if that is less.
    pub fn limit_unfinished(&mut self, entries: usize) {
        self.unfinished_max = entries.min(UNFINISHED_MAX);
    }

    /// How it delivers.
    #[must_use]
    pub fn mode(&self) -> Mode {
        self.mode
    }

    /// Delivers in another way from now on. Nobody may be there.
    pub fn set_mode(&mut self, mode: Mode) {
        debug_assert!(
            self.consumers().next().is_none(),
            "consumers keep the mode they joined with"
        );
        self.mode = mode;
    }

    /// The consumers.
    pub fn consumers(&self) -> impl Iterator<Item = ConsumerId> + '_ {
        self.members.ids()
    }

    /// In [`Mode::One`], the consumer that gets everything.
    #[must_use]
    pub fn active(&self) -> Option<ConsumerId> {
        self.active
    }

    /// How many messages a consumer has room for, and how many entries it has not finished.
    #[must_use]
    pub fn figures(&self, id: ConsumerId) -> (i64, usize) {
        self.members.figures(id)
    }

    /// Whether a consumer has asked for one of these keys.
    #[must_use]
    pub fn is_claimed(&self, keys: &[(u32, u32)]) -> bool {
        keys.iter().any(|(first, last)| self.members.owners.claimant(*first, *last).is_some())
    }

    /// Another consumer. In [`Mode::One`] it may take the place of the active one, whose unfinished entries it gets:
    /// they are read again from `mark` on.
    pub fn join(&mut self, id: ConsumerId, consumer: Consumer, mark: Offset) {
        self.members.add(id, consumer, self.mode);
        self.choose_active(mark);
    }

    /// A consumer is gone. What it has not finished goes to others, not counted as refused.
    pub fn leave(&mut self, id: ConsumerId, mark: Offset) {
        let had = self.members.remove(id, self.mode);
        match self.mode {
            Mode::One(_) => self.choose_active(mark),
            Mode::Any | Mode::ByKey => {
                had.iter().for_each(|(_, entry)| self.release(entry.key));
                self.again.extend(had);
            }
        }
    }

    /// Who gets everything: of the first priority, the one whose turn it is by name.
    fn choose_active(&mut self, mark: Offset) {
        let Mode::One(turn) = self.mode else { return };
        let chosen = self.members.ranked(turn);
        if chosen != self.active {
            self.active = chosen;
            self.rewind(mark);
        }
    }

    /// Begins again at `next`, whatever was given out.
    pub fn rewind(&mut self, next: Offset) {
        self.next = next;
        self.again.clear();
        self.later.clear();
        self.delayed = Delayed::default();
        self.holders.clear();
        self.members.clear();
    }

    /// The entries that no consumer has count as never refused.
    pub fn forget_refusals(&mut self) {
        self.again.values_mut().chain(self.later.values_mut()).for_each(|it| it.refusals = 0);
    }

    /// A consumer has room for more messages.
    pub fn permit(&mut self, id: ConsumerId, messages: u32) {
        self.members.permit(id, messages);
    }

    /// A consumer takes nothing for now, or does again.
    pub fn hold(&mut self, id: ConsumerId, is_held: bool) {
        self.members.hold(id, is_held);
    }

    /// A consumer takes nothing while it has so many unfinished entries.
    pub fn limit_consumer(&mut self, id: ConsumerId, entries: usize) {
        self.members.limit(id, entries);
    }

    /// The offset of the entry to read next; `None` while nobody can take one.
    #[must_use]
    pub fn wanted(&self) -> Option<Offset> {
        if let Some(offset) = self.next_again() {
            return Some(offset);
        }
        let has_room = match self.mode {
            Mode::One(_) => self.active.is_some_and(|id| self.members.takes(id)),
            Mode::Any => self.can_take_any(),
            Mode::ByKey => self.can_take_any() && self.again.len() < LOOK_AHEAD_MAX,
        };
        let may_read_on = self.later.len() < UNFINISHED_MAX && self.delayed.count() < DELAYED_MAX;
        self.due().or(may_read_on.then_some(self.next)).filter(|_| has_room)
    }

    /// The delayed entry that leaves next, as of the last [`Delivery::pass_time`].
    #[must_use]
    pub fn due(&self) -> Option<Offset> {
        self.delayed.due()
    }

    /// How many entries are delayed, including those that are due and wait for a consumer with room.
    #[must_use]
    pub fn delayed_count(&self) -> usize {
        self.delayed.count()
    }

    /// How many entries were read and are not finished, the delayed ones included.
    #[must_use]
    pub fn count(&self) -> usize {
        self.members.given_count() + self.again.len() + self.later.len() + self.delayed.count()
    }

    /// About how much memory they take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let delayed = self.delayed.count();
        (self.count() - delayed) * ENTRY_BYTES + delayed * DELAYED_BYTES
    }

    /// Whether nothing was read at this offset or behind it.
    #[must_use]
    pub fn is_unread(&self, at: Offset) -> bool {
        at >= self.next
    }

    /// Whether entries that were read before wait for a consumer.
    #[must_use]
    pub fn has_waiting(&self) -> bool {
        !self.again.is_empty()
    }

    fn can_take_any(&self) -> bool {
        self.members.given_count() < self.unfinished_max && self.members.any_takes()
    }

    /// The first of the entries that were read before which somebody can take now.
    fn next_again(&self) -> Option<Offset> {
        if self.again.is_empty() || !self.can_take_any() {
            return None;
        }
        let mut passed = BTreeSet::new();
        let mut entries = self.again.iter();
        entries.find(|(_, entry)| self.taker(entry.key, &mut passed).is_some()).map(|(at, _)| *at)
    }

    /// Whose turn it is for an entry with this key.
    #[must_use]
    pub fn next_taker(&self, key: u32) -> Option<ConsumerId> {
        self.taker(key, &mut BTreeSet::new())
    }

    /// Who takes an entry with this key now, if none of those `passed` over has the same.
    fn taker(&self, key: u32, passed: &mut BTreeSet<u32>) -> Option<ConsumerId> {
        match self.mode {
            Mode::One(_) => self.active,
            Mode::Any => self.members.next_in_turn(self.last),
            Mode::ByKey => {
                let taker = self.members.owners.of(key).filter(|id| {
                    let is_elsewhere = self.holders.get(&key).is_some_and(|(at, _)| at != id);
                    self.members.takes(*id) && !passed.contains(&key) && !is_elsewhere
                });
                if taker.is_none() {
                    passed.insert(key);
                }
                taker
            }
        }
    }

    /// The entry that lies at [`Delivery::wanted`], of which `messages` are not finished, was read. `None` if it waits for
    /// its consumer.
    pub fn offer(&mut self, range: OffsetRange, key: u32, messages: u32) -> Option<Given> {
        let before = self.take_out(range);
        let entry = before.unwrap_or(Unfinished { end: range.end, key, refusals: 0 });
        // One of the same key that was read earlier goes first.
        let is_behind = self.mode == Mode::ByKey
            && self.again.range(..range.start).any(|(_, earlier)| earlier.key == key);
        let taker = match is_behind {
            true => None,
            false => self.next_taker(key),
        };
        self.give(taker, range, entry, messages)
    }

    /// As [`Delivery::offer`], for an entry that is useless without one that `to` has got. In [`Mode::Any`] it goes to the
    /// same consumer, with or without room.
    pub fn offer_to(&mut self, to: ConsumerId, range: OffsetRange, key: u32) -> Option<Given> {
        if self.mode != Mode::Any || !self.members.contains(to) {
            return self.offer(range, key, 1);
        }
        let entry = self.take_out(range).unwrap_or(Unfinished { end: range.end, key, refusals: 0 });
        self.give(Some(to), range, entry, 1)
    }

    fn give(
        &mut self,
        taker: Option<ConsumerId>,
        range: OffsetRange,
        entry: Unfinished,
        messages: u32,
    ) -> Option<Given> {
        let Some(to) = taker else {
            self.again.insert(range.start, entry);
            return None;
        };
        self.last = Some(to);
        self.take_back(range.start);
        self.members.give(to, range.start, entry, messages);
        if self.mode == Mode::ByKey {
            self.holders.entry(entry.key).or_insert((to, 0)).1 += 1;
        }
        Some(Given { to, refusals: entry.refusals })
    }

    /// The entry is not to be given out before a time, in milliseconds since 1970.
    pub fn postpone(&mut self, range: OffsetRange, key: u32, until_ms: i64) {
        let entry = self.take_out(range).unwrap_or(Unfinished { end: range.end, key, refusals: 0 });
        self.later.insert((until_ms, range.start), entry);
    }

    /// The unread entry at [`Delivery::wanted`] is not to be read again before a time, in milliseconds since 1970.
    pub fn delay(&mut self, range: OffsetRange, until_ms: i64) {
        self.take_out(range);
        self.delayed.insert(range.start, until_ms);
    }

    /// The entry at [`Delivery::due`] was read. From here on it waits for a consumer like any other.
    pub fn end_delay(&mut self, range: OffsetRange, key: u32) {
        self.delayed.remove_due_in(range);
        self.again.insert(range.start, Unfinished { end: range.end, key, refusals: 0 });
    }

    /// The delayed entries that begin in `range` are finished. This is too slow for every acknowledgement.
    pub fn finish_delayed(&mut self, range: OffsetRange) {
        self.delayed.remove(range);
    }

    /// The entry that lies at [`Delivery::wanted`] is finished, or not there: the next one is at `end`.
    pub fn pass(&mut self, range: OffsetRange) {
        self.take_out(range);
    }

    /// Takes `range` out of what waits. It need not be the range that was read before, since a trim or compaction may
    /// have cut that one or merged it with others.
    fn take_out(&mut self, range: OffsetRange) -> Option<Unfinished> {
        if range.contains(self.next) {
            self.next = range.end;
        }
        self.delayed.remove_due_in(range);
        let (_, last) = self.again.extract_if(range.start..range.end, |_, _| true).last()?;
        if last.end > range.end {
            self.again.insert(range.end, last);
        }
        Some(Unfinished { end: range.end, ..last })
    }

    /// It is `now_ms`. Returns when the next entry falls due, unless it has to wait behind one that is due already.
    pub fn pass_time(&mut self, now_ms: i64) -> Option<i64> {
        self.delayed.pass_time(now_ms);
        while let Some(first) = self.later.first_entry().filter(|it| it.key().0 <= now_ms) {
            let ((_, offset), entry) = first.remove_entry();
            self.again.insert(offset, entry);
        }
        let postponed = self.later.first_key_value().map(|((due_ms, _), _)| *due_ms);
        let delayed = self.delayed.first_ms().filter(|it| *it > now_ms);
        postponed.into_iter().chain(delayed).min()
    }

    /// Where an entry ends that any consumer has.
    #[must_use]
    pub fn end_of(&self, start: Offset) -> Option<Offset> {
        self.members.given(start).map(|(_, entry)| entry.end)
    }

    /// The consumer that has the entry which begins at `start`.
    #[must_use]
    pub fn consumer_of(&self, start: Offset) -> Option<ConsumerId> {
        self.members.given(start).map(|(id, _)| id)
    }

    /// Where an entry ends that was read before and waits for a consumer.
    #[must_use]
    pub fn end_of_waiting(&self, start: Offset) -> Option<Offset> {
        self.again.get(&start).map(|entry| entry.end)
    }

    /// The entry that begins at `start` is finished.
    pub fn finish(&mut self, start: Offset) {
        self.again.remove(&start);
        self.take_back(start);
    }

    /// Takes an entry from its consumer, if it has one.
    fn take_back(&mut self, start: Offset) {
        if let Some(entry) = self.members.take(start) {
            self.release(entry.key);
        }
    }

    /// One entry of a key less is with its consumer.
    fn release(&mut self, key: u32) {
        if let Some((_, count)) = self.holders.get_mut(&key) {
            *count -= 1;
            if *count == 0 {
                self.holders.remove(&key);
            }
        }
    }

    /// All entries that end at `end` or before are finished.
    pub fn finish_until(&mut self, end: Offset) {
        let is_finished = |_: &Offset, entry: &mut Unfinished| entry.end <= end;
        if self.has_waiting() {
            self.again.extract_if(..end, is_finished).for_each(drop);
        }
        while let Some(start) = self.members.first_given_until(end) {
            self.take_back(start);
        }
    }

    /// A consumer gives entries back: they are given out again, counted as refused once more. In [`Mode::One`] everything
    /// from `mark` on is, since it stays in order, and nothing is counted.
    pub fn refuse(&mut self, id: ConsumerId, starts: Option<&[Offset]>, mark: Offset) {
        if let Mode::One(_) = self.mode {
            if self.active == Some(id) {
                self.rewind(mark);
            }
            return;
        }
        let refused: Vec<(Offset, Unfinished)> = match starts {
            None => self.members.take_all(id),
            Some(starts) => {
                let take = |at: &Offset| {
                    self.members.given(*at).filter(|(holder, _)| *holder == id)?;
                    Some((*at, self.members.take(*at)?))
                };
                starts.iter().filter_map(take).collect()
            }
        };
        for (at, entry) in refused {
            self.release(entry.key);
            let refusals = entry.refusals.saturating_add(1);
            self.again.insert(at, Unfinished { refusals, ..entry });
        }
    }
}

#[cfg(test)]
impl Delivery {
    /// One by key whose states are small enough to be listed.
    pub(crate) fn with_small_ring() -> Delivery {
        let mut delivery = Delivery::new(Mode::ByKey, Offset(0));
        delivery.members.owners = owners::Owners::with_points(3);
        delivery
    }

    /// Gives every consumer the same room and forgets refusals, so that there are only so many states.
    pub(crate) fn level(&mut self) {
        self.members.level();
        self.again.values_mut().for_each(|entry| entry.refusals = 0);
    }
}

#[cfg(test)]
mod tests;
