//! Decides when changes are held back from a follower that commits do not wait for. It gets several in one message, and
//! makes them durable with one write (docs/design/replication.md#bundles). No I/O.

use std::io;
use std::time::Duration;

use crate::change_order::Link;
use crate::wire::Outgoing;

/// The shortest time between two messages to a trailing follower. If the other follower stalls, a commit waits that much longer.
const INTERVAL: Duration = Duration::from_millis(4);

/// Nothing is held back behind so many bytes. A follower merges only the writes that it reads at once.
const BYTES_MAX: u64 = 128 << 10;

/// What a leader notes of a follower, to decide that.
#[derive(Debug, Default)]
pub(crate) struct Bundle {
    /// The last change that it has acknowledged was committed already.
    pub(crate) is_trailing: bool,
    /// When it last got changes. A wait for the interval clears this, because the disk's clock may stand still.
    pub(crate) sent_at: Option<Duration>,
    /// The link's thread wakes when the held changes are due.
    pub(crate) is_timed: bool,
}

impl Link {
    /// How much longer the unsent changes are held back; `None` if they are due.
    pub(crate) fn held_for(&self, now: Duration, all_needed_until: Duration) -> Option<Duration> {
        let left = (self.bundle.sent_at? + INTERVAL).checked_sub(now).filter(|it| !it.is_zero());
        let may_wait = self.bundle.is_trailing && self.queue_bytes < BYTES_MAX;
        left.filter(|_| may_wait && now >= all_needed_until)
    }

    /// The changes after `sent`, to be sent at once, and the number of the last. They end when they exceed [`BYTES_MAX`].
    pub(crate) fn take_bundle(&self, mut sent: u64) -> io::Result<(Outgoing, u64)> {
        let (mut messages, mut bytes) = (Outgoing::default(), 0);
        while let Some(next) = self.next(sent).filter(|_| bytes < BYTES_MAX) {
            messages.append(next.outgoing()?);
            (sent, bytes) = (next.number, bytes + next.bytes());
        }
        Ok((messages, sent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change_order::Order;
    use crate::ids::ReplicaId;
    use crate::replicator::plain;
    use crate::wire::{Change, Receiver, Request};

    const FAST: ReplicaId = ReplicaId(2);
    const SLOW: ReplicaId = ReplicaId(3);
    const NOW: Duration = Duration::from_millis(1);

    /// A leader whose three changes are queued for both followers.
    fn order() -> Order {
        let mut order = Order::behind(0, u64::MAX);
        (order.own, order.sets) = (Some(ReplicaId(1)), vec![vec![ReplicaId(1), FAST, SLOW]]);
        for replica in [FAST, SLOW] {
            let link = order.links.entry(replica).or_default();
            (link.follows, link.bundle.sent_at) = (true, Some(Duration::ZERO));
        }
        for file in 1..=3 {
            order.begin_everywhere(file, plain(Change::Sync { file })).unwrap();
        }
        order
    }

    #[test]
    fn only_a_follower_that_commits_do_not_wait_for_is_held_and_only_briefly() {
        let mut order = order();
        let held = |order: &Order, now, all_needed_until| {
            [FAST, SLOW].map(|it| order.links[&it].held_for(now, all_needed_until).is_some())
        };
        order.acked(FAST, 1);
        order.acked(SLOW, 1);
        assert_eq!(held(&order, NOW, Duration::ZERO), [false, true]);
        order.acked(FAST, 1);
        assert_eq!(held(&order, NOW, Duration::ZERO), [false, true], "the response to a ping");
        assert_eq!(held(&order, INTERVAL, Duration::ZERO), [false, false]);
        assert_eq!(held(&order, NOW, INTERVAL), [false, false], "min.insync.replicas=3");
        order.acked(SLOW, 2);
        assert_eq!(held(&order, NOW, Duration::ZERO), [false, false], "the other has stalled");
    }

    #[test]
    fn a_bundle_has_the_unsent_changes_in_order() {
        let (messages, last) = order().links[&SLOW].take_bundle(1).unwrap();
        let mut bytes = Vec::new();
        messages.send(&mut bytes).unwrap();
        let mut receiver = Receiver::new(&bytes[..]);
        for number in 2..=last {
            let expected = Request::Change { number, change: Change::Sync { file: number } };
            assert_eq!(receiver.receive::<Request>().unwrap().0, expected);
        }
        assert!(last == 3 && receiver.receive::<Request>().is_err());
    }
}
