//! How a reader follows the ends of many streams: it subscribes to each once, and learns which of them have changed. A change
//! costs two short locks, and no allocation. A reader that stops looking is taken off the stream's list until it looks again.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::DerefMut;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Weak};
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
    /// Subscriptions that were taken off their lists while their slots were marked.
    unlisted: Vec<Weak<Subscriber>>,
}

/// Changes in a row that find a slot marked already, before its subscription is taken off the list.
const NEEDLESS_VISITS_MAX: u8 = 3;

/// In place of [`Subscriber::index`].
const UNLISTED: usize = usize::MAX;
const ENDED: usize = usize::MAX - 1;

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
    /// Guarded by the same lock.
    needless_visits: AtomicU8,
    changes: Weak<Changes>,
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
        let subscriber = Arc::new(Subscriber {
            follower: self.clone(),
            slot,
            index: UNLISTED.into(),
            needless_visits: 0.into(),
            changes: Arc::downgrade(changes),
        });
        changes.list(&subscriber);
        Following { changes: Arc::clone(changes), subscriber }
    }

    /// Marks `slot` as if its stream had changed.
    pub fn mark(&self, slot: usize) {
        let mut marks = self.0.lock();
        marks.set(slot);
        wake(marks);
    }

    /// Appends the marked slots to `slots`, and clears their marks.
    pub fn take_marked(&self, slots: &mut Vec<usize>) {
        let mut marks = self.0.lock();
        slots.reserve(marks.queue.len());
        slots.extend(std::iter::from_fn(|| marks.take()));
        list_again(marks);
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
                list_again(marks);
                return Poll::Ready(slot);
            }
            if !marks.waiter.as_ref().is_some_and(|it| it.will_wake(context.waker())) {
                marks.waiter = Some(context.waker().clone());
            }
            Poll::Pending
        })
    }
}

fn wake(mut marks: impl DerefMut<Target = Marks>) {
    let waiter = marks.waiter.take();
    drop(marks);
    waiter.into_iter().for_each(Waker::wake);
}

/// SUBTLE: before the reader looks at its streams. It sees the changes until now, and is told of later ones.
fn list_again(mut marks: impl DerefMut<Target = Marks>) {
    let unlisted = std::mem::take(&mut marks.unlisted);
    drop(marks);
    for subscriber in unlisted.iter().filter_map(Weak::upgrade) {
        subscriber.changes.upgrade().inspect(|changes| changes.list(&subscriber));
    }
}

impl Subscriber {
    /// Marks its slot. Returns whether it stays on the list.
    fn visit(self: &Arc<Subscriber>) -> bool {
        let mut marks = self.follower.0.lock();
        let needless = match marks.set(self.slot) {
            true => 0,
            false => self.needless_visits.load(Ordering::Relaxed) + 1,
        };
        let stays = needless < NEEDLESS_VISITS_MAX;
        self.needless_visits.store(if stays { needless } else { 0 }, Ordering::Relaxed);
        if !stays {
            marks.unlisted.push(Arc::downgrade(self));
        }
        wake(marks);
        stays
    }
}

impl Marks {
    /// Returns whether the slot was not marked before.
    fn set(&mut self, slot: usize) -> bool {
        if self.is_marked.len() <= slot {
            self.is_marked.resize(slot + 1, false);
        }
        let is_new = !std::mem::replace(&mut self.is_marked[slot], true);
        if is_new {
            self.queue.push_back(slot);
        }
        is_new
    }

    fn take(&mut self) -> Option<usize> {
        self.queue.pop_front().inspect(|slot| self.is_marked[*slot] = false)
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let mut followers = self.changes.followers.lock();
        let index = self.subscriber.index.load(Ordering::Relaxed);
        if index != UNLISTED {
            self.changes.unlist(&mut followers, index);
        }
        self.subscriber.index.store(ENDED, Ordering::Relaxed);
    }
}

impl Changes {
    fn list(&self, subscriber: &Arc<Subscriber>) {
        let mut followers = self.followers.lock();
        if subscriber.index.load(Ordering::Relaxed) == UNLISTED {
            subscriber.index.store(followers.len(), Ordering::Relaxed);
            followers.push(Arc::clone(subscriber));
            self.has_followers.store(true, Ordering::Relaxed);
        }
        drop(followers);
        fence(Ordering::SeqCst);
    }

    fn unlist(&self, followers: &mut Vec<Arc<Subscriber>>, index: usize) {
        followers.swap_remove(index).index.store(UNLISTED, Ordering::Relaxed);
        if let Some(moved) = followers.get(index) {
            moved.index.store(index, Ordering::Relaxed);
        }
        if followers.is_empty() {
            followers.shrink_to(1);
            self.has_followers.store(false, Ordering::Relaxed);
        }
    }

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
            let (mut followers, mut index) = (self.followers.lock(), 0);
            while let Some(subscriber) = followers.get(index) {
                match subscriber.visit() {
                    true => index += 1,
                    false => self.unlist(&mut followers, index),
                }
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_stops_looking_costs_nothing_and_misses_nothing() {
        let (changes, absent, mut slots) = (Arc::<Changes>::default(), Follower::default(), vec![]);
        let ended = absent.follow_changes(&changes, 1);
        let _following = absent.follow_changes(&changes, 0);
        (0..=NEEDLESS_VISITS_MAX).for_each(|_| changes.raise());
        assert!(changes.followers.lock().is_empty());
        drop(ended);
        absent.take_marked(&mut slots);
        changes.raise();
        absent.take_marked(&mut slots);
        assert_eq!(slots, [1, 0, 0]);
    }
}
