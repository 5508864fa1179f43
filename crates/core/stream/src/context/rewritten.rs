//! Lists and cleans up the logs that took part in a rewrite ([`crate::lane::Rewriting`]): the new ones and
//! the replaced ones. If no stream references such a log when the store opens, the log is
//! discarded. Other unreferenced logs are kept, because nothing proves that they are dead.

use std::collections::BTreeSet;

use thetis_meta::{KeyRange, MetaError, pages, write_all};
use thetis_types::{StreamId, set_of};
use thetis_wal::LogId;

use crate::context::StoreContext;
use crate::context::log_list::{ListDate, REWRITTEN};
use crate::error::OpenError;

/// How long a dead log stays listed. A forced election may choose a replica that still needs it.
const LISTED_DAYS_MIN: u32 = 30;
/// The length of a list while all replicas are in sync.
const USUAL_LOGS_MAX: usize = 1_000;
/// The oldest logs that stay listed while a replica is stale. Its own were listed before it fell
/// behind, or by the next rewrite.
const STALE_LOGS_KEPT: usize = 1_500;

fn day_of(time_ms: i64) -> u32 {
    u32::try_from(time_ms / (24 * 60 * 60 * 1000)).unwrap_or(0)
}

impl StoreContext {
    /// Lists the logs of a rewrite, and drops those of old rewrites that no engine has any more.
    pub(crate) fn list_rewritten(
        &self,
        stream: StreamId,
        new: impl Iterator<Item = LogId>,
    ) -> Result<(), MetaError> {
        let (mut logs, mut date) = REWRITTEN.read_dated(&*self.meta, stream)?;
        let has_stale_replica = self.has_stale_replica.get().is_some_and(|it| it());
        let today = day_of(self.time.believed_ms());
        if !has_stale_replica
            && let Some(old) = date.take_if(|it| today.saturating_sub(it.day) >= LISTED_DAYS_MIN)
        {
            let newer = logs.split_off(old.logs.min(logs.len()));
            logs.retain(|log| self.engines.may_have(*log));
            logs.extend(newer);
        }
        logs.dedup();
        let mut date =
            date.unwrap_or(ListDate { day: day_of(self.time.stamp_ms()), logs: logs.len() });
        logs.extend(new);
        // Repeated failures of one step must not push other logs off the list.
        logs.dedup();
        if !has_stale_replica {
            let excess = logs.len().saturating_sub(USUAL_LOGS_MAX);
            logs.drain(..excess);
            date.logs = date.logs.saturating_sub(excess);
        } else if let Some(excess) = logs.len().checked_sub(STALE_LOGS_KEPT + USUAL_LOGS_MAX) {
            logs.drain(STALE_LOGS_KEPT..STALE_LOGS_KEPT + excess);
        }
        REWRITTEN.write(&*self.meta, stream, &logs, Some(date))
    }

    /// Discards the unreferenced `logs` that took part in a rewrite, and returns the others. Deletes the lists of
    /// streams that are gone.
    pub(crate) fn discard_rewritten(
        &self,
        logs: Vec<LogId>,
        is_gone: &dyn Fn(StreamId) -> bool,
    ) -> Result<Vec<LogId>, OpenError> {
        let mut unknown: BTreeSet<LogId> = set_of(logs);
        for page in pages(&*self.meta, KeyRange::under(REWRITTEN.all())) {
            let mut gone = Vec::new();
            for item in page? {
                let Some(stream) = REWRITTEN.stream_of(&item.key) else { continue };
                let known = REWRITTEN.decode(&item.stored.value);
                let dead: Vec<LogId> =
                    known.into_iter().filter(|log| unknown.remove(log)).collect();
                for (_, engine) in self.engines.all() {
                    dead.iter().for_each(|log| engine.log(*log, stream).discard());
                }
                if dead.is_empty() && is_gone(stream) {
                    gone.push(item.removal());
                }
            }
            write_all(&*self.meta, gone)?;
        }
        Ok(unknown.into_iter().collect())
    }
}
