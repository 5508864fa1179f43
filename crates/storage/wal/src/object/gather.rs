//! Batches the appends of all logs into objects, in order, and decides when the next object is due.
//! Pure functions; `writer` creates the objects.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use thetis_types::{StoredEntry, StreamId};

use super::pace::{Arrivals, Pace};
use crate::{LogId, Position};

/// The approximate overhead of an entry: in an object, and in memory.
const FRAME_BYTES: u64 = 16;
const HELD_BYTES: u64 = 160;

/// Maximum slices in one object. Its metadata record lists them all, and must fit within the size
/// limit of a value.
pub(crate) const SLICES_MAX: usize = thetis_meta::VALUE_BYTES_MAX / 32;

/// An object that need not linger still waits this long after an append, for the rest of its request.
const QUIET: Duration = Duration::from_millis(1);

/// An object is small below this fraction of the size that ends its wait.
const SMALL_DIVISOR: u64 = 4;

/// The conditions under which an object is due.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Due {
    /// How long the first entry waits for more appends.
    pub(crate) linger: Duration,
    /// How long it waits at most, while the object is small and appends keep arriving.
    pub(crate) linger_max: Duration,
    /// The size that ends the wait early.
    pub(crate) bytes: u64,
    /// Whether an earlier object is not committed yet.
    pub(crate) is_uploading: bool,
}

/// Consecutive entries of one log in one object.
#[derive(Debug)]
pub(crate) struct Gathered {
    pub(crate) stream: StreamId,
    pub(crate) entries: Vec<StoredEntry>,
    /// Bytes ever committed to the stream before the first entry.
    pub(crate) bytes_before: u64,
}

/// The approximate memory size of `entries`.
pub(crate) fn held_bytes(entries: &[StoredEntry]) -> u64 {
    entries.iter().map(|entry| entry.payload.len() as u64 + HELD_BYTES).sum()
}

/// The appends gathered for one object.
#[derive(Debug, Default)]
pub(crate) struct Gather {
    pub(crate) slices: BTreeMap<LogId, Gathered>,
    /// The memory size of its entries.
    pub(crate) held_bytes: u64,
    /// The position of its last append.
    pub(crate) last: Position,
    /// The object was closed before its linger ended.
    pub(crate) is_full: bool,
    arrivals: Arrivals,
}

/// All appends that wait for an object.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// The object that accepts further appends.
    open: Gather,
    /// The full objects, which are due at once. Oldest first.
    full: VecDeque<Gather>,
    end: Position,
    pace: Pace,
}

/// What to do next.
#[derive(Debug)]
pub(crate) enum Next {
    /// Make this object.
    Make(Gather),
    /// Nothing is due until this much time has passed.
    In(Duration),
    /// Nothing waits.
    Idle,
}

impl Waiting {
    /// The position after the last append.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    /// Whether nothing waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.full.is_empty() && self.open.slices.is_empty()
    }

    /// The number of full objects, which are due at once.
    pub(crate) fn full(&self) -> usize {
        self.full.len()
    }

    /// Adds a non-empty append of one log. `goes_on` says that the append begins where the log
    /// ended.
    pub(crate) fn add(
        &mut self,
        log: LogId,
        slice: Gathered,
        goes_on: bool,
        due: Due,
        now: Duration,
    ) -> Position {
        let payload = slice.entries.iter().map(|entry| entry.payload.len() as u64).sum::<u64>();
        let bytes = payload + slice.entries.len() as u64 * FRAME_BYTES;
        let is_new = !self.open.slices.contains_key(&log);
        // Start a new object if the append does not fit, would leave a gap in its slice, or would
        // add too many slices. An oversized append gets an object to itself.
        let is_over = self.open.arrivals.bytes + bytes > due.bytes;
        if is_over || (!is_new && !goes_on) || (is_new && self.open.slices.len() >= SLICES_MAX) {
            self.close();
        }
        let held = held_bytes(&slice.entries);
        let open = &mut self.open;
        if open.slices.is_empty() {
            open.arrivals.first_at = now;
            open.arrivals.began_during_upload = due.is_uploading;
        }
        open.arrivals.last_at = now;
        open.arrivals.entries += slice.entries.len();
        match open.slices.get_mut(&log) {
            Some(gathered) => gathered.entries.extend(slice.entries),
            None => drop(open.slices.insert(log, slice)),
        }
        self.end = Position(self.end.0 + 1);
        open.last = self.end;
        open.held_bytes += held;
        open.arrivals.bytes += bytes;
        if open.arrivals.bytes >= due.bytes {
            self.close();
        }
        self.end
    }

    fn close(&mut self) {
        let full = std::mem::take(&mut self.open);
        if !full.slices.is_empty() {
            self.full.push_back(Gather { is_full: true, ..full });
        }
    }

    /// The next object that is due at `now`. With `at_once`, any waiting append is due.
    pub(crate) fn next(&mut self, due: Due, now: Duration, at_once: bool) -> Next {
        // The target size shrinks when the load drops, so the open object may be full now.
        if self.open.arrivals.bytes >= due.bytes {
            self.close();
        }
        if let Some(full) = self.full.pop_front() {
            return self.make(full, due, now);
        }
        if self.open.slices.is_empty() {
            return Next::Idle;
        }
        let left = self.closes_at(due).saturating_sub(now);
        if at_once || left.is_zero() {
            let open = std::mem::take(&mut self.open);
            return self.make(open, due, now);
        }
        Next::In(left)
    }

    /// When the open object is due, unless it fills up before.
    pub(crate) fn closes_at(&self, due: Due) -> Duration {
        let open = &self.open.arrivals;
        let lingered_at = open.first_at.saturating_add(linger_of(open, due));
        match !due.is_uploading && self.pace.may_close(open, due.linger) {
            true => lingered_at.min(open.last_at + QUIET),
            false => lingered_at,
        }
    }

    fn make(&mut self, gather: Gather, due: Due, now: Duration) -> Next {
        self.pace.closed(&gather.arrivals, gather.is_full, due.linger, now);
        Next::Make(gather)
    }
}

/// How long an object waits after its first append. Senders that have stopped may be waiting for it, so only those that go on
/// make it wait longer.
fn linger_of(open: &Arrivals, due: Due) -> Duration {
    let until_pause = open.last_at.saturating_sub(open.first_at) + due.linger / 2;
    match open.bytes < due.bytes / SMALL_DIVISOR {
        true => until_pause.min(due.linger_max).max(due.linger),
        false => due.linger,
    }
}

#[cfg(test)]
mod tests;
