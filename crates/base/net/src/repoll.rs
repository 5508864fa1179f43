//! A session whose halves wake each other: the one that reads requests wakes the one that responds. Owns that it is polled
//! again at once.
//!
//! PERF: tokio takes a task that wakes itself for one that yields, and wakes another thread to look for it. That costs about
//! as much as a small request.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// Polls in a row. After them, other tasks have their turn.
const POLLS_MAX: usize = 3;

const WAITS: u8 = 0;
const IS_POLLED: u8 = 1;
/// While it is polled.
const WAS_WOKEN: u8 = 2;

/// The waker that the future gets.
struct Relay {
    state: AtomicU8,
    task: Waker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Always a write, so that the next poll sees what was done before this call.
        if self.state.fetch_or(WAS_WOKEN, Ordering::AcqRel) & IS_POLLED == 0 {
            self.task.wake_by_ref();
        }
    }
}

/// Awaits `future`, and polls it again at once if it is woken during a poll.
pub(crate) async fn repolled<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let mut kept: Option<(Arc<Relay>, Waker)> = None;
    std::future::poll_fn(|context| {
        kept.take_if(|(relay, _)| !relay.task.will_wake(context.waker()));
        let (relay, waker) = kept.get_or_insert_with(|| {
            let relay = Arc::new(Relay { state: WAITS.into(), task: context.waker().clone() });
            (relay.clone(), relay.into())
        });
        for _ in 0..POLLS_MAX {
            relay.state.swap(IS_POLLED, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(waker));
            if relay.state.swap(WAITS, Ordering::AcqRel) == IS_POLLED || polled.is_ready() {
                return polled;
            }
        }
        relay.task.wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn the_task_is_woken_only_from_outside_or_after_several_polls() {
        let (own_wakes, polls, waker) = (Cell::new(0), Cell::new(0), RefCell::new(None));
        let inner = pin!(std::future::poll_fn(|context| {
            polls.set(polls.get() + 1);
            waker.replace(Some(context.waker().clone()));
            if polls.get() <= own_wakes.get() {
                context.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        }));
        let mut outer = pin!(repolled(inner));
        // Each time in another task: the polls of the future, and how often the task is woken then and later.
        let mut poll = |wakes| {
            own_wakes.set(wakes);
            polls.set(0);
            let task = Arc::new(Task::default());
            let polled = outer.as_mut().poll(&mut Context::from_waker(&task.clone().into()));
            assert!(polled.is_pending());
            let at_once = task.0.swap(0, Ordering::Relaxed);
            waker.take().unwrap().wake();
            (polls.get(), at_once, task.0.load(Ordering::Relaxed))
        };
        assert_eq!(poll(0), (1, 0, 1));
        assert_eq!(poll(POLLS_MAX - 1), (POLLS_MAX, 0, 1));
        assert_eq!(poll(usize::MAX), (POLLS_MAX, 1, 1));
    }
}
