//! Group commit: which thread flushes, what one flush covers, and when waiters are notified.
//!
//! There is no dedicated flusher thread. A caller that is allowed to start a flush becomes its leader and flushes
//! everything appended so far. The other callers sleep until a flush that covers their appends has completed, in order.
//! Flushes for callbacks run on the caller's event loop ([`in_loop`]), or else on one of the journal's two flush
//! threads.

mod callbacks;
mod in_loop;

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use thetis_types::Durability;
use thetis_types::sync::MutexGuard;

use crate::disk::{Disk, Mapping, Promise};
use crate::error::FlushError;
use crate::files::JournalFile;
use crate::format::file::FRAMES_AT;
use crate::format::{BLOCK, block_floor, mem};
use crate::memory::chunk::{CHUNK, padded_block};
use crate::shared::Shared;
use crate::write::invariants::check_region;
use crate::write::parked::{Parked, WakeReason};
use crate::write::waiters::{Waiter, WakeTarget};
use crate::write::worker::WorkerExit;
use crate::write::writer::{Flight, Region, Writer};

/// The kind of thread that runs a flush.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leader {
    /// A caller that waits for this position, and is likely to append again.
    Waits(u64),
    /// One of the journal's threads.
    Serves,
    /// An event loop. It runs one flush at a time, so it need not pad the last block for a concurrent flush.
    Loop,
}

/// The leader of the next flush.
enum Next {
    Sleeper(Arc<Parked>),
    /// One of the journal's threads.
    Ours,
}

/// What one flush does.
struct Plan {
    how: How,
    /// What to write.
    regions: Vec<Region>,
    /// What to sync after that.
    syncs: Vec<Region>,
    /// Position reached when it succeeds.
    end: u64,
    /// Number of appends that the flush covers.
    appends: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum How {
    /// One direct, durable write, with the number of its `Flight`. Several may run at once.
    Direct(u64),
    /// A write to the page cache and then a sync. Used when the page cache already holds unwritten bytes.
    Synced,
    /// A write to the page cache, without a sync.
    Handed,
}

impl Writer {
    fn reached(&self, at: u64, level: Durability) -> bool {
        match level {
            Durability::Memory => at <= self.end,
            Durability::Os => at <= self.handed.max(self.durable),
            Durability::Disk => at <= self.durable,
        }
    }

    /// Whether a flush for `level` that covers `at` may begin at once.
    pub(crate) fn may_start(&self, at: u64, level: Durability, flights_max: usize) -> bool {
        if self.exclusive || self.poisoned.is_some() {
            return false;
        }
        match level {
            Durability::Memory => false,
            Durability::Os => self.flights.is_empty() && self.handed < at,
            Durability::Disk if self.handed > self.durable => {
                self.flights.is_empty() && !self.syncing
            }
            Durability::Disk => {
                // INVARIANT: no two writes in flight share a block, and no direct write touches a mapped file.
                let shares = !self.taken.is_multiple_of(BLOCK)
                    && self.flights.back().is_some_and(|flight| !flight.done);
                let direct = !self.is_mapped_at(self.taken);
                direct && !shares && self.flights.len() < flights_max && self.taken < at
            }
        }
    }

    /// Whether the frames after `at` are in a mapped file.
    pub(crate) fn is_mapped_at(&self, at: u64) -> bool {
        let closing = self.closing.iter().find(|(_, end)| at < *end);
        let file = closing.map(|(file, _)| file);
        file.or(self.active.as_ref().map(|it| &it.file)).is_some_and(|it| it.is_mapped())
    }

    /// Where the next sync towards `until` ends. Only mapped files are synced in steps: other files are synced whole.
    pub(crate) fn step_towards(&self, until: u64) -> u64 {
        if self.is_mapped_at(self.durable) { self.lag.step_towards(until) } else { until }
    }

    /// The regions to sync so that everything before `end` is durable. They include bytes handed to the operating
    /// system earlier, whose chunks may have been evicted.
    pub(crate) fn unsynced(&self, end: u64) -> Vec<Region> {
        self.within(self.durable, end)
    }

    /// Records that a caller waits for `disk`, which gives it priority over weaker appends.
    fn put_disk_first(&mut self, disk: &dyn Disk) {
        // Priority matters only if there are unsynced bytes in the page cache. Direct writes leave none.
        if self.handed > self.durable {
            self.lag.put_disk_first(disk.elapsed());
        }
    }

    /// Whether a flush is running.
    pub(crate) fn is_flushing(&self) -> bool {
        self.exclusive || !self.flights.is_empty()
    }

    /// Begins a flush; `may_start` was true under the same lock.
    fn start(&mut self, level: Durability, flights_max: usize, now: Duration) -> Plan {
        self.flushes += 1;
        let appends = self.gather.began(now);
        if level == Durability::Os || self.handed > self.durable {
            self.exclusive = true;
            // Mapped files need no write: their frames are already in the file, and appends are still filling the last
            // block.
            let mut regions = self.regions(self.handed);
            regions.retain(|(file, ..)| !file.is_mapped());
            if level == Durability::Os {
                return Plan {
                    how: How::Handed,
                    regions,
                    syncs: Vec::new(),
                    end: self.end,
                    appends,
                };
            }
            self.syncing = true;
            let end = if regions.is_empty() { self.step_towards(self.end) } else { self.end };
            return Plan { how: How::Synced, regions, syncs: self.unsynced(end), end, appends };
        }
        // If there are other waiters, pad the block so that the next flush need not wait for this one.
        if flights_max > 1 && !self.waiters.queue.is_empty() && !self.end.is_multiple_of(BLOCK) {
            self.pad_block();
        }
        let mut regions = self.regions(self.taken);
        regions.truncate(1);
        let end = regions.first().map_or(self.end, |(file, _, stop)| file.header.base + stop);
        self.taken = end;
        let number = self.flushes;
        self.flights.push_back(Flight { number, end, done: false });
        Plan { how: How::Direct(number), regions, syncs: Vec::new(), end, appends }
    }

    /// Ends a flush and advances the watermarks.
    fn finish(&mut self, plan: &Plan, outcome: io::Result<()>) {
        if let Err(error) = outcome {
            // It is now unknown which bytes are on disk, and the kernel may have marked unwritten pages as clean.
            // Another flush would prove nothing, so none is attempted.
            tracing::error!(%error, "flush failed; the journal accepts no appends until it is reopened");
            self.poisoned.get_or_insert_with(|| error.to_string().into());
        }
        if let Err(broken) = self.check_flushed(plan.end) {
            self.halt(broken);
        }
        match plan.how {
            How::Direct(number) => {
                if let Some(flight) = self.flights.iter_mut().find(|it| it.number == number) {
                    flight.done = true;
                }
                // A failed flush counts as done too, but `durable` no longer advances once the journal is poisoned.
                while self.flights.front().is_some_and(|flight| flight.done) {
                    let Some(flight) = self.flights.pop_front() else { break };
                    if self.poisoned.is_none() {
                        self.make_durable(flight.end);
                    }
                }
                self.handed = self.handed.max(self.durable);
            }
            How::Handed | How::Synced => {
                self.exclusive = false;
                self.syncing &= plan.how != How::Synced;
                if self.poisoned.is_none() {
                    self.handed = self.handed.max(plan.end);
                    self.taken = self.taken.max(plan.end);
                    if plan.how == How::Synced {
                        self.make_durable(plan.end);
                    }
                }
            }
        }
        self.step_over_borders();
        self.publish();
        self.release_closed();
    }

    /// Moves watermarks from the end of one file to the first frame of the next, because no data lies in between. Once
    /// `handed` reaches a mapped file, it also covers everything copied into that file.
    pub(crate) fn step_over_borders(&mut self) {
        let closing = self.closing.iter().map(|(file, end)| (file, *end));
        let active = self.active.iter().map(|active| (&active.file, self.end));
        let files = closing
            .chain(active)
            .map(|(file, end)| (file.header.base + FRAMES_AT, end, file.is_mapped()));
        let mut before = None;
        for (start, end, mapped) in files {
            for mark in [&mut self.taken, &mut self.handed, &mut self.durable] {
                if Some(*mark) == before {
                    *mark = start;
                }
            }
            if mapped && (start..end).contains(&self.handed) {
                self.handed = end;
            }
            before = Some(end);
        }
    }

    /// Removes a thread whose timeout expired from the queue and ends the commit delay. Does nothing if the thread was
    /// notified in the meantime.
    fn give_up(&mut self, parked: &Arc<Parked>) {
        let is_it = |waiter: &Waiter| matches!(&waiter.target, WakeTarget::Thread(it) if Arc::ptr_eq(it, parked));
        if let Some(place) = self.waiters.queue.iter().position(is_it) {
            self.waiters.queue.remove(place);
            self.gather.watched = false;
            self.gather.give_up();
        }
    }

    fn failure(&self) -> Option<FlushError> {
        match &self.poisoned {
            Some(reason) => Some(FlushError::Poisoned { reason: Arc::clone(reason) }),
            None => self.stop.then_some(FlushError::Closed),
        }
    }
}

impl Shared {
    /// Whether everything before `at`, which was appended, is safe at `level`. Takes no lock.
    pub(crate) fn is_reached(&self, at: u64, level: Durability) -> bool {
        self.ask(level);
        self.marks.reached(at, level)
    }

    fn ask(&self, level: Durability) {
        if self.marks.ask(level) {
            // Take the lock so that the wakeup is not lost: the preparer checks and goes to sleep while holding it.
            let writer = self.writer.lock();
            if writer.supply.is_preparing() {
                self.prepare.notify_one();
            }
        }
    }

    /// Blocks until `at` has reached `level`.
    pub(crate) fn wait(&self, at: u64, level: Durability) -> Result<(), FlushError> {
        self.process.check()?;
        self.ask(level);
        self.wait_led(at, level, level == Durability::Disk)
    }

    /// Like [`Shared::wait`], for the journal's own frames. This wait does not influence how the next file is prepared.
    /// Otherwise a few such waits a minute would cause every file to be filled with zeros on the device.
    pub(crate) fn wait_unasked(&self, at: u64, level: Durability) -> Result<(), FlushError> {
        self.wait_led(at, level, false)
    }

    fn wait_led(&self, at: u64, level: Durability, goes_first: bool) -> Result<(), FlushError> {
        if self.marks.reached(at, level) {
            return Ok(());
        }
        let mut writer = self.writer.lock();
        if goes_first {
            writer.put_disk_first(&*self.disk);
        }
        loop {
            if writer.reached(at, level) {
                // We may have been chosen to lead the next flush, but no longer need it. Choose another waiter.
                let next = self.pick_leader(&mut writer);
                drop(writer);
                self.call(next);
                return Ok(());
            }
            if let Some(failure) = writer.failure() {
                return Err(failure);
            }
            let mut held = None;
            if writer.may_start(at, level, self.options.flushes_in_flight_max) {
                held = self.held(&writer, level);
                if held.is_none() {
                    writer = self.flush(writer, level, Leader::Waits(at));
                    continue;
                }
            }
            // One waiter sleeps with a timeout, to end the commit delay. The last expected append flushes at once.
            let until = held.filter(|_| !std::mem::replace(&mut writer.gather.watched, true));
            let parked = Parked::here(until.is_some());
            let target = WakeTarget::Thread(Arc::clone(&parked));
            writer.waiters.queue.push_back(Waiter { at, level, target });
            drop(writer);
            match parked.sleep(until) {
                Some(WakeReason::Reached) => return Ok(()),
                Some(WakeReason::Look) => writer = self.writer.lock(),
                None => {
                    writer = self.writer.lock();
                    writer.give_up(&parked);
                }
            }
        }
    }

    /// How much longer a flush for `level` should wait for more appends.
    fn held(&self, writer: &Writer, level: Durability) -> Option<Duration> {
        match level {
            Durability::Disk => writer.gather.held(self.disk.elapsed()),
            Durability::Memory | Durability::Os => None,
        }
    }

    /// Runs one flush: unlocks, writes, locks again and notifies the waiters. `may_start` must have been true.
    pub(crate) fn flush<'a>(
        &'a self,
        mut writer: MutexGuard<'a, Writer>,
        level: Durability,
        leader: Leader,
    ) -> MutexGuard<'a, Writer> {
        let began = self.disk.elapsed();
        let flights_max =
            if leader == Leader::Loop { 1 } else { self.options.flushes_in_flight_max };
        let plan = writer.start(level, flights_max, began);
        let durable = writer.durable;
        let mut checks = writer.checks.due(began, durable);
        // A thread that blocks for the device does not notice one more system call.
        checks.name |= level == Durability::Disk && matches!(leader, Leader::Waits(_));
        drop(writer);
        let files = plan.regions.iter().chain(&plan.syncs).map(|(file, ..)| file);
        let outcome = self.checked(checks, files, || self.carry_out(&plan));
        let took = self.disk.elapsed().saturating_sub(began);
        let mut writer = self.writer.lock();
        if plan.how != How::Handed {
            self.flush_times.record(took);
            writer.gather.flushed(took);
        }
        writer.finish(&plan, outcome);
        let runs_callbacks = !matches!(leader, Leader::Waits(_));
        let leader = match leader {
            // This leader continues with the next step instead of appending, so the commit delay does not wait for it.
            Leader::Waits(at) if !writer.reached(at, level) => Leader::Serves,
            leader => leader,
        };
        self.tell(writer, leader, plan.appends);
        let writer = self.writer.lock();
        // SUBTLE: a waiting thread runs no callbacks. It may be in the middle of an append and hold a lock that a
        // callback needs. They are left to one of the journal's threads, or to the thread that stops the journal.
        if writer.stop || (!runs_callbacks && !writer.waiters.ready.is_empty()) {
            self.lead.notify_one();
        }
        if runs_callbacks { self.run_callbacks(writer) } else { writer }
    }

    fn carry_out(&self, plan: &Plan) -> io::Result<()> {
        for region @ (file, start, stop) in &plan.regions {
            check_region(region).inspect_err(|broken| drop(self.halt(broken)))?;
            let promise = match plan.how {
                How::Direct(_) => Promise::Durable,
                How::Handed | How::Synced => Promise::Handed,
            };
            self.write(file, *start, *stop, promise)?;
        }
        plan.syncs.iter().try_for_each(|region| self.sync(region))
    }

    pub(crate) fn sync(&self, (file, start, stop): &Region) -> io::Result<()> {
        match file.mapping() {
            Some(mapping) => self.io(file)?.sync_mapped(&mapping, *start..*stop),
            None => self.io(file)?.sync(),
        }
    }

    /// Writes the blocks that hold `[start, stop)` of the file. The last block is copied and padded with zeros after
    /// `stop`, because appends may be filling that part of the buffer.
    fn write(
        &self,
        file: &Arc<JournalFile>,
        start: u64,
        stop: u64,
        promise: Promise,
    ) -> io::Result<()> {
        let (from, whole) = (block_floor(start), block_floor(stop));
        let size = CHUNK as u64;
        let mut parts = Vec::new();
        let evicted = || io::Error::other("a chunk was evicted before it was flushed");
        let mut at = from;
        while at < whole {
            let number = at / size;
            let until = whole.min((number + 1) * size);
            let chunk = file.chunk(mem(number)).ok_or_else(evicted)?;
            parts.push(chunk.share(mem(at - number * size)..mem(until - number * size)));
            at = until;
        }
        if whole < stop {
            let chunk = file.chunk(mem(whole / size)).ok_or_else(evicted)?;
            let range = mem(whole % size)..mem(whole % size + (stop - whole));
            parts.push(padded_block(chunk.bytes(range)));
        }
        self.io(file)?.write_shared(&parts, from, promise)
    }

    /// Wakes the threads whose wait is over, and the leader of the next flush. Callbacks are only queued for
    /// [`Shared::run_callbacks`]. `appends` is the number of appends that the flush covered.
    pub(crate) fn tell(&self, mut writer: MutexGuard<'_, Writer>, leader: Leader, appends: usize) {
        let failure = writer.failure();
        let mut wake = Vec::new();
        for _ in 0..writer.waiters.queue.len() {
            let Some(waiter) = writer.waiters.queue.pop_front() else { break };
            let result = match (writer.reached(waiter.at, waiter.level), &failure) {
                (true, _) => Ok(()),
                (false, Some(failure)) => Err(failure.clone()),
                (false, None) => {
                    writer.waiters.queue.push_back(waiter);
                    continue;
                }
            };
            match waiter.target {
                WakeTarget::Thread(parked) if result.is_ok() => {
                    wake.push((parked, WakeReason::Reached))
                }
                WakeTarget::Thread(parked) => wake.push((parked, WakeReason::Look)),
                WakeTarget::Callback(then) => writer.waiters.ready.push_back((then, result)),
            }
        }
        let is_anyone_served =
            !wake.is_empty() || !writer.waiters.ready.is_empty() || leader != Leader::Serves;
        if is_anyone_served {
            writer.gather.served(appends, self.disk.elapsed());
        }
        let next = self.pick_leader(&mut writer);
        let watcher = wake.iter().any(|(parked, _)| parked.watches());
        writer.gather.watched &= !watcher;
        let (seal, tick) = (!writer.unsealed.is_empty(), writer.lag.has_steps());
        let is_behind = writer.is_behind() && failure.is_none();
        // PERF: wake threads outside the lock; `appended` explains why.
        drop(writer);
        // Wake the next leader first, to keep the device busy.
        self.call(next);
        for (parked, what) in wake {
            parked.tell(what);
        }
        if !is_behind {
            self.pace.notify_all();
        }
        if seal {
            self.seal.notify_one();
        }
        if tick {
            self.tick.notify_one();
        }
    }

    /// Chooses the leader of the next flush: a sleeping thread, which is removed from the queue, or one of the
    /// journal's threads if a callback is first. The caller must wake the leader.
    fn pick_leader(&self, writer: &mut Writer) -> Option<Next> {
        let max = self.options.flushes_in_flight_max;
        let place = (0..writer.waiters.queue.len()).find(|place| {
            let waiter = &writer.waiters.queue[*place];
            !writer.waiters.leaves_to_loop(waiter) && writer.may_start(waiter.at, waiter.level, max)
        })?;
        let WakeTarget::Thread(parked) = &writer.waiters.queue[place].target else {
            return Some(Next::Ours);
        };
        let parked = Arc::clone(parked);
        writer.waiters.queue.remove(place);
        writer.gather.watched &= !parked.watches();
        Some(Next::Sleeper(parked))
    }

    fn call(&self, leader: Option<Next>) {
        match leader {
            Some(Next::Sleeper(parked)) => parked.tell(WakeReason::Look),
            Some(Next::Ours) => {
                self.lead.notify_one();
            }
            None => {}
        }
    }

    /// Until the journal stops: leads flushes for callbacks, and calls `Mapping::follow` for mapped files with new
    /// appends.
    pub(crate) fn lead(&self) -> WorkerExit {
        let mut writer = self.writer.lock();
        while !writer.stop {
            if !writer.waiters.ready.is_empty() && !writer.waiters.draining {
                writer = self.run_callbacks(writer);
                continue;
            }
            if !writer.unfollowed.is_empty() {
                let unfollowed = std::mem::take(&mut writer.unfollowed);
                MutexGuard::unlocked(&mut writer, || Mapping::follow(unfollowed));
                continue;
            }
            let max = self.options.flushes_in_flight_max;
            let level = writer
                .waiters
                .queue
                .iter()
                .filter(|it| {
                    matches!(it.target, WakeTarget::Callback(_))
                        && !writer.waiters.leaves_to_loop(it)
                })
                .find(|waiter| writer.may_start(waiter.at, waiter.level, max))
                .map(|waiter| waiter.level);
            match (level, level.and_then(|level| self.held(&writer, level))) {
                (Some(level), None) => writer = self.flush(writer, level, Leader::Serves),
                (Some(_), Some(left)) if !writer.gather.watched => self.watch(&mut writer, left),
                _ => self.lead.pause(&mut writer, None)?,
            }
        }
        ControlFlow::Continue(())
    }

    /// Sleeps until the expected appends have arrived or the commit delay expires.
    fn watch(&self, writer: &mut MutexGuard<'_, Writer>, left: Duration) {
        writer.gather.watched = true;
        let is_over = self.lead.notified.wait_for(writer, left).timed_out();
        writer.gather.watched = false;
        if is_over {
            writer.gather.give_up();
        }
        // Threads that arrived in the meantime sleep without a timeout, so one of them may have to be woken.
        if let Some(next @ Next::Sleeper(_)) = self.pick_leader(writer) {
            MutexGuard::unlocked(writer, || self.call(Some(next)));
        }
    }
}
