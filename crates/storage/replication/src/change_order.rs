//! The order of a leader's changes, and which of them count as committed. Owns each replica's queue; does no I/O.
//!
//! ```text
//! change:  done locally -+
//!          queue of each replica -> sent -> applied there -> acked -+-> counts when a quorum has it
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::planted;

use crate::bundle::Bundle;
use crate::ids::{Member, ReplicaId, quorum};
use crate::network::Socket;
use crate::peer::{Peer, ReplicaSet};
use crate::space::Report;
use crate::wire::{Change, Data, Outgoing, Request};

/// The number of a virtual first change, which stands for the directory's contents at the start of the term.
pub(crate) const CONTENTS: u64 = 1;
/// Bytes of changes that may be queued for a follower regardless of their age. The queue may grow beyond this only
/// while all its changes are recent. So a dead follower costs a slow leader little memory, and a follower that pauses
/// briefly can keep up with a fast leader.
const OLD_QUEUE_BYTES_MAX: u64 = 64 << 20;
/// A change counts as recent for at least this long, and for at most twice as long.
const RECENT_FOR: Duration = Duration::from_secs(2);
/// Approximate memory overhead of a change, besides its data.
const CHANGE_BYTES: u64 = 256;

/// A change with its sequence number.
#[derive(Debug)]
pub(crate) struct Numbered {
    pub(crate) number: u64,
    pub(crate) change: Change,
    pub(crate) data: Data,
}

/// Why a leader may write no more.
#[derive(Clone, Debug)]
pub(crate) enum Ended {
    /// The leader has stopped using its disk.
    Stopped,
    /// A higher epoch has fenced this leader.
    Fenced { epoch: u64 },
    /// The contents of the leader's own disk are uncertain.
    Local { why: String },
}

/// Which thread may send on a link, the leader's connection to one follower.
#[derive(Debug, Default)]
pub(crate) enum Sender {
    /// The link's own thread.
    #[default]
    Own,
    /// The link's thread has sent all changes up to this one, so the next writing thread may send its change itself.
    Free(u64),
    /// A writing thread is sending its change.
    Writer,
    /// The socket did not take all of this change at once. The link's own thread sends the rest.
    Unfinished(u64, Outgoing),
}

/// The leader's state for one follower: its progress, its queue and its connection.
#[derive(Debug, Default)]
pub(crate) struct Link {
    pub(crate) node: u64,
    pub(crate) address: String,
    /// The replica has every change up to this one.
    pub(crate) acked: u64,
    /// Changes that the replica has not acknowledged, if it `follows`.
    pub(crate) queue: VecDeque<Arc<Numbered>>,
    pub(crate) queue_bytes: u64,
    /// Whether new changes are queued for the replica.
    pub(crate) follows: bool,
    /// The number of the change at which the replica switches to the files staged over this connection; 0 if there is none.
    pub(crate) switch_at: u64,
    /// During a catch-up: the bytes of each file that changed since the last round.
    pub(crate) touched: Option<Ranges>,
    /// Files that the replica has finished fetching from another replica, and whether each fetch succeeded.
    pub(crate) fetched: Vec<(u64, bool)>,
    /// Bytes left to send during a catch-up, and the number of files that they are in.
    pub(crate) bytes_left: u64,
    pub(crate) files_left: usize,
    pub(crate) socket: Option<Arc<dyn Socket>>,
    pub(crate) sender: Sender,
    pub(crate) bundle: Bundle,
    /// The free space that it last reported.
    pub(crate) space: Option<Report>,
    /// When it last responded.
    pub(crate) heard: Duration,
    /// Since when the replica has been unavailable, and why.
    pub(crate) away: Option<(Duration, String)>,
}

/// The state of a leader.
#[derive(Debug, Default)]
pub(crate) struct Order {
    /// This node's replica.
    pub(crate) own: Option<ReplicaId>,
    /// The directory changed before the term began, so no replica is known to be equal to it.
    pub(crate) has_diverged: bool,
    /// The last change.
    pub(crate) last: u64,
    /// Bytes written to files.
    pub(crate) written_bytes: u64,
    /// See [`Limits::queue_bytes_max`](crate::Limits::queue_bytes_max).
    queue_bytes_max: u64,
    /// The last change that is not recent.
    old_up_to: u64,
    /// A recent time, and the last change at that time.
    mark: (Duration, u64),
    /// Changes being made on the local disk that have no number yet.
    running: usize,
    /// A local change has failed, perhaps after writing a part that the followers do not have.
    has_failed: bool,
    /// Changes that have a number but are not yet done locally, each with its file.
    unfinished: BTreeMap<u64, u64>,
    /// The replica sets, oldest first. A change needs a quorum in each of them.
    pub(crate) sets: Vec<Vec<ReplicaId>>,
    /// The last change that was committed without needing a quorum of the newest replica set.
    replaced_at: u64,
    /// A new replica set that is still catching up, and the last change before the set was added. Changes need no
    /// quorum of this set yet, because they must not wait for the catch-up.
    joining: Option<(Vec<ReplicaId>, u64)>,
    pub(crate) links: BTreeMap<ReplicaId, Link>,
    /// The replicas whose link has a thread. The thread outlives the link by up to a backoff, and takes up a new link to
    /// the same replica. A second thread would take the ranges of `Link::touched` away from the first.
    threads: BTreeSet<ReplicaId>,
    /// Until then, writers wait for more than a quorum, and no change is held back.
    pub(crate) all_needed_until: Duration,
    pub(crate) ended: Option<Ended>,
}

/// Files, and a range of each.
pub(crate) type Ranges = BTreeMap<u64, Range<u64>>;

/// Extends `ranges` to cover `range` of `file`. An empty range adds the file without any of its bytes.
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

    pub(crate) fn bytes(&self) -> u64 {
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

    /// Advances the clock that decides which changes are recent.
    pub(crate) fn note_time(&mut self, now: Duration) {
        if now.saturating_sub(self.mark.0) >= RECENT_FOR {
            (_, self.old_up_to) = std::mem::replace(&mut self.mark, (now, self.last));
        }
    }

    /// Gives the shard a new replica set. Changes need a quorum of the new set too, once [`Order::may_settle`] finds
    /// that such a quorum has caught up. Returns the replicas whose links need a thread.
    pub(crate) fn replace(&mut self, replicas: &ReplicaSet, now: Duration) -> Vec<ReplicaId> {
        let mut new = Vec::new();
        for Member { node, id: replica, address } in
            replicas.iter().filter(|it| Some(it.id) != self.own)
        {
            let is_new = !self.links.contains_key(replica);
            let link = self.links.entry(*replica).or_default();
            if self.threads.insert(*replica) {
                new.push(*replica);
            }
            // Also for a replica that was named for the wrong node: its absence there says nothing about this node.
            if is_new || link.node != *node {
                link.away = Some((now, "not reached yet".to_owned()));
                link.acked = 0;
                link.hang_up();
            }
            link.node = *node;
            link.address.clone_from(address);
        }
        let set: Vec<ReplicaId> = replicas.iter().map(|it| it.id).collect();
        match self.sets.last() {
            None => self.add(set),
            Some(newest) if *newest == set => self.joining = None,
            Some(_) => self.joining = Some((set, self.last)),
        }
        new
    }

    /// Where the thread of a link connects next. `None` tells it to end: the term has ended, or the replica has left.
    pub(crate) fn next_attempt(&mut self, replica: ReplicaId) -> Option<Peer> {
        let peer = self.links.get(&replica).filter(|_| self.ended.is_none()).map(Link::peer);
        if peer.is_none() {
            self.end_thread(replica);
        }
        peer
    }

    /// Records that a link has no thread.
    pub(crate) fn end_thread(&mut self, replica: ReplicaId) {
        self.threads.remove(&replica);
    }

    fn add(&mut self, set: Vec<ReplicaId>) {
        self.sets.push(set);
        self.replaced_at = self.last;
    }

    /// Whether the newest replica set is still catching up, so that changes do not need its quorum yet.
    pub(crate) fn is_joining(&self) -> bool {
        self.joining.is_some()
    }

    /// Whether a quorum of the newest set has every committed change.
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

    /// The replicas, including this node's, that are equal byte for byte once changes have stopped. Staged data may
    /// have included parts of later changes, but these replicas have applied all of those by now.
    pub(crate) fn equal(&self) -> Vec<ReplicaId> {
        if !self.is_still() || self.has_failed || matches!(self.ended, Some(Ended::Local { .. })) {
            return Vec::new();
        }
        let whole = self.links.iter().filter(|(_, link)| link.acked >= self.last);
        whole.map(|(replica, _)| *replica).chain(self.own).collect()
    }

    /// Whether nothing has changed since the term began.
    pub(crate) fn is_untouched(&self) -> bool {
        self.last == CONTENTS && self.is_still()
    }

    /// Drops the older replica sets, so that changes need a quorum of the newest set only.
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

    fn has_quorum(&self, set: &[ReplicaId], number: u64) -> bool {
        self.count(set, |link| link.acked >= number) >= quorum(set.len())
    }

    /// How many replicas of `set` satisfy `is_so`. This node's replica always counts.
    pub(crate) fn count(&self, set: &[ReplicaId], is_so: impl Fn(&Link) -> bool) -> usize {
        let counts = |replica: &&ReplicaId| {
            Some(**replica) == self.own || self.links.get(replica).is_some_and(&is_so)
        };
        set.iter().filter(counts).count()
    }

    /// Whether the change is committed: a quorum of each replica set has it. The change must already be done locally.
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

    /// Records that a change begins on the local disk. The change gets its number only when it has completed there.
    pub(crate) fn begin(&mut self) -> io::Result<()> {
        match &self.ended {
            Some(ended) => Err(ended.error()),
            None => {
                self.running += 1;
                Ok(())
            }
        }
    }

    /// Ends a local change, which has succeeded or failed at any point. Returns the number of the last of `changes`.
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

    /// Begins a change to `file` that runs locally and on the replicas at the same time.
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

    /// Records that a change from `begin_everywhere` is done locally.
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
        // A truncation touches everything after it, but writes no bytes.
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
        let given_up: Vec<ReplicaId> = given_up.map(|(replica, _)| *replica).collect();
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
    pub(crate) fn acked(&mut self, replica: ReplicaId, number: u64) {
        let is_trailing = self.counts(number);
        let Some(link) = self.links.get_mut(&replica) else { return };
        if number > link.acked {
            link.bundle.is_trailing = is_trailing;
        }
        link.acked = link.acked.max(number);
        while let Some(first) = link.queue.front().filter(|first| first.number <= number) {
            link.queue_bytes -= first.bytes();
            link.queue.pop_front();
        }
    }

    /// Ends all writing. If it has already ended, the earlier reason is kept.
    pub(crate) fn end(&mut self, why: Ended) {
        self.ended.get_or_insert(why);
        self.links.values().for_each(Link::hang_up);
    }
}

impl Link {
    /// Counts a file of a catch-up as done. The link may be newer than the catch-up, whose connection has then ended.
    pub(crate) fn count_staged_file(&mut self) {
        self.files_left = self.files_left.saturating_sub(1);
    }

    /// Whether it is reached, has caught up and gets each change.
    pub(crate) fn keeps_up(&self) -> bool {
        self.follows && self.touched.is_none() && self.away.is_none()
    }

    /// Stops queueing changes for the replica, and drops its queue.
    pub(crate) fn unfollow(&mut self) {
        self.follows = false;
        self.queue.clear();
        self.queue_bytes = 0;
    }

    /// Whether the replica has yet to confirm its switch to the staged files. If the connection ended now, those files
    /// could be lost.
    pub(crate) fn is_switching(&self) -> bool {
        self.acked < self.switch_at
    }

    /// The change after `number`, if there is one. Queued changes have consecutive numbers.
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
