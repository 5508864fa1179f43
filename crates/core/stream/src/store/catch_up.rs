//! Brings stream records that were restored from a backup up to date with the logs that the engines have
//! (docs/design/ownership.md#catching-up). `cover` chooses among the logs.

use std::collections::{BTreeMap, BTreeSet};

use thetis_meta::keyspace::{self, OVERTAKEN, STREAMS};
use thetis_meta::{KeyRange, MetaError, MetaStore, Write, keys_under, pages, write_all};
use thetis_types::{Epoch, Head, Home, Offset, StreamId};
use thetis_wal::ownership::{Behind, Note};
use thetis_wal::{LogId, RecoveredLog};

use super::Store;
use super::cover::{SegmentCover, cover, held};
use crate::context::StoreContext;
use crate::context::log_list::UNCOPIED;
use crate::error::{OpenError, StreamError};
use crate::materialize::is_copied;
use crate::record::{Hidden, Lifecycle, SEGMENTS_MAX, Segment, StreamRecord, add_hidden};
use crate::recover::{FoundLogs, farthest_head};
use crate::tables::{id_in, stream_key};

/// What all engines know without the stream records.
#[derive(Default)]
struct EngineEvidence {
    logs: BTreeMap<StreamId, BTreeSet<LogId>>,
    ended: BTreeSet<StreamId>,
    sealed: BTreeSet<StreamId>,
    starts: BTreeMap<StreamId, Head>,
}

/// Whether a store was ever opened with `meta`, and so has had a journal. One that a recovery wrote was not.
///
/// # Errors
/// Metadata failed.
pub fn was_opened(meta: &dyn MetaStore) -> Result<bool, MetaError> {
    Ok(meta.get(&keyspace::CALENDAR.key())?.is_some())
}

impl StoreContext {
    /// Whether the metadata is from a backup.
    pub(super) fn is_behind(&self, found: &FoundLogs) -> Result<bool, OpenError> {
        if Behind::read(&*self.meta)?.is_some() {
            return Ok(true);
        }
        for (log, id) in self.engines.all().flat_map(|(_, engine)| engine.unstamped()) {
            let Some(held) = held(log, found) else { continue };
            let record = match self.record(id) {
                Ok((record, _)) if record.lifecycle != Lifecycle::Deleting => record,
                Err(StreamError::Meta { source, .. }) => return Err(source.into()),
                _ => continue,
            };
            if self.has_engines(id, &record) && held.head.end > head_of(id, &record, found).end {
                Behind::Restored.write(&*self.meta)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rewrites the outdated stream records. Call it before any stream is loaded. Idempotent.
    pub(super) fn catch_up(&self, found: &FoundLogs) -> Result<(), OpenError> {
        let mut evidence = EngineEvidence::default();
        for lineage in self.engines.all().map(|(_, engine)| engine.lineage()) {
            for (log, stream) in lineage.streams {
                evidence.logs.entry(stream).or_default().insert(log);
            }
            evidence.starts.extend(lineage.starts);
            // The newest first: a view may have been replaced.
            for event in lineage.events.into_iter().rev() {
                match event {
                    Note::Ended(stream) => drop(evidence.ended.insert(stream)),
                    Note::Sealed(stream) => drop(evidence.sealed.insert(stream)),
                    Note::Cursors(stream) => self.adopt_cursors(stream)?,
                    Note::View(view, source) => self.adopt_view(view, source)?,
                    Note::Log(..) | Note::Name(_) => {}
                }
            }
        }
        let mut is_complete = true;
        for page in pages(&*self.meta, KeyRange::under(STREAMS.key())) {
            let mut writes = Vec::new();
            for item in page? {
                let id = id_in(&item.key)?;
                // Loading reports a record that cannot be read.
                let Ok(old) = StreamRecord::decode(&item.stored.value) else { continue };
                if old.lifecycle == Lifecycle::Deleting {
                    continue;
                }
                if !self.has_engines(id, &old) {
                    is_complete = false;
                    continue;
                }
                let new = self.caught_up(id, &old, &evidence, found)?;
                let is_only_sealed = evidence.sealed.contains(&id) && !evidence.ended.contains(&id);
                if new.lifecycle != old.lifecycle && !is_only_sealed {
                    writes.push(Write::put(OVERTAKEN.key().number(id.0), ""));
                }
                writes.extend((new != old).then(|| Write::put(stream_key(id), new.encode())));
            }
            write_all(&*self.meta, writes)?;
        }
        if is_complete {
            Behind::clear(&*self.meta)?;
            // Until their next stamps, another opening would take the metadata for restored again.
            for (_, engine) in self.engines.all() {
                if let Err(error) = engine.advance_stamp() {
                    tracing::debug!(%error, "a journal is not stamped after catching up");
                }
            }
        }
        Ok(())
    }

    fn has_engines(&self, id: StreamId, record: &StreamRecord) -> bool {
        record.chain(id).iter().all(|it| self.engines.has(it.home))
            && (!record.in_objects || self.engines.has(Home::Object))
    }

    fn caught_up(
        &self,
        id: StreamId,
        old: &StreamRecord,
        evidence: &EngineEvidence,
        found: &FoundLogs,
    ) -> Result<StreamRecord, MetaError> {
        let chain = old.chain(id);
        let mut all = evidence.logs.get(&id).cloned().unwrap_or_default();
        all.extend(chain.iter().map(|it| it.log).chain([LogId(id.0)]));
        let logs = Vec::from_iter(
            all.iter().filter_map(|log| Some((home_of(*log, found)?, held(*log, found)?))),
        );
        let told = evidence.starts.get(&id).copied().unwrap_or_default();
        let from = first_offset(old, &chain[0], &logs, told.end);
        let SegmentCover { mut segments, end, .. } = cover(&logs, id, chain[0].bytes, from);
        let mut record = old.clone();
        let mut head = head_of(id, old, found);
        for later in logs.iter().map(|(_, it)| it.head).chain([told]) {
            head.version = head.version.max(later.version);
            head.epoch = head.epoch.max(later.epoch);
        }
        let in_objects = all.iter().any(|log| found.peek(*log, Home::Object).is_some());
        // The record of a stream that is newer than the backup has the last profile, which its first log may not have had.
        let is_named = |new: &Segment| {
            chain.iter().any(|it| it.log == new.log && [it.home, Home::Object].contains(&new.home))
        };
        let is_outdated =
            end > head.end || !segments.iter().all(is_named) || in_objects && !old.in_objects;
        let mut has_ended = evidence.ended.contains(&id) || evidence.sealed.contains(&id);
        if is_outdated && segments.len() >= SEGMENTS_MAX {
            has_ended = true;
        } else if is_outdated {
            let last =
                segments.last().and_then(|it| Some((it.bytes, held(it.log, found)?.head.bytes)));
            head.bytes = head.bytes.max(last.map_or(0, |(before, own)| before.saturating_add(own)));
            head.end = head.end.max(end);
            self.list_logs(id, old, &segments, &logs)?;
            record.in_objects |= in_objects;
            record.cut_earlier(from);
            // The last log may be the result of a rewrite, which takes no appends.
            let home = old.profile.home();
            segments.push(Segment {
                log: self.new_log(id, home)?,
                home,
                start: head.end,
                bytes: head.bytes,
            });
            record.segments = segments;
            record.checkpoint = head;
        }
        if from > old.trim.max(chain[0].start) {
            record.trim = from.min(head.end);
            record.hidden.retain(|it| it.before > record.trim);
            record.checkpoint = head;
        }
        // The bucket does not say whether that trim was final. The catalog, which knows the grace period, sets its time.
        let before = told.end.min(head.end);
        if before > record.hidden.last().map_or(record.trim, |it| it.before) {
            add_hidden(&mut record.hidden, Hidden { before, until_ms: 0 });
            record.checkpoint = head;
        }
        if has_ended && old.lifecycle == Lifecycle::Active {
            record.lifecycle = Lifecycle::Sealed;
            record.checkpoint = head;
        }
        Ok(record)
    }

    /// Has the copying of `segments` resume, and the `logs` that they replace deleted.
    fn list_logs(
        &self,
        id: StreamId,
        old: &StreamRecord,
        segments: &[Segment],
        logs: &[(Home, RecoveredLog)],
    ) -> Result<(), MetaError> {
        if is_copied(old.profile) {
            let in_journal = segments.iter().filter(|it| it.home.is_journal()).map(|it| it.log);
            UNCOPIED.write(&*self.meta, id, &Vec::from_iter(in_journal), None)?;
        }
        // The segments cover every offset that any of the logs has.
        let replaced = logs.iter().map(|(_, it)| it.log);
        self.list_rewritten(id, replaced.filter(|log| segments.iter().all(|it| it.log != *log)))
    }
}

/// The highest epoch in any log. Restored metadata has forgotten the openings that used it.
pub(super) fn last_epoch(found: &FoundLogs) -> Epoch {
    found.all().map(|it| it.head.epoch).max().unwrap_or_default()
}

/// The head that loading would give the stream.
fn head_of(id: StreamId, record: &StreamRecord, found: &FoundLogs) -> Head {
    let open = *record.chain(id).last().expect("a chain has an open segment");
    farthest_head(record, &open, held(open.log, found), None)
}

/// A log that is in a journal and in objects was appended to the journal.
fn home_of(log: LogId, found: &FoundLogs) -> Option<Home> {
    let homes = [Home::Journal, Home::BookKeeper, Home::Object];
    homes.into_iter().find(|home| found.peek(log, *home).is_some())
}

/// Where the segments begin now. Records before the first that any log has were trimmed since the backup, and those of
/// earlier parts may have been drained into a log. Of those below `told`, the ones without a gap are kept.
fn first_offset(
    record: &StreamRecord,
    first: &Segment,
    logs: &[(Home, RecoveredLog)],
    told: Offset,
) -> Offset {
    let trim = record.trim;
    let starts_with = |at: Offset| {
        logs.iter().filter(move |(_, it)| it.head.end >= at).map(move |(_, it)| it.start.max(trim))
    };
    let least = trim.max(told).max(first.start);
    let mut from = starts_with(least).min().map_or(least, |start| start.max(least));
    while let Some(start) = starts_with(from).filter(|start| *start < from).min() {
        from = start;
    }
    if record.earlier_range().is_some() { from } else { from.max(first.start) }
}

impl Store {
    /// The parts that catching up has sealed, because their later records are elsewhere.
    ///
    /// # Errors
    /// Metadata failed.
    pub fn overtaken(&self) -> Result<Vec<StreamId>, MetaError> {
        let keys = keys_under(&*self.shared.meta, OVERTAKEN.key())?;
        Ok(keys.iter().filter_map(|it| it.number_under(&OVERTAKEN.key())).map(StreamId).collect())
    }
}
