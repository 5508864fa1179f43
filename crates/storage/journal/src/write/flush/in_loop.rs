//! Flushes that run on the event loop of the appending task, which saves two thread wakeups. This module decides which
//! flushes qualify.

use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_types::Durability;
use thetis_types::event_loop::Flush;
use thetis_types::sync::MutexGuard;

use super::Leader;
use crate::shared::Shared;
use crate::write::writer::Writer;

/// A larger flush is left to a thread, so that the loop receives the next requests meanwhile.
const BYTES_MAX: u64 = 256 << 10;

/// All flushes are left to a thread while their average duration exceeds this.
const TIME_MAX: Duration = Duration::from_millis(2);

impl Writer {
    /// Whether the next flush for `disk` is one small write to a quick device.
    pub(super) fn suits_loop(&self) -> bool {
        self.handed <= self.durable
            && self.end - self.taken <= BYTES_MAX
            && self.gather.flush_time() <= TIME_MAX
    }

    fn has_flush_for_loop(&self) -> bool {
        let last = self.waiters.queue.iter().rfind(|waiter| waiter.is_callback_for_disk());
        !self.stop && self.suits_loop() && last.is_some_and(|it| self.may_start(it.at, it.level, 1))
    }
}

impl Shared {
    /// Makes the journal's threads flush for the callbacks that wait.
    pub(super) fn take_from_loop(&self, mut writer: MutexGuard<'_, Writer>) {
        (writer.waiters.is_in_loop, writer.waiters.loop_turn) = (false, None);
        let next = self.pick_leader(&mut writer);
        drop(writer);
        self.call(next);
    }
}

/// A flush assigned to an event loop. One exists whenever `FlushWaiters::is_in_loop` is set.
pub(super) struct LoopFlush(Weak<Shared>);

impl LoopFlush {
    pub(super) fn begin(shared: &Arc<Shared>, writer: &mut Writer) -> Box<LoopFlush> {
        writer.waiters.leave_to_loop(&*shared.disk);
        Box::new(LoopFlush(Arc::downgrade(shared)))
    }
}

impl Flush for LoopFlush {
    fn run(&mut self) -> bool {
        let Some(shared) = self.0.upgrade() else { return false };
        let mut writer = shared.writer.lock();
        writer.waiters.loop_turn = None;
        if writer.has_flush_for_loop() {
            writer = shared.flush(writer, Durability::Disk, Leader::Loop);
        }
        let has_more = writer.has_flush_for_loop();
        if has_more {
            writer.waiters.leave_to_loop(&*shared.disk);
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
