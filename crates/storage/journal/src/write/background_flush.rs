//! Background flushes, and the throttling of appends that get ahead of them. `backpressure` decides how far the device
//! may lag, and `flush` implements a single flush.
//!
//! Bytes copied into a mapped file reach the operating system at memory speed, but the device is slower. Without a
//! limit the backlog would grow until the disk is full of unsealed files, and the kernel would block any thread that
//! touches a page for an unbounded time. So the journal syncs in steps while appends continue. Near the limit it
//! throttles appends to the speed of the device, and at the limit it blocks them until the next step completes.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::Durability;
use thetis_types::sync::MutexGuard;

use crate::error::AppendError;
use crate::primitive::park;
use crate::shared::Shared;
use crate::write::flush::Leader;
use crate::write::try_append::Backoff;
use crate::write::worker::WorkerExit;
use crate::write::writer::{Region, Writer};

/// Maximum time that a full file waits for a background flush.
const FULL_FILE_WAIT: Duration = Duration::from_millis(10);
/// Shorter delays accumulate until they are long enough to be worth a sleep.
const PAUSE_MIN: Duration = Duration::from_millis(1);

impl Writer {
    fn finish_sync(&mut self, end: u64, outcome: io::Result<()>) {
        self.syncing = false;
        if let Err(broken) = self.check_flushed(end) {
            self.halt(broken);
        }
        match outcome {
            Err(error) => {
                tracing::error!(%error, "sync failed; the journal accepts no appends until it is reopened");
                self.poisoned.get_or_insert_with(|| error.to_string().into());
            }
            Ok(()) if self.poisoned.is_none() => self.make_durable(end),
            Ok(()) => {}
        }
        self.step_over_borders();
        self.publish();
        self.release_closed();
    }

    /// The regions after `from` whose writeback can start while we wait for the sync up to `from`.
    fn begun_ahead(&self, from: u64) -> Vec<Region> {
        let mut regions = self.within(from, self.lag.begin_until(from));
        regions.retain(|(file, ..)| file.is_mapped());
        regions
    }

    /// The time at which an append that arrives at `now` may proceed.
    fn turn(&mut self, now: Duration) -> Duration {
        self.lag.turn(self.end, self.undurable(), now)
    }

    /// The error for an append that timed out after `waited`.
    fn behind(&self, waited: Duration) -> AppendError {
        self.lag.refusal(self.undurable(), waited)
    }

    /// Whether a background flush should start before its interval has passed: a step is full, or appends are blocked.
    fn is_due(&self) -> bool {
        match self.handed > self.durable {
            true => !self.syncing && (self.lag.has_steps() || self.is_behind()),
            false => self.is_behind() && self.may_start(self.end, Durability::Disk, 1),
        }
    }
}

impl Shared {
    /// Implements `Journal::keep_pace`: throttles or blocks the caller while the device lags behind the appends.
    pub(crate) fn keep_pace(&self, level: Durability) -> Result<(), AppendError> {
        self.process.check()?;
        if self.marks.is_held_back(level) { self.wait_for_device() } else { Ok(()) }
    }

    #[cold]
    fn wait_for_device(&self) -> Result<(), AppendError> {
        let begun = self.disk.elapsed();
        let mut writer = self.writer.lock();
        let mut is_over = false;
        while writer.is_behind() {
            writer.refusal()?;
            let waited = self.disk.elapsed().saturating_sub(begun);
            let left = self.options.behind_wait_max.saturating_sub(waited);
            if is_over || left.is_zero() {
                return Err(writer.behind(self.options.behind_wait_max));
            }
            self.tick.notify_one();
            is_over = self.pace.wait_for(&mut writer, left).timed_out();
        }
        let now = self.disk.elapsed();
        let left = writer.turn(now).saturating_sub(now).min(self.options.behind_wait_max);
        drop(writer);
        if left >= PAUSE_MIN {
            // An early wakeup is harmless: the remaining delay is added to the next append.
            park(Some(left));
        }
        Ok(())
    }

    /// Like [`Shared::keep_pace`], for an append that must not block. Returns whether the append may proceed now.
    pub(crate) fn is_let_through(
        &self,
        level: Durability,
        backoff: &mut Backoff,
    ) -> Result<bool, AppendError> {
        if backoff.had_turn || !self.marks.is_held_back(level) {
            return Ok(true);
        }
        let mut writer = self.writer.lock();
        if writer.is_behind() {
            writer.refusal()?;
            if backoff.waited() >= self.options.behind_wait_max {
                return Err(writer.behind(self.options.behind_wait_max));
            }
            drop(writer);
            self.tick.notify_one();
            backoff.wait_longer();
            return Ok(false);
        }
        let now = self.disk.elapsed();
        let left = writer.turn(now).saturating_sub(now).min(self.options.behind_wait_max);
        backoff.had_turn = true;
        let is_now = left < PAUSE_MIN;
        if !is_now {
            backoff.wait(left);
        }
        Ok(is_now)
    }

    /// Starts writeback of a region that will be synced soon.
    fn begin_sync(&self, (file, start, stop): &Region) {
        if let (Some(mapping), Ok(io)) = (file.mapping(), self.io(file)) {
            io.begin_sync_mapped(&mapping, *start..*stop);
        }
    }

    /// One background flush, after an interval that began when the records ended at `end_before`.
    fn flush_in_background<'a>(
        &'a self,
        mut writer: MutexGuard<'a, Writer>,
        end_before: u64,
    ) -> MutexGuard<'a, Writer> {
        // Ignore data appended just now: its writer may be about to wait for `disk`.
        let nobody_waits =
            writer.durable < end_before && writer.waiters.queue.is_empty() && !writer.is_flushing();
        if nobody_waits
            && self.marks.used().is_none()
            && self.marks.ask(Durability::Memory)
            && writer.supply.is_preparing()
        {
            self.prepare.notify_one();
        }
        if writer.syncing {
            return writer;
        }
        // This flush may cover an append whose thread is about to block for it.
        writer.checks.check_name_soon();
        if writer.handed > writer.durable {
            // Sync the bytes handed to the operating system so far, without blocking further appends.
            let end = writer.step_towards(writer.handed);
            let regions = writer.unsynced(end);
            let ahead = writer.begun_ahead(end);
            let bytes = end - writer.durable;
            writer.flushes += 1;
            writer.syncing = true;
            let (began, durable) = (self.disk.elapsed(), writer.durable);
            let checks = writer.checks.due(began, durable);
            drop(writer);
            ahead.iter().for_each(|region| self.begin_sync(region));
            let sync = || regions.iter().try_for_each(|region| self.sync(region));
            let outcome = self.checked(checks, regions.iter().map(|(file, ..)| file), sync);
            let took = self.disk.elapsed().saturating_sub(began);
            writer = self.writer.lock();
            writer.lag.synced(bytes, took);
            writer.finish_sync(end, outcome);
            self.tell(writer, Leader::Serves, 0);
            writer = self.run_callbacks(self.writer.lock());
        } else if writer.may_start(writer.end, Durability::Disk, 1) {
            writer = self.flush(writer, Durability::Disk, Leader::Serves);
        }
        writer
    }
}

/// Runs background flushes: every `os_flush_interval` while there is unflushed data, and immediately while there is more than
/// one step of it.
pub(crate) struct Ticker {
    shared: Arc<Shared>,
    /// During an interval: where the records ended when it began.
    end_before: Option<u64>,
}

impl Ticker {
    pub(crate) fn new(shared: Arc<Shared>) -> Ticker {
        Ticker { shared, end_before: None }
    }

    pub(crate) fn run(&mut self) -> WorkerExit {
        let shared = &*self.shared;
        let mut writer = shared.writer.lock();
        while !writer.stop {
            if let Some(end_before) = self.end_before.take().filter(|_| writer.poisoned.is_none()) {
                writer = shared.flush_in_background(writer, end_before);
                continue;
            }
            writer.ticker_idle = writer.durable >= writer.end || writer.poisoned.is_some();
            if writer.ticker_idle {
                shared.tick.pause(&mut writer, None)?;
                continue;
            }
            if writer.lag.forget_disk_first(shared.disk.elapsed()) {
                writer.publish();
            }
            // Full files are flushed soon, however long the interval. Until then they cannot be sealed, their rows stay
            // in memory, and their space cannot be reclaimed.
            let interval = match writer.closing.is_empty() {
                true => shared.options.os_flush_interval,
                false => shared.options.os_flush_interval.min(FULL_FILE_WAIT),
            };
            self.end_before = Some(writer.records_end);
            if !writer.is_due() {
                shared.tick.pause(&mut writer, Some(interval))?;
            }
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use thetis_types::StreamId;

    use super::*;
    use crate::journal::Journal;
    use crate::options::Options;
    use crate::sim::{SimDisk, append_next};

    #[test]
    fn bookkeeping_asks_for_no_durability() {
        let journal = Journal::open(Arc::new(SimDisk::new(1)), Options::default()).unwrap().0;
        let log = journal.log(StreamId(0));
        let append = || append_next(&log, |_| Bytes::from_static(b"entry")).unwrap();
        let until = |holds: &dyn Fn(&Writer) -> bool| {
            while !holds(&journal.shared.writer.lock()) {
                std::thread::yield_now();
            }
        };
        journal.wait(append(), Durability::Disk).unwrap();
        until(&|writer| {
            writer.ticker_idle && writer.supply.is_preparer_idle && writer.supply.wanted().is_none()
        });
        journal.shared.marks.forget_use();
        let at = append();
        until(&|writer| writer.durable >= at.0);
        journal.flush_bookkeeping(append()).unwrap();
        assert_eq!(journal.shared.marks.used(), None);
    }

    /// Else the next file is mapped, although all appends are at `disk`.
    #[test]
    fn a_tick_between_two_appends_asks_for_no_weaker_durability() {
        let options =
            Options { os_flush_interval: Duration::from_secs(3_600), ..Options::default() };
        let journal = Journal::open(Arc::new(SimDisk::new(1)), options).unwrap().0;
        let shared = &journal.shared;
        let until = |holds: &dyn Fn(&Writer) -> bool| {
            while !holds(&shared.writer.lock()) {
                std::thread::yield_now();
            }
        };
        until(&|writer| writer.ticker_idle);
        let at = append_next(&journal.log(StreamId(1)), |_| Bytes::from_static(b"entry")).unwrap();
        until(&|writer| !writer.ticker_idle);
        journal.wait(at, Durability::Disk).unwrap();
        until(&|writer| writer.supply.is_preparer_idle && writer.supply.wanted().is_none());
        shared.marks.forget_use();
        until(&|writer| {
            shared.tick.notify_one();
            writer.ticker_idle
        });
        assert_eq!(shared.marks.used(), None);
    }
}
