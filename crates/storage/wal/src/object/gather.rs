//! What waits to become objects: appends of all logs, in order, and when the next object is due.
//! Plain functions over plain values; who makes the objects is the writer's affair.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use thetis_types::{StoredEntry, StreamId};

use crate::{LogId, Position};

/// What an entry takes besides its payload, about: in an object, and in memory.
const FRAME_BYTES: u64 = 16;
const HELD_BYTES: u64 = 160;

/// Logs with a slice in one object: its record in metadata names them all, in half of what a value may
/// have.
pub(crate) const SLICES_MAX: usize = thetis_meta::VALUE_BYTES_MAX / 32;

/// How long a writer waits for others that have not come lately: the rest of its request may still arrive.
const LONE_LINGER: Duration = Duration::from_millis(1);
/// A longer linger than this is there to save requests, and is never cut short.
const ADAPTED_LINGER_MAX: Duration = Duration::from_millis(250);
/// From this rate on, a log that appends again before its last append is committed lingers like many.
const LONE_BYTES_PER_MILLISECOND_MAX: u128 = 1 << 10;

/// When an object is made.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Due {
    /// How long the first entry waits for others.
    pub(crate) linger: Duration,
    /// Bytes that end the wait.
    pub(crate) bytes: u64,
    /// Whether an earlier object is not committed yet.
    pub(crate) is_uploading: bool,
}

/// The entries of one log in one object, right after one another.
#[derive(Debug)]
pub(crate) struct Gathered {
    pub(crate) stream: StreamId,
    pub(crate) entries: Vec<StoredEntry>,
    /// Bytes ever committed to the stream before the first entry.
    pub(crate) bytes_before: u64,
}

/// What entries take in memory, about.
pub(crate) fn held_bytes(entries: &[StoredEntry]) -> u64 {
    entries.iter().map(|entry| entry.payload.len() as u64 + HELD_BYTES).sum()
}

/// One object to be.
#[derive(Debug, Default)]
pub(crate) struct Gather {
    pub(crate) slices: BTreeMap<LogId, Gathered>,
    /// What its entries take in memory.
    pub(crate) held_bytes: u64,
    /// Where it ends among all appends.
    pub(crate) last: Position,
    /// It did not wait for its linger.
    pub(crate) is_full: bool,
    bytes: u64,
    appends: usize,
    since: Duration,
    /// Its first append did not wait for the object before it.
    began_during_upload: bool,
}

impl Gather {
    fn only_log(&self) -> Option<LogId> {
        self.slices.keys().next().copied().filter(|_| self.slices.len() == 1)
    }
}

/// What the last object says about the load.
#[derive(Debug)]
struct Last {
    only_log: Option<LogId>,
    bytes: u64,
    appends: usize,
    since: Duration,
    made: Duration,
}

/// All that waits.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    /// Takes more.
    open: Gather,
    /// Due, oldest first.
    full: VecDeque<Gather>,
    end: Position,
    last: Option<Last>,
}

/// What to do next.
#[derive(Debug)]
pub(crate) enum Next {
    /// Make this object.
    Make(Gather),
    /// Nothing is due before so much time has passed.
    In(Duration),
    /// Nothing waits.
    Idle,
}

impl Waiting {
    /// After the last append.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    /// Whether nothing waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.full.is_empty() && self.open.slices.is_empty()
    }

    /// Objects that are due whatever the time.
    pub(crate) fn full(&self) -> usize {
        self.full.len()
    }

    /// Takes an append of one log; `slice` is not empty. `goes_on`: it begins where the log ended.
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
        // What is larger than an object is one of its own; a slice has no gaps.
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

    /// The next object that is due at `now`; with `at_once`, whatever waits is.
    pub(crate) fn next(&mut self, due: Due, now: Duration, at_once: bool) -> Next {
        // The size of objects falls with the load.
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

    /// Whether waiting would bring nobody else into the open object: nothing came for a whole linger before it, or one log
    /// writes by itself and slowly, or appends come one after the other. A producer with keys sends those to different logs.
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
