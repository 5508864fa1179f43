//! A file of the journal in ledgers. Each change is on an ack quorum of bookies when it returns.
//!
//! A ledger that was closed takes no more entries, so the file goes on in another one: after a restart, and when
//! BookKeeper's repair has fenced a ledger that was being written. If that ledger was deleted, or closed before its last
//! acknowledged entry, the next one begins with a copy of the whole file.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::Mutex;
use thetis_journal::disk::{File, Promise};
use thetis_types::map_of;

use crate::client::{Error, Ledger, Purpose, Writer};
use crate::layout::{self, Layout, Piece, Place};
use crate::loss::Loss;
use crate::owned::{Owned, Role, WHOLE};

/// Bytes of entries that a journal keeps after reading them: the records of one entry are often asked for one by one.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Entries in memory at once while a file without an index is opened.
const REPLAYED_AT_ONCE: usize = 64;
/// Bytes in memory at once while a file is copied to a new ledger.
const COPIED_AT_ONCE: usize = 4 << 20;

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
    /// The writer whose ledger another client has closed or deleted, until the file has its next ledger.
    ousted: Option<Writer>,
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
        let writer = owned.create(purpose, false, None)?;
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
        loss: &Loss,
    ) -> io::Result<LedgerFile> {
        let file = LedgerFile::new(id, owned, cache);
        let mut ledgers = Vec::new();
        for (id, ledger) in owned.ledgers_of(id)? {
            match ledger {
                Some(ledger) => ledgers.push(owned.client.recover(ledger)?),
                None if loss.ledgers.contains(&id) => {}
                None => return Err(file.noted(Error::NoLedger(id)).into()),
            }
        }
        if loss.files.contains(&id) {
            // The journal could take what is left for a torn tail, and cut off the files after it.
            return Ok(file);
        }
        let mut needed: Vec<_> =
            ledgers.iter().map(|it| (it.id, 0..it.entries().unwrap_or(0))).collect();
        *file.ledgers.lock() = map_of(ledgers.into_iter().map(|it| (it.id, it)));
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
        file.layout.lock().forget(&loss.ledgers);
        Ok(file)
    }

    /// Keeps a missing ledger for the node's health.
    fn noted(&self, error: Error) -> Error {
        if let Error::NoLedger(id) = error {
            self.owned.missing.lock().insert(id);
        }
        error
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
            for entry in
                self.owned.client.read(&mut ledger, &entries).map_err(|it| self.noted(it))?
            {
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
            let mut writer = self.take_writer(end)?;
            let added = self.add_to(&mut writer, entries, &self.layout);
            if keep_writer(end, writer, added)? {
                return Ok(());
            }
        }
    }

    /// Adds `entries` to the ledger of `writer`, and then to `layout`.
    fn add_to(
        &self,
        writer: &mut Writer,
        entries: &[Bytes],
        layout: &Mutex<Layout>,
    ) -> Result<(), Error> {
        let first = writer.add(entries, &|why| self.owned.insists(why))?;
        let ledger = writer.ledger();
        *self.owned.awaited.lock() = None;
        self.owned.acknowledged.lock().insert(ledger.id, writer.acknowledged());
        self.ledgers.lock().insert(ledger.id, ledger.clone());
        let mut layout = layout.lock();
        (first..)
            .zip(entries)
            .try_for_each(|(id, entry)| layout.apply((ledger.id, id), entry))
            .map_err(|error| Error::Invalid(error.to_string()))
    }

    /// The writer of the open ledger, or of a new one. The latter fails on a node that was taken over (invariant
    /// FENCE): its term ended in metadata before its ledgers were fenced.
    fn take_writer(&self, end: &mut End) -> io::Result<Writer> {
        if let Some(writer) = end.writer.take() {
            return Ok(writer);
        }
        let is_whole = end.ousted.as_ref().map_or(Ok(true), |it| self.has_kept_all(it))?;
        let mut writer = self.owned.create(Purpose::Finish, true, (!is_whole).then_some(WHOLE))?;
        let id = writer.ledger().id;
        let copy = (!is_whole).then(|| self.copy_to(&mut writer)).transpose();
        let assigned = copy.and_then(|copy| {
            self.owned.assign(id, Role::Continues(self.id))?;
            Ok(copy)
        });
        self.owned.in_use.lock().remove(&id);
        if let Some(copy) = assigned? {
            *self.layout.lock() = copy;
            let ledgers = self.ledgers.lock();
            self.owned.missing.lock().retain(|id| !ledgers.contains_key(id));
        }
        end.ousted = None;
        Ok(writer)
    }

    /// Whether the ledger still has all entries that `writer` acknowledged. One that is in recovery will.
    fn has_kept_all(&self, writer: &Writer) -> Result<bool, Error> {
        match self.owned.patiently(|| self.owned.client.reread(writer.ledger())) {
            Ok(ledger) => Ok(ledger.entries().is_none_or(|count| count >= writer.acknowledged())),
            Err(Error::NoLedger(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Copies the file to a new ledger, and returns its layout there. Bookies keep the entries of a deleted ledger
    /// until their next garbage collection.
    fn copy_to(&self, writer: &mut Writer) -> io::Result<Layout> {
        tracing::warn!(
            file = self.id,
            to = writer.ledger().id,
            "copying a file whose ledger was deleted or cut"
        );
        let copy = Mutex::default();
        let mut left = self.len()?;
        self.add_to(writer, &[layout::length(0), layout::length(left)], &copy)?;
        let mut at = 0;
        while left > 0 {
            let mut part = vec![0; usize::try_from(left).unwrap_or(usize::MAX).min(COPIED_AT_ONCE)];
            self.read_at(&mut part, at)?;
            let entries = copy.lock().write(at, &part);
            self.add_to(writer, &entries, &copy)?;
            at += part.len() as u64;
            left -= part.len() as u64;
        }
        Ok(copy.into_inner())
    }

    /// Ends the file with an index, and closes its ledger.
    pub(crate) fn close(&self) -> io::Result<()> {
        let mut end = self.end.lock();
        while !end.is_indexed {
            // Take the writer first: a copy to a new ledger changes the index.
            let mut writer = self.take_writer(&mut end)?;
            let index = self.layout.lock().index();
            let closed =
                self.add_to(&mut writer, &index, &self.layout).and_then(|()| writer.close());
            end.is_indexed = keep_writer(&mut end, writer, closed.map(drop))?;
        }
        end.writer = None;
        Ok(())
    }
}

/// Puts the writer back after a change with this outcome. False if the change must be made again in another ledger.
fn keep_writer(end: &mut End, writer: Writer, outcome: Result<(), Error>) -> io::Result<bool> {
    match outcome {
        Ok(()) => {
            end.writer = Some(writer);
            Ok(true)
        }
        Err(error @ (Error::Fenced(_) | Error::NoLedger(_))) => {
            tracing::warn!(%error, "the journal needs another ledger");
            end.ousted = Some(writer);
            Ok(false)
        }
        Err(error) => Err(error.into()),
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

    /// The file needs a spare, in case its ledgers get lost.
    fn finish(&self) -> bool {
        if let Err(error) = self.close() {
            tracing::warn!(ledger = self.id, %error, "a ledger stays open until its file is opened again");
        }
        false
    }
}
