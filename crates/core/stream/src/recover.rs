//! Recovery when a store opens: combines each stream's record with the logs that the engines found.
//! The rows cited here are those of docs/formats/stream-record.md.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_types::{ColdSort, Head, Home, Offset, StreamId, set_of};
use thetis_wal::{Log, LogId, RecoveredLog};

use crate::context::StoreContext;
use crate::context::log_list::UNCOPIED;
use crate::engines::Engines;
use crate::lane::{Lane, Open, StoredCopies, StoredCopy, Stream, Unfinished, earlier_copies};
use crate::materialize::{Copying, Point, is_copied};
use crate::record::{Lifecycle, Segment, StreamRecord};
use crate::state::StreamState;

/// The logs that engines found, until a stream claims them.
#[derive(Default)]
pub(crate) struct FoundLogs(Vec<FoundIn>);

/// The logs of one engine, sorted. There may be very many, so they are not copied.
struct FoundIn {
    home: Home,
    logs: Vec<RecoveredLog>,
    is_claimed: Vec<bool>,
    /// PERF: streams are opened in order of their numbers, and most logs have their stream's
    /// number. So the next log is usually the one requested.
    next: usize,
}

impl FoundIn {
    fn new(home: Home, mut logs: Vec<RecoveredLog>) -> FoundIn {
        logs.cold_sort_by_key(|found| found.log);
        FoundIn { home, is_claimed: vec![false; logs.len()], logs, next: 0 }
    }

    fn take(&mut self, wanted: LogId) -> Option<RecoveredLog> {
        let is_next = self.logs.get(self.next).is_some_and(|found| found.log == wanted);
        let place = match is_next {
            true => self.next,
            false => self.logs.binary_search_by_key(&wanted, |found| found.log).ok()?,
        };
        self.next = place + 1;
        (!std::mem::replace(&mut self.is_claimed[place], true)).then(|| self.logs[place])
    }
}

impl FoundLogs {
    pub(crate) fn of(engines: &Engines) -> FoundLogs {
        FoundLogs(engines.all().map(|(home, it)| FoundIn::new(home, it.recovered())).collect())
    }

    fn take(&mut self, log: LogId, home: Home) -> Option<RecoveredLog> {
        self.0.iter_mut().find(|found| found.home == home)?.take(log)
    }

    /// What an engine found of a log. Does not claim it.
    pub(crate) fn peek(&self, log: LogId, home: Home) -> Option<RecoveredLog> {
        let logs = &self.0.iter().find(|found| found.home == home)?.logs;
        logs.binary_search_by_key(&log, |found| found.log).ok().map(|place| logs[place])
    }

    /// The found log with the largest number.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.0.iter().filter_map(|found| Some(found.logs.last()?.log)).max()
    }

    /// Every log of every engine.
    pub(crate) fn all(&self) -> impl Iterator<Item = &RecoveredLog> {
        self.0.iter().flat_map(|found| &found.logs)
    }

    /// The number of logs, claimed or not.
    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|found| found.logs.len()).sum()
    }

    /// The logs that no stream claimed (row @E).
    pub(crate) fn unclaimed(self) -> Vec<LogId> {
        let of_one = |found: FoundIn| {
            let logs = found.logs.into_iter().zip(found.is_claimed);
            logs.filter(|(_, is_claimed)| !is_claimed).map(|(found, _)| found.log)
        };
        let logs: BTreeSet<LogId> = set_of(self.0.into_iter().flat_map(of_one));
        logs.into_iter().collect()
    }
}

/// Discards `segments` in every engine that holds them, and returns the logs that were held. A
/// segment also counts as held if an engine that might have it is not configured.
pub(crate) fn discard(
    shared: &StoreContext,
    id: StreamId,
    record: &StreamRecord,
    segments: &[Segment],
    found: &mut FoundLogs,
) -> Vec<LogId> {
    let lacks_object_store = record.in_objects && !shared.engines.has(Home::Object);
    let mut held = Vec::new();
    for segment in segments {
        let mut is_held = lacks_object_store || !shared.engines.has(segment.home);
        for (home, engine) in shared.engines.all() {
            if found.take(segment.log, home).is_some() {
                engine.log(segment.log, id).discard();
                is_held = true;
            }
        }
        held.extend(is_held.then_some(segment.log));
    }
    held
}

/// The bytes of a segment, counted from its copy. The journal's own count is too low if a crash once
/// left the journal behind the copy.
fn bytes_by_copy(log: &dyn Log, own: RecoveredLog, copy: RecoveredLog) -> Option<u64> {
    if !(own.start..own.head.end).contains(&copy.head.end) {
        return None;
    }
    Some(copy.head.bytes.saturating_add(log.bytes_between(copy.head.end, own.head.end).ok()?))
}

/// Makes the trims final whose records the log has lost, as in a forced election. New records would otherwise get hidden offsets.
fn without_lost_hidden<'a>(
    shared: &StoreContext,
    record: &'a StreamRecord,
    open: &Segment,
    own: Option<RecoveredLog>,
    copy: Option<RecoveredLog>,
) -> Cow<'a, StreamRecord> {
    let Some(last) = record.hidden.last() else { return Cow::Borrowed(record) };
    let first = own.iter().chain(&copy).map(|it| it.start).min();
    let has_gap = first > Some(record.trim.max(open.start)) && !record.in_objects;
    match has_gap || head(shared, record, open, own, copy).end < last.before {
        true => Cow::Owned(StreamRecord {
            trim: record.trim.max(last.before),
            hidden: Vec::new(),
            ..record.clone()
        }),
        false => Cow::Borrowed(record),
    }
}

/// Recovers the part `id` from its record and the engines' logs.
pub(crate) fn recover(
    shared: &Arc<StoreContext>,
    id: StreamId,
    record: &StreamRecord,
    found: &mut FoundLogs,
) -> Stream {
    let chain = record.chain(id);
    let (open, sealed) = chain.split_last().expect("a chain has an open segment");
    let misses_objects = record.in_objects && !shared.engines.has(Home::Object);
    shared.misses_object_store.fetch_or(misses_objects, Ordering::Relaxed);
    let own = found.take(open.log, open.home);
    let copy = match open.home {
        Home::Journal | Home::BookKeeper => found.take(open.log, Home::Object),
        Home::Object => None,
    };
    let record = &*without_lost_hidden(shared, record, open, own, copy);
    let mut head = head(shared, record, open, own, copy);
    let log = shared.engines.log(open.home, open.log, id);
    if let Some(bytes) = own.zip(copy).and_then(|(own, copy)| bytes_by_copy(&*log, own, copy)) {
        head.bytes = bytes.saturating_add(open.bytes);
    }
    let start = record.trim.max(open.start);
    let is_behind = own.is_some_and(|own| own.head.end < head.end);
    // After a restart, the journal keeps the copied range until it is trimmed again.
    let gives_back = is_copied(record.profile) && !shared.keeps_copied(id, record.profile);
    let copied = copy.filter(|copy| copy.start <= start && gives_back);
    let dead_below = match copied {
        _ if is_behind => head.end,
        Some(copy) => sound_end(shared, id, copy, own).max(record.trim),
        None => record.trim,
    };
    if dead_below > Offset(0) {
        log.trim(dead_below);
    }
    let stream = record.origin.as_ref().map_or(id, |origin| origin.stream);
    let copies = (record.in_objects || !sealed.is_empty() || stream != id).then(|| {
        let mut copies = StoredCopies::from(open.start);
        copies.held_from = match own {
            Some(own) if !is_behind => own.start.max(dead_below),
            None if !shared.engines.has(open.home) => start.max(dead_below),
            _ => head.end,
        };
        let may_be_copied = open.home.is_journal() && record.in_objects;
        copies.copy = may_be_copied.then(|| {
            let target = shared.engines.log(Home::Object, open.log, id);
            let (held_from, log_end) = match copy {
                Some(copy) => (copy.start, copy.head.end),
                // The range that the journal has reclaimed is in objects, which are unavailable.
                None if !shared.engines.has(Home::Object) => (start, copies.held_from),
                None => (start, start),
            };
            if copy.is_some() {
                // The engine may not have stored the last trim, and must still erase its records.
                target.trim(record.trim.min(log_end));
            }
            let from = log_end.max(start).min(head.end);
            let from = point_at(&*log, head, from);
            let mut copy = Copying::new(open.log, target, held_from, log_end, from);
            copy.acknowledged = record.checkpoint.end.min(head.end);
            copy
        });
        copies.unfinished = unfinished(shared, id, record, found);
        let own = sealed_copies(shared, id, &chain, record, &copies.unfinished, found);
        copies.sealed = earlier_copies(shared, stream, record).into_iter().chain(own).collect();
        copies.follow_unfinished();
        Box::new(copies)
    });
    let epoch = shared.epoch(record.takeovers).max(head.epoch);
    let mut state = StreamState::recovered(record.lifecycle, epoch, record.trim, head);
    state.hidden = record.hidden[..].into();
    let durability = record.durability.unwrap_or(shared.limits.durability);
    Lane::start(stream, id, shared.clone(), Open { state, log, copies }, durability, record.profile)
}

/// Up to where the journal, which has `own`, may give up the records that `copy` has in objects.
fn sound_end(
    shared: &StoreContext,
    id: StreamId,
    copy: RecoveredLog,
    own: Option<RecoveredLog>,
) -> Offset {
    // INVARIANT(COLLECT-SAFE): the journal has the only sound copy of what is damaged in objects.
    let in_objects = shared.engines.log(Home::Object, copy.log, id);
    let damaged = own.and_then(|own| in_objects.awaits_repair(own.start));
    damaged.map_or(copy.head.end, |it| it.min(copy.head.end))
}

/// The position of `offset` in a log that ends at `head`.
fn point_at(log: &dyn Log, head: Head, offset: Offset) -> Point {
    let to_come = match offset < head.end {
        true => log.bytes_between(offset, head.end).unwrap_or(0),
        false => 0,
    };
    Point { offset, bytes: head.bytes.saturating_sub(to_come) }
}

/// Where the stream ends: rows @A, @B, @H and @I of docs/formats/stream-record.md.
fn head(
    shared: &StoreContext,
    record: &StreamRecord,
    open: &Segment,
    own: Option<RecoveredLog>,
    copy: Option<RecoveredLog>,
) -> Head {
    if !shared.engines.has(open.home) {
        return record.checkpoint;
    }
    farthest_head(record, open, own, copy)
}

/// The head that the logs of the `open` segment give.
pub(crate) fn farthest_head(
    record: &StreamRecord,
    open: &Segment,
    own: Option<RecoveredLog>,
    copy: Option<RecoveredLog>,
) -> Head {
    let start = record.trim.max(open.start);
    let heads = [own, copy].into_iter().flatten().map(|found| found.head);
    let farthest = heads.max_by_key(|head| (head.end, head.version));
    let held = farthest.unwrap_or_default();
    // A log counts only its own bytes, so add those of the earlier segments.
    let bytes = held.bytes.saturating_add(open.bytes);
    if farthest.is_some() && held.end >= start {
        return Head { bytes, ..held };
    }
    Head {
        version: held.version.max(record.checkpoint.version),
        epoch: held.epoch.max(record.checkpoint.epoch),
        end: start,
        bytes: bytes.max(record.checkpoint.bytes),
    }
}

/// The sealed segments that are still being copied to objects (row @L). Leaves the found logs
/// unclaimed.
fn unfinished(
    shared: &StoreContext,
    id: StreamId,
    record: &StreamRecord,
    found: &FoundLogs,
) -> Vec<Unfinished> {
    if !record.in_objects || !shared.engines.has(Home::Object) {
        return Vec::new();
    }
    // Read the list lazily: few streams have a sealed segment that is not fully copied.
    let listed = LazyCell::new(|| {
        UNCOPIED.read(&*shared.meta, id).unwrap_or_else(|error| {
            *shared.waits.unresumed.lock() = Some(format!(
                "older records of {id} are not uploaded until the node restarts: {error}"
            ));
            Vec::new()
        })
    });
    let resume = |(segment, next): (&Segment, &Segment)| {
        let own = found.peek(segment.log, segment.home).filter(|_| segment.home.is_journal())?;
        let (start, end) = (segment.start.max(record.trim), next.start.min(own.head.end));
        let copy = found.peek(segment.log, Home::Object);
        let (held_from, log_end) = copy.map_or((start, start), |it| (it.start, it.head.end));
        let from = log_end.max(start);
        if !(own.start..end).contains(&from) || !listed.contains(&segment.log) {
            return None;
        }
        let source = shared.engines.log(segment.home, segment.log, id);
        let target = shared.engines.log(Home::Object, segment.log, id);
        if copy.is_some() {
            // Do not trim the copy past its end: its next entry is copied whole and may start below
            // the trim offset.
            target.trim(record.trim.min(log_end));
        }
        let head = Head { end, bytes: source.bytes_between(from, end).unwrap_or(0), ..own.head };
        let from = Point { offset: from, bytes: 0 };
        let copy = Copying::new(segment.log, target, held_from, log_end, from);
        Some(Unfinished { source, head, copy })
    };
    record.segments.iter().zip(record.segments.iter().skip(1)).filter_map(resume).collect()
}

/// The stored copies of the sealed segments of `chain` that are not fully trimmed. Also trims from
/// the journal the ranges that objects hold.
fn sealed_copies(
    shared: &StoreContext,
    id: StreamId,
    chain: &[Segment],
    record: &StreamRecord,
    unfinished: &[Unfinished],
    found: &mut FoundLogs,
) -> Vec<StoredCopy> {
    let (mut copies, trim) = (Vec::new(), record.trim);
    for (segment, next) in chain.iter().zip(chain.iter().skip(1)) {
        let (start, end) = (segment.start.max(trim), next.start);
        if end <= trim {
            continue;
        }
        let mut add = |home, from: Offset, until: Offset, dead_below: Offset| {
            let log = shared.engines.log(home, segment.log, id);
            if dead_below >= end {
                return log.discard();
            }
            log.trim(dead_below);
            copies.push(StoredCopy::new(home, from.max(dead_below), until.min(end), log));
        };
        let copy = found.take(segment.log, Home::Object);
        let copied =
            copy.filter(|it| it.start <= start && !shared.keeps_copied(id, record.profile));
        let journal = if segment.home.is_journal() { segment.home } else { Home::Journal };
        // A segment in objects has a log in the journal only if its record was rebuilt. Otherwise it
        // got its id from restored metadata while the journal was away, and the log is not its own.
        let is_foreign = journal != segment.home && shared.limits.has_external_metadata;
        let own = if is_foreign { None } else { found.take(segment.log, journal) };
        let copied = copied.map_or(trim, |copy| sound_end(shared, id, copy, own));
        match own {
            Some(own) => add(journal, own.start, own.head.end, copied.max(trim)),
            None if journal == segment.home && !shared.engines.has(journal) => {
                add(journal, start, end, copied.max(trim))
            }
            None => {}
        }
        match copy {
            // `follow_unfinished` maintains this copy.
            _ if unfinished.iter().any(|it| it.copy.id == segment.log) => {}
            Some(copy) => add(Home::Object, copy.start, copy.head.end, trim),
            // The missing object store may hold the segment. Add a placeholder, so that reads
            // report the cause.
            None if record.in_objects && !shared.engines.has(Home::Object) => {
                add(Home::Object, start, end, trim)
            }
            None => {}
        }
    }
    copies
}

/// The segments of `record` that were trimmed whole.
pub(crate) fn trimmed_whole(id: StreamId, record: &StreamRecord) -> Vec<Segment> {
    let chain = record.chain(id);
    let ends = chain.iter().skip(1).map(|next| next.start);
    chain.iter().zip(ends).filter(|(_, end)| *end <= record.trim).map(|(it, _)| *it).collect()
}

/// Whether the record of a deleted stream can be removed, because no engine holds its logs (row
/// @D).
pub(crate) fn is_forgotten(
    shared: &StoreContext,
    id: StreamId,
    record: &StreamRecord,
    found: &mut FoundLogs,
) -> bool {
    assert_eq!(record.lifecycle, Lifecycle::Deleting, "only what is deleted is forgotten");
    discard(shared, id, record, &record.chain(id), found).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_are_found_in_any_order_and_once() {
        let found = |log| RecoveredLog { log: LogId(log), start: Offset(0), head: Head::default() };
        let journal = FoundIn::new(Home::Journal, [9, 2, 5].map(found).into());
        let objects = FoundIn::new(Home::Object, [2].map(found).into());
        let mut logs = FoundLogs(vec![journal, objects]);
        let mut take = |log, home| logs.take(LogId(log), home).map(|found| found.log.0);
        assert_eq!(take(1, Home::Journal), None);
        assert_eq!(take(2, Home::Journal), Some(2));
        assert_eq!(take(2, Home::Object), Some(2));
        assert_eq!(take(3, Home::Journal), None);
        assert_eq!(take(9, Home::Journal), Some(9));
        assert_eq!(take(10, Home::Journal), None);
        assert_eq!(take(5, Home::Object), None);
        assert_eq!(take(2, Home::Journal), None, "once");
        assert_eq!(logs.unclaimed(), [LogId(5)]);
    }
}
