//! Brings an index that was restored from a backup up to date with the objects (docs/design/ownership.md#catching-up).
//! The result is what a recovery would write, except that no log's end goes back, deleted logs stay deleted, and
//! trimmed records stay while they can be restored.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_meta::{Item, KeyRange, MetaStore, delete_under, keyspace, pages, read_under};
use thetis_object::ObjectStore;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::{Head, Offset, StreamId, map_of, set_of};

use super::chain::Chain;
use super::{Survey, SurveyError, Surveyed, survey_logs};
use crate::LogId;
use crate::object::piece::{ObjectId, Piece};
use crate::object::record::{self, GONE_LOGS, GoneLogs, IndexHead, IndexRecord};
use crate::object::trims::{self, Of, Trim};
use crate::object::{Logs, OpenError};

/// Replaces the index in `meta`, which has the logs `known`. Returns where the bucket says that streams are trimmed.
/// Changes no object, and can be repeated after a crash.
pub(crate) fn catch_up(
    objects: &dyn ObjectStore,
    meta: &dyn MetaStore,
    known: &Logs,
    clock: &dyn Clock,
    entropy: &dyn Entropy,
) -> Result<Vec<(StreamId, Head)>, OpenError> {
    let starts = trims::load(objects, Of::Streams, &mut Vec::new()).map_err(SurveyError::from)?;
    let starts = map_of(starts.into_values().map(|it| (it.stream, it.head)));
    let start_of = |stream| starts.get(&stream).map_or(Offset(0), |it| it.end);
    // The starts include trims that can be undone, so the records below them stay, as far as they have no gap.
    let mut survey = survey_logs(Survey::default(), objects, &mut |_, _| {})?;
    for log in survey.logs.values_mut() {
        let trimmed = start_of(log.stream);
        let gaps = log.chain.gaps.iter().filter(|gap| gap.start < trimmed);
        log.start = gaps.map(|gap| gap.end.min(trimmed)).fold(log.start, Offset::max);
    }
    for finding in &survey.damaged {
        tracing::error!(?finding, "an object is damaged, and left out");
    }
    if let Some(object) = other_history(&survey, meta, known)? {
        tracing::error!(
            object = %object.key(),
            "another copy of this store has written other records at the same offsets; its objects are kept but not served"
        );
        return Ok(Vec::new());
    }
    let mut dead = gone_among(meta, survey.logs.keys().copied())?;
    let mut live = BTreeSet::new();
    for (log, state) in known {
        match state.recovered() {
            Some(found) => {
                let is_whole = survey.logs.get(log).is_some_and(|it| it.head.end >= found.head.end);
                let gone =
                    if is_whole { Offset(0) } else { start_of(state.stream).min(found.head.end) };
                survey.keep_end(*log, state.stream, found.start.max(gone), found.head);
                live.insert(*log);
            }
            None => drop(dead.insert(*log)),
        }
    }
    for (log, surveyed) in survey.logs.iter().filter(|(log, _)| dead.contains(log)) {
        let trim = Trim { stream: surveyed.stream, start: Offset(0), head: Head::default() };
        survey.deleted.insert(*log, trim);
    }
    // The stream core deletes the logs that it knows, and would only keep the others.
    live.extend(survey.logs.keys().filter(|log| !survey.is_dead(**log)));
    // Without its run's record, an object that the survey could not read is never taken for a late one.
    for prefix in
        [keyspace::OBJECT_RUNS.key(), keyspace::INDEX_RECORDS.key(), keyspace::OBJECTS.key()]
    {
        delete_under(meta, prefix, |_| true)?;
    }
    survey.write(&live, meta, clock, entropy)?;
    // CRASH: last, because the ends of the logs depend on them until the heads are written.
    delete_under(meta, keyspace::OBJECT_COMMITS.key(), |_| true)?;
    Ok(starts.into_iter().collect())
}

impl Survey {
    /// Makes `log` begin and end no earlier than the metadata says. Records that no object has read as missing.
    fn keep_end(&mut self, log: LogId, stream: StreamId, start: Offset, head: Head) {
        let absent = Surveyed { stream, start, is_trimmed: false, head, chain: Chain::default() };
        let surveyed = self.logs.entry(log).or_insert(absent);
        surveyed.start = surveyed.start.max(start);
        if surveyed.head.end < head.end {
            surveyed.head = head;
        }
    }
}

/// An object that would take the place of committed records, but has others. Then the metadata is not older than the
/// bucket: both have gone on from one state, as after a rollback to a copy.
fn other_history(
    survey: &Survey,
    meta: &dyn MetaStore,
    known: &Logs,
) -> Result<Option<ObjectId>, OpenError> {
    let among = |pieces: &[Arc<Piece>]| {
        pieces.iter().find_map(|own| {
            let chain = &survey.logs.get(&own.log)?.chain.pieces;
            let from = chain.partition_point(|it| it.range.end <= own.range.start);
            let mut same = chain[from..].iter().take_while(|it| it.range.start < own.range.end);
            same.find(|it| contradicts(own, it) || contradicts(it, own)).map(|it| it.object)
        })
    };
    for prefix in [keyspace::INDEX_HEADS.key(), keyspace::INDEX_RECORDS.key()] {
        let is_head = prefix == keyspace::INDEX_HEADS.key();
        for page in pages(meta, KeyRange::under(prefix)) {
            // A record that cannot be read is replaced.
            let pieces_of = |item: &Item| {
                let (first, last) = record::numbers_in(&item.key).ok()?;
                match is_head {
                    true => Some(IndexHead::decode(&item.stored.value, LogId(last)).ok()?.pieces),
                    false => {
                        Some(IndexRecord::decode(&item.stored.value, LogId(first)).ok()?.pieces)
                    }
                }
            };
            if let Some(object) = page?.iter().filter_map(pieces_of).find_map(|it| among(&it)) {
                return Ok(Some(object));
            }
        }
    }
    Ok(known.values().find_map(|state| among(&state.lock().unsaved)))
}

/// Whether `other` covers the newest entry of `one` but has none that new, or ends at the same offset with other bytes.
fn contradicts(one: &Piece, other: &Piece) -> bool {
    let (time, offset) = one.max_time;
    other.range.contains(offset) && other.max_time.0 < time
        || other.range.end == one.range.end && other.head.bytes != one.head.bytes
}

/// Those of `logs` that were deleted so long ago that only a bit is left of them.
fn gone_among(
    meta: &dyn MetaStore,
    logs: impl Iterator<Item = LogId>,
) -> Result<BTreeSet<LogId>, OpenError> {
    let bitmaps = read_under(meta, keyspace::GONE_LOGS.key())?;
    let is_gone = |log: &LogId| {
        let key = record::gone_key(log.0 / GONE_LOGS);
        let has = |item: &Item| GoneLogs::decode(&item.stored.value).is_ok_and(|it| it.has(*log));
        bitmaps.binary_search_by(|item| item.key.cmp(&key)).is_ok_and(|place| has(&bitmaps[place]))
    };
    Ok(set_of(logs.filter(is_gone)))
}
