//! Verifies the object log: reads every slice that metadata references, and checks that it is
//! intact and that the slices match each log's head. It changes no object and no metadata.

use std::collections::BTreeSet;
use std::sync::Arc;

use thetis_journal::Checked;
use thetis_journal::verify::{Finding, FindingKind};
use thetis_meta::MetaStore;
use thetis_object::ObjectStore;
use thetis_object::metered::Purpose;
use thetis_types::{ColdSort, Offset, OffsetRange, map_of};

use super::fetch::{Download, FetchError};
use super::index::Index;
use super::log::LogState;
use super::open::found;
use super::piece::Piece;
use super::record::{ObjectRecord, ObjectState};
use super::{OpenError, Shared, record};
use crate::LogId;

/// Bytes of slices that are downloaded together.
const BATCH_BYTES: u64 = 64 << 20;

/// What a verification saw.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Logs made of objects; discarded ones are not looked at.
    pub logs: usize,
    /// Slices read.
    pub slices: usize,
    /// Intact entries. An entry counts once for each of its stored copies.
    pub entries: u64,
    /// Bytes of the slices.
    pub bytes: u64,
    /// The problems found. `file` is an object's name. A missing object is reported as
    /// a gap.
    pub findings: Vec<Finding>,
}

/// Why a verification could not finish. Its findings so far are discarded.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// Metadata cannot be read.
    #[error(transparent)]
    Index(#[from] OpenError),
    /// An object cannot be read for now, or is of a newer format.
    #[error("{0}")]
    Unavailable(String),
}

/// The number of object logs in metadata, excluding discarded ones.
///
/// # Errors
/// Metadata cannot be read.
pub fn logs(meta: &dyn MetaStore) -> Result<usize, OpenError> {
    Ok(living(meta)?.len())
}

/// Verifies the logs of `meta` against `objects`. Close the engine first, because a running engine
/// may move data. Calls `progress` after each log, with the total number of logs.
///
/// # Errors
/// Metadata or the object store cannot be read. This does not imply damage.
pub fn verify(
    objects: Arc<dyn ObjectStore>,
    meta: &dyn MetaStore,
    mut progress: impl FnMut(&Report, usize),
) -> Result<Report, VerifyError> {
    let mut batch = Batch::new(objects);
    let logs = living(meta)?;
    for log in &logs {
        let index = log
            .load(meta)
            .map_err(|error| OpenError::Record { log: log.id, detail: error.to_string() })?;
        let index = Arc::new(index);
        batch.add(&index, named_pieces(meta, log.id, &index)?)?;
        verify_head(&index, &mut batch.report);
        batch.report.logs += 1;
        if batch.report.logs == logs.len() {
            batch.verify()?;
        }
        progress(&batch.report, logs.len());
    }
    Ok(batch.report)
}

/// A piece that a check has found damaged or missing.
pub(super) struct Damaged {
    piece: Piece,
    why: String,
}

impl Shared {
    /// Reads the live slices of a running engine from the store, past all caches.
    pub(super) fn check(&self) -> Result<Checked, VerifyError> {
        let mut batch = Batch::new(self.metered.for_purpose(Purpose::Read));
        let logs = map_of(self.logs.read().clone());
        let mut objects = BTreeSet::new();
        for log in logs.values() {
            let index =
                log.index(&*self.meta).map_err(|it| VerifyError::Unavailable(it.to_string()))?;
            let start = log.dead_before();
            let mut pieces = named_pieces(&*self.meta, log.id, &index)?;
            pieces.retain(|piece| piece.range.end > start && !log.is_repaired(piece.object));
            objects.extend(pieces.iter().map(|piece| piece.object));
            batch.add(&index, pieces)?;
        }
        batch.verify()?;
        let Batch { report, damaged, .. } = batch;
        for Damaged { piece, .. } in &damaged {
            self.quarantine(&logs[&piece.log], piece);
            self.suspect(&logs[&piece.log], piece);
        }
        self.damage.save(&*self.meta);
        *self.findings.lock() = damaged;
        let damaged = map_of(report.findings.into_iter().map(|it| (it.file, it.why)));
        Ok(Checked { files: objects.len(), bytes: report.bytes, damaged: Vec::from_iter(damaged) })
    }

    /// Of each log, the last damaged object that the last check has found, unless its records have expired or were uploaded again.
    /// Caches may still serve them.
    pub(super) fn damaged_objects(&self) -> Vec<(String, String)> {
        let mut findings = self.findings.lock();
        findings.retain(|Damaged { piece, .. }| {
            let log = self.known(piece.log).filter(|log| !log.is_repaired(piece.object));
            log.is_some_and(|log| log.dead_before() < piece.range.end)
        });
        let last = map_of(findings.iter().map(|it| (it.piece.log, it))).into_values();
        let objects = last.map(|it| (it.piece.object.key().to_string(), it.why.clone()));
        map_of(objects).into_iter().collect()
    }
}

/// The pieces of an index that must exist, each once.
fn named_pieces<'a>(
    meta: &dyn MetaStore,
    log: LogId,
    index: &'a Index,
) -> Result<Vec<&'a Arc<Piece>>, OpenError> {
    let mut seen = BTreeSet::new();
    let mut pieces = Vec::new();
    for piece in index.pieces() {
        // A piece that was just moved to an index record may still be in the head too.
        if seen.insert((piece.object, piece.at)) && !is_gone(meta, log, index, piece)? {
            pieces.push(piece);
        }
    }
    Ok(pieces)
}

fn living(meta: &dyn MetaStore) -> Result<Vec<Arc<LogState>>, OpenError> {
    let mut logs: Vec<_> =
        found(meta)?.logs.into_values().filter(|log| log.recovered().is_some()).collect();
    logs.cold_sort_by_key(|log| log.id);
    Ok(logs)
}

/// Whether a piece is a stale index entry. A trimmed piece is stale. So is a piece that another
/// piece covers, if metadata says that its object was reclaimed.
///
/// An index record can arrive late: a resent put may land after the record was deleted, or a writer
/// that is being replaced may write an index record and then fail to commit. The collector finds
/// and deletes such records.
fn is_gone(
    meta: &dyn MetaStore,
    log: LogId,
    index: &Index,
    piece: &Piece,
) -> Result<bool, OpenError> {
    if piece.range.end <= index.head.start {
        return Ok(true);
    }
    // A late merge by a former owner may appear to be the newest generation.
    let from = piece.range.start.max(index.head.start);
    if !index.without(piece.object).covers(from, piece.range.end) {
        return Ok(false);
    }
    let Some(stored) = meta.get(&record::object_key(piece.object))? else { return Ok(true) };
    let object = ObjectRecord::decode(&stored.value)
        .map_err(|error| OpenError::Record { log, detail: error.to_string() })?;
    Ok(matches!(object.state, ObjectState::Going | ObjectState::Abandoned))
}

/// Collects the slices of consecutive logs, which lie side by side in their objects.
struct Batch {
    objects: Arc<dyn ObjectStore>,
    /// Holding the index keeps its objects from being deleted.
    pieces: Vec<(Arc<Index>, Arc<Piece>)>,
    bytes: u64,
    report: Report,
    damaged: Vec<Damaged>,
}

impl Batch {
    fn new(objects: Arc<dyn ObjectStore>) -> Batch {
        Batch {
            objects,
            pieces: Vec::new(),
            bytes: 0,
            report: Report::default(),
            damaged: Vec::new(),
        }
    }

    fn add(&mut self, index: &Arc<Index>, pieces: Vec<&Arc<Piece>>) -> Result<(), VerifyError> {
        for piece in pieces {
            self.pieces.push((Arc::clone(index), Arc::clone(piece)));
            self.bytes += piece.bytes();
            if self.bytes >= BATCH_BYTES {
                self.verify()?;
            }
        }
        Ok(())
    }

    fn verify(&mut self) -> Result<(), VerifyError> {
        let download = Download::new(&*self.objects, self.pieces.iter().map(|(_, piece)| &**piece));
        let download = download.map_err(|error| VerifyError::Unavailable(error.to_string()))?;
        self.bytes = 0;
        for (index, piece) in self.pieces.drain(..) {
            let known = self.report.findings.len();
            verify_piece(&download, &index, &piece, &mut self.report)?;
            if let Some(Finding { why, .. }) = self.report.findings.get(known) {
                self.damaged.push(Damaged { piece: Piece::clone(&piece), why: why.clone() });
            }
        }
        Ok(())
    }
}

/// Verifies every checksum of a slice. Also checks that the entries have no gaps and end at
/// the slice's head.
fn verify_piece(
    download: &Download,
    index: &Index,
    piece: &Piece,
    report: &mut Report,
) -> Result<(), VerifyError> {
    let (mut at, mut last, mut is_dense) = (piece.range.start, None, true);
    let mut entries = 0;
    let read = download.visit(piece, &mut |entry| {
        is_dense &= entry.base_offset == at;
        (at, last) = (entry.range().end, Some(entry.version));
        entries += 1;
    });
    report.slices += 1;
    report.entries += entries;
    let bytes = piece.bytes();
    let mut find = |kind, why: String| {
        report.findings.push(Finding {
            kind,
            file: piece.object.key().to_string(),
            at: piece.at,
            len: bytes,
            stream: Some(index.head.stream),
            range: Some(piece.range),
            why,
        });
    };
    match read {
        Ok(()) if !is_dense || at != piece.range.end => {
            find(FindingKind::Order, "its entries are not the offsets that it covers".to_owned());
        }
        Ok(()) if last != Some(piece.head.version) => {
            find(FindingKind::Order, "its last entry is not the head that it made".to_owned());
        }
        Ok(()) => {}
        Err(FetchError::Damaged { at, why, .. }) => {
            find(FindingKind::Damage, format!("at byte {at}: {why}"));
        }
        Err(FetchError::Missing { .. }) => {
            find(FindingKind::Gap, "the object is missing".to_owned());
        }
        Err(error @ FetchError::Unavailable { .. }) => {
            return Err(VerifyError::Unavailable(error.to_string()));
        }
    }
    report.bytes += bytes;
    Ok(())
}

/// Checks that metadata has a slice for every offset up to the head of the log.
fn verify_head(index: &Index, report: &mut Report) {
    let head = index.head.head;
    let mut find = |kind, range, why: &str| {
        let whole = Finding::whole(String::new(), 0, why.to_owned());
        let stream = Some(index.head.stream);
        report.findings.push(Finding { kind, stream, range: Some(range), ..whole });
    };
    let (mut at, mut last) = (index.head.start, None);
    while at < head.end {
        let Some(piece) = index.at(at) else {
            let range = OffsetRange::new(at, head.end);
            return find(FindingKind::Gap, range, "metadata names no object for the first of them");
        };
        (at, last) = (piece.range.end, Some(piece.head));
    }
    if last.is_some_and(|last| last != head) {
        let range = OffsetRange::new(Offset(head.end.0.saturating_sub(1)), head.end);
        find(FindingKind::Order, range, "the last slice does not end with the head of the log");
    }
}
