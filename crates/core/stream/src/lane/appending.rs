//! An append under way: waiting for the WAL, as a thread or as a future, and the receipt.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, Waker};

use thetis_types::thread;
use thetis_types::{Durability, Offset, OffsetRange, Receipt, invariant};
use thetis_wal::FlushError;

use super::Lane;
use super::calls::{Ask, Calls, FlushTarget};
use crate::error::AppendError;
use crate::invariants;
use crate::signal::Unpark;
use crate::state::Placement;

/// An append that has its offsets and is not yet known to be committed. Await it, or call
/// [`Appending::wait`]. Dropping it does not cancel the append.
#[must_use = "the append is not acknowledged before this is waited for"]
pub struct Appending {
    lane: Arc<Lane>,
    placement: Placement,
    /// The durability that the append waits for; at least `asked`.
    level: Durability,
    asked: Durability,
    step: Step,
}

enum Step {
    /// No wait or callback has been started yet.
    Placed(FlushTarget),
    /// The append was safe as soon as the WAL accepted it.
    Safe,
    /// A WAL callback for this append, or for a later one, will complete it.
    Called(FlushTarget),
    /// The result was taken.
    Done,
}

/// Appends that a new [`Group`] has room for.
const GROUP_CAPACITY: usize = 16;

/// Appends to one journal that share a callback.
struct Group {
    /// See [`thetis_wal::Log::journal_identity`].
    journal: usize,
    last: FlushTarget,
    asks: Vec<(Arc<Lane>, Ask)>,
}

impl Group {
    fn start(self) {
        let Group { last: FlushTarget { log, at, level }, asks, .. } = self;
        let complete = move |result: Result<(), FlushError>| {
            for (lane, ask) in asks {
                // The failure may have been that of a later flush.
                let is_safe = result.is_ok() || ask.target.log.reached(ask.target.at, level);
                Lane::called(lane, ask, if is_safe { Ok(()) } else { result.clone() });
            }
        };
        log.when(at, level, Box::new(complete));
    }
}

impl Lane {
    fn calls(&self) -> &Arc<Calls> {
        self.calls.get_or_init(|| Arc::new(Calls::new(self.changes.clone())))
    }

    /// Registers a callback with the WAL.
    fn call(self: &Arc<Self>, ask: Ask) {
        let lane = self.clone();
        let FlushTarget { log, at, level } = ask.target.clone();
        log.when(at, level, Box::new(move |result| Lane::called(lane, ask, result)));
    }

    fn called(lane: Arc<Lane>, ask: Ask, result: Result<(), FlushError>) {
        let Ask { target, mut end } = ask;
        let (mut head, mut advances) = lane.settle_quietly(&target, result.as_ref());
        let calls = lane.calls().clone();
        // Register the next callback even if its position is already safe. The WAL runs callbacks
        // in order, so each append is completed by the last callback that holds the lane for it.
        let (next, first_owed) = calls.called(end);
        if let Some(next) = next {
            lane.call(next);
        }
        // PERF: the next callback may need a later flush. Earlier appends have no callback of their
        // own, so complete the ones that this flush made safe now. The next callback's own append
        // is left to that callback, because it holds the lane.
        if let Some(next) = first_owed.filter(|next| result.is_ok() && *next > end) {
            if let Some(safe) = lane.last_safe_before(next) {
                let settled = lane.settle_quietly(&safe, Ok(&()));
                (head, advances) = (settled.0, advances || settled.1);
            }
            end = Offset(next.0 - 1);
        }
        // Drop these before waking any waiter or listener. A woken task may drop the last handle of
        // the store and reopen its directory, which these references would keep locked.
        drop((lane, target));
        calls.answer(head.end.min(end), result.err());
        if advances {
            calls.changes.raise();
        }
    }

    /// Walks the appends in flight that end before `end`, oldest first, and stops at the first that
    /// is not safe. Returns the target of the last safe one.
    fn last_safe_before(&self, end: Offset) -> Option<FlushTarget> {
        let open = self.open.lock();
        let before = open.state.in_flight().take_while(|it| it.head.end < end);
        let last = before.take_while(|it| open.log.reached(it.at, it.level)).last()?;
        Some(FlushTarget { log: open.log.clone(), at: last.at, level: last.level })
    }
}

impl Appending {
    pub(super) fn placed(
        lane: Arc<Lane>,
        placement: Placement,
        target: FlushTarget,
        asked: Durability,
    ) -> Appending {
        Appending { lane, placement, level: target.level, asked, step: Step::Placed(target) }
    }

    pub(super) fn safe(
        lane: Arc<Lane>,
        placement: Placement,
        level: Durability,
        asked: Durability,
    ) -> Appending {
        Appending { lane, placement, level, asked, step: Step::Safe }
    }

    /// The offsets the records get if the append commits.
    #[must_use]
    pub fn range(&self) -> OffsetRange {
        OffsetRange::new(self.placement.base_offset, self.placement.head.end)
    }

    /// Whether its receipt waits for the object store.
    #[must_use]
    pub fn awaits_objects(&self) -> bool {
        self.lane.profile().awaits_objects()
    }

    /// Blocks until the append is committed and safe, and published in objects if its profile
    /// requires that. The calling thread may perform a flush on behalf of other waiters.
    ///
    /// # Errors
    /// The WAL failed: the append may or may not have committed. Or the append is committed, but
    /// not yet in objects.
    pub fn wait(mut self) -> Result<Receipt, AppendError> {
        let receipt = match std::mem::replace(&mut self.step, Step::Done) {
            Step::Safe => self.receipt()?,
            Step::Called(target) => loop {
                let waker = || Waker::from(Arc::new(Unpark(thread::current())));
                match self.lane.calls().poll(self.placement.head.end, waker) {
                    Some(result) => break self.answer(&target, result)?,
                    None => thread::park(),
                }
            },
            Step::Placed(target) => {
                let result = target.wait();
                self.lane.settle(&target, result.as_ref());
                self.answer(&target, result)?
            }
            Step::Done => unreachable!("the answer is taken by value"),
        };
        if self.lane.awaits_objects() { self.lane.wait_published(receipt) } else { Ok(receipt) }
    }

    fn answer(
        &mut self,
        target: &FlushTarget,
        result: Result<(), FlushError>,
    ) -> Result<Receipt, AppendError> {
        // This append waited for an earlier append's stronger level. It may complete as soon as the
        // earlier one reaches that level, so report only the requested level.
        if self.level > self.asked && !target.log.reached(target.at, self.level) {
            self.level = self.asked;
        }
        match result {
            // The failure may have been a later append's.
            Err(_) if target.log.reached(target.at, target.level) => {
                self.lane.settle(target, Ok(&()));
                self.receipt()
            }
            Err(source) => Err(AppendError::Unknown { stream: self.lane.id, source }),
            Ok(()) => self.receipt(),
        }
    }

    fn receipt(&self) -> Result<Receipt, AppendError> {
        let committed = Offset(self.lane.committed.load(Ordering::Acquire));
        let made = self.placement.head;
        let (stream, level, asked) = (self.lane.id, self.level, self.asked);
        let is_durable = invariant!(
            "ACK-DURABLE",
            invariants::ack_durable(committed, &made, level, asked),
            "{stream} is committed up to {committed} at {level:?}, and an append needs {} at {asked:?}",
            made.end
        );
        self.lane.shared.check(is_durable).map_err(|broken| AppendError::Unknown {
            stream,
            source: FlushError { detail: broken.to_string() },
        })?;
        Ok(Receipt {
            stream,
            range: self.range(),
            version: made.version,
            epoch: made.epoch,
            durability: level,
        })
    }

    /// Makes the append commit in the background, even if no caller waits for it. Call this first
    /// if you will wait for appends later or out of order. Idempotent.
    #[inline]
    pub fn start(&mut self) {
        if self.is_unstarted()
            && let Some(ask) = self.want_callback()
        {
            self.lane.call(ask);
        }
    }

    /// [`Appending::start`] for many appends, with one callback for each journal.
    pub fn start_all<'a>(all: impl IntoIterator<Item = &'a mut Appending>) {
        let mut groups = Vec::new();
        all.into_iter().filter(|it| it.is_unstarted()).for_each(|it| it.join(&mut groups));
        groups.into_iter().for_each(Group::start);
    }

    #[inline]
    fn is_unstarted(&self) -> bool {
        matches!(self.step, Step::Placed(_))
    }

    fn join(&mut self, groups: &mut Vec<Group>) {
        let Some(ask) = self.want_callback() else { return };
        let Some(journal) = ask.target.log.journal_identity() else { return self.lane.call(ask) };
        let (at, level) = (ask.target.at, ask.target.level);
        match groups.iter_mut().find(|it| it.journal == journal && it.last.level == level) {
            Some(group) => {
                group.last.at = group.last.at.max(at);
                group.asks.push((self.lane.clone(), ask));
            }
            None => {
                let (last, mut asks) = (ask.target.clone(), Vec::with_capacity(GROUP_CAPACITY));
                asks.push((self.lane.clone(), ask));
                groups.push(Group { journal, last, asks });
            }
        }
    }

    /// Returns the callback that the caller must register, if the append needs one of its own.
    fn want_callback(&mut self) -> Option<Ask> {
        let Step::Placed(target) = &self.step else { return None };
        let called = Step::Called(target.clone());
        let Step::Placed(target) = std::mem::replace(&mut self.step, called) else { return None };
        self.lane.calls().want(Ask { target, end: self.placement.head.end })
    }

    /// [`Appending::wait`] for tasks.
    ///
    /// Cancel safety: dropping the future leaves the append to commit on its own.
    ///
    /// # Errors
    /// As [`Appending::wait`].
    pub async fn committed(mut self) -> Result<Receipt, AppendError> {
        self.start();
        let receipt = match std::mem::replace(&mut self.step, Step::Done) {
            Step::Safe => self.receipt()?,
            Step::Placed(target) | Step::Called(target) => {
                let (calls, end) = (self.lane.calls(), self.placement.head.end);
                let result = poll_fn(|context| {
                    calls.poll(end, || context.waker().clone()).map_or(Poll::Pending, Poll::Ready)
                });
                let result = result.await;
                self.answer(&target, result)?
            }
            Step::Done => unreachable!("the answer is taken by value"),
        };
        if self.lane.awaits_objects() { self.lane.published(receipt).await } else { Ok(receipt) }
    }
}

impl IntoFuture for Appending {
    type Output = Result<Receipt, AppendError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.committed())
    }
}

impl Drop for Appending {
    fn drop(&mut self) {
        self.start();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::{OnceLock, Weak};
    use std::task::{Context, Wake};

    use bytes::Bytes;
    use thetis_meta::MemoryStore;
    use thetis_types::clock::{ManualClock, SeededEntropy};
    use thetis_types::{Entry, EntryFormat};
    use thetis_wal::Position;
    use thetis_wal::memory::MemoryWal;

    use super::*;
    use crate::{Append, Limits, Store, Stream, StreamSpec};

    /// Notes, when it is woken, how many handles the lane has.
    #[derive(Default)]
    struct Count {
        lane: OnceLock<Weak<Lane>>,
        seen: AtomicUsize,
    }

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            let lane = self.lane.get().expect("set before the poll");
            self.seen.store(lane.strong_count(), Ordering::Release);
        }
    }

    fn stream_in(wal: &MemoryWal) -> (Store, Stream) {
        let clock = Arc::new(ManualClock::default());
        let meta = Arc::new(MemoryStore::new(clock.clone()));
        let entropy = Arc::new(SeededEntropy::new(1));
        let (store, _) =
            Store::open(Arc::new(wal.clone()), meta, clock, entropy, Limits::default())
                .expect("opens");
        let stream = store.create(&[StreamSpec::default()]).expect("creates").remove(0);
        (store, stream)
    }

    fn append(stream: &Stream) -> Appending {
        let payload = Bytes::from_static(b"record");
        let entry =
            Entry { record_count: 1, max_timestamp: -1, format: EntryFormat::Record, payload };
        stream.append(&Append::of(entry)).expect("is placed")
    }

    #[test]
    fn appends_are_answered_with_their_own_flush_and_not_with_the_next() {
        let wal = MemoryWal::default();
        let (_store, stream) = stream_in(&wal);
        wal.hold();
        let mut waiting: Vec<_> = (0..10).map(|_| append(&stream).into_future()).collect();
        let mut answered = || {
            let mut context = Context::from_waker(Waker::noop());
            waiting.retain_mut(|it| it.as_mut().poll(&mut context).is_pending());
            10 - waiting.len()
        };
        assert_eq!(answered(), 0);
        wal.release_until(Position(7));
        assert_eq!((answered(), stream.committed_end()), (7, Offset(7)));
        wal.release();
        assert_eq!(answered(), 10);
    }

    /// Whoever waits for the answer, and whoever follows the stream.
    #[test]
    fn whoever_is_told_holds_the_last_handle() {
        let wal = MemoryWal::default();
        let (_store, stream) = stream_in(&wal);
        let (count, followed) = (Arc::new(Count::default()), Arc::new(Count::default()));
        wal.hold();
        let appending = append(&stream);
        let held = Arc::strong_count(&appending.lane);
        for count in [&count, &followed] {
            count.lane.set(Arc::downgrade(&appending.lane)).expect("set once");
        }
        let mut following = Box::pin(stream.wait_beyond(Offset(0)));
        let waker = Waker::from(followed.clone());
        assert!(following.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        let mut committed = appending.into_future();
        let waker = Waker::from(count.clone());
        assert!(committed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        thread::spawn(move || wal.release()).join().expect("the callback runs");
        for count in [count, followed] {
            let seen = count.seen.load(Ordering::Acquire);
            assert_eq!(seen, held, "the callback let go before it told");
        }
    }
}
