//! GET's view of a topic: a queue that all connections take from, with one shared position.
//!
//! A record is handed out to one connection. Once its reply is written it counts as delivered;
//! when the write fails it is handed out again, first of all. The durable position (a cursor) is
//! below everything that is not delivered, so a crash gives some records again and loses none.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use thetis_cursor::bookmark::Bookmark;
use thetis_cursor::{Consumer, ConsumerId, Cursor, Delivery, Mode};
use thetis_types::{Offset, OffsetRange};

use crate::cursor::save_soon;

/// All connections count as one consumer of a shared subscription: each GET is a permit for one record.
const CLIENTS: ConsumerId = ConsumerId(0);

/// How long a reset waits for the records that are on their way.
const RESET_WAIT_MAX: Duration = Duration::from_secs(5);

/// The queue of one topic.
pub(crate) struct Queue {
    cursor: Arc<Bookmark>,
    state: Mutex<State>,
    /// Told when no record is on its way any more.
    settled: Condvar,
    /// When this node last confirmed that it leads the topic, by the monotonic clock.
    pub(crate) confirmed_at: Mutex<Option<Duration>>,
}

struct State {
    delivery: Delivery,
    delivered: Cursor,
    /// Records on their way to clients.
    handed: usize,
}

impl State {
    fn at(next: Offset) -> State {
        let mut delivery = Delivery::new(Mode::Any, next);
        delivery.join(CLIENTS, Consumer::default(), next);
        State { delivery, delivered: Cursor::at(next), handed: 0 }
    }
}

/// A record on its way to a client. Dropped, it goes back to the queue.
pub(crate) struct Handed {
    queue: Arc<Queue>,
    offset: Offset,
    is_delivered: bool,
}

impl Queue {
    /// The queue from where `cursor` stands, `end` being the end of the stream: records of a weak
    /// durability may be gone that were delivered once.
    pub(crate) fn new(cursor: Arc<Bookmark>, end: Offset) -> Queue {
        let state = State::at(cursor.position().min(end));
        Queue {
            cursor,
            state: Mutex::new(state),
            settled: Condvar::new(),
            confirmed_at: Mutex::default(),
        }
    }

    /// Everything below is delivered.
    pub(crate) fn position(&self) -> Offset {
        self.state.lock().delivered.mark()
    }

    /// The next record to deliver of those in `[start, end)`; `None` when there is none.
    pub(crate) fn take(self: &Arc<Self>, start: Offset, end: Offset) -> Option<Handed> {
        let State { delivery, delivered, handed } = &mut *self.state.lock();
        let trimmed = OffsetRange::new(Offset(0), start);
        if delivered.finish(trimmed) {
            delivery.finish_until(start);
            delivery.pass(trimmed);
        }
        delivery.permit(CLIENTS, 1);
        let offset = delivery.wanted().filter(|offset| *offset < end)?;
        delivery.offer(OffsetRange::at(offset, 1), 0, 1)?;
        *handed += 1;
        Some(Handed { queue: self.clone(), offset, is_delivered: false })
    }

    /// Waits until no record is on its way to a client, for `wait_max` at most. Blocks.
    pub(crate) fn settle(&self, wait_max: Duration) {
        self.settled.wait_while_for(&mut self.state.lock(), |state| state.handed > 0, wait_max);
    }

    /// Goes on at `to`, not durably yet. False if records stay on their way to clients. Blocks.
    pub(crate) fn reset(&self, to: Offset) -> bool {
        let mut state = self.state.lock();
        self.settled.wait_while_for(&mut state, |state| state.handed > 0, RESET_WAIT_MAX);
        if state.handed == 0 {
            *state = State::at(to);
            self.cursor.set(to);
        }
        state.handed == 0
    }

    fn give_back(&self, offset: Offset) {
        let State { delivery, delivered, .. } = &mut *self.state.lock();
        delivery.refuse(CLIENTS, Some(&[offset]), delivered.mark());
    }

    /// The first offset of `range` was handed out; the others have no records.
    fn finish(&self, range: OffsetRange) {
        let mut state = self.state.lock();
        state.delivery.finish(range.start);
        state.delivery.pass(range);
        state.delivered.finish(range);
        self.cursor.advance(state.delivered.mark());
        drop(state);
        save_soon(&self.cursor);
    }
}

impl Handed {
    /// Which record it is.
    pub(crate) fn offset(&self) -> Offset {
        self.offset
    }

    /// There is no record from here to `next`.
    pub(crate) fn skip_to(mut self, next: Offset) {
        self.is_delivered = true;
        self.queue.finish(OffsetRange::new(self.offset, next));
    }

    /// Its reply is written.
    pub(crate) fn delivered(mut self) {
        self.is_delivered = true;
        self.queue.finish(OffsetRange::at(self.offset, 1));
    }
}

impl Drop for Handed {
    fn drop(&mut self) {
        if !self.is_delivered {
            self.queue.give_back(self.offset);
        }
        let mut state = self.queue.state.lock();
        state.handed -= 1;
        if state.handed == 0 {
            self.queue.settled.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::StreamId;

    use super::*;
    use crate::cursor::{Cursors, QUEUE};

    fn queue() -> Arc<Queue> {
        let cursors = Cursors::open(crate::cursor::tests::meta(), |_| true).unwrap();
        let cursor = cursors.get_or_make(StreamId(1), QUEUE, Offset(0)).unwrap();
        Arc::new(Queue::new(cursor, Offset(10)))
    }

    #[tokio::test]
    async fn what_was_not_delivered_comes_again_and_holds_the_position() {
        let queue = queue();
        let mut handed: Vec<Handed> = (0..3)
            .map(|_| queue.take(Offset(0), Offset(3)).expect("three records are there"))
            .collect();
        assert!(queue.take(Offset(0), Offset(3)).is_none());
        handed.remove(1).delivered();
        assert_eq!(queue.position(), Offset(0));
        drop(handed.remove(0));
        handed.remove(0).delivered();
        assert_eq!(queue.position(), Offset(0));
        let again = queue.take(Offset(0), Offset(3)).unwrap();
        assert_eq!(again.offset(), Offset(0));
        again.delivered();
        assert_eq!(queue.position(), Offset(3));
        assert_eq!(queue.cursor.position(), Offset(3));
    }

    #[tokio::test]
    async fn what_was_trimmed_is_passed_over() {
        let queue = queue();
        drop(queue.take(Offset(0), Offset(9)));
        let next = queue.take(Offset(6), Offset(9)).unwrap();
        assert_eq!(next.offset(), Offset(6));
        next.delivered();
        assert_eq!(queue.position(), Offset(7));
    }
}
