//! Flushes that run on the event loop of the appending task, which saves two thread wakeups. This module decides which
//! flushes qualify.

use std::sync::{Arc, Weak};
use std::time::Duration;

use thetis_types::Durability;
use thetis_types::event_loop::Flush;

use super::Leader;
use crate::shared::Shared;
use crate::write::writer::{Waiter, Who, Writer};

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

    /// Whether an event loop will flush for this waiter, so that no thread has to.
    pub(super) fn leaves_to_loop(&self, waiter: &Waiter) -> bool {
        self.is_in_loop && waiter.is_callback_for_disk()
    }

    fn has_flush_for_loop(&self) -> bool {
        let last = self.waiters.iter().rfind(|waiter| waiter.is_callback_for_disk());
        !self.stop && self.suits_loop() && last.is_some_and(|it| self.may_start(it.at, it.level, 1))
    }
}

impl Waiter {
    fn is_callback_for_disk(&self) -> bool {
        self.level == Durability::Disk && matches!(self.who, Who::Callback(_))
    }
}

/// A flush assigned to an event loop. One exists exactly while [`Writer::is_in_loop`] is set.
pub(super) struct LoopFlush(Weak<Shared>);

impl LoopFlush {
    pub(super) fn begin(shared: &Arc<Shared>, writer: &mut Writer) -> Box<LoopFlush> {
        writer.is_in_loop = true;
        Box::new(LoopFlush(Arc::downgrade(shared)))
    }
}

impl Flush for LoopFlush {
    fn run(&mut self) -> bool {
        let Some(shared) = self.0.upgrade() else { return false };
        let writer = shared.writer.lock();
        writer.has_flush_for_loop()
            && shared.flush(writer, Durability::Disk, Leader::Loop).has_flush_for_loop()
    }
}

impl Drop for LoopFlush {
    fn drop(&mut self) {
        let Some(shared) = self.0.upgrade() else { return };
        let mut writer = shared.writer.lock();
        writer.is_in_loop = false;
        let next = shared.pick_leader(&mut writer);
        drop(writer);
        shared.call(next);
    }
}
