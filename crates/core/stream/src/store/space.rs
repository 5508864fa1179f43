//! Reclaiming space, and reporting what prevents it. This module combines the results of the
//! engines, which decide what may be deleted.

use std::collections::{BTreeMap, BTreeSet};

use thetis_meta::keyspace::STREAMS;
use thetis_meta::{KeyRange, PAGE_ITEMS_MAX};
use thetis_types::{Home, StreamId};
use thetis_wal::{AppendError, Candidate, LogId, Reclaimed};

use super::Store;
use crate::engines::Engines;
use crate::error::OpenError;
use crate::record::StreamRecord;
use crate::tables::id_in;

impl Store {
    /// The engines that the store was opened with.
    #[must_use]
    pub fn engines(&self) -> &Engines {
        &self.shared.engines
    }

    /// Reclaims the space of data that was trimmed, deleted, or copied elsewhere.
    ///
    /// # Errors
    /// A device or metadata failed. No live data was touched, and a later call continues the work.
    /// The other engines have still reclaimed their space.
    pub fn reclaim(&self) -> Result<Reclaimed, AppendError> {
        if self.shared.is_broken() {
            return Ok(Reclaimed::default());
        }
        self.delete_abandoned();
        self.note_starts();
        let mut total = Reclaimed::default();
        let mut failed = None;
        for (_, engine) in self.shared.engines.all() {
            match engine.reclaim() {
                Ok(reclaimed) => {
                    total.files += reclaimed.files;
                    total.bytes += reclaimed.bytes;
                }
                Err(error) => drop(failed.get_or_insert(error)),
            }
        }
        failed.map_or(Ok(total), Err)
    }

    /// [`Store::reclaim`] for one engine, which waits for no other.
    ///
    /// # Errors
    /// As [`Store::reclaim`].
    pub fn reclaim_in(&self, home: Home) -> Result<Reclaimed, AppendError> {
        if self.shared.is_broken() {
            return Ok(Reclaimed::default());
        }
        if home == Home::Object {
            self.note_starts();
        }
        self.shared.engines.get(home).map_or(Ok(Reclaimed::default()), |engine| engine.reclaim())
    }

    /// How many more bytes must be free on the fullest disk for it to have so many reserves, and `more` bytes.
    #[must_use]
    pub fn lacking_bytes(&self, reserves: u64, more: u64) -> u64 {
        let Some(space) = self.shared.engines.get(Home::Journal).map(|it| it.space()) else {
            return 0;
        };
        let wanted = space.reserve_bytes.saturating_mul(reserves).saturating_add(more);
        wanted.saturating_sub(space.free_bytes)
    }

    /// The free bytes of that disk.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        self.shared.engines.get(Home::Journal).map_or(u64::MAX, |it| it.space().free_bytes)
    }

    /// Bytes of memory in the engines' read caches.
    #[must_use]
    pub fn cache_bytes(&self) -> usize {
        self.shared.engines.all().map(|(_, engine)| engine.cache_bytes()).sum()
    }

    /// Frees the memory of the engines' read caches.
    pub fn drop_caches(&self) {
        self.shared.engines.all().for_each(|(_, engine)| engine.drop_caches());
    }

    /// Tells the object engine how far the streams are trimmed, for a recovery from the bucket.
    pub(super) fn note_starts(&self) {
        let Some(objects) = &self.shared.engines.objects else { return };
        // The list replaces the one in the bucket, so it must have all streams.
        if self.unloaded.lock().is_none() {
            let parts = self.parts();
            let starts =
                parts.iter().filter_map(|it| Some((it.part(), it.uploads().start_for_bucket()?)));
            objects.note_starts(&starts.collect::<Vec<_>>());
        }
    }

    /// What [`Store::reclaim`] could free, and what still holds each item. At most `candidates_max`
    /// for each engine.
    ///
    /// # Errors
    /// The metadata store did not respond.
    pub fn candidates(&self, candidates_max: usize) -> Result<Vec<Candidate>, AppendError> {
        let engines = self.shared.engines.all();
        let found = engines.map(|(_, engine)| engine.candidates(candidates_max));
        Ok(found.collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// The streams to which `logs` belong, deleted ones included. Reads the records of all streams.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn owners(&self, logs: &BTreeSet<LogId>) -> Result<BTreeMap<LogId, StreamId>, OpenError> {
        let mut owners = BTreeMap::new();
        let mut range = Some(KeyRange::under(STREAMS.key()));
        while let Some(part) = range.filter(|_| owners.len() < logs.len()) {
            let page = self.shared.meta.range(&part, PAGE_ITEMS_MAX)?;
            for item in page.items {
                let id = id_in(&item.key)?;
                let Ok(record) = StreamRecord::decode(&item.stored.value) else { continue };
                let its = record.chain(id).into_iter().map(|segment| segment.log);
                owners.extend(its.filter(|log| logs.contains(log)).map(|log| (log, id)));
            }
            range = page.next;
        }
        Ok(owners)
    }
}
