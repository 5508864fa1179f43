//! Keeps in metadata which damaged slices await their repair (docs/formats/object-index.md). A journal may have the only sound
//! copy of their records, and would give it up after a restart or a failover (invariant COLLECT-SAFE).

use std::collections::{BTreeMap, BTreeSet};

use thetis_meta::{KeyRange, MetaError, MetaStore, Write, keyspace, pages, write_all};
use thetis_types::sync::Mutex;
use thetis_types::{Offset, OffsetRange, jobs};

use super::Shared;
use super::piece::ObjectId;
use super::record::{self, DamagedSlices};
use crate::LogId;

/// Slices that are recorded for one log. The newest are kept, because a journal has those.
const SLICES_MAX: usize = 1_024;

/// The damaged slices of all logs.
#[derive(Default)]
pub(super) struct DamageList {
    logs: Mutex<BTreeMap<LogId, DamagedSlices>>,
    /// Logs whose metadata record is out of date.
    unsaved: Mutex<BTreeSet<LogId>>,
    /// Held while writing, so that an older state cannot overwrite a newer one.
    saving: Mutex<()>,
}

impl DamageList {
    /// What earlier runs have recorded. A record that cannot be decoded lists nothing, and is deleted.
    pub(super) fn read(meta: &dyn MetaStore) -> Result<DamageList, MetaError> {
        let list = DamageList::default();
        for page in pages(meta, KeyRange::under(keyspace::DAMAGED_SLICES.key())) {
            for item in page? {
                let Ok((_, log)) = record::numbers_in(&item.key) else { continue };
                match DamagedSlices::decode(&item.stored.value) {
                    Ok(slices) => drop(list.logs.lock().insert(LogId(log), slices)),
                    Err(_) => drop(list.unsaved.lock().insert(LogId(log))),
                }
            }
        }
        Ok(list)
    }

    /// The first damaged offset of each log.
    pub(super) fn starts(&self) -> BTreeMap<LogId, Offset> {
        let first = |slices: &DamagedSlices| Some(slices.0.first()?.1.start);
        self.logs.lock().iter().filter_map(|(log, it)| Some((*log, first(it)?))).collect()
    }

    pub(super) fn of(&self, log: LogId) -> Vec<(ObjectId, OffsetRange)> {
        self.logs.lock().get(&log).map(|it| it.0.clone()).unwrap_or_default()
    }

    pub(super) fn add(&self, log: LogId, object: ObjectId, range: OffsetRange) {
        let mut logs = self.logs.lock();
        let DamagedSlices(slices) = logs.entry(log).or_default();
        if slices.iter().all(|(known, _)| *known != object) {
            let place = slices.partition_point(|(_, other)| other.start <= range.start);
            slices.insert(place, (object, range));
            slices.drain(..slices.len().saturating_sub(SLICES_MAX));
            self.unsaved.lock().insert(log);
        }
    }

    pub(super) fn remove(&self, log: LogId, object: ObjectId) {
        self.retain(log, &|known, _| known != object);
    }

    fn retain(&self, log: LogId, is_kept: &dyn Fn(ObjectId, OffsetRange) -> bool) {
        let mut logs = self.logs.lock();
        let Some(DamagedSlices(slices)) = logs.get_mut(&log) else { return };
        let before = slices.len();
        slices.retain(|(object, range)| is_kept(*object, *range));
        if slices.len() < before {
            self.unsaved.lock().insert(log);
        }
        if slices.is_empty() {
            logs.remove(&log);
        }
    }

    /// Writes what has changed. After a failure the next call tries again. Blocks.
    pub(super) fn save(&self, meta: &dyn MetaStore) {
        if self.unsaved.lock().is_empty() {
            return;
        }
        let _alone = self.saving.lock();
        let unsaved = std::mem::take(&mut *self.unsaved.lock());
        let write = |log: &LogId| match self.logs.lock().get(log) {
            Some(slices) => Write::put(record::damaged_key(*log), slices.encode()),
            None => Write::delete(record::damaged_key(*log)),
        };
        if let Err(error) = write_all(meta, unsaved.iter().map(write).collect()) {
            jobs::delayed("recording damaged objects", error);
            self.unsaved.lock().extend(unsaved);
        }
    }
}

impl Shared {
    /// Drops the slices whose records are deleted from the list, and saves it. Blocks.
    pub(super) fn forget_dead_damage(&self) {
        for log in self.damage.starts().into_keys() {
            let live = self.known(log).map_or(Offset(u64::MAX), |it| it.dead_before());
            self.damage.retain(log, &|_, range| range.end > live);
        }
        self.damage.save(&*self.meta);
    }
}
