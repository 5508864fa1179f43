//! A simple, slow reference implementation of a WAL in memory, for tests and simulation. It can
//! simulate a crash, which loses entries that were not safe, and a failed flush.

use std::collections::BTreeMap;
use std::sync::Arc;

use thetis_types::measure::Samples;
use thetis_types::sync::{Condvar, Mutex};
use thetis_types::{Durability, Epoch, Fault, FaultCode, Head, Offset, StoredEntry, StreamId};

use crate::{
    Append, AppendError, Candidate, CopyInfo, CopyState, EntryHeader, FlushError, Log, LogId,
    Position, ReadError, Reclaimed, RecoveredLog, Then, Wal,
};

/// A WAL in memory. Clones share it.
#[derive(Clone, Default)]
pub struct MemoryWal {
    inner: Arc<Mutex<Inner>>,
    /// Notified when a thread starts to wait, and when the hold is released.
    moved: Arc<Condvar>,
}

#[derive(Default)]
struct Inner {
    logs: BTreeMap<LogId, Vec<Stored>>,
    end: u64,
    /// Positions safe at each level, by its ordinal.
    safe: [u64; 3],
    /// The level that an append reaches immediately.
    at_once: Option<Durability>,
    fail_next_flush: bool,
    poisoned: bool,
    closed: bool,
    full: bool,
    /// While this is set, no position is reported as safe.
    is_holding: bool,
    /// Positions up to this one are exempt from the hold.
    released: Position,
    /// The number of threads that the hold blocks, and the callbacks that it defers.
    waiting: usize,
    held: Vec<(Position, Durability, Then)>,
    /// Calls of [`Log::read`].
    reads: usize,
    /// A hook that runs just before the next read.
    interruption: Option<Box<dyn FnOnce() + Send>>,
}

#[derive(Clone)]
struct Stored {
    at: u64,
    entry: StoredEntry,
}

impl MemoryWal {
    /// Power is lost: what was not safe at `survives` is gone; the WAL can be used again.
    pub fn crash(&self, survives: Durability) {
        let mut inner = self.inner.lock();
        let safe = inner.safe[survives as usize];
        for entries in inner.logs.values_mut() {
            entries.retain(|stored| stored.at <= safe);
        }
        inner.end = safe;
        inner.safe = [safe; 3];
        inner.poisoned = false;
        inner.closed = false;
        inner.fail_next_flush = false;
    }

    /// Permanently loses the first entry of every log, as a damaged medium would.
    pub fn lose_first_entries(&self) {
        for entries in self.inner.lock().logs.values_mut() {
            entries.remove(0);
        }
    }

    /// The next flush fails, and poisons the WAL.
    pub fn fail_next_flush(&self) {
        self.inner.lock().fail_next_flush = true;
    }

    /// Makes appends safe at `level` immediately, like an engine that needs no flush for that
    /// level. With `None`, the default, an append becomes safe only when a caller waits for it.
    pub fn set_at_once(&self, level: Option<Durability>) {
        self.inner.lock().at_once = level;
    }

    /// Reports no position as safe until [`MemoryWal::release`].
    pub fn hold(&self) {
        self.inner.lock().is_holding = true;
    }

    /// Ends [`MemoryWal::hold`]: wakes the blocked threads and runs the deferred callbacks.
    pub fn release(&self) {
        let held = {
            let mut inner = self.inner.lock();
            inner.is_holding = false;
            std::mem::take(&mut inner.held)
        };
        self.moved.notify_all();
        for (at, level, then) in held {
            let result = self.inner.lock().reach(at, level);
            then(result);
        }
    }

    /// Makes only the appends up to `until` safe, and runs their callbacks.
    pub fn release_until(&self, until: Position) {
        let held: Vec<_> = {
            let mut inner = self.inner.lock();
            inner.released = until;
            inner.safe = inner.safe.map(|safe| safe.max(until.0));
            inner.held.extract_if(.., |(at, ..)| *at <= until).collect()
        };
        held.into_iter().for_each(|(_, _, then)| then(Ok(())));
    }

    /// Returns once `count` threads are blocked in [`Log::wait`] by [`MemoryWal::hold`].
    pub fn await_waiters(&self, count: usize) {
        self.moved.wait_while(&mut self.inner.lock(), |inner| inner.waiting < count);
    }

    /// Runs `act` at the start of the next read, before any lookup.
    pub fn interrupt_next_read(&self, act: impl FnOnce() + Send + 'static) {
        self.inner.lock().interruption = Some(Box::new(act));
    }

    /// How often entries were read so far.
    #[must_use]
    pub fn reads(&self) -> usize {
        self.inner.lock().reads
    }

    /// While `full` is set, appends fail as on a full device.
    pub fn set_full(&self, full: bool) {
        self.inner.lock().full = full;
    }
}

impl Inner {
    fn reach(&mut self, at: Position, level: Durability) -> Result<(), FlushError> {
        let failed = || FlushError { detail: "the flush was made to fail".into() };
        assert!(at.0 <= self.end, "waiting for a position that was never handed out");
        if self.safe[level as usize] >= at.0 {
            return Ok(());
        }
        if self.poisoned {
            return Err(failed());
        }
        if level == Durability::Disk && std::mem::take(&mut self.fail_next_flush) {
            self.poisoned = true;
            return Err(failed());
        }
        for weaker in Durability::ALL.into_iter().filter(|other| *other <= level) {
            self.safe[weaker as usize] = self.end;
        }
        Ok(())
    }
}

impl Wal for MemoryWal {
    fn recovered(&self) -> Vec<RecoveredLog> {
        let inner = self.inner.lock();
        let found = inner.logs.iter().filter_map(|(log, entries)| {
            let (first, last) = (entries.first()?, entries.last()?);
            Some(RecoveredLog {
                log: *log,
                start: first.entry.base_offset,
                head: Head {
                    version: last.entry.version,
                    epoch: last.entry.epoch,
                    end: last.entry.range().end,
                    bytes: entries.iter().map(|stored| stored.entry.payload.len() as u64).sum(),
                },
            })
        });
        found.collect()
    }

    fn may_have(&self, log: LogId) -> bool {
        self.inner.lock().logs.contains_key(&log)
    }

    fn log(&self, log: LogId, stream: StreamId) -> Arc<dyn Log> {
        Arc::new(MemoryLog { wal: self.clone(), log, stream })
    }

    fn reclaim(&self) -> Result<Reclaimed, AppendError> {
        Ok(Reclaimed::default())
    }

    fn candidates(&self, _: usize) -> Result<Vec<Candidate>, AppendError> {
        Ok(Vec::new())
    }

    fn measure(&self, into: &mut Samples) {
        let count = self.inner.lock().logs.len() as u64;
        into.gauge("memory_wal_logs", "Logs of the model of a WAL", count);
    }

    fn fault(&self) -> Option<Fault> {
        let fault = || {
            Fault::new(FaultCode::StorageStopped, "memory", "the flush was made to fail".to_owned())
        };
        self.inner.lock().poisoned.then(fault)
    }

    fn close(&self) -> Result<(), FlushError> {
        let mut inner = self.inner.lock();
        let end = Position(inner.end);
        inner.reach(end, Durability::Disk)?;
        inner.closed = true;
        Ok(())
    }
}

struct MemoryLog {
    wal: MemoryWal,
    log: LogId,
    /// The stream that owns the segment, for error messages.
    stream: StreamId,
}

impl MemoryLog {
    /// The entries that overlap `[from, until)`.
    fn between(&self, from: Offset, until: Offset) -> Vec<StoredEntry> {
        let interruption = self.wal.inner.lock().interruption.take();
        if let Some(act) = interruption {
            act();
        }
        let inner = self.wal.inner.lock();
        let all = inner.logs.get(&self.log).map(Vec::as_slice).unwrap_or_default();
        all.iter()
            .map(|stored| &stored.entry)
            .filter(|entry| entry.range().end > from && entry.base_offset < until)
            .cloned()
            .collect()
    }
}

impl Log for MemoryLog {
    fn append(&self, entries: &[Append<'_>]) -> Result<Position, AppendError> {
        let mut inner = self.wal.inner.lock();
        if inner.closed {
            return Err(AppendError::Closed);
        }
        if inner.poisoned {
            return Err(AppendError::Poisoned { detail: "the flush was made to fail".into() });
        }
        if inner.full {
            return Err(AppendError::Full { detail: "made to be full".into() });
        }
        for append in entries {
            inner.end += 1;
            let stored = Stored { at: inner.end, entry: crate::stored_copy(append) };
            let log = inner.logs.entry(self.log).or_default();
            // No engine accepts a gap or a duplicate. A fully trimmed log may restart at any
            // offset.
            if let Some(Stored { entry: last, .. }) = log.last() {
                assert_eq!(last.range().end, append.base_offset, "{}: out of order", self.log);
                assert_eq!(last.version.next(), append.version, "{}: out of order", self.log);
            }
            log.push(stored);
        }
        let end = inner.end;
        for level in Durability::ALL {
            if inner.at_once >= Some(level) {
                inner.safe[level as usize] = end;
            }
        }
        Ok(Position(end))
    }

    fn wait(&self, at: Position, level: Durability) -> Result<(), FlushError> {
        let mut inner = self.wal.inner.lock();
        if inner.is_holding {
            inner.waiting += 1;
            self.wal.moved.notify_all();
            self.wal.moved.wait_while(&mut inner, |inner| inner.is_holding);
            inner.waiting -= 1;
        }
        inner.reach(at, level)
    }

    fn reached(&self, at: Position, level: Durability) -> bool {
        let inner = self.wal.inner.lock();
        (!inner.is_holding || at <= inner.released) && inner.safe[level as usize] >= at.0
    }

    fn when(&self, at: Position, level: Durability, then: Then) {
        let result = {
            let mut inner = self.wal.inner.lock();
            if inner.is_holding {
                return inner.held.push((at, level, then));
            }
            inner.reach(at, level)
        };
        then(result);
    }

    fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        self.wal.inner.lock().reads += 1;
        let mut left = bytes_max;
        let mut out = Vec::new();
        for entry in self.between(from, until) {
            if !out.is_empty() && entry.payload.len() > left {
                break;
            }
            left = left.saturating_sub(entry.payload.len());
            out.push(entry);
        }
        if from < until && out.first().is_none_or(|entry| entry.base_offset > from) {
            return Err(ReadError::missing(self.stream, from));
        }
        Ok(out)
    }

    fn headers(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError> {
        Ok(self.between(from, until).iter().take(entries_max).map(EntryHeader::from).collect())
    }

    fn first_at_time(
        &self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError> {
        let entries = self.between(from, until);
        Ok(entries.iter().find(|e| e.max_timestamp >= timestamp).map(|e| e.base_offset))
    }

    fn max_time(&self, from: Offset, until: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        let mut best: Option<(Offset, i64)> = None;
        for entry in self.between(from, until) {
            if best.is_none_or(|(_, timestamp)| entry.max_timestamp > timestamp) {
                best = Some((entry.base_offset, entry.max_timestamp));
            }
        }
        Ok(best)
    }

    fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)> {
        let entries = self.between(from, until);
        let last = entries.iter().rev().find(|entry| entry.epoch <= epoch);
        last.map(|entry| (entry.epoch, entry.range().end))
    }

    fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError> {
        Ok(self.between(from, until).iter().map(|entry| entry.payload.len() as u64).sum())
    }

    fn copies(&self, offset: Offset) -> Vec<CopyInfo> {
        let form = |entry: StoredEntry| CopyInfo {
            engine: "memory",
            state: CopyState::Read,
            generation: 0,
            place: String::new(),
            bytes: 0..entry.payload.len() as u64,
            range: entry.range(),
            checksum: None,
            readers: 0,
        };
        self.between(offset, offset.plus(1)).into_iter().map(form).collect()
    }

    fn trim(&self, before: Offset) {
        let mut inner = self.wal.inner.lock();
        if let Some(entries) = inner.logs.get_mut(&self.log) {
            entries.retain(|stored| stored.entry.range().end > before);
        }
    }

    fn discard(&self) {
        self.wal.inner.lock().logs.remove(&self.log);
    }
}
