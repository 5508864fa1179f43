//! Compares a journal with the metadata when a store opens, and advances the generation of both
//! (invariant OWN-PARTS).

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use thetis_journal::Disk;
use thetis_meta::{BinaryRecord, Key, MetaStore, Table, Write, keyspace};
use thetis_types::sync::Mutex;
use thetis_types::{Offset, StreamId};

use super::{
    Behind, Claimant, Identity, OwnershipError, Stamp, StampHistory, StampLog, read_id, write_id,
    write_record,
};
use crate::{LogId, Position};

const STAMPS: Table<StampRecord, OwnershipError> = Table::binary(&keyspace::STORE_STAMPS);

/// The name of the local journal's engine.
const LOCAL: &str = "journal";

/// The shortest time between two stamps of an open journal. Each costs a flush and two metadata writes.
const STAMP_EVERY_MIN: Duration = Duration::from_secs(1);

/// What the caller knows about a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    /// It has all that the metadata has confirmed.
    Current,
    /// The same, and it gets no stamp until it is used, so that an unused journal stays blank.
    Unused,
    /// It may lack that, and an operator has accepted the loss.
    Older,
}

/// The metadata record.
#[derive(Clone, Copy, Default)]
struct StampRecord {
    announced: u64,
    confirmed: Stamp,
    /// Where log 0 ended with the confirmed stamp.
    end: Offset,
    restored: u64,
}

/// The generation of one open journal.
pub(crate) struct Stamps {
    identity: Arc<Identity>,
    engine: &'static str,
    store: u128,
    /// Logs that were begun after the metadata's last stamp, in an earlier opening.
    pub(crate) unstamped: Vec<(LogId, StreamId)>,
    pub(crate) is_older: bool,
    state: Mutex<State>,
}

struct State {
    record: StampRecord,
    /// How far the journal was flushed at the last stamp; `None` if one is due anyway.
    flushed: Option<Position>,
    at: Option<Duration>,
}

fn key(engine: &'static str) -> Key {
    STAMPS.key().word(engine)
}

/// The write by which a shard's metadata forgets its local journal, when an empty one replaces it.
#[must_use]
pub fn forget_stamps() -> Write {
    Write::delete(key(LOCAL))
}

/// Whether the operator has declared a restore that the local journal of the store with this metadata has not had.
///
/// # Errors
/// Metadata failed.
pub fn accepts_journal_loss(
    claimant: &Claimant,
    meta: &dyn MetaStore,
) -> Result<bool, OwnershipError> {
    let stored = STAMPS.get(meta, &key(LOCAL))?;
    Ok(claimant.is_restore(stored.map_or(0, |record| record.restored)))
}

/// Compares the local journal on `disk` with the metadata, and changes neither. Returns its stamps if the metadata cannot tell
/// this journal from that of a clone: they are newer, or they lack the confirmed stamp and the operator has accepted that.
///
/// # Errors
/// [`OwnershipError::Mismatch`] if the journal lacks the confirmed stamp otherwise; the disk or the metadata failed.
pub fn check_journal(
    disk: &Arc<dyn Disk>,
    claimant: &Claimant,
    meta: &dyn MetaStore,
) -> Result<Option<StampHistory>, OwnershipError> {
    let record = STAMPS.get(meta, &key(LOCAL))?.unwrap_or_default();
    let is_declared = claimant.is_restore(record.restored);
    let (history, end) = match StampHistory::read(disk) {
        // Only a real open can give up the files that a journal lacks.
        Err(_) if is_declared => return Ok(None),
        read => read?,
    };
    let is_older = record.is_missed_by(end, &history.0);
    if is_older && !is_declared {
        return Err(record.refusal("the journal", end));
    }
    Ok((is_older || record.is_older_than(&history.0)).then_some(history))
}

/// Fits `later`, a copy of the metadata, to a copy of the journal that was made between `earlier` and it: the stamps of that
/// time are announced, but not confirmed.
///
/// # Errors
/// Metadata failed.
pub fn unconfirm_stamps(
    earlier: &dyn MetaStore,
    later: &dyn MetaStore,
) -> Result<(), OwnershipError> {
    let Some(record) = STAMPS.get(later, &key(LOCAL))? else { return Ok(()) };
    let StampRecord { confirmed, end, .. } = STAMPS.get(earlier, &key(LOCAL))?.unwrap_or_default();
    StampRecord { confirmed, end, ..record }.write(later, LOCAL)
}

impl Stamps {
    /// Checks that `log` belongs to the store of `identity`, and stamps it.
    pub(crate) fn open(
        identity: &Arc<Identity>,
        log: &Arc<StampLog>,
        engine: &'static str,
        expected: Expected,
    ) -> Result<Stamps, OwnershipError> {
        let meta = &*identity.meta()?;
        let mut record = STAMPS.get(meta, &key(engine))?.unwrap_or_default();
        let (found, history) = {
            let contents = log.contents.lock();
            (contents.store, contents.history.clone())
        };
        let what = if engine == LOCAL { "the journal" } else { "the journal in BookKeeper" };
        let store = match (read_id(meta)?, found) {
            (Some(own), Some(found)) if own != found => {
                return Err(OwnershipError::Mismatch(format!(
                    "{what} belongs to another store ({found:032x}) than the metadata ({own:032x}); put back the \
                     one of the two that was replaced"
                )));
            }
            (Some(own), _) => own,
            (None, Some(found)) => write_id(meta, found).map(|()| found)?,
            (None, None) => identity.id()?,
        };
        let is_older = record.is_missed_by(log.end(), &history);
        if is_older && expected != Expected::Older && !identity.claimant.is_restore(record.restored)
        {
            return Err(record.refusal(what, log.end()));
        }
        let last = history.last().copied().unwrap_or_default();
        let is_restored = record.is_older_than(&history);
        if is_restored {
            tracing::warn!(engine, "the metadata is older than the journal, and catches up");
            Behind::Restored.write(meta)?;
        }
        let unstamped = log.logs_since(record.end);
        record.announced = record.announced.max(last.generation);
        record.restored = identity.claimant.last_restore(record.restored);
        if is_older {
            // CRASH: the loss is accepted now, even if the disk has no room for a stamp.
            (record.confirmed, record.end) = (last, log.end());
            record.write(meta, engine)?;
        }
        if engine == LOCAL {
            if is_restored {
                let _ = identity.claims_at_restore.set(log.contents.lock().claims.clone());
            }
            let _ = identity.stamp_log.set(Arc::downgrade(log));
            *identity.history.lock() = history;
        }
        let is_unused = expected == Expected::Unused;
        let flushed = is_unused.then(|| log.journal().flushed());
        let state = Mutex::new(State { record, flushed, at: None });
        let stamps =
            Stamps { identity: Arc::clone(identity), engine, store, unstamped, is_older, state };
        // Otherwise the starts that fail while the bucket is away would make the journal forget the claim's opening.
        if !is_restored {
            stamps.try_advance(log, false);
        }
        Ok(stamps)
    }

    /// [`Stamps::advance`], but a failure is left to the next call: a store without room or without metadata must still be
    /// read, and reclaim its space.
    pub(crate) fn try_advance(&self, log: &StampLog, is_forced: bool) {
        if let Err(error) = self.advance(log, is_forced) {
            tracing::debug!(%error, engine = self.engine, "the journal is not stamped");
        }
    }

    /// Stamps the journal if it has changed since the last stamp, or if `is_forced` and it is in use.
    pub(crate) fn advance(&self, log: &StampLog, is_forced: bool) -> Result<(), OwnershipError> {
        let mut state = self.state.lock();
        let now = self.identity.clock.monotonic();
        let has_changed = state.flushed != Some(log.journal().flushed());
        let is_due = match is_forced {
            true => has_changed || log.end() > Offset(0),
            false => has_changed && state.at.is_none_or(|at| now >= at + STAMP_EVERY_MIN),
        };
        if !is_due {
            return Ok(());
        }
        state.at = Some(now);
        let outcome = self.stamp(log, &mut state.record);
        state.flushed = outcome.is_ok().then(|| log.journal().flushed());
        outcome
    }

    /// Makes the next [`Stamps::advance`] stamp the journal, because files were removed.
    pub(crate) fn note_change(&self) {
        self.state.lock().flushed = None;
    }

    fn stamp(&self, log: &StampLog, record: &mut StampRecord) -> Result<(), OwnershipError> {
        record.announced += 1;
        record.write(&*self.identity.meta()?, self.engine)?;
        let stamp = Stamp { generation: record.announced, opening: self.identity.opening };
        record.end = log.append(self.store, stamp).map_err(OwnershipError::unavailable)?;
        record.confirmed = stamp;
        if self.engine == LOCAL {
            let history = log.contents.lock().history.clone();
            *self.identity.history.lock() = history;
        }
        record.write(&*self.identity.meta()?, self.engine)
    }
}

impl StampRecord {
    /// Whether a journal lacks the confirmed stamp, if its log 0 ends at `end` and has these last stamps.
    fn is_missed_by(&self, end: Offset, history: &[Stamp]) -> bool {
        let is_forgotten =
            history.first().is_none_or(|it| self.confirmed.generation < it.generation);
        end < self.end || !is_forgotten && !history.iter().any(|it| it.covers(self.confirmed))
    }

    /// Whether a journal with these last stamps has one that this record has not announced.
    fn is_older_than(&self, history: &[Stamp]) -> bool {
        history.last().is_some_and(|it| it.generation > self.announced)
    }

    /// The error for a journal that lacks the confirmed stamp, and whose log 0 ends at `end`.
    fn refusal(&self, what: &str, end: Offset) -> OwnershipError {
        let state = if end == Offset(0) { "missing or empty" } else { "an older copy" };
        OwnershipError::Mismatch(format!(
            "{what} is {state}: it lacks generation {} of the metadata. Put the current journal back, or restore both from \
             one backup. To go on without its newer records, whose offsets are then used again, set data.restored to a new name",
            self.confirmed.generation
        ))
    }

    /// Needs no condition: the directory's lock or the shard's term keeps other writers out.
    fn write(&self, meta: &dyn MetaStore, engine: &'static str) -> Result<(), OwnershipError> {
        write_record(meta, STAMPS.put(key(engine), self)).map(drop)
    }
}

impl BinaryRecord for StampRecord {
    fn encode(&self) -> Vec<u8> {
        let Stamp { generation, opening } = self.confirmed;
        let numbers = [self.announced, generation, opening, self.end.0, self.restored];
        numbers.map(u64::to_le_bytes).concat()
    }

    fn decode(mut payload: Bytes) -> Option<StampRecord> {
        let mut next = || payload.try_get_u64_le().ok();
        Some(StampRecord {
            announced: next().filter(|it| *it < u64::MAX / 2)?,
            confirmed: Stamp { generation: next()?, opening: next()? },
            end: Offset(next()?),
            restored: next()?,
        })
    }
}
