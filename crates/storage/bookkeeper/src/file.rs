//! A file of the journal in ledgers. Each change is on an ack quorum of bookies when it returns.
//!
//! A ledger that was closed takes no more entries, so the file goes on in another one: after a restart, and when
//! BookKeeper's repair has fenced a ledger that was being written. If that ledger was deleted, or closed before its last
//! acknowledged entry, the next one begins with a copy of the whole file. The file also leaves a ledger that no longer fits
//! the bookies.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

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
/// How long there must have been better bookies before a ledger that still works is left. A restart may be over by then.
const MISFIT_MAX: Duration = Duration::from_secs(4);
/// How long others than the journal wait for a change to end.
const CHANGE_WAIT_MAX: Duration = Duration::from_secs(1);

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
    /// The writer whose ledger is closed, deleted or stranded, until the file has its next ledger.
    ousted: Option<Writer>,
    /// Whether the last entries are an index.
    is_indexed: bool,
    /// Since when a new ledger would be better than that of `writer`, by the monotonic clock.
    misfit_since: Option<Duration>,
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
                Some(ledger) if owned.is_read_only => {
                    ledgers.push(owned.client.as_if_recovered(ledger)?)
                }
                Some(ledger) => {
                    let recovered = owned.client.recover(ledger.clone());
                    ledgers.push(recovered.inspect_err(|_| file.note_absent(&ledger))?);
                }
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

    /// Keeps what is known of a ledger for reads. A reader may finish after the writer has changed the ensemble.
    fn remember(&self, ledger: &Ledger) {
        let mut ledgers = self.ledgers.lock();
        if ledgers.get(&ledger.id).is_none_or(|known| ledger.is_newer_than(known)) {
            ledgers.insert(ledger.id, ledger.clone());
        }
    }

    /// Keeps a missing ledger for the node's health.
    fn noted(&self, error: Error) -> Error {
        if let Error::NoLedger(id) = error {
            self.owned.missing.lock().insert(id);
        }
        error
    }

    /// Keeps the bookies that an opening may have to wait for.
    fn note_absent(&self, ledger: &Ledger) {
        let bookies = &self.owned.client.bookies;
        let absent = ledger.bookies().into_iter().filter(|name| !bookies.responds(name));
        self.owned.absent.lock().extend(absent);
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
            let read = self.owned.client.read(&mut ledger, &entries);
            for entry in
                read.inspect_err(|_| self.note_absent(&ledger)).map_err(|it| self.noted(it))?
            {
                self.cache.lock().keep((id, entry.id), &entry.data);
                found.insert((id, entry.id), entry.data);
            }
            self.remember(&ledger);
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
        self.remember(ledger);
        let mut layout = layout.lock();
        (first..)
            .zip(entries)
            .try_for_each(|(id, entry)| layout.apply((ledger.id, id), entry))
            .map_err(|error| Error::Invalid(error.to_string()))
    }

    /// The writer of the open ledger, or of a new one. The latter fails on a node that was taken over (invariant
    /// FENCE): its term ended in metadata before its ledgers were fenced.
    fn take_writer(&self, end: &mut End) -> io::Result<Writer> {
        if let Some(mut writer) = end.writer.take() {
            writer.may_leave = true;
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
        if let Some(stranded) = end.ousted.take().filter(Writer::is_stranded) {
            self.owned.leave(stranded);
        }
        writer.may_leave = true;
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

    /// Goes on in a new ledger if that would have better bookies. Changes wait only while the writers are swapped.
    pub(crate) fn follow_bookies(&self) -> io::Result<()> {
        let Some(old) = self.lasting_misfit() else { return Ok(()) };
        // The next change deals with a ledger that was closed or deleted.
        if !self.owned.client.reread(&old).is_ok_and(|it| it.entries().is_none()) {
            return Ok(());
        }
        let mut writer = self.owned.create(Purpose::Begin, false, None)?;
        let id = writer.ledger().id;
        let assigned = self.owned.assign(id, Role::Continues(self.id));
        self.owned.in_use.lock().remove(&id);
        assigned?;
        // It shows that the new bookies work, and gives `is_unfenced` something to send.
        if writer.add(&[layout::nothing()], &|_| false).is_ok()
            && let Some(mut end) = self.end.try_lock_for(CHANGE_WAIT_MAX)
            && let Some(current) = end.writer.as_mut().filter(|it| it.ledger().id == old.id)
        {
            tracing::info!(
                from = old.id,
                to = id,
                "the journal goes on in a ledger with other bookies"
            );
            std::mem::swap(current, &mut writer);
            end.misfit_since = None;
        }
        // The old one, or the new one if the file has left the old one meanwhile.
        self.owned.leave(writer);
        Ok(())
    }

    /// The open ledger, if a new one has been the better choice for a while.
    fn lasting_misfit(&self) -> Option<Ledger> {
        let (mut end, client) = (self.end.try_lock_for(CHANGE_WAIT_MAX)?, &self.owned.client);
        let since = end.misfit_since.take();
        let ledger = end.writer.as_ref()?.ledger();
        let ledger = client.bookies.has_better_than(ledger).then(|| ledger.clone())?;
        let now = client.clock.monotonic();
        (now >= *end.misfit_since.insert(since.unwrap_or(now)) + MISFIT_MAX).then_some(ledger)
    }

    /// Whether the file has an open ledger that no other node had fenced when this was called.
    pub(crate) fn is_unfenced(&self) -> bool {
        let end = self.end.try_lock_for(CHANGE_WAIT_MAX);
        end.is_some_and(|mut end| end.writer.as_mut().is_some_and(Writer::is_unfenced))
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
        Err(error @ (Error::Fenced(_) | Error::NoLedger(_) | Error::Stranded(_))) => {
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
        let data = match parts {
            [only] => Cow::Borrowed(&**only),
            _ => Cow::Owned(parts.iter().map(|part| &**part).collect::<Vec<_>>().concat()),
        };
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
