//! Regrouping merges adjacent pieces of a log into one object. The result takes effect when an
//! index record of the next generation references it (invariant PUBLISH). `index` chooses the
//! pieces, `merge` copies them, and the collector deletes the sources.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use thetis_meta::{Condition, Write};
use thetis_object::metered::{Act, Purpose};
use thetis_types::jobs;

use super::Shared;
use super::fetch::{FetchError, Fetcher};
use super::index::{Filed, Index};
use super::log::{LoadError, LogState};
use super::merge::{self, MergeError};
use super::merge_cache::WholeObjects;
use super::piece::{ObjectId, Piece};
use super::record::{self, IndexRecord, ObjectRecord, ObjectState, Share};
use super::resend::ResolvedWrite;
use crate::{AppendError, LogId};

/// The state of one round of merging.
#[derive(Default)]
pub(crate) struct Round {
    /// Bytes read so far.
    pub(crate) bytes: u64,
    /// Created at the first merge, because most rounds have none.
    means: Option<Means>,
    /// Bytes merged of each log.
    merged: Vec<(LogId, u64)>,
}

/// The reader and the store that a round uses.
struct Means {
    /// The reader of the sources. It fetches an object only once, even if many logs share it.
    fetcher: Fetcher,
    act: Act,
}

impl Means {
    fn new(act: Act) -> Means {
        let whole = WholeObjects::new(Arc::clone(&act.store));
        Means { fetcher: Fetcher::new(Arc::new(whole), 0), act }
    }
}

impl Shared {
    /// Charges a round's requests to the logs that it merged.
    pub(crate) fn account(&self, round: &Round) {
        if let Some(means) = &round.means {
            self.ledger.share(Purpose::Merge, &means.act.asked(), &round.merged);
        }
    }

    /// Merges a log's pieces until the round's byte limit is reached; the next round continues.
    /// Returns whether anything was merged.
    pub(crate) fn merge_some(
        &self,
        log: &Arc<LogState>,
        round: &mut Round,
    ) -> Result<bool, AppendError> {
        let mut has_merged = false;
        loop {
            let index = log.index(&*self.meta);
            let index = index.map_err(|error| AppendError::Io { detail: error.to_string() })?;
            if log.is_fenced() || log.lock().discarded {
                return Ok(has_merged);
            }
            let Some((generation, sources)) = index.to_merge(self.options.merged()) else {
                return Ok(has_merged);
            };
            if round.bytes >= self.options.round_bytes_max || !jobs::advance() {
                self.wants_collecting(log);
                return Ok(has_merged);
            }
            // Holding the index keeps the sources from being deleted during the merge.
            if !self.merge(log, generation + 1, &sources, round)? {
                return Ok(has_merged);
            }
            has_merged = true;
            drop(index);
        }
    }

    /// Merges `sources` into one piece and publishes it; false when that was not possible.
    pub(crate) fn merge(
        &self,
        log: &Arc<LogState>,
        generation: u32,
        sources: &[Arc<Piece>],
        round: &mut Round,
    ) -> Result<bool, AppendError> {
        let from = sources.first().expect("there is something to merge").range.start;
        let bytes: u64 = sources.iter().map(|piece| piece.frames_bytes).sum();
        round.bytes += bytes;
        round.merged.push((log.id, bytes));
        let object = self.next_object();
        let record = ObjectRecord {
            state: ObjectState::Prepared,
            // `merge` does not report lost responses, so assume that there was one.
            may_come_late: true,
            since_ms: self.clock.wall_ms(),
            bytes,
            logs: vec![Share { log: log.id, from, bytes }],
        };
        let Some(version) = self.prepare(object, &record).ok_or(AppendError::Closed)? else {
            return Ok(false);
        };
        let copies: Vec<Piece> = sources.iter().map(|piece| Piece::clone(piece)).collect();
        let means =
            round.means.get_or_insert_with(|| Means::new(self.metered.for_act(Purpose::Merge)));
        let (fetcher, objects) = (&means.fetcher, &*means.act.store);
        let merged = merge::merge(fetcher, objects, object, log.id, log.stream, &copies);
        let piece = match merged {
            Ok(piece) => piece,
            Err(error) => {
                jobs::failed(format_args!("merging {}", log.stream), &error);
                if let MergeError::Source(
                    FetchError::Damaged { object, .. } | FetchError::Missing { object },
                ) = error
                {
                    // Exclude the unreadable piece from future merges.
                    self.quarantine(log, object);
                    let damaged = sources.iter().filter(|piece| piece.object == object);
                    self.suspects.lock().extend(damaged.map(|it| (log.id, it.range.start)));
                }
                self.wants_collecting(log);
                self.settle(object, version, ObjectRecord { logs: Vec::new(), ..record });
                return Ok(false);
            }
        };
        let is_published = self.publish(log, generation, piece)?;
        let logs = if is_published { record.logs.clone() } else { Vec::new() };
        self.settle(object, version, ObjectRecord { logs, ..record });
        self.figures.merges.fetch_add(u64::from(is_published), Ordering::Relaxed);
        let count = if is_published { sources.len() as u64 } else { 0 };
        self.figures.merged_pieces.fetch_add(count, Ordering::Relaxed);
        Ok(is_published)
    }

    /// Writes the index record that publishes a merged piece, unless the log was fenced or
    /// discarded.
    fn publish(
        &self,
        log: &Arc<LogState>,
        generation: u32,
        piece: Piece,
    ) -> Result<bool, AppendError> {
        let _publishing = self.publishing.lock();
        let index = log.index(&*self.meta);
        let index = index.map_err(|error| AppendError::Io { detail: error.to_string() })?;
        if log.is_fenced() || log.lock().discarded {
            return Ok(false);
        }
        let record = IndexRecord {
            generation,
            since_ms: self.clock.wall_ms(),
            pieces: vec![Arc::new(piece)],
        };
        let new = Arc::new(Filed { number: self.entropy.next_u64(), record });
        let put = Write::put(record::record_key(log.id, new.number), new.record.encode());
        let put = self.with_token(put.only_if(Condition::Absent));
        let fate = self.write(vec![put]).ok_or(AppendError::Closed)?.pop();
        let is_done = matches!(fate, Some(ResolvedWrite::Done(_)));
        if is_done {
            self.figures.filed.fetch_add(1, Ordering::Relaxed);
            log.lock().install(index.filed(new));
        }
        Ok(is_done)
    }

    /// Reloads a log's index from metadata.
    pub(crate) fn reload(&self, log: &LogState) -> Result<Arc<Index>, LoadError> {
        // During a commit, the loaded index may already be stale. Cache it only if we hold the
        // lock.
        let publishing = self.publishing.try_lock();
        let index = log.load(&*self.meta)?;
        Ok(match publishing {
            Some(_) => log.lock().install(index),
            None => Arc::new(index),
        })
    }

    /// Marks the log's slice of `object` as damaged or missing, and counts that.
    pub(crate) fn quarantine(&self, log: &LogState, object: ObjectId) {
        let is_new = log.quarantine(object);
        self.figures.quarantined.fetch_add(u64::from(is_new), Ordering::Relaxed);
    }
}
