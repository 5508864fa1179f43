//! Loads the streams of an opened store while it is already in use: single streams on demand, the
//! rest in pages. Each stream is loaded exactly once, with its own logs.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use thetis_meta::keyspace::STREAMS;
use thetis_meta::{Item, KeyRange, PAGE_ITEMS_MAX, Write, delete_under, write_all};
use thetis_types::clock::EverySecond;
use thetis_types::{StreamId, set_of};

use super::{OpenReport, Store, Unloaded, bookkeeper_outage};
use crate::context::StoreContext;
use crate::context::log_list::UNCOPIED;
use crate::error::{OpenError, Refusal, StreamError};
use crate::lane::Stream;
use crate::record::{Lifecycle, Segment, StreamRecord};
use crate::recover::{FoundLogs, discard, is_forgotten, recover, trimmed_whole};
use crate::tables::{decode_record, id_in, read_record, stream_key};

impl Store {
    /// The stream, unless it does not exist or is deleted. Reads its record if the stream is not
    /// loaded: [`Store::load`] may not have reached it, or another node may have created it with
    /// [`plan_elsewhere`](super::plan_elsewhere).
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn find(&self, id: StreamId) -> Result<Option<Stream>, StreamError> {
        if let Some(stream) = self.get(id) {
            return Ok(Some(stream));
        }
        let Some((record, _)) = read_record(&*self.shared.meta, id)? else { return Ok(None) };
        self.load_found(id, &record)
    }

    /// Loads each of `ids` that [`Store::find`] would find. Consecutive ids share one metadata
    /// read.
    ///
    /// # Errors
    /// As [`Store::find`].
    pub fn load_those(&self, ids: impl Iterator<Item = StreamId>) -> Result<(), StreamError> {
        let mut missing: BTreeSet<StreamId> = {
            let streams = self.streams.read();
            set_of(
                ids.filter(|id| !streams.contains_key(id) && !self.shared.waits_for_journal(*id)),
            )
        };
        while let Some(first) = missing.first().copied() {
            let range = KeyRange::under(STREAMS.key()).starting_at(stream_key(first));
            let page = self.shared.meta.range(&range, missing.len().min(PAGE_ITEMS_MAX));
            let page = page.map_err(|source| StreamError::Meta { stream: first, source })?;
            let mut last = None;
            for item in &page.items {
                last = item.key.number_under(&STREAMS.key()).map(StreamId);
                if let Some(id) = last.filter(|id| missing.contains(id)) {
                    self.load_found(id, &decode_record(id, &item.stored.value)?)?;
                }
            }
            // Ids that the page skipped do not exist.
            let Some(last) = last.filter(|_| page.next.is_some()) else { return Ok(()) };
            missing = missing.split_off(&StreamId(last.0.saturating_add(1)));
        }
        Ok(())
    }

    /// The stream of a metadata record that was just read, unless the stream is deleted.
    pub(super) fn load_found(
        &self,
        id: StreamId,
        record: &StreamRecord,
    ) -> Result<Option<Stream>, StreamError> {
        if record.lifecycle == Lifecycle::Deleting {
            return Ok(None);
        }
        if self.shared.waits_for_journal(id) {
            return Err(StreamError::Refused { stream: id, why: Refusal::Withheld });
        }
        // One that is not withheld was created since the store opened, so it is empty.
        if self.shared.engines.lacks_bookkeeper(record.profile) && bookkeeper_outage(self).is_none()
        {
            let why = Refusal::NoBookKeeper { profile: record.profile };
            return Err(StreamError::Refused { stream: id, why });
        }
        let mut unloaded = self.unloaded.lock();
        // A stream that another node created has no logs here.
        let mut made_elsewhere = Unloaded::default();
        let unloaded = unloaded.as_mut().unwrap_or(&mut made_elsewhere);
        let is_deleted =
            unloaded.deleted.contains(&id) || self.deletions.unfindable.lock().contains_key(&id);
        Ok((!is_deleted).then(|| self.load_one(id, record, unloaded)))
    }

    /// Loads all streams that are not loaded yet. Others may use the store meanwhile.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn load(&self) -> Result<OpenReport, OpenError> {
        let incarnation = self.shared.incarnation;
        let mut report = OpenReport { incarnation, ..OpenReport::default() };
        let mut telling = EverySecond::of(&*self.shared.clock);
        let mut range = Some(KeyRange::under(STREAMS.key()));
        while let Some(part) = range {
            if telling.is_due() {
                tracing::info!(streams = self.len(), "loading the streams");
            }
            let page = self.shared.meta.range(&part, PAGE_ITEMS_MAX)?;
            let gone = self.load_all(page.items, &mut report)?;
            // Delete these in batches, because a deleted topic may leave very many.
            write_all(&*self.shared.meta, gone)?;
            range = page.next;
        }
        let unloaded = self.unloaded.lock().take();
        report.streams = self.len();
        // The lists of logs also speak of the journal.
        if self.shared.waiting.get().is_some() {
            return Ok(report);
        }
        let unclaimed = unloaded.map_or_else(Vec::new, |unloaded| unloaded.logs.unclaimed());
        let is_gone = |part| self.get(part).is_none();
        report.unknown = self.shared.discard_rewritten(unclaimed, &is_gone)?;
        self.shared.restore_hold.unknown_logs.store(report.unknown.len(), Ordering::Relaxed);
        let is_unused = |item: &Item| UNCOPIED.stream_of(&item.key).is_some_and(is_gone);
        delete_under(&*self.shared.meta, UNCOPIED.all(), is_unused)?;
        self.shared.backed_up.forget(&*self.shared.meta, is_gone)?;
        Ok(report)
    }

    /// Loads the live streams among `items`. Returns the writes that remove the records of deleted
    /// streams whose logs are gone.
    fn load_all(&self, items: Vec<Item>, report: &mut OpenReport) -> Result<Vec<Write>, OpenError> {
        let mut gone = Vec::new();
        let mut unloaded = self.unloaded.lock();
        // `None` means that another call has finished loading.
        let Some(unloaded) = unloaded.as_mut() else { return Ok(gone) };
        for item in items {
            let id = id_in(&item.key)?;
            if unloaded.deleted.contains(&id) {
                continue;
            }
            let record = StreamRecord::decode(&item.stored.value).map_err(|error| {
                OpenError::Record { what: id.to_string(), detail: error.to_string() }
            })?;
            if record.lifecycle != Lifecycle::Deleting {
                if self.shared.engines.lacks_bookkeeper(record.profile)
                    && bookkeeper_outage(self).is_none()
                {
                    let detail = "it is in BookKeeper; set bookkeeper.url again".to_owned();
                    let what = format!("{id} ({})", record.label);
                    return Err(OpenError::Record { what, detail });
                }
                if self.shared.waits_for_journal(id) {
                    let stream = recover(&self.shared, id, &record, &mut unloaded.logs);
                    self.withheld.lock().insert(id, (stream, record.label));
                } else {
                    self.load_one(id, &record, unloaded);
                }
            } else if is_forgotten(&self.shared, id, &record, &mut unloaded.logs) {
                gone.push(item.removal());
            } else {
                self.deletions.tombstones.note(&self.shared, id, &record);
                report.deleting += 1;
            }
        }
        Ok(gone)
    }

    /// Returns the stream, and loads it first if necessary.
    fn load_one(&self, id: StreamId, record: &StreamRecord, unloaded: &mut Unloaded) -> Stream {
        let load = || {
            forget_trimmed(&self.shared, id, record, &mut unloaded.logs);
            recover(&self.shared, id, record, &mut unloaded.logs)
        };
        // Load under the lock of `streams`. Loading may schedule the stream for copying to objects,
        // and the thread that copies must then find the stream in `streams`.
        self.streams.write().entry(id).or_insert_with(load).clone()
    }
}

/// Removes fully trimmed segments from the stream's metadata record once no engine holds them.
fn forget_trimmed(
    shared: &StoreContext,
    id: StreamId,
    record: &StreamRecord,
    found: &mut FoundLogs,
) {
    if record.segments.is_empty() {
        return;
    }
    let dead = trimmed_whole(id, record);
    let held = discard(shared, id, record, &dead, found);
    if held.len() == dead.len() {
        return;
    }
    let is_gone = |segment: &Segment| dead.contains(segment) && !held.contains(&segment.log);
    let forgotten = shared.update_record(id, |record| record.segments.retain(|it| !is_gone(it)));
    if let Err(error) = forgotten {
        tracing::debug!(stream = %id, %error, "trimmed segments stay in the record for now");
    }
}
