//! The records that the program may still work on, with [`Saves::Every`](super::Saves::Every). Owns when they count as finished.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use thetis_types::{Offset, OffsetRange};

/// The most batches of ended threads that hold the saved position back. Without this limit and the next, a program
/// that reads on short-lived threads would never save.
const ENDED_THREADS_MAX: usize = 64;
/// For how many further records such a batch holds it back.
const ENDED_LAG_RECORDS_MAX: u64 = 100_000;

thread_local! {
    /// Lives as long as its thread.
    static THREAD: Arc<()> = Arc::default();
}

/// Tells the handles of one reader apart. A clone is another handle.
#[derive(Default)]
pub(crate) struct ReaderHandleId(Arc<HandleState>);

#[derive(Default)]
struct HandleState {
    is_dropped: AtomicBool,
    has_panicked: AtomicBool,
}

impl Clone for ReaderHandleId {
    fn clone(&self) -> ReaderHandleId {
        ReaderHandleId::default()
    }
}

impl Drop for ReaderHandleId {
    fn drop(&mut self) {
        self.0.has_panicked.store(std::thread::panicking(), Ordering::Release);
        self.0.is_dropped.store(true, Ordering::Release);
    }
}

/// What one thread has read last through one handle.
struct HeldBatch {
    range: OffsetRange,
    thread: Weak<()>,
    handle: Arc<HandleState>,
}

/// The unfinished batches of one reader.
#[derive(Default)]
pub(crate) struct RecordsInHand {
    /// Oldest first.
    batches: Vec<HeldBatch>,
    /// From the first to the last record whose handle was dropped in a panic. Only the program passes them.
    failed: Option<OffsetRange>,
}

fn this_thread() -> Weak<()> {
    THREAD.try_with(Arc::downgrade).unwrap_or_default()
}

impl RecordsInHand {
    /// This thread takes `range` through `handle`.
    pub(crate) fn hold(&mut self, range: OffsetRange, handle: &ReaderHandleId) {
        self.batches.push(HeldBatch { range, thread: this_thread(), handle: handle.0.clone() });
    }

    /// This thread reads again, at `position`. So it has finished what it read through `handle`, or through one that is dropped.
    /// A handle that still exists may belong to another task on this thread.
    pub(crate) fn finish(&mut self, handle: &ReaderHandleId, position: Offset) {
        if self.batches.is_empty() {
            return;
        }
        let (thread, failed) = (this_thread(), &mut self.failed);
        let has_ended = |it: &HeldBatch| it.thread.strong_count() == 0;
        let mut ended = self.batches.iter().filter(|it| has_ended(it)).count();
        self.batches.retain(|it| {
            let is_dropped = it.handle.is_dropped.load(Ordering::Acquire);
            if it.handle.has_panicked.load(Ordering::Acquire) {
                let all = failed.unwrap_or(it.range);
                *failed = Some(OffsetRange::new(
                    all.start.min(it.range.start),
                    all.end.max(it.range.end),
                ));
                return false;
            }
            if has_ended(it) {
                let is_recent = ended <= ENDED_THREADS_MAX
                    && position.since(it.range.end) <= ENDED_LAG_RECORDS_MAX;
                ended = ended.saturating_sub(1);
                return is_recent;
            }
            !(it.thread.ptr_eq(&thread) && (is_dropped || Arc::ptr_eq(&it.handle, &handle.0)))
        });
    }

    /// The program says that all records before `next` are finished.
    pub(crate) fn finish_before(&mut self, next: Offset) {
        self.batches.retain(|it| it.range.end > next);
        self.failed = self.failed.filter(|it| it.end > next);
    }

    /// The first record whose handle was dropped in a panic.
    pub(crate) fn first_failed(&self) -> Option<Offset> {
        let failed =
            self.batches.iter().filter(|it| it.handle.has_panicked.load(Ordering::Acquire));
        failed.map(|it| it.range).chain(self.failed).map(|it| it.start).min()
    }

    /// The first record that may be unfinished.
    pub(crate) fn first(&self) -> Option<Offset> {
        self.batches
            .first()
            .map(|it| it.range)
            .into_iter()
            .chain(self.failed)
            .map(|it| it.start)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ended_thread_holds_the_position_back_for_a_limited_number_of_records() {
        let (mut held, handle) = (RecordsInHand::default(), ReaderHandleId::default());
        let read = || held.hold(OffsetRange::new(Offset(0), Offset(1)), &handle);
        std::thread::scope(|scope| scope.spawn(read).join().unwrap());
        for (lag, first) in
            [(ENDED_LAG_RECORDS_MAX, Some(Offset(0))), (ENDED_LAG_RECORDS_MAX + 1, None)]
        {
            held.finish(&handle, Offset(1 + lag));
            assert_eq!(held.first(), first);
        }
    }
}
