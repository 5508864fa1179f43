//! Removes the metadata records of deleted streams while the store is open (row @D of
//! docs/formats/stream-record.md). Such a *tombstone* is the only proof that a log which the next
//! open finds is dead, so it stays for as long as any engine has one of its logs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thetis_meta::{Item, MetaError, Write, delete_under, items, write_all};
use thetis_types::sync::Mutex;
use thetis_types::{Home, StreamId, set_of};
use thetis_wal::LogId;

use crate::context::StoreContext;
use crate::context::log_list::{REWRITTEN, UNCOPIED};
use crate::record::StreamRecord;
use crate::tables::stream_key;

/// How long a tombstone outlasts its logs. Meanwhile slow replicas remove their files too, and a
/// late copy of the write that began a part still fails.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Tombstones that one call removes, so that other deletions do not wait for long.
const REMOVALS_MAX: usize = 16_384;

struct Tombstone {
    logs: Vec<LogId>,
    /// When no engine had the logs any more, by the monotonic clock.
    freed_at: Option<Duration>,
}

#[derive(Default)]
pub(super) struct Tombstones(Mutex<BTreeMap<StreamId, Tombstone>>);

impl Tombstones {
    /// Notes a record that is stored as deleted. It stays if an engine that may have its logs is
    /// missing.
    pub(super) fn note(&self, shared: &StoreContext, part: StreamId, record: &StreamRecord) {
        let chain = record.chain(part);
        let homes = chain.iter().map(|it| it.home).chain([Home::Journal]);
        let mut homes = homes.chain(record.in_objects.then_some(Home::Object));
        if homes.all(|home| shared.engines.has(home)) {
            let logs = chain.iter().map(|it| it.log).collect();
            self.0.lock().insert(part, Tombstone { logs, freed_at: None });
        }
    }

    /// See [`crate::Store::remove_tombstones`].
    pub(super) fn remove_due(&self, shared: &StoreContext) -> Result<(), MetaError> {
        let (meta, mut due) = (&*shared.meta, self.due(shared));
        if due.is_empty() {
            return Ok(());
        }
        // The logs that a compaction has replaced are not in the stream's record.
        for item in items(meta, REWRITTEN.all()) {
            let item = item?;
            let part = REWRITTEN.stream_of(&item.key).filter(|it| due.contains(it));
            let Some(part) = part else { continue };
            let mut logs = REWRITTEN.decode(&item.stored.value);
            logs.retain(|log| shared.engines.may_have(*log));
            if !logs.is_empty() {
                due.remove(&part);
                self.0.lock().insert(part, Tombstone { logs, freed_at: None });
            }
        }
        for list in [REWRITTEN, UNCOPIED] {
            let is_due = |it: &Item| list.stream_of(&it.key).is_some_and(|it| due.contains(&it));
            delete_under(meta, list.all(), is_due)?;
        }
        shared.backed_up.forget(meta, |part| due.contains(&part))?;
        write_all(meta, due.iter().map(|part| Write::delete(stream_key(*part))).collect())?;
        self.0.lock().retain(|part, _| !due.contains(part));
        Ok(())
    }

    fn due(&self, shared: &StoreContext) -> BTreeSet<StreamId> {
        let now = shared.clock.monotonic();
        let mut all = self.0.lock();
        let due = all.iter_mut().filter_map(|(part, it)| {
            let is_free = !it.logs.iter().any(|log| shared.engines.may_have(*log));
            (is_free && now >= *it.freed_at.get_or_insert(now) + KEPT_FOR).then_some(*part)
        });
        set_of(due.take(REMOVALS_MAX))
    }
}
