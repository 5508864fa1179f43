//! Rebuilds lost metadata from the objects in a bucket. This module reads the objects' directories
//! and writes metadata records into an empty metadata store. `chain` decides which slices were
//! committed, and the caller decides which logs to restore.

mod catch_up;
mod chain;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thetis_journal::verify::Finding;
use thetis_meta::{MetaError, MetaStore, Write, write_all};
use thetis_object::{ObjectError, ObjectInfo, ObjectKey, ObjectStore, pages};
use thetis_types::clock::{Clock, Entropy};
use thetis_types::thread::each;
use thetis_types::{Head, Offset, OffsetRange, StreamId, map_of, set_of};

use super::backlog::LEVELS;
use super::format::Flaw;
use super::format::directory::{Directory, Listed};
use super::piece::{ObjectId, Piece};
use super::record::{self, Form, IndexHead, IndexRecord, ObjectRecord, ObjectState, Share};
use super::trims::{self, Of, Trim, Trims};
use super::uploads;
use crate::LogId;
pub(super) use catch_up::catch_up;
use chain::{Chain, Present, chain};

/// The number of object directories that are read concurrently.
const READS_AT_ONCE: usize = 16;

/// Bytes first read from the end of an object. Enough for the directory of about 500 slices.
const END_BYTES: u64 = 64 << 10;

/// Pieces in an index record.
const RECORD_PIECES_MAX: usize = 16;

/// A larger object is taken to be the result of a merge, and is not merged all over again.
const APPENDED_BYTES_MAX: u64 = 20 << 20;

/// Why a bucket could not be surveyed.
#[derive(Debug, thiserror::Error)]
pub enum SurveyError {
    /// The store did not respond. The survey can be repeated.
    #[error("the objects cannot be read: {0}")]
    Objects(#[from] ObjectError),
    /// An object is of a newer format: use a newer version.
    #[error("{key} cannot be read by this version: {flaw}")]
    Newer {
        /// The object.
        key: ObjectKey,
        /// Which format it has.
        flaw: Flaw,
    },
}

/// The logs and objects found in a bucket.
#[derive(Debug, Default)]
pub struct Survey {
    /// Objects looked at.
    pub objects: usize,
    /// Their bytes.
    pub bytes: u64,
    /// Objects whose directory is unreadable. They are left untouched.
    pub damaged: Vec<Finding>,
    found: Vec<Found>,
    /// The highest sequence number of each run, also of damaged objects.
    last_objects: BTreeMap<u64, u64>,
    logs: BTreeMap<LogId, Surveyed>,
    starts: BTreeMap<StreamId, Head>,
    deleted: Trims,
}

/// One log, as derived from its objects and from the trim offsets in the bucket.
#[derive(Debug)]
struct Surveyed {
    stream: StreamId,
    /// The first offset that was not trimmed.
    start: Offset,
    is_trimmed: bool,
    head: Head,
    chain: Chain,
}

/// An object and its slices.
#[derive(Debug)]
struct Found {
    object: ObjectId,
    bytes: u64,
    slices: Vec<Share>,
}

/// The surviving data of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SurveyedLog {
    /// Its number.
    pub log: LogId,
    /// The stream whose segment it is.
    pub stream: StreamId,
    /// Its first offset that was not trimmed.
    pub start: Offset,
    /// Whether it was ever trimmed. If so, all earlier segments of the stream are trimmed too.
    pub is_trimmed: bool,
    /// Its head.
    pub head: Head,
    /// Committed offsets that no object has any more. Reading them is an error.
    pub gaps: Vec<OffsetRange>,
}

/// Reads the directory of every object of the engine in `objects`. Periodically calls `progress`
/// with the number of objects and their bytes. Changes nothing.
///
/// # Errors
/// The store did not respond, or has objects of a newer version.
pub fn survey(
    objects: &dyn ObjectStore,
    mut progress: impl FnMut(usize, u64),
) -> Result<Survey, SurveyError> {
    let mut survey = Survey::default();
    let starts = trims::load(objects, Of::Streams, &mut survey.damaged)?;
    survey.starts = map_of(starts.into_values().map(|trim| (trim.stream, trim.head)));
    survey_logs(survey, objects, &mut progress)
}

/// Adds the logs to a `survey` that has at most the starts of streams.
fn survey_logs(
    mut survey: Survey,
    objects: &dyn ObjectStore,
    progress: &mut dyn FnMut(usize, u64),
) -> Result<Survey, SurveyError> {
    let mut present = Present::new(uploads::notes(objects)?);
    let mut slices: BTreeMap<LogId, (StreamId, Vec<Piece>)> = BTreeMap::new();
    let trims = trims::load(objects, Of::Logs, &mut survey.damaged)?;
    survey.deleted = trims::load(objects, Of::Deleted, &mut survey.damaged)?;
    let prefix = ObjectId::prefix();
    for page in pages(objects, &prefix) {
        let page = page?;
        let infos = page.iter().filter_map(|info| Some((ObjectId::of(&info.key)?, info)));
        let infos: Vec<(ObjectId, &ObjectInfo)> = infos.collect();
        let ends = each(&infos, READS_AT_ONCE, |(object, info)| read_end(objects, *object, info));
        for ((object, info), directory) in infos.iter().zip(ends) {
            present.add(*object);
            let last = survey.last_objects.entry(object.run).or_default();
            *last = object.sequence.max(*last);
            survey.objects += 1;
            survey.bytes += info.size;
            match directory? {
                End::Gone => {}
                End::Damaged(flaw) => survey.damaged.push(Finding::whole(
                    info.key.to_string(),
                    info.size,
                    flaw.to_string(),
                )),
                End::Read(directory) => {
                    let listed = directory.slices.iter();
                    let listed = listed.map(|it| it.piece.share()).collect();
                    survey.found.push(Found { object: *object, bytes: info.size, slices: listed });
                    for Listed { stream, piece } in directory.slices {
                        slices.entry(piece.log).or_insert((stream, Vec::new())).1.push(piece);
                    }
                }
            }
        }
        progress(survey.objects, survey.bytes);
    }
    for (log, trim) in &trims {
        slices.entry(*log).or_insert((trim.stream, Vec::new()));
    }
    let logs = slices.into_iter().map(|(log, (stream, pieces))| {
        let floor = survey.start_of(stream).end;
        (log, Surveyed::new(stream, pieces, trims.get(&log), floor, &present))
    });
    survey.logs = map_of(logs);
    Ok(survey)
}

/// The result of reading an object's directory.
enum End {
    Read(Directory),
    Damaged(Flaw),
    /// Deleted since it was listed.
    Gone,
}

/// Reads the directory at the end of an object.
fn read_end(
    objects: &dyn ObjectStore,
    object: ObjectId,
    info: &ObjectInfo,
) -> Result<End, SurveyError> {
    let mut bytes = END_BYTES.min(info.size);
    loop {
        let end = match objects.read(&info.key, info.size - bytes..info.size) {
            Err(ObjectError::Missing { .. }) => return Ok(End::Gone),
            end => end?,
        };
        match Directory::decode(&end, info.size) {
            Ok(directory) if directory.object == object => return Ok(End::Read(directory)),
            Ok(_) => {
                let why = "it says to be another object";
                return Ok(End::Damaged(Flaw::Corrupt { at: info.size, why }));
            }
            Err(Flaw::Incomplete { missing }) if missing <= info.size - bytes => bytes += missing,
            Err(flaw @ Flaw::Unsupported { .. }) => {
                return Err(SurveyError::Newer { key: info.key.clone(), flaw });
            }
            Err(flaw) => return Ok(End::Damaged(flaw)),
        }
    }
}

impl Survey {
    /// The last object of `run` that was found; it has the sequence number 0 if there is none.
    pub(super) fn last_object(&self, run: u64) -> ObjectId {
        ObjectId { run, sequence: self.last_objects.get(&run).copied().unwrap_or(0) }
    }

    /// What is left of each log, by number.
    pub fn logs(&self) -> impl Iterator<Item = SurveyedLog> + '_ {
        self.logs.iter().map(|(log, surveyed)| SurveyedLog {
            log: *log,
            stream: surveyed.stream,
            start: surveyed.start,
            is_trimmed: surveyed.is_trimmed,
            head: surveyed.head,
            gaps: surveyed.chain.gaps.clone(),
        })
    }

    /// A head that ends at the trim offset of `stream`, as far as the bucket knows it. The stream's
    /// logs may end before that offset.
    #[must_use]
    pub fn start_of(&self, stream: StreamId) -> Head {
        self.starts.get(&stream).copied().unwrap_or_default()
    }

    /// Makes `log` begin at `start`, because the offsets below are trimmed or belong to another
    /// log.
    pub fn begin_at(&mut self, log: LogId, start: Offset) {
        if let Some(surveyed) = self.logs.get_mut(&log) {
            surveyed.start = surveyed.start.max(start);
        }
    }

    /// Whether `log` was deleted, or lies wholly below the trim offset of its stream.
    #[must_use]
    pub fn is_dead(&self, log: LogId) -> bool {
        self.logs.get(&log).is_some_and(|it| {
            self.deleted.get(&log).is_some_and(|deleted| deleted.stream == it.stream)
                || self.starts.get(&it.stream).is_some_and(|start| it.head.end <= start.end)
        })
    }

    /// Writes the metadata records of the `wanted` logs into `meta`, which must have no object logs
    /// yet. An object whose slices are all unused and all belong to these logs is deleted a day
    /// later, like an object of an interrupted writer. An unused object with a slice of any other
    /// log is kept forever, unless that log is dead. So is a used object with a slice of
    /// another stream, because it may have the only copy of that stream.
    ///
    /// # Errors
    /// The write failed and may be partial. Start again with another metadata store.
    pub fn write(
        &self,
        wanted: &BTreeSet<LogId>,
        meta: &dyn MetaStore,
        clock: &dyn Clock,
        entropy: &dyn Entropy,
    ) -> Result<(), MetaError> {
        let now = clock.wall_ms();
        let mut writes = Vec::new();
        let mut named: BTreeMap<ObjectId, Vec<Share>> = BTreeMap::new();
        let merged = self.found.iter().filter(|found| found.bytes > APPENDED_BYTES_MAX);
        let merged = set_of(merged.map(|found| found.object));
        let mut streams = BTreeSet::new();
        for (log, surveyed) in self.logs.iter().filter(|(log, _)| wanted.contains(log)) {
            streams.insert(surveyed.stream);
            for piece in &surveyed.chain.pieces {
                named.entry(piece.object).or_default().push(piece.share());
            }
            surveyed.write(*log, &merged, now, entropy, &mut writes);
        }
        let may_go = |share: &Share| wanted.contains(&share.log) || self.is_dead(share.log);
        for Found { object, bytes, slices } in &self.found {
            let is_foreign =
                |it: &&Share| !may_go(it) && !streams.contains(&self.logs[&it.log].stream);
            let mut logs = named.remove(object);
            logs.iter_mut().for_each(|logs| logs.extend(slices.iter().filter(is_foreign)));
            let state = match &logs {
                Some(_) => ObjectState::Named,
                None if slices.iter().all(may_go) => ObjectState::Prepared,
                None => continue,
            };
            let record = ObjectRecord {
                state,
                may_come_late: false,
                since_ms: now,
                bytes: *bytes,
                logs: logs.unwrap_or_else(|| slices.clone()),
            };
            writes.push(Write::put(record::object_key(*object), record.encode(Form::Plain)));
        }
        write_all(meta, writes)
    }
}

impl Surveyed {
    fn new(
        stream: StreamId,
        pieces: Vec<Piece>,
        trim: Option<&Trim>,
        floor: Offset,
        present: &Present,
    ) -> Surveyed {
        let dead_below = trim.map_or(floor, |trim| trim.start.max(floor));
        let mut chain = chain(pieces, dead_below, present);
        let last = chain.pieces.last().map_or(Head::default(), |last| last.head);
        let told = trim.map_or(Head::default(), |trim| trim.head);
        if told.end > last.end.max(dead_below) {
            chain.gaps.push(OffsetRange::new(last.end.max(dead_below), told.end));
        }
        let head = if told.end > last.end { told } else { last };
        let first = chain.pieces.first().map_or(head.end, |first| first.range.start);
        let gap = chain.gaps.first().map_or(first, |gap| gap.start);
        let start = first.min(gap).max(dead_below);
        Surveyed { stream, start, is_trimmed: trim.is_some(), head, chain }
    }

    fn write(
        &self,
        log: LogId,
        merged: &BTreeSet<ObjectId>,
        now: i64,
        entropy: &dyn Entropy,
        writes: &mut Vec<Write>,
    ) {
        let level = |it: &Piece| if merged.contains(&it.object) { LEVELS - 1 } else { 0 };
        // An index record must cover a contiguous range, so split at the gaps.
        let whole = self
            .chain
            .pieces
            .chunk_by(|one, next| one.range.end == next.range.start && level(one) == level(next));
        for pieces in whole.flat_map(|part| part.chunks(RECORD_PIECES_MAX)) {
            let generation = level(&pieces[0]);
            let pieces = pieces.iter().cloned().map(Arc::new).collect();
            let record = IndexRecord { generation, since_ms: now, pieces };
            writes.push(Write::put(
                record::record_key(log, entropy.next_u64()),
                record.encode(Form::Plain),
            ));
        }
        let head =
            IndexHead { start: self.start, head: self.head, ..IndexHead::empty(self.stream) };
        writes.push(Write::put(record::head_key(log), head.encode(Form::Plain)));
    }
}
