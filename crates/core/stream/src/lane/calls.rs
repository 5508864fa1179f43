//! Tracks the appends that wait for a WAL callback, and the callbacks that are registered. One
//! callback completes all appends up to its position, so each append does not need its own.
//!
//! This module only does the bookkeeping. `appending` calls the WAL and advances the head.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use thetis_types::sync::Mutex;
use thetis_types::{Durability, Offset};
use thetis_wal::{FlushError, Log, Position};

use crate::follower::Changes;

/// Maximum pending callbacks for one stream: one for each concurrent flush, plus one, so that the
/// next flush can start before the previous callback runs.
const OWED_MAX: usize = 3;

/// The capacity that the queue of waiters keeps when it is empty.
const WAITING_KEPT: usize = 64;

pub(super) struct Calls {
    /// Appends that end at or before this offset are complete. It changes only under the lock.
    answered: AtomicU64,
    inner: Mutex<Inner>,
    /// The lane's, for a callback that has let go of the lane.
    pub(super) changes: Arc<Changes>,
}

/// A position to wait for, together with its log. Positions of different logs cannot be compared.
#[derive(Clone)]
pub(super) struct FlushTarget {
    pub(super) log: Arc<dyn Log>,
    pub(super) at: Position,
    pub(super) level: Durability,
}

impl FlushTarget {
    pub(super) fn wait(&self) -> Result<(), FlushError> {
        self.log.wait(self.at, self.level)
    }
}

/// A request for a WAL callback.
#[derive(Clone)]
pub(super) struct Ask {
    pub(super) target: FlushTarget,
    /// The end offset of the append at the target. Unlike positions, offsets can be compared across
    /// logs.
    pub(super) end: Offset,
}

#[derive(Default)]
struct Inner {
    /// The ends of the appends that the WAL will call back about, in order.
    owed: Vec<Offset>,
    /// The end of the latest append for which a callback was registered.
    asked: Offset,
    /// The latest append that needs a callback and has none registered yet.
    wanted: Option<Ask>,
    failed: Option<FlushError>,
    /// Wakers, each with the offset that the head must reach. Sorted by offset.
    waiting: VecDeque<(Offset, Waker)>,
}

impl Inner {
    fn ask(&mut self) -> Option<Ask> {
        if self.owed.len() == OWED_MAX {
            return None;
        }
        let wanted = self.wanted.take()?;
        self.owed.push(wanted.end);
        self.asked = wanted.end;
        Some(wanted)
    }
}

impl Calls {
    pub(super) fn new(changes: Arc<Changes>) -> Calls {
        Calls { answered: AtomicU64::new(0), inner: Mutex::default(), changes }
    }

    /// Notes that an append needs a callback. Returns the callback to register now, if any.
    pub(super) fn want(&self, ask: Ask) -> Option<Ask> {
        let mut inner = self.inner.lock();
        let farthest = inner.wanted.as_ref().map_or(inner.asked, |wanted| wanted.end);
        if ask.end > farthest {
            inner.wanted = Some(ask);
        }
        inner.ask()
    }

    /// Notes that the callback for the append ending at `end` has run. Returns the next callback to
    /// register, if any, and the end of the first append that the WAL has yet to call back about.
    pub(super) fn called(&self, end: Offset) -> (Option<Ask>, Option<Offset>) {
        let mut inner = self.inner.lock();
        inner.owed.retain(|owed| *owed != end);
        (inner.ask(), inner.owed.first().copied())
    }

    /// Completes the appends up to `end` as committed. If `failed` is set, all later appends fail.
    pub(super) fn answer(&self, end: Offset, failed: Option<FlushError>) {
        let mut inner = self.inner.lock();
        self.answered.store(end.0.max(self.answered.load(Ordering::Relaxed)), Ordering::Release);
        if inner.failed.is_none() {
            inner.failed = failed;
        }
        if inner.waiting.is_empty() {
            return;
        }
        let passed = match inner.failed {
            Some(_) => inner.waiting.len(),
            None => inner.waiting.partition_point(|(other, _)| *other <= end),
        };
        let woken: Vec<_> = inner.waiting.drain(..passed).collect();
        if inner.waiting.is_empty() {
            inner.waiting.shrink_to(WAITING_KEPT);
        }
        drop(inner);
        for (_, waker) in woken {
            waker.wake();
        }
    }

    /// The result of the append that ends at `end`. If the result is not known yet, registers
    /// `waker` to be woken when it is. Each append has at most one waker.
    pub(super) fn poll(
        &self,
        end: Offset,
        waker: impl FnOnce() -> Waker,
    ) -> Option<Result<(), FlushError>> {
        let is_answered = || self.answered.load(Ordering::Acquire) >= end.0;
        if is_answered() {
            return Some(Ok(()));
        }
        let mut inner = self.inner.lock();
        if is_answered() {
            return Some(Ok(()));
        }
        if let Some(error) = &inner.failed {
            return Some(Err(error.clone()));
        }
        let place = inner.waiting.partition_point(|(other, _)| *other < end);
        match inner.waiting.get_mut(place) {
            Some((other, before)) if *other == end => *before = waker(),
            _ => inner.waiting.insert(place, (end, waker())),
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    use thetis_types::StreamId;
    use thetis_wal::memory::MemoryWal;
    use thetis_wal::{LogId, Wal};

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn few_calls_answer_for_all_and_none_is_forgotten() {
        let calls = Calls::new(Arc::default());
        let log = MemoryWal::default().log(LogId(1), StreamId(1));
        let want = |at| {
            let target =
                FlushTarget { log: log.clone(), at: Position(at), level: Durability::Disk };
            calls.want(Ask { target, end: Offset(at) }).map(|ask| ask.end.0)
        };
        let called = |at| calls.called(Offset(at)).0.map(|ask| ask.end.0);
        let asked: Vec<_> = (1..=10).filter_map(want).collect();
        assert_eq!(asked, [1, 2, 3]);
        assert_eq!(called(1), Some(10));
        assert_eq!(called(2), None);
        assert_eq!(want(4), None, "asked for with the tenth");
        assert!(matches!(calls.called(Offset(3)), (None, Some(Offset(10)))));
        assert_eq!(called(10), None);
        assert_eq!(want(11), Some(11));
    }

    #[test]
    fn those_the_head_passed_are_woken_and_a_failure_wakes_all() {
        let calls = Calls::new(Arc::default());
        let counts: Vec<_> = (0..4).map(|_| Arc::new(Count::default())).collect();
        let poll = |end: u64| {
            let count = &counts[usize::try_from(end).unwrap()];
            calls.poll(Offset(end), || Waker::from(count.clone()))
        };
        for end in [2, 1, 3, 2] {
            assert_eq!(poll(end), None);
        }
        let woken = || counts.iter().map(|it| it.0.load(Ordering::Relaxed)).collect::<Vec<_>>();
        calls.answer(Offset(2), None);
        assert_eq!(woken(), [0, 1, 1, 0]);
        assert_eq!(poll(2), Some(Ok(())));
        assert_eq!(poll(3), None);
        let error = FlushError { detail: "gone".to_owned() };
        calls.answer(Offset(2), Some(error.clone()));
        assert_eq!(woken(), [0, 1, 1, 1]);
        assert_eq!(poll(3), Some(Err(error)));
        assert_eq!(poll(1), Some(Ok(())));
    }
}
