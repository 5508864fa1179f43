//! Brings an index that was restored from a backup up to date with the objects (docs/design/ownership.md#catching-up).
//! The result is what a recovery would write, except that no log's end goes back and deleted logs stay deleted.

use std::collections::BTreeSet;

use thetis_meta::{Item, KeyRange, MetaStore, delete_under, pages};
use thetis_object::ObjectStore;
use thetis_types::clock::{Clock, Entropy};
use thetis_types::{Head, Offset, StreamId};

use super::chain::Chain;
use super::{Survey, Surveyed, survey};
use crate::LogId;
use crate::object::record::{self, GONE_LOGS, GoneLogs};
use crate::object::trims::Trim;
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
    let mut survey = survey(objects, |_, _| {})?;
    for finding in &survey.damaged {
        tracing::error!(?finding, "an object is damaged, and left out");
    }
    let mut dead = gone_among(meta, survey.logs.keys().copied())?;
    let mut live = BTreeSet::new();
    for (log, state) in known {
        match state.recovered() {
            Some(found) => {
                survey.keep_end(*log, state.stream, found.start, found.head);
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
    for prefix in [record::runs(), record::records(), record::objects()] {
        delete_under(meta, prefix, |_| true)?;
    }
    survey.write(&live, meta, clock, entropy)?;
    // CRASH: last, because the ends of the logs depend on them until the heads are written.
    delete_under(meta, record::commits(), |_| true)?;
    Ok(survey.starts.into_iter().collect())
}

impl Survey {
    /// Makes `log` begin and end no earlier than the metadata says. Records that no object has read as missing.
    fn keep_end(&mut self, log: LogId, stream: StreamId, start: Offset, head: Head) {
        let start = start.max(self.start_of(stream).end.min(head.end));
        let absent = Surveyed { stream, start, is_trimmed: false, head, chain: Chain::default() };
        let surveyed = self.logs.entry(log).or_insert(absent);
        surveyed.start = surveyed.start.max(start);
        if surveyed.head.end < head.end {
            surveyed.head = head;
        }
    }
}

/// Those of `logs` that were deleted so long ago that only a bit is left of them.
fn gone_among(
    meta: &dyn MetaStore,
    logs: impl Iterator<Item = LogId>,
) -> Result<BTreeSet<LogId>, OpenError> {
    let bitmaps =
        pages(meta, KeyRange::under(record::bitmaps())).collect::<Result<Vec<_>, _>>()?.concat();
    let is_gone = |log: &LogId| {
        let key = record::gone_key(log.0 / GONE_LOGS);
        let has = |item: &Item| GoneLogs::decode(&item.stored.value).is_ok_and(|it| it.has(*log));
        bitmaps.binary_search_by(|item| item.key.cmp(&key)).is_ok_and(|place| has(&bitmaps[place]))
    };
    Ok(logs.filter(is_gone).collect())
}
