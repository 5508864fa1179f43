//! Rebuilds stream records from the logs found in the bucket, after the metadata was lost. This
//! module derives segments from logs. The caller supplies the streams and their settings.

use std::collections::BTreeSet;

use bytes::Bytes;
use thetis_meta::{Component, Key, MetaError, MetaStore, Write, write_all};
use thetis_types::{ColdSort, Epoch, Head, Home, Offset, OffsetRange, Profile, StreamId};
use thetis_wal::LogId;
use thetis_wal::object::rebuild::SurveyedLog;

use crate::record::{Earlier, Origin, SEGMENTS_MAX, Segment, StreamRecord};
use crate::store::StreamSpec;
use crate::tables::{NEXT_ID, OPENINGS, OWN, stream_key, view_key};

/// Ids that are left out when metadata may lack the last reservations.
const IDS_SKIPPED: u64 = 1_000;

/// If this metadata record names an internal stream, returns that stream and the settings to
/// rebuild it with.
#[must_use]
pub fn own_stream(key: &Key, value: &Bytes, profile: Profile) -> Option<(StreamId, StreamSpec)> {
    let id = OWN.decode(value).ok()?;
    let Component::Word(name) = key.components().pop()? else { return None };
    Some((id, StreamSpec { profile, label: format!("own/{name}"), ..StreamSpec::default() }))
}

/// The metadata record that names `view` as the view of `part`. Its key is under the prefix
/// `shard`.
#[must_use]
pub fn view_record(shard: Key, part: StreamId, view: StreamId) -> (Key, Bytes) {
    (view_key(shard, part), OWN.encode(&view))
}

/// Raises the counter of ids of the store under `scope`, whose metadata may lack the last reservations. No node may run.
///
/// # Errors
/// Metadata failed; call again.
pub fn skip_ids(meta: &dyn MetaStore, scope: Key) -> Result<(), MetaError> {
    let key = scope.word("store").word("next-stream");
    // It may lack even the first reservation.
    let next =
        if meta.get(&key)?.is_none() { Some(1) } else { NEXT_ID.get_if_readable(meta, &key)? };
    let Some(next) = next.map(|it| it.saturating_add(IDS_SKIPPED)) else { return Ok(()) };
    write_all(meta, vec![NEXT_ID.put(key, &next)])
}

/// A stream whose metadata record is lost.
#[derive(Clone, Debug)]
pub struct LostStream {
    /// Its number.
    pub id: StreamId,
    /// The settings to rebuild it with.
    pub spec: StreamSpec,
    /// Its surviving logs, in any order.
    pub logs: Vec<SurveyedLog>,
    /// None if it is the first part of its stream.
    origin: Option<Origin>,
    /// What is known of the parts before it.
    before: Before,
    /// Offsets below are known to be trimmed.
    trim: Offset,
}

#[derive(Clone, Debug, Default)]
struct Before {
    /// Where the earlier parts ended, or the trim offset if that is larger.
    head: Head,
    gaps: Vec<OffsetRange>,
    is_trimmed: bool,
}

impl LostStream {
    /// A stream, or a part of one, of which only `logs` have survived.
    #[must_use]
    pub fn new(id: StreamId, spec: StreamSpec, logs: Vec<SurveyedLog>) -> LostStream {
        LostStream { id, spec, logs, origin: None, before: Before::default(), trim: Offset(0) }
    }

    /// Marks the stream as trimmed up to the end of `start`. The stream then ends at that offset or
    /// later, even if no object has those records.
    #[must_use]
    pub fn trimmed_to(mut self, start: Head) -> LostStream {
        self.before.head = start;
        self.cut(start.end);
        self
    }

    fn cut(&mut self, trim: Offset) {
        self.trim = self.trim.max(trim);
        self.logs.retain(|log| log.head.end > trim);
        self.logs.iter_mut().for_each(|log| begin_at(log, trim));
    }

    /// Marks this as a part of `stream`.
    #[must_use]
    pub fn part_of(self, stream: StreamId) -> LostStream {
        let origin = (stream != self.id).then(|| Origin { stream, earlier: Vec::new() });
        LostStream { origin, ..self }
    }

    /// Marks this as the part that began with the metadata record `first`. `earlier` has the parts
    /// that `first` lists, in the same order. Also returns the earlier parts that this part still
    /// needs; it may have drained or trimmed the others since.
    #[must_use]
    pub fn continuing(
        mut self,
        first: &StreamRecord,
        earlier: Vec<LostStream>,
    ) -> (LostStream, Vec<LostStream>) {
        let stream = first.origin.as_ref().map_or(self.id, |origin| origin.stream);
        let began = first.checkpoint.end;
        self.cut(first.trim);
        let reached = earlier.iter().map(|it| it.left().0.end).max().unwrap_or_default();
        for log in self.logs.iter_mut().filter(|log| held_from(log) >= began) {
            begin_at(log, reached.min(began));
        }
        // A copy of earlier parts that does not connect to the following records was never
        // finished.
        let reach = |from: Offset, log: &SurveyedLog| {
            if log.head.end >= from { from.min(log.start) } else { from }
        };
        let own_from = self.in_order().iter().rev().fold(began, reach);
        self.logs.retain(|log| log.head.end >= own_from);
        let is_cut = self.in_order().first().is_some_and(|log| log.is_trimmed && log.start > began);
        if self.trim <= began {
            self.before.head = first.checkpoint;
        }
        self.before.is_trimmed =
            first.trim > Offset(0) || earlier.iter().any(LostStream::was_trimmed);
        let (mut named, mut needed) = (Vec::new(), Vec::new());
        for (Earlier { part, range }, mut lost) in first.earlier().zip(earlier).filter(|_| !is_cut)
        {
            let (left, gaps) = lost.left();
            let start = range.start.max(left.start).max(self.trim);
            let end = range.end.min(left.end).min(own_from);
            if start < end {
                named.push(Earlier { part, range: OffsetRange::new(start, end) });
                let gaps = gaps.into_iter().filter(|gap| start < gap.end && gap.start < end);
                let within =
                    |gap: OffsetRange| OffsetRange::new(gap.start.max(start), gap.end.min(end));
                self.before.gaps.extend(gaps.map(within));
                lost.cut(start);
                needed.push(lost.part_of(stream));
            }
        }
        self.origin = Some(Origin { stream, earlier: named });
        (self, needed)
    }

    /// Whether its first records were trimmed, rather than lost.
    #[must_use]
    pub fn was_trimmed(&self) -> bool {
        self.before.is_trimmed || self.logs.iter().any(|log| log.is_trimmed)
    }

    /// The offset below which all records are known to be trimmed.
    #[must_use]
    pub fn trim(&self) -> Offset {
        self.trim
    }

    /// The recovered offset range, and the gaps of lost offsets within it. Reading a gap is an
    /// error.
    #[must_use]
    pub fn left(&self) -> (OffsetRange, Vec<OffsetRange>) {
        let logs = self.in_order();
        let earlier = self.origin.iter().flat_map(|origin| &origin.earlier).map(|it| it.range);
        let own =
            logs.iter().map(|log| OffsetRange::new(log.start.min(log.head.end), log.head.end));
        let none = logs.is_empty().then_some(OffsetRange::at(self.before.head.end, 0));
        let ranges: Vec<OffsetRange> = earlier.chain(own).chain(none).collect();
        let mut gaps = self.before.gaps.clone();
        gaps.extend(logs.iter().flat_map(|log| &log.gaps));
        for (range, next) in ranges.iter().zip(&ranges[1..]) {
            if range.end < next.start {
                gaps.push(OffsetRange::new(range.end, next.start));
            }
        }
        gaps.cold_sort_by_key(|gap| gap.start);
        (OffsetRange::new(ranges[0].start, ranges[ranges.len() - 1].end), gaps)
    }

    /// The logs to keep, in offset order. Other logs must be filtered out, because shared objects
    /// still contain slices of logs that were replaced or fully trimmed.
    #[must_use]
    pub fn in_order(&self) -> Vec<SurveyedLog> {
        let mut logs: Vec<SurveyedLog> = self.living().into_iter().cloned().collect();
        logs.cold_sort_by_key(|log| (held_from(log), log.head.end));
        let mut end = Offset(0);
        for log in &mut logs {
            begin_at(log, end.min(held_from(log)));
            end = log.head.end;
        }
        let last = logs.last().map(|last| last.log);
        logs.retain(|log| log.start < log.head.end || Some(log.log) == last);
        let surplus = logs.len().saturating_sub(SEGMENTS_MAX - 1);
        logs.split_off(surplus)
    }

    /// The stream's logs, excluding logs that a later rewrite replaced and logs of unfinished
    /// rewrites.
    fn living(&self) -> Vec<&SurveyedLog> {
        let mut latest_first: Vec<&SurveyedLog> = self.logs.iter().collect();
        // The first log has the number of its stream. If another node created the stream, later logs may have lower ones.
        latest_first.cold_sort_by_key(|log| std::cmp::Reverse((log.log.0 != self.id.0, log.log)));
        let mut living: Vec<&SurveyedLog> = Vec::new();
        for (place, log) in latest_first.iter().enumerate() {
            let overlaps = |other: &SurveyedLog| {
                held_from(log) < other.head.end && held_from(other) < log.head.end
            };
            let is_unfinished =
                |older: &&SurveyedLog| overlaps(older) && older.head.end > log.head.end;
            let is_replaced = living.iter().any(|later| overlaps(later));
            if !is_replaced && !latest_first[place + 1..].iter().any(is_unfinished) {
                living.push(log);
            }
        }
        living
    }

    /// The rebuilt metadata record. The surviving logs become sealed segments, and `log` is the
    /// open one.
    fn record(&self, log: LogId) -> StreamRecord {
        let (left, _) = self.left();
        let mut head = self.before.head;
        let mut segments = Vec::new();
        for found in self.in_order() {
            let segment = Segment {
                log: found.log,
                home: Home::Object,
                start: found.start,
                bytes: head.bytes,
            };
            if found.start < found.head.end {
                segments.push(segment);
            }
            head = Head { bytes: head.bytes.saturating_add(found.head.bytes), ..found.head };
        }
        let home = self.spec.profile.home();
        segments.push(Segment { log, home, start: left.end, bytes: head.bytes });
        StreamRecord {
            trim: left.start,
            checkpoint: head,
            in_objects: true,
            segments,
            origin: self.origin.clone(),
            ..self.spec.first_record(self.id)
        }
    }
}

/// The first offset that `log` certainly had. If its first object is lost, its true start is
/// unknown.
fn held_from(log: &SurveyedLog) -> Offset {
    let gap = log.gaps.first().filter(|gap| gap.start <= log.start);
    gap.map_or(log.start, |gap| Offset(gap.end.0.saturating_sub(1)))
}

/// Removes the offsets below `start` from `log`.
fn begin_at(log: &mut SurveyedLog, start: Offset) {
    log.start = log.start.max(start);
    log.gaps.retain(|gap| gap.end > start);
    log.gaps.iter_mut().for_each(|gap| gap.start = gap.start.max(start));
}

/// Writes the records of `streams` into `meta`, which must have no stream records yet. Sets the
/// counters so that no epoch or id is reused. The counters exceed the values in `streams`, in the
/// `known` logs and in `meta`.
///
/// # Errors
/// The write failed and may be partial. Start again with another metadata store.
pub fn rebuild(
    streams: &[LostStream],
    known: &BTreeSet<LogId>,
    meta: &dyn MetaStore,
) -> Result<(), MetaError> {
    let logs = known.last().map_or(0, |log| log.0);
    let ids = streams.iter().map(|stream| stream.id.0).max().unwrap_or_default();
    let reserved = NEXT_ID.get_if_readable(meta, &NEXT_ID.key())?;
    let used = reserved.map_or(0, |it| it.saturating_add(IDS_SKIPPED));
    let mut next = used.max(logs.max(ids) + 1);
    let mut epoch = Epoch(0);
    let mut writes = Vec::new();
    for stream in streams {
        let record = stream.record(LogId(next));
        next += 1;
        epoch = epoch.max(record.checkpoint.epoch);
        writes.push(Write::put(stream_key(stream.id), record.encode()));
    }
    let opened = epoch.0.saturating_add(1);
    writes.push(OPENINGS.put(OPENINGS.key(), &opened));
    writes.push(NEXT_ID.put(NEXT_ID.key(), &next));
    write_all(meta, writes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_skipped_although_no_reservation_is_known() {
        let clock = std::sync::Arc::new(thetis_types::clock::ManualClock::default());
        let meta = thetis_meta::MemoryStore::new(clock);
        skip_ids(&meta, Key::root()).unwrap();
        assert_eq!(NEXT_ID.get_if_readable(&meta, &NEXT_ID.key()).unwrap(), Some(1 + IDS_SKIPPED));
    }

    /// Ranges of the logs that a stream goes on with, of those found: number, start and end.
    fn living(found: &[(u64, u64, u64)]) -> Vec<u64> {
        living_of(StreamId(1), found)
    }

    fn living_of(id: StreamId, found: &[(u64, u64, u64)]) -> Vec<u64> {
        let log = |(log, start, end): &(u64, u64, u64)| SurveyedLog {
            log: LogId(*log),
            stream: id,
            start: Offset(*start),
            is_trimmed: false,
            head: Head { end: Offset(*end), ..Head::default() },
            gaps: Vec::new(),
        };
        let logs = found.iter().map(log).collect();
        let stream = LostStream::new(id, StreamSpec::default(), logs);
        stream.in_order().iter().map(|log| log.log.0).collect()
    }

    #[test]
    fn a_log_that_was_written_anew_takes_the_place_of_others_once_it_is_whole() {
        let old = [(1, 0, 60), (4, 60, 100), (7, 100, 120)];
        assert_eq!(living(&old), [1, 4, 7]);
        assert_eq!(living(&[&old[..], &[(8, 0, 100)]].concat()), [8, 7]);
        assert_eq!(living(&[&old[..], &[(8, 0, 70)]].concat()), [1, 4, 7], "it never got so far");
        assert_eq!(living(&[(8, 0, 100), (7, 100, 300), (9, 300, 310), (10, 0, 300)]), [10, 9]);
    }

    #[test]
    fn a_moved_stream_goes_on_with_what_is_left_of_its_parts() {
        let part = |id, logs: &[(u64, u64)]| {
            let log = |(number, (start, end)): (u64, &(u64, u64))| SurveyedLog {
                log: LogId(number),
                stream: StreamId(id),
                start: Offset(*start),
                is_trimmed: false,
                head: Head { end: Offset(*end), ..Head::default() },
                gaps: Vec::new(),
            };
            LostStream::new(
                StreamId(id),
                StreamSpec::default(),
                (id..).zip(logs).map(log).collect(),
            )
        };
        // It began at 9, trimmed at 5, behind the parts 1 up to 6 and 2^40 up to 9.
        let first = Bytes::from_static(include_bytes!("../golden/stream-record-v4.bin"));
        let first = StreamRecord::decode(&first).unwrap();
        let rebuilt = |own, second| {
            let earlier = vec![part(1, &[(0, 6)]), part(1 << 40, second)];
            let (stream, needed) = part(2 << 40, own).continuing(&first, earlier);
            let record = stream.record(LogId(99));
            assert_eq!(StreamRecord::decode(&record.encode()), Ok(record));
            let (range, gaps) = stream.left();
            format!("{range} {gaps:?} {}", needed.len())
        };
        assert_eq!(rebuilt(&[(9, 12)], &[(6, 9)]), "[o5, o12) [] 2");
        assert_eq!(rebuilt(&[], &[(6, 8)]), "[o5, o9) [[o8, o9)] 2");
        assert_eq!(rebuilt(&[(9, 12), (5, 9)], &[]), "[o5, o12) [] 0", "it was drained");
        assert_eq!(
            rebuilt(&[(9, 12), (5, 7)], &[(6, 9)]),
            "[o5, o12) [] 2",
            "a drain was under way"
        );
    }

    #[test]
    fn the_first_log_is_the_oldest_whatever_its_number() {
        let unfinished = [(2000, 0, 60), (4, 60, 100), (8, 0, 70)];
        assert_eq!(living_of(StreamId(2000), &unfinished), [2000, 4]);
    }
}
