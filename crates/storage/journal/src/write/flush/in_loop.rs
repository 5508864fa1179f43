//! Flushes that run on the event loop of the appending task, which saves two thread wakeups. This module decides which
//! flushes qualify.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use thetis_types::Durability;
use thetis_types::event_loop::Flush;
use thetis_types::sync::MutexGuard;

use super::Leader;
use crate::disk::Disk;
use crate::shared::Shared;
use crate::write::writer::{Waiter, Who, Writer};

/// A larger flush is left to a thread, so that the loop receives the next requests meanwhile.
const BYTES_MAX: u64 = 256 << 10;

/// All flushes are left to a thread while their average duration exceeds this.
const TIME_MAX: Duration = Duration::from_millis(2);

/// An append on another thread does not join a flush that has waited this long for the end of a turn.
const TURN_MAX: Duration = Duration::from_millis(1);

impl Writer {
    /// Whether the next flush for `disk` is one small write to a quick device.
    pub(super) fn suits_loop(&self) -> bool {
        self.handed <= self.durable
            && self.end - self.taken <= BYTES_MAX
            && self.gather.flush_time() <= TIME_MAX
    }

    /// Whether an event loop will flush for this waiter, so that no thread has to.
    pub(super) fn leaves_to_loop(&self, waiter: &Waiter) -> bool {
        self.is_in_loop && waiter.is_callback_for_disk()
    }

    /// Whether the loop's flush waits behind a long task on another thread.
    pub(super) fn is_loop_late(&self, disk: &dyn Disk) -> bool {
        self.loop_turn.is_some_and(|(thread, since)| {
            thread != this_thread() && disk.elapsed() >= since + TURN_MAX
        })
    }

    fn leave_to_loop(&mut self, disk: &dyn Disk) {
        self.is_in_loop = true;
        self.loop_turn = Some((this_thread(), disk.elapsed()));
    }

    fn has_flush_for_loop(&self) -> bool {
        let last = self.waiters.iter().rfind(|waiter| waiter.is_callback_for_disk());
        !self.stop && self.suits_loop() && last.is_some_and(|it| self.may_start(it.at, it.level, 1))
    }
}

/// PERF: `thread::current` changes a reference count twice.
fn this_thread() -> thread::ThreadId {
    thread_local!(static ID: thread::ThreadId = thread::current().id());
    ID.with(|id| *id)
}

impl Shared {
    /// Makes the journal's threads flush for the callbacks that wait.
    pub(super) fn take_from_loop(&self, mut writer: MutexGuard<'_, Writer>) {
        (writer.is_in_loop, writer.loop_turn) = (false, None);
        let next = self.pick_leader(&mut writer);
        drop(writer);
        self.call(next);
    }
}

impl Waiter {
    fn is_callback_for_disk(&self) -> bool {
        self.level == Durability::Disk && matches!(self.who, Who::Callback(_))
    }
}

/// A flush assigned to an event loop. One exists whenever [`Writer::is_in_loop`] is set.
pub(super) struct LoopFlush(Weak<Shared>);

impl LoopFlush {
    pub(super) fn begin(shared: &Arc<Shared>, writer: &mut Writer) -> Box<LoopFlush> {
        writer.leave_to_loop(&*shared.disk);
        Box::new(LoopFlush(Arc::downgrade(shared)))
    }
}

impl Flush for LoopFlush {
    fn run(&mut self) -> bool {
        let Some(shared) = self.0.upgrade() else { return false };
        let mut writer = shared.writer.lock();
        writer.loop_turn = None;
        if writer.has_flush_for_loop() {
            writer = shared.flush(writer, Durability::Disk, Leader::Loop);
        }
        let has_more = writer.has_flush_for_loop();
        if has_more {
            writer.leave_to_loop(&*shared.disk);
        }
        has_more
    }
}

impl Drop for LoopFlush {
    fn drop(&mut self) {
        let Some(shared) = self.0.upgrade() else { return };
        shared.take_from_loop(shared.writer.lock());
    }
}
