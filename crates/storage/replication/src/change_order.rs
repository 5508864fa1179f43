//! The order of a leader's changes, and which of them count. Owns what is waiting for which replica; does no I/O.
//!
//! ```text
//! change:  done locally -+
//!          queue of each replica -> sent -> applied there -> acked -+-> counts when a quorum has it
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::planted;

use crate::ids::{CopyId, Member, quorum};
use crate::network::Socket;
use crate::wire::{Change, Data, Outgoing, Request};

/// The change that stands for all that the directory held before the leader came.
pub(crate) const CONTENTS: u64 = 1;
/// Bytes of changes kept for a follower however old they are. More are kept only while all are recent, so a follower that
/// is gone costs a slow leader little memory, and one that pauses stays with a fast leader.
const OLD_QUEUE_BYTES_MAX: u64 = 64 << 20;
/// A change is recent for this long, and at most twice as long.
const RECENT_FOR: Duration = Duration::from_secs(2);
/// Bytes that a change takes in memory besides its data, about.
const CHANGE_BYTES: u64 = 256;

/// A change in its place.
#[derive(Debug)]
pub(crate) struct Numbered {
    pub(crate) number: u64,
    pub(crate) change: Change,
    pub(crate) data: Data,
}

/// Why a leader may write no more.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    /// Its disk is no longer used.
    Stopped,
    /// Somebody raised the epoch.
    Fenced { epoch: u64 },
    /// What its own disk holds is in doubt.
    Local { why: String },
}

/// Which thread may send on a link.
#[derive(Debug, Default)]
pub(crate) enum Sender {
    /// The link's own thread.
    #[default]
    Own,
    /// That thread has sent all changes up to this one, so the thread of the next write may send it.
    Free(u64),
    /// That is doing so.
    Writer,
    /// The socket did not take all of this change at once. The link's own thread sends the rest.
    Unfinished(u64, Outgoing),
}

/// What is known of another node's replica.
#[derive(Debug, Default)]
pub(crate) struct Link {
    pub(crate) node: u64,
    pub(crate) address: String,
    /// It has every change up to this one.
    pub(crate) acked: u64,
    /// Changes that it does not have, if it `follows`.
    pub(crate) queue: VecDeque<Arc<Numbered>>,
    queue_bytes: u64,
    /// Changes are put into the queue.
    pub(crate) follows: bool,
    /// The change after which the replica switches to what this connection has staged; else 0.
    pub(crate) switch_at: u64,
    /// During a catch-up: the bytes of each file that changed since the last round.
    pub(crate) touched: Option<Ranges>,
    /// Files that it has ended fetching from another replica, and whether it has them now.
    pub(crate) fetched: Vec<(u64, bool)>,
    /// Bytes to send, and the files that have them.
    pub(crate) bytes_left: u64,
    pub(crate) files_left: usize,
    pub(crate) socket: Option<Arc<dyn Socket>>,
    pub(crate) sender: Sender,
    /// When it last responded.
    pub(crate) heard: Duration,
    /// Since when it is away and why.
    pub(crate) away: Option<(Duration, String)>,
}

/// The state of a leader.
#[derive(Debug, Default)]
pub(crate) struct Order {
    /// This node's replica.
    pub(crate) own: Option<CopyId>,
    /// The last change.
    pub(crate) last: u64,
    /// Bytes written to files.
    pub(crate) written_bytes: u64,
    /// See [`Limits::queue_bytes_max`](crate::Limits::queue_bytes_max).
    queue_bytes_max: u64,
    /// The last change that is not recent.
    old_up_to: u64,
    /// A recent moment, and the last change then.
    mark: (Duration, u64),
    /// Changes being made on the local disk that have no number yet.
    running: usize,
    /// A local change has failed, perhaps after writing a part that the followers do not have.
    has_failed: bool,
    /// Those that have one, and their files.
    unfinished: BTreeMap<u64, u64>,
    /// The sets of replicas of which each must have a quorum; the last is the newest.
    pub(crate) sets: Vec<Vec<CopyId>>,
    /// The last change that needed no quorum of the newest set.
    replaced_at: u64,
    /// A set that needs no quorum yet, and the last change before it was given. Changes must not wait until its
    /// replicas have caught up.
    joining: Option<(Vec<CopyId>, u64)>,
    pub(crate) links: BTreeMap<CopyId, Link>,
    pub(crate) ended: Option<Ended>,
}

/// Files, and a range of each.
pub(crate) type Ranges = BTreeMap<u64, Range<u64>>;

/// Has `ranges` cover `range` of `file`, too. An empty range names the file and none of its bytes.
pub(crate) fn widen(ranges: &mut Ranges, file: u64, range: Range<u64>) {
    let hull = ranges.entry(file).or_insert(range.clone());
    if hull.is_empty() {
        *hull = range;
    } else if !range.is_empty() {
        *hull = hull.start.min(range.start)..hull.end.max(range.end);
    }
}

impl Numbered {
    pub(crate) fn outgoing(&self) -> io::Result<Outgoing> {
        let Numbered { number, change, data } = self;
        Outgoing::new(&Request::Change { number: *number, change: change.clone() }, data)
    }

    fn bytes(&self) -> u64 {
        CHANGE_BYTES + self.data.len() as u64
    }
}

impl Ended {
    pub(crate) fn error(&self) -> io::Error {
        io::Error::other(match self {
            Ended::Stopped => "the shard's disk was stopped on this node".to_owned(),
            Ended::Fenced { epoch } => {
                format!("another leader of the shard was chosen, in epoch {epoch}")
            }
            Ended::Local { why } => format!("the disk failed before: {why}"),
        })
    }
}

impl Order {
    /// The state of a leader whose directory has everything up to change `last`.
    pub(crate) fn behind(last: u64, queue_bytes_max: u64) -> Order {
        Order { last, queue_bytes_max, ..Order::default() }
    }

    /// Lets changes grow old.
    pub(crate) fn note_time(&mut self, now: Duration) {
        if now.saturating_sub(self.mark.0) >= RECENT_FOR {
            (_, self.old_up_to) = std::mem::replace(&mut self.mark, (now, self.last));
        }
    }

    /// Gives the shard another set of replicas. It must have a quorum as well once [`Order::may_settle`] finds that one
    /// has caught up. Returns the replicas that nobody keeps up yet.
    pub(crate) fn replace(&mut self, replicas: &[Member], now: Duration) -> Vec<CopyId> {
        let mut new = Vec::new();
        for Member { node, copy: replica, address } in
            replicas.iter().filter(|it| Some(it.copy) != self.own)
        {
            let link = self.links.entry(*replica).or_insert_with(|| {
                new.push(*replica);
                Link { away: Some((now, "not reached yet".to_owned())), ..Link::default() }
            });
            link.node = *node;
            link.address.clone_from(address);
        }
        let set: Vec<CopyId> = replicas.iter().map(|it| it.copy).collect();
        match self.sets.last() {
            None => self.add(set),
            Some(newest) if *newest == set => self.joining = None,
            Some(_) => self.joining = Some((set, self.last)),
        }
        new
    }

    fn add(&mut self, set: Vec<CopyId>) {
        self.sets.push(set);
        self.replaced_at = self.last;
    }

    /// Whether the set given last needs no quorum yet.
    pub(crate) fn is_joining(&self) -> bool {
        self.joining.is_some()
    }

    /// Whether the newest set alone has everything that counts.
    pub(crate) fn may_settle(&mut self) -> bool {
        if let Some((set, last)) = self.joining.take() {
            if !self.has_quorum(&set, last) {
                self.joining = Some((set, last));
                return false;
            }
            self.add(set);
        }
        let before = self.unfinished.range(..=self.replaced_at).next().is_some();
        !before && self.sets.last().is_some_and(|set| self.has_quorum(set, self.replaced_at))
    }

    /// Whether the replica on `node` has every change that was ever made.
    pub(crate) fn is_whole(&self, node: u64) -> bool {
        self.is_still() && self.has(node, self.last)
    }

    /// Whether the replica on `node` has every change up to `number`.
    pub(crate) fn has(&self, node: u64, number: u64) -> bool {
        self.links.values().any(|it| it.node == node && it.acked >= number)
    }

    /// The replicas, this node's among them, that are equal byte for byte once nothing more is changed. What one was
    /// staged with may have had parts of later changes, but it has all of these by now.
    pub(crate) fn equal(&self) -> Vec<CopyId> {
        if !self.is_still() || self.has_failed || matches!(self.ended, Some(Ended::Local { .. })) {
            return Vec::new();
        }
        let whole = self.links.iter().filter(|(_, link)| link.acked >= self.last);
        whole.map(|(replica, _)| *replica).chain(self.own).collect()
    }

    /// Whether nothing was changed since the leader came.
    pub(crate) fn is_untouched(&self) -> bool {
        self.last == CONTENTS && self.is_still()
    }

    /// Only the newest set counts from now on.
    pub(crate) fn settle(&mut self) {
        let newest = self.sets.split_off(self.sets.len().saturating_sub(1));
        self.sets = newest;
        let Order { sets, links, .. } = self;
        links.retain(|replica, link| {
            let stays = sets.iter().any(|set| set.contains(replica));
            if !stays {
                link.hang_up();
            }
            stays
        });
    }

    fn has_quorum(&self, set: &[CopyId], number: u64) -> bool {
        let has = |replica: &&CopyId| {
            Some(**replica) == self.own
                || self.links.get(replica).is_some_and(|it| it.acked >= number)
        };
        set.iter().filter(has).count() >= quorum(set.len())
    }

    /// Whether enough replicas have the change, which is done locally.
    pub(crate) fn counts(&self, number: u64) -> bool {
        if planted("mirror: an owner serves before a quorum has its contents")
            && self.links.values().all(|link| link.acked == 0)
        {
            return true;
        }
        let sets = if planted("mirror: only the newest set counts") {
            &self.sets[self.sets.len() - 1..]
        } else {
            &self.sets
        };
        sets.iter().all(|set| self.has_quorum(set, number))
    }

    /// A change begins on the local disk, and gets its number when it is done there.
    pub(crate) fn begin(&mut self) -> io::Result<()> {
        match &self.ended {
            Some(ended) => Err(ended.error()),
            None => {
                self.running += 1;
                Ok(())
            }
        }
    }

    /// It is done, or has failed after any part of it. Returns the number of the last of `changes`.
    pub(crate) fn done(
        &mut self,
        touched: Option<(u64, Range<u64>)>,
        changes: Vec<(Change, Data)>,
    ) -> u64 {
        self.running -= 1;
        self.has_failed |= changes.is_empty();
        if let Some((file, range)) = touched {
            self.touch(file, range);
        }
        self.submit(changes)
    }

    /// A change to `file` that is done locally and by the replicas at the same time.
    pub(crate) fn begin_everywhere(
        &mut self,
        file: u64,
        changes: Vec<(Change, Data)>,
    ) -> io::Result<u64> {
        if let Some(ended) = &self.ended {
            return Err(ended.error());
        }
        let number = self.submit(changes);
        self.unfinished.insert(number, file);
        Ok(number)
    }

    /// It is done locally.
    pub(crate) fn done_locally(&mut self, number: u64, touched: Range<u64>) {
        if let Some(file) = self.unfinished.remove(&number) {
            self.touch(file, touched);
        }
    }

    /// Whether nothing is being changed on the local disk.
    pub(crate) fn is_still(&self) -> bool {
        self.running == 0 && self.unfinished.is_empty()
    }

    /// Files of changes up to `number` that are not done locally.
    pub(crate) fn unfinished(&self, number: u64) -> impl Iterator<Item = u64> {
        self.unfinished.range(..=number).map(|(_, file)| *file)
    }

    fn touch(&mut self, file: u64, range: Range<u64>) {
        // A truncation touches everything behind it.
        if range.end < u64::MAX {
            self.written_bytes += range.end - range.start;
        }
        for link in self.links.values_mut() {
            if let Some(touched) = &mut link.touched {
                widen(touched, file, range.clone());
            }
        }
    }

    fn submit(&mut self, changes: Vec<(Change, Data)>) -> u64 {
        for (change, data) in changes {
            self.last += 1;
            let numbered = Arc::new(Numbered { number: self.last, change, data });
            for link in self.links.values_mut().filter(|link| link.follows) {
                link.queue_bytes += numbered.bytes();
                link.queue.push_back(Arc::clone(&numbered));
            }
        }
        let first = |link: &Link| link.queue.front().map_or(0, |change| change.number);
        let is_long = |link: &Link| {
            link.queue_bytes > self.queue_bytes_max
                || (link.queue_bytes > OLD_QUEUE_BYTES_MAX && first(link) <= self.old_up_to)
        };
        let long: Vec<_> = self.links.iter().filter(|(_, link)| is_long(link)).collect();
        // A replica that the quorum depends on is never dropped: writers wait for it, which bounds its queue.
        let given_up = long.into_iter().filter(|(_, link)| self.counts(first(link)));
        let given_up: Vec<CopyId> = given_up.map(|(replica, _)| *replica).collect();
        for replica in given_up {
            if let Some(link) = self.links.get_mut(&replica) {
                link.unfollow();
                if !link.is_switching() {
                    link.hang_up();
                }
            }
        }
        self.last
    }

    /// A replica has everything up to `number`.
    pub(crate) fn acked(&mut self, replica: CopyId, number: u64) {
        let Some(link) = self.links.get_mut(&replica) else { return };
        link.acked = link.acked.max(number);
        while let Some(first) = link.queue.front().filter(|first| first.number <= number) {
            link.queue_bytes -= first.bytes();
            link.queue.pop_front();
        }
    }

    /// Nothing more is written, for this reason or an earlier one.
    pub(crate) fn end(&mut self, why: Ended) {
        self.ended.get_or_insert(why);
        self.links.values().for_each(Link::hang_up);
    }
}

impl Link {
    /// Changes are no longer kept for it.
    pub(crate) fn unfollow(&mut self) {
        self.follows = false;
        self.queue.clear();
        self.queue_bytes = 0;
    }

    /// Whether the replica has yet to confirm its switch. If the connection ended now, all that was staged could be lost.
    pub(crate) fn is_switching(&self) -> bool {
        self.acked < self.switch_at
    }

    /// The change behind `number`, if there is one. Queued changes have consecutive numbers.
    pub(crate) fn next(&self, number: u64) -> Option<&Arc<Numbered>> {
        let first = self.queue.front()?.number;
        let place = usize::try_from((number + 1).checked_sub(first)?).ok()?;
        self.queue.get(place)
    }

    pub(crate) fn hang_up(&self) {
        if let Some(socket) = &self.socket {
            socket.hang_up();
        }
    }
}

#[cfg(test)]
mod tests;
