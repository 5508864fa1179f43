//! What runs the tasks of Pulsar's server in place of tokio: each task has a thread of the simulation, and ends with its
//! process.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use thetis_pulsar::{Executor, Task, set_executor};
use thetis_types::schedule;
use thetis_types::thread::{self, Thread};

use crate::disk::Line;

thread_local! {
    /// The earliest time that a timer of the thread's task has named during this poll.
    static ALARM: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Wakes a task.
struct Signal {
    thread: Thread,
    /// The task may block in the core, which uses up an `unpark`.
    is_set: AtomicBool,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Relaxed);
        self.thread.unpark();
    }
}

impl Signal {
    fn of_this_thread() -> Arc<Signal> {
        Arc::new(Signal { thread: thread::current(), is_set: AtomicBool::new(false) })
    }

    /// Runs `task` on the calling thread while it `goes_on`, which is asked before each poll.
    fn run<T>(
        self: Arc<Self>,
        task: impl Future<Output = T>,
        goes_on: impl Fn() -> bool,
    ) -> Option<T> {
        let waker = Waker::from(self.clone());
        let mut task = pin!(task);
        while goes_on() {
            if let Poll::Ready(output) = task.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(output);
            }
            let alarm = ALARM.take();
            if !self.is_set.swap(false, Ordering::Relaxed) {
                match alarm {
                    Some(at) => thread::park_timeout(at.saturating_sub(schedule::elapsed())),
                    None => thread::park(),
                }
                self.is_set.store(false, Ordering::Relaxed);
            }
        }
        None
    }
}

fn sleep(time: Duration) -> impl Future<Output = ()> {
    let until = schedule::elapsed() + time;
    poll_fn(move |_| {
        if schedule::elapsed() >= until {
            return Poll::Ready(());
        }
        ALARM.set(Some(ALARM.get().map_or(until, |other| other.min(until))));
        Poll::Pending
    })
}

/// Waits on the calling thread for the output of `task`, but no longer than `time`.
pub(super) fn wait_for<T>(time: Duration, task: impl Future<Output = T>) -> Option<T> {
    let first = async {
        tokio::select! {
            biased;
            output = task => Some(output),
            () = sleep(time) => None,
        }
    };
    Signal::of_this_thread().run(first, || true).flatten()
}

/// The tasks of one process.
pub(in crate::cluster) struct Tasks {
    line: Arc<Line>,
    /// Not a lock of the simulation: nobody else runs while it is held.
    running: Mutex<Vec<Weak<Signal>>>,
}

impl Tasks {
    pub(super) fn new(line: Arc<Line>) -> Tasks {
        Tasks { line, running: Mutex::default() }
    }

    /// Drops all tasks. The line of the process must be cut.
    pub(in crate::cluster) fn end(&self) {
        self.running.lock().iter().filter_map(Weak::upgrade).for_each(Wake::wake);
    }
}

impl Executor for Tasks {
    fn spawn(self: Arc<Self>, task: Task) {
        thread::spawn(move || {
            set_executor(self.clone());
            crate::event_loop::enter();
            let signal = Signal::of_this_thread();
            self.running.lock().push(Arc::downgrade(&signal));
            // A process that is paused stops at each call of its line.
            signal.run(task, || self.line.call(Duration::ZERO).is_ok());
        });
    }

    fn sleep(&self, time: Duration) -> Task {
        Box::pin(sleep(time))
    }

    fn block_on(&self, task: Pin<&mut dyn Future<Output = ()>>) {
        Signal::of_this_thread().run(task, || true);
    }
}
