//! Runs what may wait for a disk outside the caller's executor. It needs no async runtime, and takes a thread of the pool only while it has work.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::thread;

use parking_lot::{Condvar, Mutex};

use crate::error::Error;

/// The memory of a queued call, without its payload.
const CALL_BYTES: u64 = 512;

/// Runs calls one after the other, in the order in which they were pushed.
#[derive(Default)]
pub(crate) struct BlockingQueue(Arc<QueuedCalls>);

#[derive(Default)]
struct QueuedCalls {
    /// `None` while there is no thread.
    waiting: Mutex<Option<VecDeque<QueuedCall>>>,
    bytes: AtomicU64,
    thread: Mutex<Option<thread::ThreadId>>,
}

type QueuedCall = Box<dyn FnOnce() + Send>;

/// The result of a queued call. The call runs even if this is dropped.
pub(crate) struct PendingCall<T>(Arc<(Mutex<ResultSlot<T>>, Condvar)>);

struct ResultSlot<T> {
    result: Option<thread::Result<T>>,
    waker: Option<Waker>,
}

impl BlockingQueue {
    /// The memory of the calls that have not finished; 0 only if there is none.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Acquire)
    }

    pub(crate) fn push<T: Send + 'static>(
        &self,
        payload_bytes: u64,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<PendingCall<T>, Error> {
        let mut waiting = self.0.waiting.lock();
        if waiting.is_none() {
            let queue = self.0.clone();
            let pool = crate::process::resources().pool();
            pool.run_once(Box::new(move || queue.run()))
                .map_err(|source| Error::Thread { source })?;
        }
        let shared =
            Arc::new((Mutex::new(ResultSlot { result: None, waker: None }), Condvar::new()));
        let pending = PendingCall(shared.clone());
        let queue = self.0.clone();
        queue.bytes.fetch_add(payload_bytes + CALL_BYTES, Ordering::AcqRel);
        waiting.get_or_insert_default().push_back(Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(call));
            queue.bytes.fetch_sub(payload_bytes + CALL_BYTES, Ordering::AcqRel);
            let mut slot = shared.0.lock();
            slot.result = Some(result);
            let waker = slot.waker.take();
            drop(slot);
            shared.1.notify_one();
            waker.into_iter().for_each(Waker::wake);
        }));
        Ok(pending)
    }

    /// Blocks until the calls that were pushed so far have finished.
    pub(crate) fn await_earlier(&self) {
        // A waker may own its task, and so drop the last handle on the queue's own thread.
        if *self.0.thread.lock() == Some(thread::current().id()) {
            return std::iter::from_fn(|| self.0.waiting.lock().as_mut()?.pop_front())
                .for_each(|call| call());
        }
        // A push fails only if there is no thread, and then there is no call.
        if self.bytes() > 0
            && let Ok(pending) = self.push(0, || ())
        {
            pending.wait();
        }
    }
}

impl QueuedCalls {
    fn run(&self) {
        *self.thread.lock() = Some(thread::current().id());
        loop {
            let mut waiting = self.waiting.lock();
            let Some(call) = waiting.as_mut().and_then(VecDeque::pop_front) else {
                // The thread goes back to the pool, and may next wait for this queue like any other.
                *self.thread.lock() = None;
                *waiting = None;
                return;
            };
            drop(waiting);
            call();
        }
    }
}

impl<T> PendingCall<T> {
    pub(crate) fn wait(self) -> T {
        let mut slot = self.0.0.lock();
        loop {
            match slot.result.take() {
                Some(result) => return result.unwrap_or_else(|panic| resume_unwind(panic)),
                None => self.0.1.wait(&mut slot),
            }
        }
    }
}

impl<T> Future for PendingCall<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let mut slot = self.0.0.lock();
        let Some(result) = slot.result.take() else {
            slot.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        Poll::Ready(result.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn its_own_thread_can_wait_for_the_queue() {
        let queue = Arc::new(BlockingQueue::default());
        let same = queue.clone();
        let outer = queue.push(0, move || {
            let inner = same.push(0, || 7).unwrap();
            same.await_earlier();
            inner.wait()
        });
        assert_eq!(outer.unwrap().wait(), 7);
    }
}
