//! A future that a session waits for beside each request, such as the signal to stop. Owns that it is polled only when it
//! has asked for that.
//!
//! PERF: polling a timer or a channel takes a lock that all connections share.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// See the top of the file. Once it is ready, it stays so.
pub struct Standing {
    future: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
    relay: Option<Arc<Relay>>,
}

/// The waker that the future gets.
struct Relay {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl Standing {
    /// It begins with its first poll.
    pub fn new(future: impl Future<Output = ()> + Send + Sync + 'static) -> Standing {
        Standing { future: Some(Box::pin(future)), relay: None }
    }
}

impl Future for Standing {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let Standing { future: slot, relay } = &mut *self;
        let Some(future) = slot else { return Poll::Ready(()) };
        let is_waiting = |it: &Arc<Relay>| {
            it.task.will_wake(context.waker()) && !it.is_woken.load(Ordering::Acquire)
        };
        if relay.as_ref().is_some_and(is_waiting) {
            return Poll::Pending;
        }
        let new = Relay { is_woken: AtomicBool::new(false), task: context.waker().clone() };
        let waker = Waker::from(relay.insert(Arc::new(new)).clone());
        std::task::ready!(future.as_mut().poll(&mut Context::from_waker(&waker)));
        *slot = None;
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicBool);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn it_is_polled_again_only_after_a_wake_up_or_by_another_task() {
        let wakers = Arc::new(Mutex::new(Vec::new()));
        let mut standing = Standing::new(std::future::poll_fn({
            let wakers = wakers.clone();
            move |context| {
                let mut wakers = wakers.lock().unwrap();
                wakers.push(context.waker().clone());
                if wakers.len() == 3 { Poll::Ready(()) } else { Poll::Pending }
            }
        }));
        let tasks = [Arc::<Task>::default(), Arc::default()];
        let [first, second] = tasks.clone().map(Waker::from);
        let mut poll = |task| {
            let polled = Pin::new(&mut standing).poll(&mut Context::from_waker(task));
            (polled.is_ready(), wakers.lock().unwrap().len())
        };
        assert_eq!(
            [poll(&first), poll(&first), poll(&second)],
            [(false, 1), (false, 1), (false, 2)]
        );
        wakers.lock().unwrap()[1].wake_by_ref();
        assert_eq!(tasks.map(|task| task.0.load(Ordering::Relaxed)), [false, true]);
        assert_eq!([poll(&second), poll(&second)], [(true, 3), (true, 3)]);
    }
}
