//! The threads and callbacks that wait for a flush, and whether an event loop will flush for them. `flush` wakes them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use thetis_types::Durability;

use crate::disk::Disk;
use crate::error::FlushError;
use crate::write::parked::Parked;

/// An append on another thread does not join a flush that has waited this long for the end of a turn.
const TURN_MAX: Duration = Duration::from_millis(1);

/// A callback that receives the result of a flush.
pub(crate) type Then = Box<dyn FnOnce(Result<(), FlushError>) + Send>;

/// A callback that is ready to run, with its result.
pub(crate) type Callback = (Then, Result<(), FlushError>);

/// A thread or callback that waits for a position.
pub(crate) struct Waiter {
    pub(crate) at: u64,
    pub(crate) level: Durability,
    pub(crate) target: WakeTarget,
}

pub(crate) enum WakeTarget {
    Thread(Arc<Parked>),
    Callback(Then),
}

impl Waiter {
    pub(crate) fn is_callback_for_disk(&self) -> bool {
        self.level == Durability::Disk && matches!(self.target, WakeTarget::Callback(_))
    }
}

/// The waiters of a journal, in order of arrival. The writer's lock guards it.
#[derive(Default)]
pub(crate) struct FlushWaiters {
    pub(crate) queue: VecDeque<Waiter>,
    /// The callbacks whose result is known.
    pub(crate) ready: VecDeque<Callback>,
    /// A thread is running those callbacks.
    pub(crate) draining: bool,
    /// An event loop is to flush for the callbacks that wait for `disk`.
    pub(crate) is_in_loop: bool,
    /// The thread whose turn that flush is waiting for, and since when.
    pub(crate) loop_turn: Option<(thread::ThreadId, Duration)>,
}

impl FlushWaiters {
    /// Whether an event loop will flush for this waiter, so that no thread has to.
    pub(crate) fn leaves_to_loop(&self, waiter: &Waiter) -> bool {
        self.is_in_loop && waiter.is_callback_for_disk()
    }

    /// Whether the loop's flush waits behind a long task on another thread.
    pub(crate) fn is_loop_late(&self, disk: &dyn Disk) -> bool {
        self.loop_turn.is_some_and(|(thread, since)| {
            thread != this_thread() && disk.elapsed() >= since + TURN_MAX
        })
    }

    pub(crate) fn leave_to_loop(&mut self, disk: &dyn Disk) {
        self.is_in_loop = true;
        self.loop_turn = Some((this_thread(), disk.elapsed()));
    }
}

/// PERF: `thread::current` changes a reference count twice.
fn this_thread() -> thread::ThreadId {
    thread_local!(static ID: thread::ThreadId = thread::current().id());
    ID.with(|id| *id)
}
