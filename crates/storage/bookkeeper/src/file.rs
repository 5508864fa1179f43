//! A file of the journal in ledgers. Each change is on an ack quorum of bookies when it returns.
//!
//! A ledger that was closed takes no more entries, so the file goes on in another one: after a restart, and when
//! BookKeeper's repair has fenced a ledger that was being written.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_journal::disk::{File, Promise};

use crate::client::{Error, Ledger, Purpose, Writer};
use crate::layout::{self, Layout, Piece, Place};
use crate::owned::{Owned, Role};

/// Bytes of entries that a journal keeps after reading them: the records of one entry are often asked for one by one.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Entries in memory at once while a file without an index is opened.
const REPLAYED_AT_ONCE: usize = 64;

/// The entries that were read last.
#[derive(Default)]
pub(crate) struct Cache {
    entries: BTreeMap<Place, Bytes>,
    oldest_first: VecDeque<Place>,
    bytes: usize,
}

impl Cache {
    fn keep(&mut self, place: Place, entry: &Bytes) {
        if self.entries.insert(place, entry.clone()).is_none() {
            self.oldest_first.push_back(place);
            self.bytes += entry.len();
        }
        while self.bytes > CACHE_BYTES_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.bytes -= self.entries.remove(&oldest).map_or(0, |entry| entry.len());
        }
    }
}

pub(crate) struct LedgerFile {
    /// Its first ledger.
    pub(crate) id: i64,
    owned: Arc<Owned>,
    cache: Arc<Mutex<Cache>>,
    /// Held for the whole of a change; readers do not need it.
    end: Mutex<End>,
    layout: Mutex<Layout>,
    ledgers: Mutex<BTreeMap<i64, Ledger>>,
}

#[derive(Default)]
struct End {
    writer: Option<Writer>,
    /// Whether the last entries are an index.
    is_indexed: bool,
}

impl LedgerFile {
    fn new(id: i64, owned: &Arc<Owned>, cache: &Arc<Mutex<Cache>>) -> LedgerFile {
        owned.in_use.lock().insert(id);
        let (end, layout, ledgers) = Default::default();
        LedgerFile { id, owned: Arc::clone(owned), cache: Arc::clone(cache), end, layout, ledgers }
    }

    pub(crate) fn create(
        bytes: u64,
        owned: &Arc<Owned>,
        cache: &Arc<Mutex<Cache>>,
    ) -> io::Result<LedgerFile> {
        let is_reclaiming = owned.is_reclaiming.load(Ordering::Acquire);
        let purpose = if is_reclaiming { Purpose::Finish } else { Purpose::Begin };
        let writer = owned.create(purpose, false)?;
        let file = LedgerFile::new(writer.ledger().id, owned, cache);
        file.end.lock().writer = Some(writer);
        file.truncate(bytes)?;
        Ok(file)
    }

    /// Opens the file whose first ledger is `id`. Its earlier writers are fenced.
    pub(crate) fn open(
        id: i64,
        owned: &Arc<Owned>,
        cache: &Arc<Mutex<Cache>>,
    ) -> io::Result<LedgerFile> {
        let file = LedgerFile::new(id, owned, cache);
        let ledgers = owned.recover(id)?;
        let mut needed: Vec<_> =
            ledgers.iter().map(|it| (it.id, 0..it.entries().unwrap_or(0))).collect();
        *file.ledgers.lock() = ledgers.into_iter().map(|it| (it.id, it)).collect();
        if let Some((ledger, all)) = needed.last().cloned().filter(|(_, all)| !all.is_empty()) {
            let last = (ledger, all.end - 1);
            if let Some(count) = layout::index_entries(&file.fetch([last])?[&last]) {
                needed = vec![(ledger, (last.1 - count).max(0)..last.1)];
                file.end.lock().is_indexed = true;
            }
        }
        let mut places =
            needed.into_iter().flat_map(|(ledger, ids)| ids.map(move |id| (ledger, id))).peekable();
        while places.peek().is_some() {
            for (place, entry) in file.fetch(places.by_ref().take(REPLAYED_AT_ONCE))? {
                file.layout.lock().apply(place, &entry)?;
            }
        }
        Ok(file)
    }

    fn fetch(&self, places: impl IntoIterator<Item = Place>) -> io::Result<BTreeMap<Place, Bytes>> {
        let (mut found, mut missing) = (BTreeMap::new(), BTreeMap::<i64, Vec<i64>>::new());
        for place in places {
            match self.cache.lock().entries.get(&place) {
                Some(entry) => drop(found.insert(place, entry.clone())),
                None => missing.entry(place.0).or_default().push(place.1),
            }
        }
        for (id, entries) in missing {
            let mut ledger = self.ledgers.lock().get(&id).cloned().ok_or(Error::NoLedger(id))?;
            for entry in self.owned.client.read(&mut ledger, &entries)? {
                self.cache.lock().keep((id, entry.id), &entry.data);
                found.insert((id, entry.id), entry.data);
            }
            self.ledgers.lock().insert(id, ledger);
        }
        Ok(found)
    }

    /// Adds `entries` to one ledger. An earlier one may have some of them too; they say the same there.
    fn add(&self, end: &mut End, entries: &[Bytes]) -> io::Result<()> {
        end.is_indexed = false;
        loop {
            let mut writer = end.writer.take().map_or_else(|| self.next_ledger(), Ok)?;
            let first = match writer.add(entries, &|why| self.owned.insists(why)) {
                Err(error @ Error::Fenced(_)) => {
                    tracing::warn!(%error, "the journal needs another ledger");
                    continue;
                }
                outcome => outcome?,
            };
            *self.owned.awaited.lock() = None;
            self.owned.acknowledged.lock().insert(writer.ledger().id, writer.acknowledged());
            let ledger = end.writer.insert(writer).ledger();
            self.ledgers.lock().insert(ledger.id, ledger.clone());
            let mut layout = self.layout.lock();
            return (first..)
                .zip(entries)
                .try_for_each(|(id, entry)| layout.apply((ledger.id, id), entry));
        }
    }

    /// Fails on a node that was taken over (invariant FENCE): its term ended in metadata before its ledgers were fenced.
    fn next_ledger(&self) -> io::Result<Writer> {
        let writer = self.owned.create(Purpose::Finish, true)?;
        self.owned.assign(writer.ledger().id, Role::Continues(self.id))?;
        self.owned.in_use.lock().remove(&writer.ledger().id);
        Ok(writer)
    }

    fn close(&self) -> io::Result<()> {
        let mut end = self.end.lock();
        if !end.is_indexed {
            let index = self.layout.lock().index();
            self.add(&mut end, &index)?;
            end.is_indexed = true;
        }
        end.writer.take().map(Writer::close).transpose()?;
        Ok(())
    }
}

impl Drop for LedgerFile {
    fn drop(&mut self) {
        self.owned.in_use.lock().remove(&self.id);
    }
}

impl File for LedgerFile {
    fn write_at(&self, parts: &[IoSlice<'_>], at: u64, _: Promise) -> io::Result<()> {
        let data = parts.iter().map(|part| &**part).collect::<Vec<_>>().concat();
        let mut end = self.end.lock();
        let entries = self.layout.lock().write(at, &data);
        if entries.is_empty() { Ok(()) } else { self.add(&mut end, &entries) }
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn read_at(&self, into: &mut [u8], from: u64) -> io::Result<()> {
        let until = from.saturating_add(into.len() as u64);
        if until > self.len()? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let pieces = self.layout.lock().pieces(from..until);
        let entries = self.fetch(pieces.iter().map(|piece| piece.place))?;
        let size = |number| usize::try_from(number).unwrap_or(usize::MAX);
        into.fill(0);
        for Piece { range, place, at } in pieces {
            let part = &mut into[size(range.start - from)..size(range.end - from)];
            let data = entries[&place].get(size(at)..).and_then(|rest| rest.get(..part.len()));
            let short = || {
                io::Error::other(format!(
                    "entry {} of ledger {} is shorter than its index says",
                    place.1, place.0
                ))
            };
            part.copy_from_slice(data.ok_or_else(short)?);
        }
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.layout.lock().bytes)
    }

    fn truncate(&self, bytes: u64) -> io::Result<()> {
        self.add(&mut self.end.lock(), &[layout::length(bytes)])
    }

    fn finish(&self) -> bool {
        if let Err(error) = self.close() {
            tracing::warn!(ledger = self.id, %error, "a ledger stays open until its file is opened again");
        }
        true
    }
}
