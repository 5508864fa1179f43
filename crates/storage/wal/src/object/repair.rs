//! Replaces damaged and missing slices with entries that another engine still has. The new slice is published like a
//! merged one (invariant PUBLISH), and the collector later releases the old one.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_object::metered::Purpose;
use thetis_types::{Offset, OffsetRange, StoredEntry, jobs};

use super::Shared;
use super::collect::Collector;
use super::format::ObjectWriter;
use super::index::Run;
use super::log::{LogState, Repair};
use super::piece::Piece;
use super::regroup::Planned;
use crate::error::refused;
use crate::{AppendError, Log};

/// Bytes that are read from the other engine at once.
const READ_BYTES_MAX: usize = 8 << 20;

impl Shared {
    /// See [`Log::repair`].
    pub(super) fn repair(&self, log: &Arc<LogState>, source: &dyn Log, held: OffsetRange) {
        self.quarantine_recorded(log, held);
        self.repair_quarantined(log, source, held);
        self.damage.save(&*self.meta);
    }

    /// Takes up the damage that an earlier run has recorded, as far as another engine has the records in `held`.
    fn quarantine_recorded(&self, log: &LogState, held: OffsetRange) {
        for (object, range) in self.damage.of(log.id) {
            let Ok(index) = log.index(&*self.meta) else {
                self.suspects.lock().insert(log.id, range.start.max(log.lock().trim));
                return;
            };
            match index.pieces().find(|it| it.object == object && range.end > held.start) {
                Some(piece) => self.quarantine(log, piece),
                None => self.damage.remove(log.id, object),
            }
        }
    }

    fn repair_quarantined(&self, log: &Arc<LogState>, source: &dyn Log, held: OffsetRange) {
        // A piece that is newer than `held` waits for the next call.
        for piece in log.awaiting_repair().into_iter().filter(|it| it.range.end <= held.end) {
            // A round of the collector can take minutes.
            let tried = self.collector.try_lock().filter(|_| jobs::advance());
            match tried.map(|mut collector| collector.repair(self, log, &piece, source, held)) {
                Some(Ok(outcome)) => {
                    log.end_repair(piece.object, outcome);
                    self.damage.remove(log.id, piece.object);
                }
                failed => {
                    if let Some(Err(error)) = failed {
                        jobs::delayed("the repair of objects", error);
                    }
                    return self.suspect(log, &piece);
                }
            }
        }
    }
}

impl Collector {
    fn repair(
        &mut self,
        shared: &Shared,
        log: &Arc<LogState>,
        piece: &Piece,
        source: &dyn Log,
        held: OffsetRange,
    ) -> Result<Repair, AppendError> {
        let index = log.index(&*shared.meta).map_err(refused)?;
        let live = piece.range.start.max(log.dead_before());
        let from = live.max(held.start);
        // If sound pieces have these offsets, they are its sources, and are merged again.
        if index.covers(from, piece.range.end) {
            return Ok(Repair::Left);
        }
        if let Some(away) = shared.fault() {
            return Err(AppendError::Io { detail: away.what });
        }
        let Some(entries) = read_tail_of(piece, from, source)? else { return Ok(Repair::Left) };

        // Only a piece with an index record of its own can be released alone.
        let objects = BTreeSet::from([piece.object]);
        shared.save(std::slice::from_ref(log), &objects)?;
        self.set_apart(shared, std::slice::from_ref(log), &objects)?;

        let index = log.index(&*shared.meta).map_err(refused)?;
        let generations = index.all_at(from).into_iter().map(|(generation, _)| generation);
        let generation = generations.max().unwrap_or(0);
        let run = Run { from: entries[0].base_offset, generation, ..Run::default() };
        let planned = Planned { level: 1, is_final: true, runs: vec![(Arc::clone(log), run)] };
        let bytes: u64 = entries.iter().map(|entry| entry.payload.len() as u64).sum();
        let mut writer = ObjectWriter::new(shared.next_object());
        writer.begin(log.id, log.stream, entries[0].base_offset, piece.head.bytes - bytes);
        entries.iter().for_each(|entry| writer.push(entry));
        writer.end();
        let store = shared.metered.for_purpose(Purpose::Merge);
        if !self.store(shared, &planned, writer.finish(), &*store)? {
            return Err(AppendError::Closed);
        }
        tracing::warn!(stream = %log.stream, object = %piece.object.key(), "the records of a damaged object were uploaded again");
        Ok(if entries[0].base_offset <= live { Repair::Done } else { Repair::Left })
    }
}

/// The entries of `piece` from `from` on, as `source` has them. `None` if it has lost some, or has others.
fn read_tail_of(
    piece: &Piece,
    from: Offset,
    source: &dyn Log,
) -> Result<Option<Vec<StoredEntry>>, AppendError> {
    let (mut entries, mut at) = (Vec::new(), from);
    while at < piece.range.end {
        let read = match source.read(at, piece.range.end, READ_BYTES_MAX) {
            Err(error) if error.behind().is_none() => return Err(refused(error)),
            read => read.unwrap_or_default(),
        };
        let Some(last) = read.last() else { return Ok(None) };
        at = last.range().end;
        entries.extend(read);
    }
    let bytes: u64 = entries.iter().map(|entry| entry.payload.len() as u64).sum();
    let is_same = at == piece.range.end
        && bytes <= piece.payload_bytes
        && entries.last().is_some_and(|last| last.version == piece.head.version);
    Ok(is_same.then_some(entries))
}
