//! Permanently deleted logs. The index head of a discarded log fences former writers for a while.
//! This module then replaces the head with one bit, so that a writer that returns even later cannot
//! recreate the log.
//!
//! 1. The bit is set before the head is deleted. A writer that creates a head checks the bit before
//!    it acknowledges anything. If the old head was already gone, the writer therefore sees the
//!    bit.

use std::collections::{BTreeMap, BTreeSet};

use thetis_meta::{Condition, Version, Write};
use thetis_types::{StreamId, set_of};

use super::Shared;
use super::collect::Collector;
use super::log::LogState;
use super::record::{self, GONE_LOGS, GoneLogs};
use super::resend::ResolvedWrite;
use crate::error::refused;
use crate::{AppendError, LogId};

/// The index head of a discarded log.
pub(crate) struct Tombstone {
    /// When it may be deleted, in milliseconds since 1970.
    pub(crate) until_ms: i64,
    pub(crate) log: LogId,
    pub(crate) stream: StreamId,
    pub(crate) version: Version,
}

impl Shared {
    /// Which of `logs` are permanently deleted; `None` when the engine stops.
    pub(crate) fn gone_among(&self, logs: impl Iterator<Item = LogId>) -> Option<BTreeSet<LogId>> {
        let mut gone = BTreeSet::new();
        let mut known: Option<(u64, GoneLogs)> = None;
        for log in logs {
            let part = log.0 / GONE_LOGS;
            if known.as_ref().is_none_or(|(its, _)| *its != part) {
                let (logs, _) = self.until_read(|| self.gone_logs(part))?;
                known = Some((part, logs));
            }
            if known.as_ref().is_some_and(|(_, logs)| logs.has(log)) {
                gone.insert(log);
            }
        }
        Some(gone)
    }

    /// Deletes a head that was just created for a permanently deleted log, and fences the log.
    /// `None` when the engine stops.
    pub(crate) fn undo_beginning(&self, log: &LogState, version: Version) -> Option<()> {
        let head = Write::delete(record::head_key(log.id)).only_if(Condition::Version(version));
        self.write(vec![head])?;
        log.fence(format!("{} of {} was deleted long ago", log.id, log.stream));
        Some(())
    }

    /// Sets the bits of `logs`; returns those for which it was done.
    fn note_gone(&self, logs: impl Iterator<Item = LogId>) -> Result<BTreeSet<LogId>, AppendError> {
        let mut parts: BTreeMap<u64, Vec<LogId>> = BTreeMap::new();
        logs.for_each(|log| parts.entry(log.0 / GONE_LOGS).or_default().push(log));
        let mut writes = Vec::new();
        for (part, logs) in &parts {
            let (mut gone, version) = self.gone_logs(*part).map_err(refused)?;
            logs.iter().for_each(|log| gone.add(*log));
            let condition = version.map_or(Condition::Absent, Condition::Version);
            let put = Write::put(record::gone_key(*part), gone.encode()).only_if(condition);
            writes.push(self.with_token(put));
        }
        let fates = self.write(writes).ok_or(AppendError::Closed)?;
        let done = parts.into_values().zip(fates);
        let done = done.filter(|(_, fate)| matches!(fate, ResolvedWrite::Done(_)));
        Ok(set_of(done.flat_map(|(logs, _)| logs)))
    }

    fn gone_logs(&self, part: u64) -> Result<(GoneLogs, Option<Version>), AppendError> {
        let stored = self.meta.get(&record::gone_key(part)).map_err(refused)?;
        let Some(stored) = stored else { return Ok((GoneLogs::default(), None)) };
        let gone = GoneLogs::decode(&stored.value).map_err(refused)?;
        Ok((gone, Some(stored.version)))
    }
}

impl Collector {
    /// Deletes the heads of discarded logs that have been kept long enough.
    pub(crate) fn drop_tombstones(&mut self, shared: &Shared) -> Result<(), AppendError> {
        let now = shared.clock.expiry_ms();
        let busy: BTreeSet<LogId> = set_of(self.retired.iter().map(|retired| retired.log.id));
        let is_due = |it: &Tombstone| it.until_ms <= now && !busy.contains(&it.log);
        let (due, left): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.tombstones).into_iter().partition(is_due);
        self.tombstones = left;
        let noted = match shared.note_gone(due.iter().map(|it| it.log)) {
            Ok(noted) => noted,
            Err(error) => {
                self.tombstones.extend(due);
                return Err(error);
            }
        };
        let (due, again): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|it| noted.contains(&it.log));
        self.tombstones.extend(again);
        let delete = |Tombstone { log, version, .. }: &Tombstone| {
            Write::delete(record::head_key(*log)).only_if(Condition::Version(*version))
        };
        shared.write(due.iter().map(delete).collect()).ok_or(AppendError::Closed).map(drop)
    }
}
