//! Loads the streams of an opened store while it is already in use: single streams on demand, the
//! rest in pages. Each stream is loaded exactly once, with its own logs.

use std::collections::{BTreeSet, HashSet};
use std::sync::atomic::Ordering;

use thetis_meta::{Condition, Item, KeyRange, PAGE_ITEMS_MAX, Write, delete_under, write_all};
use thetis_types::clock::EverySecond;
use thetis_types::{Home, IdHashes, StreamId, set_of};

use super::log_list::UNCOPIED;
use super::{OpenError, OpenReport, Store, forget_trimmed, id_in, stream_key, streams_key};
use crate::error::StreamError;
use crate::lane::Stream;
use crate::record::{Lifecycle, StreamRecord};
use crate::recover::{FoundLogs, is_forgotten, recover};

/// The recovery state of the streams that are not loaded yet. Its lock is held while a stream is
/// loaded.
#[derive(Default)]
pub(super) struct Unloaded {
    pub(super) logs: FoundLogs,
    /// Streams deleted since the store opened. A record that was read earlier may still show them
    /// as existing.
    pub(super) deleted: HashSet<StreamId, IdHashes>,
}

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
        match self.shared.record(id) {
            Ok((record, _)) => self.load_found(id, &record),
            Err(StreamError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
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
            let range = KeyRange::under(streams_key()).starting_at(stream_key(first));
            let page = self.shared.meta.range(&range, missing.len().min(PAGE_ITEMS_MAX));
            let page = page.map_err(|source| StreamError::Meta { stream: first, source })?;
            let mut last = None;
            for item in &page.items {
                last = item.key.number_under(&streams_key()).map(StreamId);
                if let Some(id) = last.filter(|id| missing.contains(id)) {
                    let record = StreamRecord::decode(&item.stored.value);
                    let record = record.map_err(|error| StreamError::Record {
                        stream: id,
                        detail: error.to_string(),
                    })?;
                    self.load_found(id, &record)?;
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
            return Err(StreamError::Refused { stream: id, why: crate::error::Refusal::Withheld });
        }
        if self.lacks_bookkeeper(record) {
            return Err(StreamError::Refused {
                stream: id,
                why: crate::error::Refusal::NoBookKeeper { profile: record.profile },
            });
        }
        let mut unloaded = self.unloaded.lock();
        // A stream that another node created has no logs here.
        let mut made_elsewhere = Unloaded::default();
        let unloaded = unloaded.as_mut().unwrap_or(&mut made_elsewhere);
        let is_deleted = unloaded.deleted.contains(&id) || self.unfindable.lock().contains_key(&id);
        Ok((!is_deleted).then(|| self.load_one(id, record, unloaded)))
    }

    /// Whether the stream needs BookKeeper, which is not configured. Such a stream is not loaded:
    /// it would seem shorter than it is, and its readers would lose their positions.
    fn lacks_bookkeeper(&self, record: &StreamRecord) -> bool {
        record.profile.home() == Home::BookKeeper && !self.shared.engines.has(Home::BookKeeper)
    }

    /// Loads all streams that are not loaded yet. Others may use the store meanwhile.
    ///
    /// # Errors
    /// Metadata failed or cannot be understood.
    pub fn load(&self) -> Result<OpenReport, OpenError> {
        let incarnation = self.shared.incarnation;
        let mut report = OpenReport { incarnation, ..OpenReport::default() };
        let mut telling = EverySecond::of(&*self.shared.clock);
        let mut range = Some(KeyRange::under(streams_key()));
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
        report.unknown = self.discard_rewritten(unclaimed)?;
        self.shared.restore_hold.unknown_logs.store(report.unknown.len(), Ordering::Relaxed);
        let is_gone =
            |item: &Item| UNCOPIED.stream_of(&item.key).is_some_and(|id| self.get(id).is_none());
        delete_under(&*self.shared.meta, UNCOPIED.all(), is_gone)?;
        self.shared.backed_up.forget(&*self.shared.meta, |part| self.get(part).is_none())?;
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
                if self.lacks_bookkeeper(&record) {
                    let detail = "it is in BookKeeper; set bookkeeper.url again".to_owned();
                    return Err(OpenError::Record {
                        what: format!("{id} ({})", record.label),
                        detail,
                    });
                }
                if self.shared.waits_for_journal(id) {
                    let stream = recover(&self.shared, id, &record, &mut unloaded.logs);
                    self.withheld.lock().insert(id, (stream, record.label));
                } else {
                    self.load_one(id, &record, unloaded);
                }
            } else if is_forgotten(&self.shared, id, &record, &mut unloaded.logs) {
                let its = Condition::Version(item.stored.version);
                gone.push(Write::delete(item.key).only_if(its));
            } else {
                self.note_tombstone(id, &record);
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
