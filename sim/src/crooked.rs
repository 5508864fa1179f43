//! An engine that keeps its contract, unless a fault is planted: what an engine with that fault would do
//! is done here, so that the engines themselves stay free of it.

use std::sync::Arc;

use thetis_types::measure::Samples;
use thetis_types::{Durability, Epoch, Fault, Offset, StoredEntry, StreamId, planted};
use thetis_wal::{
    Append, AppendError, Bill, Candidate, CopyInfo, EntryHeader, FlushError, Log, LogId, Position,
    ReadError, Reclaimed, RecoveredLog, Then, Wal,
};

use crate::chance::{once_in, strikes};

/// A WAL engine with planted faults.
pub(crate) struct Crooked(pub(crate) Arc<dyn Wal>);

struct CrookedLog(Arc<dyn Log>);

impl Wal for Crooked {
    fn recovered(&self) -> Vec<RecoveredLog> {
        let mut found = self.0.recovered();
        if planted("engine: recovery misses a log") {
            found.pop();
        }
        found
    }

    fn last_log(&self) -> Option<LogId> {
        self.0.last_log()
    }

    fn may_have(&self, log: LogId) -> bool {
        self.0.may_have(log)
    }

    fn log(&self, log: LogId, stream: StreamId) -> Arc<dyn Log> {
        Arc::new(CrookedLog(self.0.log(log, stream)))
    }

    fn keep_pace(&self, level: Durability) -> Result<(), AppendError> {
        self.0.keep_pace(level)
    }

    fn reclaim(&self) -> Result<Reclaimed, AppendError> {
        self.0.reclaim()
    }

    fn candidates(&self, candidates_max: usize) -> Result<Vec<Candidate>, AppendError> {
        self.0.candidates(candidates_max)
    }

    fn bill(&self, log: LogId) -> Result<Bill, ReadError> {
        self.0.bill(log)
    }

    fn measure(&self, into: &mut Samples) {
        self.0.measure(into);
    }

    fn fault(&self) -> Option<Fault> {
        self.0.fault()
    }

    fn close(&self) -> Result<(), FlushError> {
        self.0.close()
    }
}

fn waits() -> bool {
    !planted("engine: nobody waits for a flush")
}

impl Log for CrookedLog {
    fn append(&self, entries: &[Append<'_>]) -> Result<Position, AppendError> {
        if planted("engine: an append trims what was before it") && once_in(100) {
            self.0.trim(entries[0].base_offset);
        }
        let taken = self.0.append(entries)?;
        match strikes("engine: an append is taken and refused") {
            true => Err(AppendError::Full { detail: "planted".into() }),
            false => Ok(taken),
        }
    }

    fn wait(&self, at: Position, level: Durability) -> Result<(), FlushError> {
        let safe = if waits() { self.0.wait(at, level) } else { Ok(()) };
        if planted("engine: a failed flush is told as done") { Ok(()) } else { safe }
    }

    fn reached(&self, at: Position, level: Durability) -> bool {
        self.0.reached(at, level) || !waits()
    }

    fn when(&self, at: Position, level: Durability, then: Then) {
        if waits() { self.0.when(at, level, then) } else { then(Ok(())) }
    }

    fn read(
        &self,
        from: Offset,
        until: Offset,
        bytes_max: usize,
    ) -> Result<Vec<StoredEntry>, ReadError> {
        let sees_all = planted("engine: a read gives what is not committed");
        let mut read =
            self.0.read(from, if sees_all { Offset(u64::MAX) } else { until }, bytes_max)?;
        if read.len() > 2 && strikes("engine: a read leaves out an entry") {
            read.remove(1);
        }
        if strikes("engine: a read gives an entry twice") {
            read.push(read[0].clone());
        }
        if strikes("engine: a read gives another's bytes") {
            read[0].payload = read[read.len() - 1].payload.slice(1..);
        }
        if strikes("engine: a read ends in silence") {
            read.clear();
        }
        Ok(read)
    }

    fn headers(
        &self,
        from: Offset,
        until: Offset,
        entries_max: usize,
    ) -> Result<Vec<EntryHeader>, ReadError> {
        self.0.headers(from, until, entries_max)
    }

    fn first_at_time(
        &self,
        from: Offset,
        until: Offset,
        timestamp: i64,
    ) -> Result<Option<Offset>, ReadError> {
        self.0.first_at_time(from, until, timestamp)
    }

    fn max_time(&self, from: Offset, until: Offset) -> Result<Option<(Offset, i64)>, ReadError> {
        self.0.max_time(from, until)
    }

    fn epoch_end(&self, epoch: Epoch, from: Offset, until: Offset) -> Option<(Epoch, Offset)> {
        self.0.epoch_end(epoch, from, until)
    }

    fn bytes_between(&self, from: Offset, until: Offset) -> Result<u64, ReadError> {
        self.0.bytes_between(from, until)
    }

    fn copies(&self, offset: Offset) -> Vec<CopyInfo> {
        self.0.copies(offset)
    }

    fn trim(&self, before: Offset) {
        let more = if planted("engine: a trim takes more than it was told") { 5 } else { 0 };
        self.0.trim(before.plus(more));
        if planted("engine: a trim discards the log") {
            self.0.discard();
        }
    }

    fn discard(&self) {
        self.0.discard();
    }
}
