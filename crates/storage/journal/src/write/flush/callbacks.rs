//! Callbacks that wait for a flush: how they are queued, and which threads run them.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;

use thetis_types::sync::MutexGuard;
use thetis_types::{Durability, event_loop};

use super::in_loop::LoopFlush;
use crate::shared::Shared;
use crate::write::waiters::{Then, Waiter, WakeTarget};
use crate::write::writer::Writer;

impl Shared {
    /// Calls `then` once `at` has reached `level`. If it already has, the call is immediate; otherwise another thread
    /// makes it. Callbacks run in the order in which they were registered.
    pub(crate) fn when(self: &Arc<Self>, at: u64, level: Durability, then: Then) {
        if let Err(forked) = self.process.check() {
            return then(Err(forked.into()));
        }
        if let Some(writer) = self.add_callback(at, level, then) {
            drop(self.run_callbacks(writer));
        }
    }

    /// Makes another thread flush `at` to `level`. Unlike [`Shared::when`] it runs no callback, so the caller may hold
    /// a lock that a callback needs.
    pub(crate) fn start_flush(self: &Arc<Self>, at: u64, level: Durability) {
        if let Some(mut writer) = self.add_callback(at, level, Box::new(|_outcome| ())) {
            writer.waiters.ready.pop_back();
        }
    }

    /// Queues `then`. If its result is already known, it goes to the end of `ready`, the queue of callbacks that can run.
    /// The lock is then returned, so that the caller can run or remove that callback.
    fn add_callback(
        self: &Arc<Self>,
        at: u64,
        level: Durability,
        then: Then,
    ) -> Option<MutexGuard<'_, Writer>> {
        self.ask(level);
        let mut writer = self.writer.lock();
        let result = match (writer.reached(at, level), writer.failure()) {
            (true, _) => Ok(()),
            (false, Some(failure)) => Err(failure),
            (false, None) => {
                self.queue(writer, Waiter { at, level, target: WakeTarget::Callback(then) });
                return None;
            }
        };
        writer.waiters.ready.push_back((then, result));
        Some(writer)
    }

    /// Queues a callback, and ensures that a flush follows.
    fn queue(self: &Arc<Self>, mut writer: MutexGuard<'_, Writer>, waiter: Waiter) {
        let Waiter { at, level, .. } = waiter;
        if level == Durability::Disk {
            writer.put_disk_first(&*self.disk);
        }
        let max = self.options.flushes_in_flight_max;
        // PERF: wake only one thread. A request for many streams would otherwise wake a second one, which finds no work.
        let is_called = !writer.gather.watched
            && writer.waiters.queue.back().is_some_and(|last| {
                let is_alike =
                    matches!(last.target, WakeTarget::Callback(_)) && last.level == level;
                is_alike && writer.may_start(last.at, level, max)
            });
        let is_seen_to = is_called || writer.waiters.leaves_to_loop(&waiter);
        writer.waiters.queue.push_back(waiter);
        if writer.waiters.is_loop_late(&*self.disk) {
            return self.take_from_loop(writer);
        }
        if is_seen_to || !writer.may_start(at, level, max) {
            return;
        }
        if level == Durability::Disk
            && writer.suits_loop()
            && let Some(event_loop) = event_loop::if_free()
        {
            let flush = LoopFlush::begin(self, &mut writer);
            drop(writer);
            return event_loop.offer(flush);
        }
        // The thread that times the commit delay will start this flush.
        let is_held = writer.gather.watched && self.held(&writer, level).is_some();
        drop(writer);
        if !is_held {
            self.lead.notify_one();
        }
    }

    /// Runs the callbacks that are ready. Only one thread does so at a time, which preserves their order. Called by the
    /// journal's threads, by an event loop that has flushed, and at shutdown.
    pub(crate) fn run_callbacks<'a>(
        &'a self,
        mut writer: MutexGuard<'a, Writer>,
    ) -> MutexGuard<'a, Writer> {
        if writer.waiters.draining || writer.waiters.ready.is_empty() {
            return writer;
        }
        writer.waiters.draining = true;
        while !writer.waiters.ready.is_empty() {
            let mut ready = std::mem::take(&mut writer.waiters.ready);
            drop(writer);
            for (then, result) in ready.drain(..) {
                // An uncaught panic would prevent the remaining callbacks, and all later ones, from running.
                let told = panic::catch_unwind(AssertUnwindSafe(|| then(result)));
                if told.is_err() {
                    tracing::error!("a callback panicked; the journal continues");
                }
            }
            writer = self.writer.lock();
            if writer.waiters.ready.is_empty() {
                // PERF: the next flush reuses the memory.
                writer.waiters.ready = ready;
            }
        }
        writer.waiters.draining = false;
        writer
    }
}
