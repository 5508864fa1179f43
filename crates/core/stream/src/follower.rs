//! How a reader follows the ends of many streams: it subscribes to each once, and learns which of them have changed. A change
//! costs two short locks, and no allocation.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::task::{Poll, Waker};
use std::time::Duration;

use thetis_types::clock::Clock;
use thetis_types::sync::quiet::Mutex;

use crate::signal::{Listener, Signal, block_on};

/// One reader of many streams, which it numbers with small *slots*. Clones are the same reader. Only one task may wait on it.
#[derive(Clone, Default)]
pub struct Follower(Arc<Mutex<Marks>>);

#[derive(Default)]
struct Marks {
    /// The marked slots, in the order of their changes.
    queue: VecDeque<usize>,
    /// By slot.
    is_marked: Vec<bool>,
    waiter: Option<Waker>,
}

/// The subscription of a slot to a stream, until it is dropped. It does not keep the stream open.
#[must_use = "dropping it ends the subscription"]
pub struct Following {
    changes: Arc<Changes>,
    subscriber: Arc<Subscriber>,
}

struct Subscriber {
    follower: Follower,
    slot: usize,
    /// Its index in [`Changes::followers`], whose lock guards it.
    index: AtomicUsize,
}

/// Who is told when one stream changes, or other state that its readers wait for.
#[derive(Default)]
pub struct Changes {
    /// For single waits.
    signal: Signal,
    followers: Mutex<Vec<Arc<Subscriber>>>,
    /// These two spare locks. Both sides have a fence, so either a change sees a new reader, or the reader sees the change.
    had_listeners: AtomicBool,
    has_followers: AtomicBool,
}

impl Follower {
    /// Has `slot` marked whenever `changes` is raised.
    pub fn follow_changes(&self, changes: &Arc<Changes>, slot: usize) -> Following {
        let mut followers = changes.followers.lock();
        let index = AtomicUsize::new(followers.len());
        let subscriber = Arc::new(Subscriber { follower: self.clone(), slot, index });
        followers.push(Arc::clone(&subscriber));
        changes.has_followers.store(true, Ordering::Relaxed);
        drop(followers);
        fence(Ordering::SeqCst);
        Following { changes: Arc::clone(changes), subscriber }
    }

    /// Marks `slot` as if its stream had changed.
    pub fn mark(&self, slot: usize) {
        let mut marks = self.0.lock();
        if marks.is_marked.len() <= slot {
            marks.is_marked.resize(slot + 1, false);
        }
        if !std::mem::replace(&mut marks.is_marked[slot], true) {
            marks.queue.push_back(slot);
        }
        let waiter = marks.waiter.take();
        drop(marks);
        waiter.into_iter().for_each(Waker::wake);
    }

    /// Appends the marked slots to `slots`, and clears their marks.
    pub fn take_marked(&self, slots: &mut Vec<usize>) {
        let mut marks = self.0.lock();
        slots.reserve(marks.queue.len());
        slots.extend(std::iter::from_fn(|| marks.take()));
    }

    /// Waits until a slot is marked. Cancel safe.
    pub async fn changed(&self) {
        self.wait_for(|marks| marks.queue.front().copied()).await;
    }

    /// Waits for a marked slot, and clears its mark. Cancel safe.
    pub async fn next_marked(&self) -> usize {
        self.wait_for(Marks::take).await
    }

    fn wait_for(&self, slot: fn(&mut Marks) -> Option<usize>) -> impl Future<Output = usize> {
        poll_fn(move |context| {
            let mut marks = self.0.lock();
            if let Some(slot) = slot(&mut marks) {
                return Poll::Ready(slot);
            }
            if !marks.waiter.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
                marks.waiter = Some(context.waker().clone());
            }
            Poll::Pending
        })
    }
}

impl Marks {
    fn take(&mut self) -> Option<usize> {
        self.queue.pop_front().inspect(|slot| self.is_marked[*slot] = false)
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let mut followers = self.changes.followers.lock();
        let index = self.subscriber.index.load(Ordering::Relaxed);
        followers.swap_remove(index);
        if let Some(moved) = followers.get(index) {
            moved.index.store(index, Ordering::Relaxed);
        }
        if followers.is_empty() {
            followers.shrink_to(1);
            self.changes.has_followers.store(false, Ordering::Relaxed);
        }
    }
}

impl Changes {
    pub(crate) fn listen(&self) -> Listener {
        self.had_listeners.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.signal.listen()
    }

    /// Call this after the change.
    pub fn raise(&self) {
        fence(Ordering::SeqCst);
        if self.had_listeners.load(Ordering::Relaxed) {
            self.signal.raise();
        }
        if self.has_followers.load(Ordering::Relaxed) {
            self.followers.lock().iter().for_each(|it| it.follower.mark(it.slot));
        }
    }

    /// The first result of `check`, which is called after each change.
    pub(crate) async fn wait_for<T>(&self, check: impl Fn() -> Option<T>) -> T {
        loop {
            let listener = self.listen();
            match check() {
                Some(found) => return found,
                None => listener.await,
            }
        }
    }

    /// [`Changes::wait_for`] for threads. `None` once `timeout` has passed.
    pub(crate) fn block_for<T>(
        &self,
        clock: &dyn Clock,
        timeout: Option<Duration>,
        check: impl Fn() -> Option<T>,
    ) -> Option<T> {
        let deadline = timeout.map(|timeout| clock.monotonic().saturating_add(timeout));
        loop {
            let listener = self.listen();
            if let Some(found) = check() {
                return Some(found);
            }
            let left = deadline.map(|deadline| deadline.saturating_sub(clock.monotonic()));
            if left == Some(Duration::ZERO) || !block_on(listener, left) {
                return None;
            }
        }
    }
}
