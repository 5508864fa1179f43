//! Batches the appends of all logs into objects, in order, and decides when the next object is due.
//! Pure functions; `writer` creates the objects.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use thetis_types::{StoredEntry, StreamId};

use crate::{LogId, Position};

/// The approximate overhead of an entry: in an object, and in memory.
const FRAME_BYTES: u64 = 16;
const HELD_BYTES: u64 = 160;

/// Maximum slices in one object. Its metadata record lists them all, and must fit within the size
/// limit of a value.
pub(crate) const SLICES_MAX: usize = thetis_meta::VALUE_BYTES_MAX / 32;

/// The linger for a writer that appears to be alone. It is not zero, because the rest of the
/// writer's request may still arrive.
const LONE_LINGER: Duration = Duration::from_millis(1);
/// A linger longer than this is meant to save requests, so it is never shortened.
const ADAPTED_LINGER_MAX: Duration = Duration::from_millis(250);
/// Above this rate, a single log that pipelines its appends gets the full linger.
const LONE_BYTES_PER_MILLISECOND_MAX: u128 = 1 << 10;

/// The conditions under which an object is due.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Due {
    /// How long the first entry waits for more appends.
    pub(crate) linger: Duration,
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
    bytes: u64,
    appends: usize,
    since: Duration,
    /// Its first append arrived while an earlier object was still being uploaded.
    began_during_upload: bool,
}

impl Gather {
    fn only_log(&self) -> Option<LogId> {
        self.slices.keys().next().copied().filter(|_| self.slices.len() == 1)
    }
}

/// Statistics of the last object, for estimating the load.
#[derive(Debug)]
struct Last {
    only_log: Option<LogId>,
    bytes: u64,
    appends: usize,
    since: Duration,
    made: Duration,
}

/// All appends that wait for an object.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// The object that accepts further appends.
    open: Gather,
    /// The full objects, which are due at once. Oldest first.
    full: VecDeque<Gather>,
    end: Position,
    last: Option<Last>,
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
        let is_over = self.open.bytes + bytes > due.bytes;
        if is_over || (!is_new && !goes_on) || (is_new && self.open.slices.len() >= SLICES_MAX) {
            self.close();
        }
        let held = held_bytes(&slice.entries);
        let open = &mut self.open;
        if open.slices.is_empty() {
            open.since = now;
            open.began_during_upload = due.is_uploading;
        }
        match open.slices.get_mut(&log) {
            Some(gathered) => gathered.entries.extend(slice.entries),
            None => drop(open.slices.insert(log, slice)),
        }
        self.end = Position(self.end.0 + 1);
        open.last = self.end;
        open.held_bytes += held;
        open.bytes += bytes;
        open.appends += 1;
        if open.bytes >= due.bytes {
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
        if self.open.bytes >= due.bytes {
            self.close();
        }
        if let Some(full) = self.full.pop_front() {
            return self.make(full, now);
        }
        if self.open.slices.is_empty() {
            return Next::Idle;
        }
        let linger = if self.is_lone(due, now) { due.linger.min(LONE_LINGER) } else { due.linger };
        let left = linger.saturating_sub(now.saturating_sub(self.open.since));
        if at_once || left.is_zero() {
            let open = std::mem::take(&mut self.open);
            return self.make(open, now);
        }
        Next::In(left)
    }

    /// Whether lingering is unlikely to add appends to the open object. That is so if nothing
    /// arrived for a whole linger before the object's first append, if a single log writes slowly,
    /// or if appends arrive strictly one at a time. In the last case the appends may go to
    /// different logs, as with a producer that uses keys.
    fn is_lone(&self, due: Due, now: Duration) -> bool {
        if due.is_uploading || due.linger > ADAPTED_LINGER_MAX {
            return false;
        }
        let (open, Some(last)) = (&self.open, &self.last) else { return true };
        let was_quiet = open.since.saturating_sub(last.made) >= due.linger;
        let is_alone = last.only_log.is_some() && last.only_log == open.only_log();
        let takes_turns =
            last.appends == 1 && open.appends == 1 && (is_alone || !open.began_during_upload);
        let bytes_max = LONE_BYTES_PER_MILLISECOND_MAX * now.saturating_sub(last.since).as_millis();
        let is_slow = u128::from(last.bytes + open.bytes) <= bytes_max;
        was_quiet || takes_turns || (is_alone && is_slow)
    }

    fn make(&mut self, gather: Gather, now: Duration) -> Next {
        let Gather { bytes, appends, since, .. } = gather;
        self.last = Some(Last { only_log: gather.only_log(), bytes, appends, since, made: now });
        Next::Make(gather)
    }
}

#[cfg(test)]
mod tests;
